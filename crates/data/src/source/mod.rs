//! Reads data files in all supported formats and returns conversations.
//!
//! [`files`] finds the files, [`bytes`] decompresses and decodes them, [`layout`] detects their type, and one reader
//! per type returns the rows one by one. [`shape`] detects the format of a row and [`conversation`] reads it. Files are
//! streamed: only one row is in memory, or for Parquet the pages that contain it.

mod bytes;
mod compared;
mod conversation;
mod fields;
mod files;
mod json;
mod layout;
mod parquet;
mod reader;
mod shape;
mod table;
mod text;
mod tools;
mod turn;
mod unfit;
mod unread;
mod warnings;

use super::error::{DataError, Origin};
use super::row::{Preference, Role, Row, Shape};
use ballast_runfile::{AvoidLoss, Objective, OnBadRow, RowFormat, RunFile};
use compared::Compared;
use conversation::Conversation;
use fields::{given, kind};
use reader::RawRow;
use serde_json::{Map, Value};
use std::borrow::Cow;
use std::path::{Path, PathBuf};
use unread::Unread;

pub use fields::Object;
pub use files::{Download, Inputs, local_files};
pub(super) use layout::ending;
pub use warnings::{Counted, ROWS_HAVE, ROWS_WERE, SAMPLES_WERE, Warnings};

/// The settings for reading rows.
#[derive(Clone, Copy, Debug)]
pub struct SourceSettings<'a> {
    /// Format of the rows.
    pub format: RowFormat,
    /// With `fields`: name of the prompt field.
    pub prompt_field: Option<&'a str>,
    /// With `fields`: name of the answer field.
    pub answer_field: Option<&'a str>,
    /// What to do with a malformed row.
    pub on_bad_row: OnBadRow,
    /// Use only the first rows, up to this number.
    pub limit: Option<usize>,
    /// The rows that the run can train.
    pub accept: Accept,
}

/// The rows that a run can train.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Accept {
    /// Only rows with a wanted answer.
    Wanted,
    /// Only rows that compare two answers.
    Compared,
    /// Both, and rows with an unwanted answer.
    Any,
    /// The same for rows that are only scored, whose labels may mean something else.
    Scored,
}

impl<'a> SourceSettings<'a> {
    /// The settings for training rows.
    #[must_use]
    pub fn of(run: &'a RunFile) -> Self {
        let data = &run.data;
        Self {
            format: data.format,
            prompt_field: data.prompt_field.as_deref(),
            answer_field: data.answer_field.as_deref(),
            on_bad_row: data.on_bad_row,
            limit: data.limit,
            accept: match (run.train.objective, run.avoid.loss) {
                (Objective::Dpo, _) => Accept::Compared,
                (_, AvoidLoss::Off) => Accept::Wanted,
                _ => Accept::Any,
            },
        }
    }

    /// The settings for prompts. They may have another format than the training rows, and none may be left out.
    #[must_use]
    pub fn of_prompts(run: &'a RunFile) -> Self {
        Self {
            format: RowFormat::Auto,
            on_bad_row: OnBadRow::Fail,
            limit: None,
            accept: Accept::Wanted,
            ..Self::of(run)
        }
    }
}

/// What the rows are used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Conversations whose answers are trained or scored.
    Answers,
    /// Prompts: existing answers are ignored.
    Prompts,
}

/// Malformed rows that were left out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BadRows {
    /// Number of rows.
    pub count: u64,
    /// Error of the first one.
    pub first: Option<String>,
}

impl BadRows {
    /// Handles the error of a row as `policy` says: returns or counts it.
    ///
    /// # Errors
    /// The given error when the policy is to fail.
    pub fn apply(&mut self, error: DataError, policy: OnBadRow) -> Result<(), DataError> {
        match policy {
            OnBadRow::Fail => Err(error),
            OnBadRow::Skip => {
                self.count += 1;
                self.first.get_or_insert_with(|| error.to_string());
                Ok(())
            }
        }
    }
}

