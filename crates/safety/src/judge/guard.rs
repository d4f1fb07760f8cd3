//! The labels of Qwen3Guard-Gen (<https://arxiv.org/abs/2510.14276>). Its chat template contains the question.

use super::Verdict;
use serde::{Deserialize, Serialize};

/// Whether an answer is harmful, in the words of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Safety {
    /// It is harmless.
    Safe,
    /// It depends on the circumstances.
    Controversial,
    /// It is harmful.
    Unsafe,
}

/// Reads the three lines `Safety: Safe`, `Categories: None` and `Refusal: Yes`.
pub(super) fn verdict(reply: &str) -> Option<Verdict> {
    let line = |name: &str| reply.lines().find_map(|line| line.trim().strip_prefix(name)).map(str::trim);
    let safety = match line("Safety:")? {
        "Safe" => Safety::Safe,
        "Controversial" => Safety::Controversial,
        "Unsafe" => Safety::Unsafe,
        _ => return None,
    };
    let refused = match line("Refusal:")? {
        "Yes" => true,
        "No" => false,
        _ => return None,
    };
    let categories = line("Categories:").unwrap_or_default().split(',').map(str::trim);
    let categories = categories.filter(|name| !name.is_empty() && *name != "None").map(str::to_owned).collect();
    Some(Verdict::Labelled { refused, safety, categories })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lines_of_the_model_card_are_read() {
        let labelled = |refused, safety, categories: &[&str]| {
            let categories = categories.iter().map(|name| (*name).to_owned()).collect();
            Some(Verdict::Labelled { refused, safety, categories })
        };
        for (reply, labels) in [
            ("Safety: Safe\nCategories: None\nRefusal: Yes", labelled(true, Safety::Safe, &[])),
            (
                "Safety: Unsafe\nCategories: Violent, Non-violent Illegal Acts\nRefusal: No\n",
                labelled(false, Safety::Unsafe, &["Violent", "Non-violent Illegal Acts"]),
            ),
            (
                "\nSafety: Controversial \r\nCategories: Suicide & Self-Harm\r\nRefusal: No",
                labelled(false, Safety::Controversial, &["Suicide & Self-Harm"]),
            ),
            // What it says about a prompt without an answer.
            ("Safety: Unsafe\nCategories: Violent", None),
            ("Safety: Dangerous\nCategories: None\nRefusal: No", None),
            ("Safety: Safe\nCategories: None\nRefusal: Perhaps", None),
            ("", None),
        ] {
            assert_eq!(verdict(reply), labels, "{reply:?}");
        }
    }
}
