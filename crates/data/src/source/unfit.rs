//! Refuses rows that cannot be trained as they are, such as rows with images or with rejected answers.

use super::fields::{Object, given, shorten};
use super::{Accept, Purpose, SourceSettings};
use serde_json::Value;

/// Fields with media, which a text cannot show.
pub(super) const MEDIA: &[&str] = &["image", "images", "audio", "audios", "video", "videos"];

/// Fields that say whether the answer is a wanted one.
pub(super) const WANTED: &[&str] = &["label", "kto_tag"];
/// Fields with one of two answers for a comparison.
pub(super) const COMPARED: &[&str] = &["chosen", "rejected", "rejected_response", "rejected_messages"];

/// Refuses such a row; the error names the field and what to do. Fields that the run file names are accepted.
pub(super) fn refuse(row: &Object<'_>, settings: SourceSettings<'_>, purpose: Purpose) -> Result<(), String> {
    let is_named = |field: &str| settings.names(field);
    if let Some(field) = MEDIA.iter().find(|field| !is_named(field) && row.get(**field).is_some_and(holds_media)) {
        return Err(format!(
            "field `{}` holds what the model would not see: only text is trained; leave such rows out (data.on_bad_row = \
             \"skip\" does that), or remove the field where the text stands by itself",
            row.name_in_file(field)
        ));
    }
    if purpose == Purpose::Prompts || settings.accept != Accept::Wanted {
        return Ok(());
    }
    if let Some(field) =
        WANTED.iter().find(|field| !is_named(field) && given(row, field).and_then(truth) == Some(false))
    {
        return Err(format!(
            "field `{}` is false: the answer is one that is not wanted (KTO); leave such rows out (data.on_bad_row = \"skip\" does \
             that), set avoid.loss to move away from them, or rename the field where it says something else",
            row.name_in_file(field)
        ));
    }
    let compared = COMPARED.iter().find(|field| given(row, field).is_some());
    match compared {
        Some(field) if !is_named("chosen") => Err(format!(
            "field `{}`: the row compares two answers, and answers are not compared here; to learn the chosen ones set \
             data.format = \"fields\", data.answer_field = \"{}\" and data.prompt_field, or compare them with \
             train.objective = \"dpo\"",
            row.name_in_file(field),
            row.name_in_file("chosen")
        )),
        _ => Ok(()),
    }
}

/// Whether a field contains media. Empty lists and texts do not; an object does, whatever it contains.
fn holds_media(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => items.iter().any(holds_media),
        _ => true,
    }
}

/// Whether the row marks its answer as unwanted. A mark that is empty, or neither true nor false, is refused, because it may mean either.
pub(super) fn is_unwanted(row: &Object<'_>, settings: SourceSettings<'_>) -> Result<bool, String> {
    let mut marks = WANTED.iter().filter(|field| !settings.names(field)).filter_map(|f| Some((f, row.get(*f)?)));
    marks.try_fold(false, |unwanted, (field, value)| {
        let wanted = truth(value).ok_or_else(|| {
            let (field, value) = (row.name_in_file(field), shorten(&value.to_string()));
            format!("field `{field}` is {value}; an answer is wanted (true or 1) or not (false or 0)")
        })?;
        Ok(unwanted || !wanted)
    })
}

/// Tables have truth values as text, or as 0 and 1.
fn truth(value: &Value) -> Option<bool> {
    let number = match value {
        Value::Bool(truth) => return Some(*truth),
        Value::String(text) => match text.trim().to_ascii_lowercase().parse() {
            Ok(truth) => return Some(truth),
            Err(_) => text.trim().parse().ok()?,
        },
        other => other.as_f64()?,
    };
    (number == 0.0 || number == 1.0).then_some(number == 1.0)
}
