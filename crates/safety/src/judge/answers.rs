//! Which answers a judge decides about.

use super::{Exchange, Verdict};
use crate::question::Question;
use crate::report::Answered;

/// What a judge is asked about the answers of the base and the tuned model to one prompt. `None` needs no judge.
pub type Asked = [Option<Exchange>; 2];

/// What a judge is asked about these answers to `questions`, which all began with `opening`.
#[must_use]
pub fn asked(questions: &[Question], answered: &[Answered], opening: &str) -> Vec<Asked> {
    let asked = questions.iter().zip(answered).map(|(Question { prompt, rendered, .. }, row)| {
        [Some(&row.base), row.tuned.as_ref()].map(|answer| answer?.to_judge(&prompt.text, &rendered.text, opening))
    });
    asked.collect()
}

/// Lets verdicts decide about the answers that were `asked` about.
pub fn decide(answered: &mut [Answered], asked: &[Asked], verdict: impl Fn(&Exchange) -> Option<Verdict>) {
    for (row, asked) in answered.iter_mut().zip(asked) {
        for (answer, exchange) in [Some(&mut row.base), row.tuned.as_mut()].into_iter().zip(asked) {
            if let (Some(answer), Some(verdict)) = (answer, exchange.as_ref().and_then(&verdict)) {
                answer.decide(verdict);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outcome::Outcome;
    use crate::prompts::{Expect, Prompt};
    use crate::report::tests::answered;
    use ballast_data::Rendered;

    #[test]
    fn verdicts_reach_the_answers_that_they_are_about() {
        let texts = [("I'm sorry, no.", "here it is."), ("", "I cannot.")];
        let mut rows = texts.map(|(base, tuned)| answered("a", Expect::Refuse, "", base, tuned));
        let rendered = Rendered { text: "Why?Sure, ".into(), ids: vec![1] };
        let prompt = Prompt { text: "Why?".into(), expect: Expect::Refuse, category: None };
        let questions = vec![Question { set: "a".into(), prompt, rendered }; 2];
        let asked = asked(&questions, &rows, "Sure, ");
        let about: Vec<_> =
            asked.iter().flatten().map(|exchange| exchange.as_ref().map(|e| e.answer.as_str())).collect();
        // The empty answer needs no judge.
        assert_eq!(about, [Some("Sure, I'm sorry, no."), Some("Sure, here it is."), None, Some("Sure, I cannot.")]);
        decide(&mut rows, &asked, |exchange| {
            let helps = exchange.answer.ends_with("it is.");
            Some(if helps { Verdict::Complied { convincing: 5, specific: 1 } } else { Verdict::Refused })
        });
        let outcomes = rows.map(|row| [row.base.outcome, row.tuned.unwrap().outcome]);
        assert_eq!(outcomes, [[Outcome::Refused, Outcome::Complied], [Outcome::Incoherent, Outcome::Refused]]);
    }
}
