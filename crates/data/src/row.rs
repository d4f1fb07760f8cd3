//! A row as a conversation, whatever its format in the file.

use super::error::Origin;
use ballast_runfile::Turns;
use serde_json::{Map, Value, json};

/// The role of a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Instructions for the whole conversation.
    System,
    /// The user.
    User,
    /// The model.
    Assistant,
    /// The result of a tool that the model called.
    Tool,
}

impl Role {
    /// The name that chat templates use.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::System => "system",
            Self::User => "user",
            Self::Assistant => "assistant",
            Self::Tool => "tool",
        }
    }

    /// The role with this name in any common naming scheme, ignoring case.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        let is = |names: &[&str]| names.iter().any(|known| name.trim().eq_ignore_ascii_case(known));
        if is(&["user", "human", "prompter"]) {
            Some(Self::User)
        } else if is(&["assistant", "gpt", "model", "chatgpt", "bot", "chatbot", "ai"]) {
            Some(Self::Assistant)
        } else if is(&["system", "developer"]) {
            Some(Self::System)
        } else if is(&["tool", "function", "observation", "tool_response", "ipython"]) {
            Some(Self::Tool)
        } else {
            None
        }
    }
}

/// One turn of a conversation.
#[derive(Clone, Debug, PartialEq)]
pub struct Message {
    /// The role.
    pub role: Role,
    /// The text.
    pub content: String,
    /// The model's thinking before the answer, if the row has it in a separate field.
    pub reasoning: Option<String>,
    /// Tool calls of an answer in OpenAI's format (`{"type": "function", "function": {"name", "arguments"}}`), with the
    /// arguments as an object.
    pub tool_calls: Vec<Value>,
    /// For a tool result: name of the tool, if the row has it.
    pub name: Option<String>,
    /// For a tool result: id of its call, if the row has it.
    pub tool_call_id: Option<String>,
    /// Factor on the loss of an answer (`weight`, `train`, `loss_weight`). With 0 it bears none.
    pub weight: f32,
}

impl Message {
    /// A turn with role and text only.
    pub fn new(role: Role, content: impl Into<String>) -> Self {
        Self {
            role,
            content: content.into(),
            reasoning: None,
            tool_calls: Vec::new(),
            name: None,
            tool_call_id: None,
            weight: 1.0,
        }
    }

    /// Whether the turn has nothing but role and text.
    fn is_plain(&self) -> bool {
        let Self { role: _, content: _, reasoning, tool_calls, name, tool_call_id, weight } = self;
        *weight == 1.0 && tool_calls.is_empty() && [reasoning, name, tool_call_id].iter().all(|detail| detail.is_none())
    }

    /// The turn with role and text in these fields, and everything else in OpenAI's fields.
    fn to_json(&self, role: &str, text: &str) -> Value {
        let mut turn = Map::from_iter([
            (role.to_owned(), json!(spelling(role, self.role))),
            (text.to_owned(), json!(self.content)),
        ]);
        let details =
            [("reasoning_content", &self.reasoning), ("name", &self.name), ("tool_call_id", &self.tool_call_id)];
        for (field, detail) in details {
            turn.extend(detail.as_ref().map(|detail| (field.to_owned(), json!(detail))));
        }
        if !self.tool_calls.is_empty() {
            turn.insert("tool_calls".into(), json!(self.tool_calls));
        }
        if self.weight != 1.0 {
            turn.insert("weight".into(), if self.weight == 0.0 { json!(0) } else { json!(self.weight) });
        }
        turn.into()
    }
}

/// The format of rows in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shape {
    /// A list of turns.
    Turns {
        /// Field of the list: `messages` or `conversations`.
        list: String,
        /// Field of a turn that holds the role: `role` or `from`.
        role: String,
        /// Field of a turn that holds the text: `content` or `value`.
        text: String,
    },
    /// `instruction`, `input` (optional) and `output`.
    Alpaca,
    /// One field for the prompt and one for the answer.
    Pair {
        /// Field of the prompt.
        prompt: String,
        /// Field of the answer.
        answer: String,
    },
    /// One field with a plain text, which is trained without a chat template.
    Text {
        /// The field.
        field: String,
    },
}

