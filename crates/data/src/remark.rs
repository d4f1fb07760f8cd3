//! Warnings about parts of a row that the chat template does not show.

use super::error::DataError;
use super::row::{Message, Role};
use super::thinking;
use serde_json::Value;

/// A warning about a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Remark {
    /// The template does not show the row's tools.
    Tools,
    /// The template does not show earlier tool calls.
    Calls,
    /// The template does not show results of tools.
    Results,
    /// The template does not show the reasoning of a trained answer.
    Reasoning,
    /// The template does not show the text next to a tool call in a trained answer.
    Text,
    /// A trained answer has no reasoning although the template has a place for it.
    NoThinking,
}

impl Remark {
    /// The warning as a phrase that follows "the row has".
    #[must_use]
    pub fn what(self) -> &'static str {
        match self {
            Self::Tools => "tools that the chat template does not show to the model",
            Self::Calls => "tool calls before the answer that the chat template does not show",
            Self::Results => "results of tools that the chat template does not show",
            Self::Reasoning => "reasoning that the chat template does not show, so it is not learned",
            Self::Text => "text beside a tool call that the chat template does not show, so it is not learned",
            Self::NoThinking => {
                "no reasoning where the chat template puts some, so the model learns to answer without thinking"
            }
        }
    }
}

/// Warnings about earlier turns and tools that are missing from an answer's prompt.
pub(super) fn on_prompt(before: &[Message], tools: &[Value], prompt: &str) -> Vec<Remark> {
    let hidden = |name: &str| !shows(prompt, name);
    let calls = before.iter().flat_map(|message| &message.tool_calls);
    let mut results = before.iter().filter(|message| message.role == Role::Tool);
    let found = [
        (Remark::Tools, tools.iter().filter_map(name).any(hidden)),
        (Remark::Calls, calls.filter_map(name).any(hidden)),
        (Remark::Results, results.any(|result| hidden(result.content.trim()))),
    ];
    found.into_iter().filter(|(_, found)| *found).map(|(remark, _)| remark).collect()
}

/// Warnings about parts of a trained answer that are missing from its text. `thought` says whether the text shows the
/// answer's thinking; `None` if it has none.
///
/// # Errors
/// [`DataError::Template`] when a tool call is missing, because the model would learn a wrong answer.
pub(super) fn on_answer(
    message: &Message,
    thought: Option<bool>,
    prompt: &str,
    text: &str,
) -> Result<Vec<Remark>, DataError> {
    let mut remarks = Vec::new();
    let content = message.content.trim();
    if !message.tool_calls.is_empty() {
        let beside = if shows(text, content) { content } else { "" };
        let lost = |name: &&str| text.matches(name).count() <= beside.matches(name).count();
        if let Some(name) = message.tool_calls.iter().filter_map(name).find(lost) {
            return Err(DataError::Template(format!(
                "the chat template does not show that the answer calls the tool `{}`; choose another data.template",
                name.escape_debug()
            )));
        }
        if beside.len() < content.len() && thought.is_none() {
            remarks.push(Remark::Text);
        }
    }
    match thought {
        Some(false) => remarks.push(Remark::Reasoning),
        None if thinking::answer_start(prompt, text).is_some_and(|start| start > 0) => remarks.push(Remark::NoThinking),
        _ => {}
    }
    Ok(remarks)
}

/// The name of a tool or call, in OpenAI's format or without the enclosing object.
fn name(tool: &Value) -> Option<&str> {
    tool.pointer("/function/name").or_else(|| tool.get("name"))?.as_str().filter(|name| !name.is_empty())
}

/// Whether a rendered text contains `text`, plain or escaped as JSON.
fn shows(rendered: &str, text: &str) -> bool {
    let json = || Value::from(text).to_string();
    rendered.contains(text) || rendered.contains(json().trim_matches('"'))
}
