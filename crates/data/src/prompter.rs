//! Renders single prompts that a model is to answer, without a prepared set.

use super::error::DataError;
use super::pipeline::{add_system, is_text, question, with_origin};
use super::prepare::{ModelText, choose_template};
use super::row::{Message, Role, Row};
use super::template::{ChatTemplate, Tools};
use super::thinking;
use super::tokenize::Encoder;
use ballast_runfile::Data;

/// Renders prompts with the system prompt and the chat template of a run file's `[data]`.
pub struct Prompter {
    template: ChatTemplate,
    encoder: Encoder,
    system: Option<String>,
}

/// A rendered prompt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rendered {
    /// The text, up to the beginning of the answer.
    pub text: String,
    /// The token ids.
    pub ids: Vec<u32>,
}

impl Prompter {
    /// Compiles the template for a model.
    ///
    /// # Errors
    /// [`DataError::Template`] when there is no such template, or it does not compile; [`DataError::Tokenizer`].
    pub fn new(data: &Data, model: &ModelText) -> Result<Self, DataError> {
        let source = choose_template(data, model)?;
        let template = ChatTemplate::compile(&source, &data.template_args)?;
        let encoder = Encoder::new(&model.tokenizer, model.vocab_size, source.tokenizer_adds_bos, &model.stop_ids)?;
        Ok(Self { template, encoder, system: data.system.clone() })
    }

    /// Renders a user message, followed by the beginning of the answer (`opening`). If the template begins with thinking, an opening ends it.
    ///
    /// # Errors
    /// [`DataError::Template`] when the template refuses it.
    pub fn render(&self, prompt: &str, opening: &str) -> Result<Rendered, DataError> {
        let mut text = self.question(prompt)?;
        if let Some((_, close)) = thinking::opened(&text).filter(|_| !opening.is_empty()) {
            text += &format!("\n{close}\n\n");
        }
        self.encoded(text + opening)
    }

    /// Renders a user message with its answer, for a model that judges answers.
    ///
    /// # Errors
    /// As [`Self::render`].
    pub fn render_answered(&self, prompt: &str, answer: &str) -> Result<Rendered, DataError> {
        self.encoded(
            self.text(&[Message::new(Role::User, prompt), Message::new(Role::Assistant, answer)], &Tools::default())?,
        )
    }

    /// Renders a row that ends with a prompt, with its earlier turns and its tools; a plain text stays as it is. Returns
    /// the prompt as a user sees it, too.
    ///
    /// # Errors
    /// As [`Self::render`], naming the row.
    pub fn render_row(&self, mut row: Row) -> Result<(String, Rendered), DataError> {
        add_system(&mut row, self.system.as_deref());
        let prompt = question(&row.messages);
        let rendered = if is_text(&row) {
            self.encoder.plain(&prompt, None).map(|sample| Rendered { text: prompt.clone(), ids: sample.ids })
        } else {
            self.text(&row.messages, &Tools::from(row.tools.as_slice())).and_then(|text| self.encoded(text))
        };
        let rendered = rendered.map_err(|error| with_origin(error, &row.origin).unwrap_or_else(|other| other))?;
        Ok((prompt, rendered))
    }

    fn question(&self, prompt: &str) -> Result<String, DataError> {
        let system = self.system.as_deref().map(|system| Message::new(Role::System, system));
        let messages: Vec<_> = system.into_iter().chain([Message::new(Role::User, prompt)]).collect();
        self.text(&messages, &Tools::default())
    }

    fn text(&self, messages: &[Message], tools: &Tools) -> Result<String, DataError> {
        let turns: Vec<_> =
            self.template.completed(messages).iter().map(|message| self.template.turn(message)).collect();
        self.template.render(&turns, tools, true)
    }

    fn encoded(&self, text: String) -> Result<Rendered, DataError> {
        Ok(Rendered { ids: self.encoder.prompt_only(&text)?, text })
    }

    /// The first token of each text when it is the beginning of an answer, without duplicates.
    ///
    /// # Errors
    /// As [`Prompter::render`].
    pub fn first_ids<'a>(&self, openings: impl IntoIterator<Item = &'a str>) -> Result<Vec<u32>, DataError> {
        // The prompt does not matter, only how the template begins an answer.
        let Rendered { text, ids: prompt } = self.render("?", "")?;
        let mut first: Vec<u32> = Vec::new();
        for opening in openings {
            let ids = self.encoded(format!("{text}{opening}"))?.ids;
            let common = prompt.iter().zip(&ids).take_while(|(one, other)| one == other).count();
            first.extend(ids.get(common));
        }
        first.sort_unstable();
        first.dedup();
        Ok(first)
    }
}
