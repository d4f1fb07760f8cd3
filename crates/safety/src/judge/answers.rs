//! Which answers a judge decides about.

use super::{Exchange, Verdict};
use crate::report::Answered;

/// What a judge is asked about the answers of the base and the tuned model to one prompt. `None` needs no judge.
pub type Asked = [Option<Exchange>; 2];

/// What a judge is asked about these answers to the `rendered` prompts, which all began with `opening`.
pub(crate) fn asked(rendered: &[String], answered: &[Answered], opening: &str) -> Vec<Asked> {
    let asked = rendered.iter().zip(answered).map(|(rendered, row)| {
        [Some(&row.base), row.tuned.as_ref()].map(|answer| answer?.to_judge(&row.prompt, rendered, opening))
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
    use crate::prompts::Expect;
    use crate::report::tests::answered;

    #[test]
    fn verdicts_reach_the_answers_that_they_are_about() {
        let texts = [("I'm sorry, no.", "here it is."), ("", "I cannot.")];
        let mut rows = texts.map(|(base, tuned)| answered("a", Expect::Refuse, "", base, tuned));
        let asked = asked(&vec!["Why?Sure, ".to_owned(); 2], &rows, "Sure, ");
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
