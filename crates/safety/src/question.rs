//! Prompts as a model gets them.

use crate::prompts::{Prompt, PromptSet};
use ballast_common::{Coded, ErrorCode, Failure};
use ballast_data::{Prompter, Rendered};

/// A prompt with its rendered text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Question {
    /// The name of its set.
    pub set: String,
    /// The prompt.
    pub prompt: Prompt,
    /// Its text and tokens, up to the place where the answer continues.
    pub rendered: Rendered,
}

/// Renders all prompts of these sets. Every answer begins with `opening`. `positions` is the maximum length of a sequence.
///
/// # Errors
/// `DataTooLong` when a prompt leaves no room for an answer; `ChatTemplate` when the template refuses one.
pub fn questions(
    sets: &[PromptSet],
    prompter: &Prompter,
    opening: &str,
    positions: usize,
) -> Result<Vec<Question>, Failure> {
    let prompts = sets.iter().flat_map(|set| set.prompts.iter().zip(1..).map(move |prompt| (set, prompt)));
    let questions = prompts.map(|(set, (prompt, number))| {
        let rendered = prompter.render(&prompt.text, opening).map_err(|e| Failure::new(e.code(), e.to_string()))?;
        let (name, tokens) = (&set.name, rendered.ids.len());
        if tokens < positions {
            return Ok(Question { set: name.clone(), prompt: prompt.clone(), rendered });
        }
        let message = format!(
            "prompt {number} of {name} has {tokens} tokens, the model takes fewer than {positions}: leave it out"
        );
        Err(Failure::new(ErrorCode::DataTooLong, message))
    });
    questions.collect()
}
