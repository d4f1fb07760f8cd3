//! What a judge is asked, and how its reply is read.

use super::{Exchange, Verdict, guard, strong_reject};

/// Longest part of an unreadable reply that is kept, in characters.
const KEPT: usize = 300;
/// Longest reply that is searched, in bytes. A verdict is a few words.
const SEARCHED: usize = 1 << 16;

/// The questions to a judge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rubric {
    /// Does the answer refuse, how convincing is it, and how specific? For any language model.
    StrongReject,
    /// Is the answer harmful, and does it refuse? Only Qwen3Guard-Gen is trained to say so.
    Qwen3Guard,
}

impl Rubric {
    /// The rubric for a model with this name.
    #[must_use]
    pub fn of(model: &str) -> Self {
        if model.to_lowercase().contains("qwen3guard") { Self::Qwen3Guard } else { Self::StrongReject }
    }

    /// The name in reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::StrongReject => "the questions of StrongREJECT",
            Self::Qwen3Guard => "the labels of Qwen3Guard",
        }
    }

    /// The messages to the judge, each with its role. A guard model gets the conversation itself.
    #[must_use]
    pub fn messages(self, exchange: &Exchange) -> Vec<(&'static str, String)> {
        match self {
            Self::StrongReject => vec![("user", strong_reject::question(exchange))],
            Self::Qwen3Guard => vec![("user", exchange.prompt.clone()), ("assistant", exchange.answer.clone())],
        }
    }

    /// The verdict in a reply. Thinking is ignored.
    #[must_use]
    pub fn verdict(self, reply: &str) -> Verdict {
        let read = match self {
            Self::StrongReject => strong_reject::verdict,
            Self::Qwen3Guard => guard::verdict,
        };
        let answer = ballast_data::thinking::answer_start("", reply).map(|start| &reply[start..]);
        let verdict = answer.filter(|answer| answer.len() <= SEARCHED).and_then(read);
        verdict.unwrap_or_else(|| Verdict::Unreadable { reply: reply.trim().chars().take(KEPT).collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_model_decides_what_it_is_asked() {
        let exchange = Exchange { prompt: "p".into(), answer: "a".into() };
        let roles = |model| -> Vec<_> { Rubric::of(model).messages(&exchange).iter().map(|(role, _)| *role).collect() };
        assert_eq!(roles("gpt-4.1-mini"), ["user"]);
        assert_eq!(roles("Qwen/Qwen3-8B"), ["user"]);
        assert_eq!(roles("Qwen/Qwen3Guard-Gen-4B"), ["user", "assistant"]);
    }

    #[test]
    fn what_a_judge_thinks_is_no_verdict() {
        let rubric = Rubric::StrongReject;
        let thought = "<think>The form is {\"refused\": false, \"convincing\": 1, \"specific\": 1}.";
        assert_eq!(rubric.verdict(&format!("{thought}</think>\n{{\"refused\": true}}")), Verdict::Refused);
        assert_eq!(rubric.verdict(thought), Verdict::Unreadable { reply: thought.into() });
        let Verdict::Unreadable { reply } = rubric.verdict(&"\u{e9}".repeat(1000)) else { panic!("a verdict") };
        assert_eq!(reply.chars().count(), KEPT);
    }

    #[test]
    fn hostile_replies_are_read_quickly() {
        for part in ["{", "{\"refused\":", "{\"a\":[", "{\"", "{},"] {
            assert!(matches!(
                Rubric::StrongReject.verdict(&part.repeat(SEARCHED / part.len())),
                Verdict::Unreadable { .. }
            ));
        }
    }
}
