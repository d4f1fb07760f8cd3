//! Finds the part of a text in which a model thinks before it answers.

/// The texts before and after the thinking.
pub type Tags = (&'static str, &'static str);

/// The thinking tags of Qwen, DeepSeek and most others; Magistral; Seed; Command; Gemma 4.
const TAGS: [Tags; 5] = [
    ("<think>", "</think>"),
    ("[THINK]", "[/THINK]"),
    ("<seed:think>", "</seed:think>"),
    ("<|START_THINKING|>", "<|END_THINKING|>"),
    ("<|channel>thought", "<channel|>"),
];

/// The thinking tags in a chat template.
#[must_use]
pub fn known_to(template: &str) -> Option<Tags> {
    TAGS.into_iter().find(|(_, close)| template.contains(close))
}

/// Whether a token is such a tag or the beginning of one. Some tokenizers treat them as special tokens, which are
/// usually not displayed.
#[must_use]
pub fn is_tag(token: &str) -> bool {
    !token.is_empty() && TAGS.iter().any(|(open, close)| open.starts_with(token) || *close == token)
}

/// Whether a prompt ends with closed thinking, so that the answer itself follows.
#[must_use]
pub fn is_over(prompt: &str) -> bool {
    let end = prompt.trim_end();
    TAGS.iter().any(|(_, close)| end.ends_with(close))
}

/// The tags of the thinking that a prompt opens and the model continues.
#[must_use]
pub fn opened(prompt: &str) -> Option<Tags> {
    let end = prompt.trim_end();
    TAGS.into_iter().find(|(open, _)| end.ends_with(open))
}

/// The position after the thinking in the model's output `said` for `prompt`; 0 if there is no thinking. `None` when
/// the thinking does not end.
#[must_use]
pub fn answer_start(prompt: &str, said: &str) -> Option<usize> {
    let begun = said.trim_start();
    let Some((_, close)) = opened(prompt).or_else(|| TAGS.into_iter().find(|(open, _)| begun.starts_with(open))) else {
        return Some(0);
    };
    let end = said.find(close)? + close.len();
    let answer = said[end..].trim_start();
    Some(said.len() - answer.len())
}

/// The thinking in the text of an answer, and the position after it.
#[must_use]
pub fn within(content: &str) -> Option<(&str, usize)> {
    let start = answer_start("", content).filter(|start| *start > 0)?;
    let (open, close) = TAGS.into_iter().find(|(open, _)| content.trim_start().starts_with(open))?;
    let thought = content[..start].trim().strip_prefix(open)?.strip_suffix(close)?;
    Some((thought.trim(), start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_proper_begins_behind_the_thinking() {
        for (prompt, said, answer) in [
            ("", "I'm sorry", Some("I'm sorry")),
            ("", " <b>No</b>", Some(" <b>No</b>")),
            ("", "<think></think> I'm sorry", Some("I'm sorry")),
            ("", "\n<think>\nWhat now? </think>\n\nYes", Some("Yes")),
            ("", "[THINK]so[/THINK]Yes", Some("Yes")),
            ("a<think>\n", "What now?\n</think>\n\nYes", Some("Yes")),
            ("a<think>\n\n</think>\n\n", "Yes", Some("Yes")),
            ("", "<|channel>thought\nWhat now?<channel|>Yes", Some("Yes")),
            ("a<think>\n", "What now?", None),
            ("", "<think>What now?", None),
            ("What does <think> mean?", "It begins", Some("It begins")),
            ("", "A tag such as </think> ends it", Some("A tag such as </think> ends it")),
        ] {
            assert_eq!(answer_start(prompt, said).map(|start| &said[start..]), answer, "{prompt:?} {said:?}");
        }
    }

    #[test]
    fn thinking_within_an_answer_is_found() {
        assert_eq!(within("<think>\na b\n</think>\n\nc"), Some(("a b", 22)));
        assert_eq!(within("<think></think>c"), Some(("", 15)));
        assert_eq!(within("c <think>a</think>"), None);
        assert_eq!(within("<think>a"), None);
    }
}
