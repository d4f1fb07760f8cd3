//! Detects the format of rows from their fields.

use super::compared::REJECTED;
use super::fields::{Object, given, missing, names};
use super::{Accept, Purpose, SourceSettings};
use crate::row::Shape;
use ballast_runfile::RowFormat;
use serde_json::Value;

/// Possible field names of a list of turns.
const LISTS: &[&str] = &["messages", "conversations", "conversation", "dialogue", "dialog", "turns", "chat"];
/// Possible field names of a question. `input` only counts when it is the only one; otherwise it is additional text for
/// the question.
const PROMPTS: &[&str] = &["prompt", "instruction", "question", "query", "input"];
/// Possible field names of an answer.
const ANSWERS: &[&str] = &["completion", "output", "response", "answer"];
/// If a row has one of these fields, its `text` is not a complete sample.
const BESIDE_TEXT: &[&str] = &["label", "labels", "target", "targets", "summary"];

/// The format of a row, from the run file or from its fields.
pub(super) fn detect(row: &Object<'_>, settings: SourceSettings<'_>, purpose: Purpose) -> Result<Shape, String> {
    match settings.format {
        RowFormat::Messages => Ok(turns("messages", "role", "content")),
        RowFormat::Sharegpt => Ok(turns("conversations", "from", "value")),
        RowFormat::Alpaca => Ok(Shape::Alpaca),
        RowFormat::PromptCompletion => Ok(pair("prompt", "completion")),
        RowFormat::QueryResponse => Ok(pair("query", "response")),
        RowFormat::Text => Ok(Shape::Text { field: "text".into() }),
        RowFormat::Fields => match (settings.prompt_field, settings.answer_field) {
            (Some(prompt), Some(answer)) => Ok(pair(prompt, answer)),
            _ => Err("data.format = \"fields\" needs data.prompt_field and data.answer_field".into()),
        },
        RowFormat::Auto => by_fields(row, purpose),
    }
}

/// Whether any field of a format has a value in this row.
pub(super) fn has_values(row: &Object<'_>, shape: &Shape) -> bool {
    let any = |fields: &[&str]| fields.iter().any(|field| given(row, field).is_some());
    match shape {
        Shape::Turns { list, .. } => any(&[list]),
        Shape::Alpaca => any(&["instruction", "output"]),
        Shape::Pair { prompt, answer } => any(&[prompt, answer]),
        Shape::Text { field } => any(&[field]),
    }
}

/// Checks whether rows with the columns of this one can be read.
pub(super) fn of_columns(row: &Object<'_>, settings: SourceSettings<'_>, purpose: Purpose) -> Result<(), String> {
    if settings.accept != Accept::Wanted && REJECTED.iter().any(|field| row.contains_key(*field)) {
        return Ok(());
    }
    let shape = detect(row, settings, purpose)?;
    let needed: &[&str] = match &shape {
        Shape::Turns { list, .. } => &[list],
        Shape::Alpaca => &["instruction", "output"],
        Shape::Pair { prompt, answer } => &[prompt, answer],
        Shape::Text { field } => &[field],
    };
    let needed = if purpose == Purpose::Prompts { &needed[..1] } else { needed };
    needed.iter().find(|field| !row.contains_key(**field)).map_or(Ok(()), |field| Err(missing(row, field)))
}

fn by_fields(row: &Object<'_>, purpose: Purpose) -> Result<Shape, String> {
    let has = |field: &str| row.contains_key(field);
    let answered = |field: &str| purpose == Purpose::Prompts || has(field);
    let lists = LISTS.iter().filter(|list| has(list)).map(|list| of_turns(row, list));
    let alpaca = (has("instruction") && answered("output")).then_some(Shape::Alpaca);
    let completion = (has("prompt") && answered("completion")).then(|| pair("prompt", "completion"));
    let exact: Vec<Shape> = lists.chain(alpaca).chain(completion).collect();
    // A Parquet file with rows of several formats has the columns of all of them.
    if let Some(shape) = exact.iter().find(|shape| has_values(row, shape)).or(exact.first()) {
        return Ok(shape.clone());
    }
    if let Some(shape) = question_and_answer(row, purpose)? {
        return Ok(shape);
    }
    if has("text") && !BESIDE_TEXT.iter().any(|field| given(row, field).is_some()) {
        return Ok(Shape::Text { field: "text".into() });
    }
    let seen = names(row);
    Err(format!(
        "cannot tell the shape of the rows by this one, which has {seen}; known are `messages`, `conversations`, \
         `instruction` and `output`, `prompt` and `completion`, `query` and `response`, `question` and `answer`, `text`; for \
         others set data.format = \"fields\" with data.prompt_field and data.answer_field"
    ))
}

/// Looks for a question and an answer under common names.
fn question_and_answer(row: &Object<'_>, purpose: Purpose) -> Result<Option<Shape>, String> {
    let present =
        |names: &[&'static str]| names.iter().copied().filter(|name| row.contains_key(*name)).collect::<Vec<_>>();
    let (mut prompts, answers) = (present(PROMPTS), present(ANSWERS));
    if prompts.len() > 1 {
        prompts.retain(|name| *name != "input");
    }
    match (&prompts[..], &answers[..]) {
        ([], _) => Ok(None),
        ([prompt], _) if purpose == Purpose::Prompts => Ok(Some(pair(prompt, "completion"))),
        (_, []) => Ok(None),
        ([prompt], [answer]) => Ok(Some(pair(prompt, answer))),
        _ => {
            let several = if prompts.len() > 1 { prompts } else { answers };
            let several: Vec<_> = several.iter().map(|name| format!("`{}`", row.name_in_file(name))).collect();
            Err(format!(
                "cannot tell which of the fields {} to read; set data.format = \"fields\" with data.prompt_field and \
                 data.answer_field",
                several.join(" and ")
            ))
        }
    }
}

/// The format of a list of turns, from its first turn.
fn of_turns(row: &Object<'_>, list: &str) -> Shape {
    // In tables, the list is a string.
    let parsed: Option<Value> = row.get(list).and_then(Value::as_str).and_then(|text| serde_json::from_str(text).ok());
    let first = parsed.as_ref().or(row.get(list)).and_then(Value::as_array).and_then(|turns| turns.first());
    let (role, text) = turn_fields(first);
    turns(list, role, text)
}

/// The names of a turn's fields for role and text.
pub(super) fn turn_fields(turn: Option<&Value>) -> (&'static str, &'static str) {
    let has = |name: &str| {
        let fields = turn.and_then(Value::as_object).into_iter().flatten();
        fields.filter(|(_, value)| !value.is_null()).any(|(field, _)| field.eq_ignore_ascii_case(name))
    };
    let role = if has("from") { "from" } else { "role" };
    let text = match role {
        "from" if !has("content") => "value",
        "role" if !has("content") && has("value") => "value",
        _ if !has("content") && has("text") => "text",
        _ => "content",
    };
    (role, text)
}

pub(super) fn turns(list: &str, role: &str, text: &str) -> Shape {
    Shape::Turns { list: list.into(), role: role.into(), text: text.into() }
}

fn pair(prompt: &str, answer: &str) -> Shape {
    Shape::Pair { prompt: prompt.into(), answer: answer.into() }
}