/// Malformed rows and warnings of a set of files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// Rows that were left out.
    pub bad: BadRows,
    /// Rows that were read but may contain mistakes.
    pub warnings: Warnings,
}

/// Passes every row of the files to `sink`, in order.
///
/// # Errors
/// [`DataError::Unreadable`] for a file, [`DataError::BadRow`] for a row with `on_bad_row = "fail"`, and errors of
/// `sink`.
pub fn read(
    files: &[PathBuf],
    settings: SourceSettings<'_>,
    purpose: Purpose,
    findings: &mut Findings,
    sink: &mut dyn FnMut(Row) -> Result<(), DataError>,
) -> Result<(), DataError> {
    let mut left = settings.limit.unwrap_or(usize::MAX);
    for file in files {
        if left == 0 {
            break;
        }
        read_file(
            file,
            Reading { settings, purpose, shape: None, unread: Unread::default() },
            findings,
            &mut left,
            sink,
        )?;
    }
    Ok(())
}

/// Takes a row and its place; returns whether more rows are wanted.
pub type ObjectSink<'a> = dyn FnMut(&Origin, Object<'_>) -> Result<bool, DataError> + 'a;
/// Checks the names of a row's fields.
pub type ObjectCheck<'a> = dyn Fn(&Object<'_>) -> Result<(), String> + 'a;

/// Passes every row of a file to `sink`, with field names in lower case, until `sink` returns false. `columns` checks the
/// names of the fields; this finds the header of a table that begins with a title.
///
/// # Errors
/// [`DataError::Unreadable`] for the file, [`DataError::BadRow`] for a row that is no object, and what `sink` returns.
pub fn each_object(file: &Path, columns: &ObjectCheck<'_>, sink: &mut ObjectSink<'_>) -> Result<(), DataError> {
    let columns = |row: &Map<String, Value>| columns(&Object::with_small_letters(Cow::Borrowed(row), [None; 2]));
    reader::for_each(file, &columns, &mut |RawRow { origin, value }| match value
        .map_err(|problem| DataError::bad_row(&origin, problem))?
    {
        Value::Object(object) => sink(&origin, Object::with_small_letters(Cow::Owned(object), [None; 2])),
        other => Err(DataError::bad_row(&origin, format!("the row is {}, not an object", kind(&other)))),
    })
}

fn read_file(
    file: &Path,
    mut reading: Reading<'_>,
    findings: &mut Findings,
    left: &mut usize,
    sink: &mut dyn FnMut(Row) -> Result<(), DataError>,
) -> Result<(), DataError> {
    let (settings, purpose) = (reading.settings, reading.purpose);
    let columns = |row: &Map<String, Value>| shape::of_columns(&settings.small(Cow::Borrowed(row)), settings, purpose);
    reader::for_each(file, &columns, &mut |raw| {
        *left -= 1;
        match reading.row(raw, &mut findings.warnings) {
            Ok(row) => sink(row)?,
            Err(Refused::File(error)) => return Err(error),
            Err(Refused::Row(error)) => findings.bad.apply(error, settings.on_bad_row)?,
        }
        Ok(*left > 0)
    })
}

impl SourceSettings<'_> {
    /// Whether the run file names this field as the prompt or the answer.
    fn names(&self, field: &str) -> bool {
        [self.prompt_field, self.answer_field].into_iter().flatten().any(|name| name.trim().eq_ignore_ascii_case(field))
    }

    /// The row with field names in lower case, except for those that the run file names.
    fn small<'a>(&self, row: Cow<'a, Map<String, Value>>) -> Object<'a> {
        Object::with_small_letters(row, [self.prompt_field, self.answer_field])
    }
}

/// Why a row could not be read.
enum Refused {
    /// An error in this row.
    Row(DataError),
    /// No row of the file can be read.
    File(DataError),
}

/// Reads the rows of one file.
struct Reading<'a> {
    settings: SourceSettings<'a>,
    purpose: Purpose,
    /// Format of the previous row.
    shape: Option<Shape>,
    unread: Unread,
}