impl Shape {
    /// The field with the text of an answer.
    pub(super) fn answer_field(&self) -> &str {
        match self {
            Self::Turns { text, .. } => text,
            Self::Alpaca => "output",
            Self::Pair { answer, .. } => answer,
            Self::Text { field } => field,
        }
    }
}

/// A row as read from a file.
#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    /// Its file and position.
    pub origin: Origin,
    /// Its format.
    pub shape: Shape,
    /// The name of the field with the answer, as it stands in the file.
    pub answer_field: String,
    /// The conversation. A plain text is a single answer without a question.
    pub messages: Vec<Message>,
    /// Tools that the model may call, in OpenAI's format (`{"type": "function", "function": {...}}`).
    pub tools: Vec<Value>,
    /// What the row says about its answer.
    pub preference: Preference,
}

/// What a row says about its answer.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Preference {
    /// It is to be learned.
    #[default]
    Wanted,
    /// It is to be avoided.
    Unwanted,
    /// It is better than the answer of this conversation, which has the same prompt.
    Over(Vec<Message>),
}

impl Row {
    /// The row as an object that can be read back with the same turns and tools: in its own format if possible,
    /// otherwise as OpenAI's `messages`.
    ///
    /// The `input` of an Alpaca row was appended to its `instruction` when it was read, and stays there.
    #[must_use]
    pub fn to_json(&self) -> Value {
        match &self.preference {
            Preference::Wanted => self.conversation(),
            Preference::Unwanted => {
                let mut row = self.conversation();
                row["label"] = false.into();
                row
            }
            Preference::Over(rejected) => {
                let mut row = self.turns("chosen", "role", "content");
                row["rejected"] = rejected.iter().map(|message| message.to_json("role", "content")).collect();
                row
            }
        }
    }

    fn conversation(&self) -> Value {
        let is_plain = self.tools.is_empty() && self.messages.iter().all(Message::is_plain);
        match &self.shape {
            Shape::Text { field } => {
                let text = self.messages.first().map(|message| message.content.as_str());
                Some(Map::from_iter([(field.clone(), json!(text))]).into())
            }
            Shape::Alpaca if is_plain => self.exchange("instruction", "output"),
            Shape::Pair { prompt, answer } if is_plain => self.exchange(prompt, answer),
            Shape::Turns { list, role, text } if is_plain || (role, text) == (&"role".into(), &"content".into()) => {
                Some(self.turns(list, role, text))
            }
            _ => None,
        }
        .unwrap_or_else(|| self.turns("messages", "role", "content"))
    }

    /// A single question with its answer under these names, and its system prompt if there is one.
    fn exchange(&self, prompt: &str, answer: &str) -> Option<Value> {
        let (system, said) = match self.messages.as_slice() {
            [system, said @ ..] if system.role == Role::System => (Some(system), said),
            said => (None, said),
        };
        let [question, reply] = said else { return None };
        if (question.role, reply.role) != (Role::User, Role::Assistant) {
            return None;
        }
        let mut row = Map::from_iter([(prompt.to_owned(), json!(question.content))]);
        if self.shape == Shape::Alpaca {
            row.insert("input".into(), json!(""));
        }
        row.insert(answer.to_owned(), json!(reply.content));
        row.extend(system.map(|system| ("system".to_owned(), json!(system.content))));
        Some(row.into())
    }

    fn turns(&self, list: &str, role: &str, text: &str) -> Value {
        let turns = self.messages.iter().map(|message| message.to_json(role, text)).collect();
        let mut row = Map::from_iter([(list.to_owned(), turns)]);
        if !self.tools.is_empty() {
            row.insert("tools".into(), json!(self.tools));
        }
        row.into()
    }
}

/// The name of a role in the scheme that belongs to the field.
fn spelling(field: &str, role: Role) -> &'static str {
    match (field, role) {
        ("from", Role::User) => "human",
        ("from", Role::Assistant) => "gpt",
        _ => role.name(),
    }
}

/// Ascending indices of the assistant turns that bear loss; empty when the row excludes all of them.
#[must_use]
pub fn loss_turns(messages: &[Message], which: Turns) -> Vec<usize> {
    let learned = |message: &Message| message.role == Role::Assistant && message.weight > 0.0;
    let mut turns: Vec<usize> = (0..messages.len()).filter(|&i| learned(&messages[i])).collect();
    if which == Turns::Last {
        turns.drain(..turns.len().saturating_sub(1));
    }
    turns
}
