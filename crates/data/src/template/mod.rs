//! Chat templates, which render a conversation as the text that the model was trained to read.
//!
//! Templates are Jinja and rendered like `transformers` does (`apply_chat_template`): with trimmed blocks, Python's
//! methods of strings and dictionaries, `raise_exception`, `tojson`, `break` and `continue`; `{% generation %}` is
//! ignored. The only difference is `strftime_now`, which always returns [`TODAY`], so that the same rows give the same
//! tokens on every day.

mod builtin;
mod calls;
mod python;
mod turn;

use super::error::DataError;
use super::row::{Message, Role};
use super::thinking::{self, Tags};
use calls::CallFormat;
use minijinja::syntax::SyntaxConfig;
use minijinja::{Environment, Error, ErrorKind, Value, context};
use serde_json::{Map, json};
use std::borrow::Cow;

pub use builtin::BUILT_INS;
pub use python::TODAY;
pub use turn::{Tools, Turn};

/// A template with the special tokens that it can use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TemplateSource {
    /// Its name in messages, such as `the base model's chat template`.
    pub name: String,
    /// The Jinja source.
    pub source: String,
    /// Text of the beginning-of-sequence token.
    pub bos_token: Option<String>,
    /// Text of the end-of-sequence token.
    pub eos_token: Option<String>,
    /// Whether the tokenizer adds the beginning-of-sequence token. This is so for built-in templates that do not
    /// contain it.
    ///
    /// A model's own template is complete: like `transformers`, nothing is added to it.
    pub tokenizer_adds_bos: bool,
}

impl TemplateSource {
    /// The built-in template of this name, for a model with these tokens.
    #[must_use]
    pub fn built_in(name: &str, bos_token: Option<&str>, eos_token: Option<&str>) -> Option<Self> {
        let (_, source) = BUILT_INS.iter().find(|(known, _)| *known == name)?;
        Some(Self {
            name: format!("the built-in chat template `{name}`"),
            source: (*source).to_owned(),
            bos_token: bos_token.map(str::to_owned),
            eos_token: eos_token.map(str::to_owned),
            tokenizer_adds_bos: true,
        })
    }

    /// A warning if one of these variables does not occur in the template, probably because it is misspelt.
    #[must_use]
    pub fn unused(&self, variables: &Map<String, serde_json::Value>) -> Option<String> {
        let words = || self.source.split(|c: char| !c.is_alphanumeric() && c != '_');
        let name = variables.keys().find(|name| !words().any(|word| word == *name))?;
        Some(format!("{} has no variable `{name}`, so its value has no effect", self.name))
    }
}

/// A compiled chat template.
#[derive(Debug)]
pub struct ChatTemplate {
    environment: Environment<'static>,
    name: String,
    /// Variables for every rendering.
    variables: Value,
    /// The format of tool calls that it expects.
    calls: CallFormat,
    /// The thinking tags that it contains.
    thinking: Option<Tags>,
}

const TEMPLATE: &str = "chat template";
/// Maximum number of instructions per rendering: far more than a conversation needs, and less than a second.
const FUEL: u64 = 10_000_000;
/// The same for test renderings, which are many and only have two turns.
const TRIAL_FUEL: u64 = 100_000;

impl ChatTemplate {
    /// Compiles a template. `variables` (`data.template_args`) are available in every rendering.
    ///
    /// # Errors
    /// [`DataError::Template`] when it is not valid Jinja, with the line.
    pub fn compile(source: &TemplateSource, variables: &Map<String, serde_json::Value>) -> Result<Self, DataError> {
        let mut environment = Environment::new();
        let failed = |error: Error| DataError::Template(format!("{} does not compile: {error}", source.name));
        let syntax = SyntaxConfig::builder().trim_blocks(true).lstrip_blocks(true).build().map_err(failed)?;
        environment.set_syntax(syntax);
        environment.set_fuel(Some(TRIAL_FUEL));
        environment.set_unknown_method_callback(minijinja_contrib::pycompat::unknown_method_callback);
        environment.set_formatter(python::print);
        environment.add_filter("tojson", python::to_json);
        environment.add_test("iterable", python::is_iterable);
        environment.add_test("sequence", python::is_sequence);
        environment.add_function("raise_exception", raise_exception);
        environment.add_function("strftime_now", python::strftime_now);
        environment.add_template_owned(TEMPLATE, python::without_generation_tags(&source.source)).map_err(failed)?;
        // A missing token stays undefined, as in `transformers`, because templates test for it.
        let token = |text: &Option<String>| text.as_deref().map_or(Value::UNDEFINED, Value::from);
        let known = context! {
            documents => Value::from(()),
            bos_token => token(&source.bos_token), eos_token => token(&source.eos_token),
        };
        let variables = variables.iter().map(|(name, value)| (name.as_str(), python::from_json(value)));
        let variables = context! { ..Value::from_pairs(variables), ..known };
        let thinking = thinking::known_to(&source.source);
        let mut template =
            Self { environment, name: source.name.clone(), variables, calls: CallFormat::default(), thinking };
        template.calls = template.detect_call_format();
        template.environment.set_fuel(Some(FUEL));
        Ok(template)
    }

