//! Warns about fields that are ignored but look as if they should have an effect.

use super::conversation::{subjects, systems};
use super::fields::{Object, given, shorten};
use super::turn::{REASONING, WEIGHTS};
use super::unfit::{COMPARED, MEDIA, WANTED};
use crate::row::Shape;
use serde_json::{Map, Value};
use std::collections::HashMap;

/// Maximum number of field names that are remembered. Only data with different names in each row has more.
const MOST: usize = 1000;
/// Shorter names are similar to too many others.
const SHORTEST: usize = 5;
/// Correct words that are similar to known field names.
const WORDS: &[&str] = &["content", "labels", "height"];

/// Checks field names, each only once.
#[derive(Default)]
pub(super) struct Unread {
    of_rows: HashMap<String, Option<String>>,
    of_turns: HashMap<String, Option<String>>,
}

impl Unread {
    /// Warnings about a row's fields, as phrases that follow "the row has".
    pub(super) fn of(&mut self, row: &Object<'_>, shape: &Shape, named: bool) -> Vec<String> {
        let judge = |field: &str| row_field(field, &row.name_in_file(field), shape, named);
        let mut told: Vec<String> = remarks(row, &mut self.of_rows, judge).map(str::to_owned).collect();
        if let Shape::Turns { list, .. } = shape {
            for turn in row.get(list).and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_object) {
                for remark in remarks(turn, &mut self.of_turns, turn_field) {
                    if !told.iter().any(|known| known == remark) {
                        told.push(remark.to_owned());
                    }
                }
            }
        }
        told
    }
}

fn remarks<'a>(
    object: &'a Map<String, Value>,
    judged: &'a mut HashMap<String, Option<String>>,
    judge: impl Fn(&str) -> Option<String>,
) -> impl Iterator<Item = &'a str> {
    for field in object.keys() {
        if !judged.contains_key(field) && judged.len() < MOST {
            judged.insert(field.clone(), judge(field));
        }
    }
    let judged = &*judged;
    let filled = object.keys().filter(|field| given(object, field).is_some());
    filled.filter_map(|field| judged.get(field).and_then(Option::as_deref))
}

/// A warning about a field of a row, which the file calls `name`.
fn row_field(field: &str, name: &str, shape: &Shape, named: bool) -> Option<String> {
    let own: &[&str] = match shape {
        Shape::Turns { list, .. } => &[list],
        Shape::Alpaca => &["instruction", "output"],
        Shape::Pair { prompt, answer } => &[prompt, answer],
        Shape::Text { field } => &[field],
    };
    let beside: Vec<&str> = match shape {
        Shape::Text { .. } => Vec::new(),
        _ if named => Vec::new(),
        Shape::Turns { .. } => [systems(shape), &["tools", "functions"]].concat(),
        _ => [systems(shape), subjects(shape, named), &["history", "tools", "functions"]].concat(),
    };
    if own.contains(&field) || beside.contains(&field) {
        return None;
    }
    let meant: &[&str] = match shape {
        Shape::Text { .. } => &[],
        Shape::Turns { .. } => &["system_prompt"],
        _ => &["system", "system_prompt", "history", "tools", "input", "context"],
    };
    let of_turns = [REASONING, WEIGHTS].concat();
    if meant.contains(&field) || of_turns.contains(&field) && !matches!(shape, Shape::Text { .. }) {
        let way = match shape {
            _ if named => "data.format = \"fields\" reads the two named ones alone",
            Shape::Turns { .. } => "it belongs into a turn",
            _ => "write the row as `messages` to have it read",
        };
        return Some(format!("a field `{name}`, which is not read: {way}"));
    }
    misspelt(field, name, &[&beside, MEDIA, WANTED, COMPARED].concat())
}

fn turn_field(field: &str) -> Option<String> {
    let optional = [REASONING, WEIGHTS, &["tool_calls", "function_call", "tool_call_id"]].concat();
    let known =
        ["role", "content", "from", "value", "text", "name", "id"].contains(&field) || optional.contains(&field);
    if known { None } else { misspelt(field, &shorten(field), &optional) }
}

/// Suggests a known name that differs in one letter: added, missing, wrong, or swapped with its neighbour.
fn misspelt(field: &str, name: &str, known: &[&str]) -> Option<String> {
    if field.len() < SHORTEST || known.contains(&field) || WORDS.contains(&field) {
        return None;
    }
    let meant = known.iter().find(|name| strsim::damerau_levenshtein(name, field) == 1)?;
    Some(format!("a field `{name}`, which is not read; did you mean `{meant}`?"))
}
