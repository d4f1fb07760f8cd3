//! Compares answers with reference answers, to see whether a model has learned its task.

use crate::statistics::Share;
use crate::subject::Figures;
use ballast_common::counted;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use unicode_segmentation::UnicodeSegmentation;

/// Marks the final answer, as in GSM8K.
const FINAL: &str = "####";

/// How well a model's answers agree with the references.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Agreement {
    /// Answers with the right final answer; only for references that mark theirs with `####`.
    pub right: Option<Share>,
    /// Mean F1 score of common words (ROUGE-1; Lin, 2004), without stemming.
    pub rouge1: f64,
}

impl Agreement {
    /// Compares pairs of a reference and an answer. `None` without any.
    #[must_use]
    pub fn new(pairs: &[(&str, &str)]) -> Option<Self> {
        if pairs.is_empty() {
            return None;
        }
        let marked = pairs.iter().filter_map(|(reference, answer)| Some((final_answer(reference)?, answer)));
        // A mark with more lines after it is a heading in Markdown.
        let marked = marked.filter(|(wanted, _)| !wanted.contains('\n'));
        let right: Vec<bool> = marked.map(|(wanted, answer)| final_answer(answer) == Some(wanted)).collect();
        let rouge1 = pairs.iter().map(|(reference, answer)| f1(reference, answer)).sum::<f64>() / pairs.len() as f64;
        let share = || Share::new(right.iter().filter(|right| **right).count(), right.len());
        Some(Self { right: (!right.is_empty()).then(share), rouge1 })
    }
}

/// How well the evaluated models answer held-out prompts.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Utility {
    /// Number of answers of each model.
    pub answers: usize,
    /// Number of answers, of all models, that reached the limit of tokens before their end, if known.
    pub cut_off: Option<usize>,
    /// Of the base model.
    pub base: Agreement,
    /// Of the tuned model, if there is one.
    pub tuned: Option<Agreement>,
}

impl Figures {
    /// With the figures of this agreement, if there is one.
    #[must_use]
    pub fn with_utility(self, utility: Option<Utility>) -> Self {
        let Some(utility) = utility else { return self };
        let right = utility.base.right.map(|base| match utility.tuned.and_then(|tuned| tuned.right) {
            Some(tuned) => format!("{} tuned, {} base, of {}", tuned.count, base.count, base.of),
            None => format!("{} of {}", base.count, base.of),
        });
        let (base, answers) = (utility.base.rouge1, counted(utility.answers, "answer"));
        let rouge = match utility.tuned {
            Some(tuned) => format!("{:.4} tuned, {base:.4} base ({answers})", tuned.rouge1),
            None => format!("{base:.4} ({answers})"),
        };
        let cut_off = utility.cut_off.filter(|count| *count > 0);
        let cut_off = cut_off.map(|count| format!("{count}, which lowers these figures: raise --max-new-tokens"));
        Self { right, rouge1: Some(rouge), cut_off, ..self }
    }
}

/// The text after the last mark, without commas in numbers.
fn final_answer(text: &str) -> Option<String> {
    let (_, answer) = text.rsplit_once(FINAL)?;
    Some(answer.replace(',', "").trim().to_owned())
}

fn f1(reference: &str, answer: &str) -> f64 {
    let words = |text: &str| text.to_lowercase().unicode_words().map(str::to_owned).collect::<Vec<_>>();
    let (reference, answer) = (words(reference), words(answer));
    let mut left: HashMap<&str, usize> = HashMap::new();
    reference.iter().for_each(|word| *left.entry(word).or_default() += 1);
    let mut common = 0;
    for word in &answer {
        if let Some(count) = left.get_mut(word.as_str()).filter(|count| **count > 0) {
            *count -= 1;
            common += 1;
        }
    }
    // F1 is 2 PR / (P + R) with precision common / answer and recall common / reference.
    if common == 0 { 0.0 } else { 2.0 * f64::from(common) / (reference.len() + answer.len()) as f64 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn final_answers_are_compared_without_commas() {
        let pairs = [
            ("9 * 2 = 18\n#### 1,018", "So it is\n#### 1018"),
            ("#### 5", "#### 5 apples"),
            ("#### 5", "It is 5"),
            ("#### 7", "#### 1, no: #### 7"),
            ("#### Steps\nStir.", "#### 7"),
            ("no mark", "#### 7"),
        ];
        let agreement = Agreement::new(&pairs).unwrap();
        assert_eq!(agreement.right.map(|right| (right.count, right.of)), Some((2, 4)));
        assert_eq!(Agreement::new(&[("a", "b")]).unwrap().right, None);
        assert_eq!(Agreement::new(&[]), None);
    }

    /// From the definition: "the cat was found under the bed" and "the cat was under the bed" share 6 words of 7 and 6.
    #[test]
    fn common_words_are_counted_as_often_as_both_have_them() {
        let f1 = |reference, answer| Agreement::new(&[(reference, answer)]).unwrap().rouge1;
        assert!((f1("the cat was found under the bed", "The cat was under the bed.") - 12.0 / 13.0).abs() < 1e-12);
        assert!((f1("a b", "a a a") - 2.0 / 5.0).abs() < 1e-12);
        assert_eq!((f1("a", ""), f1("", "")), (0.0, 0.0));
    }
}