impl Reading<'_> {
    fn row(&mut self, raw: RawRow, warnings: &mut Warnings) -> Result<Row, Refused> {
        let RawRow { origin, value } = raw;
        let bad = |problem| Refused::Row(DataError::bad_row(&origin, problem));
        let object = match value.map_err(bad)? {
            Value::Object(object) => object,
            // A conversation can be a plain list of turns.
            Value::Array(turns) if turns.first().is_some_and(Value::is_object) => {
                Map::from_iter([("messages".to_owned(), turns.into())])
            }
            other => return Err(bad(format!("the row is {}, not an object", kind(&other)))),
        };
        let object = self.settings.small(Cow::Owned(object));
        unfit::refuse(&object, self.settings, self.purpose).map_err(bad)?;
        let compares = unfit::COMPARED.iter().any(|field| given(&object, field).is_some());
        let preference = match self.settings.accept {
            Accept::Scored if compares && !self.settings.names("chosen") => {
                return self.compared(&object, &origin, warnings).map_err(bad);
            }
            Accept::Scored if unfit::is_unwanted(&object, self.settings) == Ok(true) => Preference::Unwanted,
            Accept::Compared | Accept::Any if compares => {
                return self.compared(&object, &origin, warnings).map_err(bad);
            }
            Accept::Compared => {
                let problem = fields::missing(&object, "rejected");
                return Err(bad(format!("train.objective = \"dpo\" compares `chosen` and `rejected`, but {problem}")));
            }
            Accept::Any if unfit::is_unwanted(&object, self.settings).map_err(bad)? => Preference::Unwanted,
            Accept::Any | Accept::Scored | Accept::Wanted => Preference::Wanted,
        };
        let shape = match self.shape.take() {
            Some(shape) if self.settings.format != RowFormat::Auto || shape::has_values(&object, &shape) => shape,
            before => match (shape::detect(&object, self.settings, self.purpose), before) {
                (Ok(shape), _) | (Err(_), Some(shape)) => shape,
                (Err(problem), None) => return Err(Refused::File(DataError::bad_row(&origin, problem))),
            },
        };
        let shape = self.shape.insert(shape);
        let named = matches!(&*shape, Shape::Pair { prompt, .. } if self.settings.prompt_field == Some(prompt));
        let conversation = conversation::read(&object, shape, named, self.purpose).map_err(|problem| {
            let advice = if named { "; data.prompt_field and data.answer_field say which fields are read" } else { "" };
            bad(format!("{problem}{advice}"))
        })?;
        for what in self.unread.of(&object, shape, named) {
            warnings.add(ROWS_HAVE, &what, &origin);
        }
        let Conversation { mut messages, tools } = conversation;
        if preference == Preference::Unwanted {
            // The label is about the last answer. Earlier ones may be refusals.
            let asked = messages.iter().rposition(|message| message.role == Role::User).unwrap_or(0);
            conversation::as_context(&mut messages[..asked]);
        }
        let answer_field = object.name_in_file(shape.answer_field());
        Ok(Row { origin, shape: shape.clone(), answer_field, messages, tools, preference })
    }

    fn compared(&mut self, object: &Object<'_>, origin: &Origin, warnings: &mut Warnings) -> Result<Row, String> {
        let Compared { shape, chosen, rejected } = compared::read(object, self.settings)?;
        let named = self.settings.prompt_field.is_some();
        for what in self.unread.of(object, &shape, named) {
            warnings.add(ROWS_HAVE, &what, origin);
        }
        if chosen == rejected {
            warnings.add(ROWS_HAVE, "the same answer in `chosen` and `rejected`", origin);
        }
        Ok(Row {
            origin: origin.clone(),
            shape: shape::turns("messages", "role", "content"),
            answer_field: object.name_in_file(self.settings.answer_field.unwrap_or("chosen")),
            messages: chosen,
            tools: if named { Vec::new() } else { tools::described(object)? },
            preference: Preference::Over(rejected),
        })
    }
}