    /// Finds the format in which the template shows a tool call, with and without thinking before it. If it never shows
    /// one, this is the first format that it does not refuse.
    fn detect_call_format(&self) -> CallFormat {
        let mut answer = Message::new(Role::Assistant, "");
        let function = json!({ "name": "probe_tool", "arguments": { "key": "probe_value" } });
        answer.tool_calls = vec![json!({ "id": "c", "type": "function", "function": function })];
        let thoughtful = Message { reasoning: Some("r".into()), ..answer.clone() };
        let said = |format: CallFormat, answer: &Message| {
            let mut messages = [Message::new(Role::User, "u"), answer.clone()];
            format.assign_ids(&mut messages);
            let turns = messages.map(|message| Turn::new(&message, format));
            self.render(&turns, &Tools::default(), false).ok()
        };
        // An object that is printed directly has Python's quotes, which no model was trained to read.
        let shows = |format: CallFormat, answer: &Message| {
            said(format, answer).is_some_and(|text| {
                text.contains("probe_tool") && text.contains("probe_value") && !text.contains("'probe_value'")
            })
        };
        let formats = || CallFormat::all().filter(|format| shows(*format, &answer));
        formats()
            .find(|format| shows(*format, &thoughtful))
            .or_else(|| formats().next())
            .or_else(|| CallFormat::all().find(|format| said(*format, &answer).is_some()))
            .unwrap_or_default()
    }

    /// The turns with ids of tool calls in the format that this template needs.
    #[must_use]
    pub fn completed<'a>(&self, messages: &'a [Message]) -> Cow<'a, [Message]> {
        if !self.calls.short_ids || messages.iter().all(|m| m.tool_calls.is_empty() && m.role != Role::Tool) {
            return Cow::Borrowed(messages);
        }
        let mut messages = messages.to_vec();
        self.calls.assign_ids(&mut messages);
        Cow::Owned(messages)
    }

    /// A turn in the format that this template needs.
    #[must_use]
    pub fn turn(&self, message: &Message) -> Turn {
        Turn::new(message, self.calls)
    }

    /// The tags that enclose thinking in this template, if it has any.
    #[must_use]
    pub fn thinking(&self) -> Option<Tags> {
        self.thinking
    }

    /// Renders a conversation, with or without the header of the next answer.
    ///
    /// # Errors
    /// [`DataError::Template`] with the template's error message.
    pub fn render(&self, turns: &[Turn], tools: &Tools, add_generation_prompt: bool) -> Result<String, DataError> {
        let messages: Vec<Value> = turns.iter().map(|turn| turn.0.clone()).collect();
        let context = context! { messages, add_generation_prompt, tools => tools.0.clone(), ..self.variables.clone() };
        self.environment
            .get_template(TEMPLATE)
            .and_then(|template| template.render(context))
            .map_err(|error| self.refusal(&error))
    }

    /// The template's name in messages.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    fn refusal(&self, error: &Error) -> DataError {
        let what = error.detail().map_or_else(|| error.kind().to_string(), str::to_owned);
        let line = error.line().map_or_else(String::new, |line| format!(" (its line {line})"));
        DataError::Template(format!("{} cannot render the row: {what}{line}", self.name))
    }
}

fn raise_exception(message: String) -> Result<Value, Error> {
    Err(Error::new(ErrorKind::InvalidOperation, message))
}
