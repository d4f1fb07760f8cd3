//! Types and ranges of values, and how messages describe them.

use ballast_basemodel::ModelSource;
use serde::Deserialize;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use toml::Value;
use toml::de::ValueDeserializer;

/// The allowed values of a key.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    /// `true` or `false`.
    Boolean,
    /// An integer between these bounds, inclusive.
    Integer(i64, i64),
    /// A number above 0 and up to this.
    Positive(f64),
    /// A number above the first and up to the second.
    Above(f64, f64),
    /// A number between these bounds, inclusive.
    Between(f64, f64),
    /// A number from 0 to this, inclusive.
    NotNegative(f64),
    /// A number from 0 to 1, excluding 1.
    Fraction,
    /// A string that is not empty.
    Text,
    /// A run name, which is also used as a directory name.
    Name,
    /// A path.
    Path,
    /// A source of rows: a path, a pattern of paths, or a data set on the hub.
    Rows,
    /// One or several sources of rows.
    ManyRows,
    /// A directory, a GGUF file, `hf:org/name` or `hf:org/name/file.gguf`.
    Model,
    /// `model`, the name of a built-in chat template, or a path.
    Template,
    /// Variables of a chat template, with values of any type.
    Variables,
    /// An IP address (or `localhost`) and a port.
    Address,
    /// Empty, or the URL of a store for checkpoints.
    Store,
    /// The URL of an endpoint, or a model.
    Judge,
    /// One of these words.
    Word(&'static [&'static str]),
    /// A list of known words, or one word that stands for all of them.
    Words {
        /// The word that stands for all.
        all: &'static str,
        /// The known words.
        known: &'static [&'static str],
    },
}

/// Why a value is not allowed.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Refusal {
    /// It has this type, given with an article.
    Type(&'static str),
    /// Its type is right, but this is wrong with it.
    Value(String),
}

/// Examples of store URLs.
const STORES: &[&str] = &["s3://bucket/prefix", "gs://bucket/prefix", "az://container/prefix", "file:///directory"];

/// Longest run name: it becomes a part of file names.
pub(super) const LONGEST_NAME: usize = 100;

impl Kind {
    /// The allowed values, as messages and the documentation describe them.
    #[must_use]
    pub fn allowed(&self) -> String {
        let quoted = |words: &[&str]| words.iter().map(|word| format!("`{word}`")).collect::<Vec<_>>().join(", ");
        match self {
            Self::Boolean => "`true` or `false`".into(),
            Self::Integer(min, i64::MAX) => format!("an integer, at least {min}"),
            Self::Integer(min, max) => format!("an integer from {min} to {max}"),
            Self::Positive(max) => format!("a number above 0, at most {max}"),
            Self::Above(least, max) => format!("a number above {least}, at most {max}"),
            Self::Between(min, max) => format!("a number from {min} to {max}"),
            Self::NotNegative(max) => format!("a number from 0 to {max}"),
            Self::Fraction => "a number from 0 to less than 1".into(),
            Self::Text => "a string that is not empty".into(),
            Self::Name => {
                format!("up to {LONGEST_NAME} letters, digits, `.`, `_` and `-`, beginning with a letter, digit or `_`")
            }
            Self::Path => "a path".into(),
            Self::Rows => "a file, a folder, a pattern, or `hf:owner/dataset`".into(),
            Self::ManyRows => "a file, a folder, a pattern, `hf:owner/dataset`, or a list of these".into(),
            Self::Model => "a directory, a GGUF file, `hf:org/name`, or `hf:org/name/file.gguf`".into(),
            Self::Template => "`model`, the name of a built-in template, or the path of a Jinja file".into(),
            Self::Variables => "a table of variables, such as `{ enable_thinking = false }`".into(),
            Self::Address => "an IP address or `localhost`, a colon and a port, such as `127.0.0.1:7070`".into(),
            Self::Store => format!("nothing, or a URL: {}", quoted(STORES)),
            Self::Judge => "the URL of an endpoint, a directory, a GGUF file, or `hf:org/name`".into(),
            Self::Word([word]) => format!("`{word}`"),
            Self::Word(words) => format!("one of {}", quoted(words)),
            Self::Words { all, known } => format!("`{all}`, or a list of different names out of {}", quoted(known)),
        }
    }

    /// Parses a value from the environment or `--set`, where strings need no quotes and lists no brackets.
    pub(super) fn read_text(&self, text: &str) -> Value {
        let string = || Value::String(text.to_owned());
        let toml = || Value::deserialize(ValueDeserializer::parse(text).ok()?).ok();
        let list = || Value::Array(text.split(',').map(|item| Value::String(item.trim().to_owned())).collect());
        match self {
            Self::Boolean
            | Self::Integer(..)
            | Self::Positive(_)
            | Self::Above(..)
            | Self::Between(..)
            | Self::NotNegative(_)
            | Self::Fraction => toml().filter(|value| !value.is_str()).unwrap_or_else(string),
            Self::Variables => toml().unwrap_or_else(string),
            Self::ManyRows | Self::Words { .. } if text.starts_with('[') => toml().unwrap_or_else(string),
            Self::ManyRows if text.contains(',') => list(),
            Self::Words { all, .. } if text != *all && !text.is_empty() => list(),
            // Text in quotes is parsed as TOML, so that escapes such as "\
            // " can be used.
            _ if text.len() > 1 && text.starts_with('"') && text.ends_with('"') => toml().unwrap_or_else(string),
            _ => string(),
        }
    }

    /// Checks a value and converts it to the key's type (an integer to a float where a number is expected).
    pub(super) fn check(&self, value: &Value) -> Result<Value, Refusal> {
        let wrong_type = || Refusal::Type(type_of(value));
        match (self, value) {
            (Self::Boolean, Value::Boolean(_)) => {}
            (Self::Integer(min, max), Value::Integer(n)) => {
                if n < min || n > max {
                    return refuse("is out of range");
                }
            }
            (Self::Positive(_) | Self::Above(..) | Self::Between(..) | Self::NotNegative(_) | Self::Fraction, _) => {
                let number = match value {
                    Value::Float(number) => *number,
                    // Exact for all allowed values.
                    Value::Integer(n) => *n as f64,
                    _ => return Err(wrong_type()),
                };
                self.check_number(number)?;
                return Ok(Value::Float(number));
            }
            (Self::ManyRows, Value::Array(items)) => check_list(items, check_path)?,
            (Self::Words { known, .. }, Value::Array(items)) => check_list(items, |word| check_word(known, word))?,
            (Self::Text, Value::String(text)) => check_text(text)?,
            (Self::Name, Value::String(text)) => check_name(text)?,
            (Self::Path | Self::Template, Value::String(text)) => check_path(text)?,
            (Self::Rows | Self::ManyRows, Value::String(text)) => check_path(text)?,
            (Self::Model, Value::String(text)) => check_model(text)?,
            (Self::Variables, Value::Table(variables)) => variables.keys().try_for_each(|name| check_variable(name))?,
            (Self::Address, Value::String(text)) => check_address(text)?,
            (Self::Store, Value::String(text)) => check_store(text)?,
            (Self::Judge, Value::String(text)) => check_judge(text)?,
            (Self::Word(words), Value::String(text)) => check_word(words, text)?,
            (Self::Words { all, .. }, Value::String(text)) => check_word(&[all], text)?,
            _ => return Err(wrong_type()),
        }
        Ok(value.clone())
    }

    /// The text of a refused value without credentials, for messages and logs.
    pub(super) fn without_credentials(&self, shown: String) -> String {
        if matches!(self, Self::Store | Self::Judge) && shown.contains(['@', '?']) {
            "\"(not shown)\"".into()
        } else {
            shown
        }
    }

    fn check_number(&self, number: f64) -> Result<(), Refusal> {
        let within = match self {
            Self::Positive(max) => number > 0.0 && number <= *max,
            Self::Above(least, max) => number > *least && number <= *max,
            Self::Between(min, max) => (*min..=*max).contains(&number),
            Self::NotNegative(max) => number >= 0.0 && number <= *max,
            _ => (0.0..1.0).contains(&number),
        };
        if !number.is_finite() {
            return refuse("is not a finite number");
        }
        if within { Ok(()) } else { refuse("is out of range") }
    }
}

fn refuse<T>(problem: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal::Value(problem.into()))
}

/// The type of a TOML value, with an article.
pub(super) fn type_of(value: &Value) -> &'static str {
    match value {
        Value::String(_) => "a string",
        Value::Integer(_) => "an integer",
        Value::Float(_) => "a float",
        Value::Boolean(_) => "a boolean",
        Value::Datetime(_) => "a date or time",
        Value::Array(_) => "a list",
        Value::Table(_) => "a table",
    }
}

/// Checks that all items are strings that pass `check`, without duplicates.
fn check_list(items: &[Value], check: impl Fn(&str) -> Result<(), Refusal>) -> Result<(), Refusal> {
    if items.is_empty() {
        return refuse("is empty");
    }
    for (index, item) in items.iter().enumerate() {
        let Value::String(text) = item else {
            return Err(Refusal::Type(match type_of(item) {
                "an integer" => "a list that holds an integer",
                "a float" => "a list that holds a float",
                "a boolean" => "a list that holds a boolean",
                "a list" => "a list that holds a list",
                "a table" => "a list that holds a table",
                _ => "a list that holds a date or time",
            }));
        };
        check(text)?;
        if items.iter().take(index).any(|earlier| earlier == item) {
            return refuse(format!("names `{text}` twice"));
        }
    }
    Ok(())
}

fn check_text(text: &str) -> Result<(), Refusal> {
    if text.is_empty() { refuse("is empty") } else { Ok(()) }
}

fn check_path(text: &str) -> Result<(), Refusal> {
    check_text(text)?;
    if text.contains('\0') {
        return refuse("holds a NUL character");
    }
    if let Some(control) = text.chars().find(|c| c.is_control()) {
        return refuse(format!(
            "holds {control:?}: in double quotes a backslash begins such a character; write `/` between directories"
        ));
    }
    if text == "~" || text.starts_with("~/") {
        return refuse("begins with `~`, which only a shell expands: write the home directory out");
    }
    Ok(())
}

fn check_name(text: &str) -> Result<(), Refusal> {
    check_text(text)?;
    let letter = |c: char| c.is_ascii_alphanumeric() || c == '_';
    if !text.starts_with(letter) {
        return refuse("begins with a character that it must not begin with");
    }
    if let Some(stranger) = text.chars().find(|c| !letter(*c) && !matches!(c, '.' | '-')) {
        return refuse(format!("holds {stranger:?}"));
    }
    if text.len() > LONGEST_NAME {
        return refuse(format!("is {} characters long", text.len()));
    }
    Ok(())
}

/// Accepts names that a template can use and that are not set by each row.
fn check_variable(name: &str) -> Result<(), Refusal> {
    let letter = |c: char| c.is_ascii_alphanumeric() || c == '_';
    if !name.chars().all(letter) || name.starts_with(|c: char| c.is_ascii_digit()) || name.is_empty() {
        return refuse(format!("names `{}`, which no template can read", name.escape_debug()));
    }
    if ["messages", "tools", "add_generation_prompt"].contains(&name) {
        return refuse(format!("names `{name}`, which each row sets"));
    }
    Ok(())
}

fn check_model(text: &str) -> Result<(), Refusal> {
    if !text.starts_with("hf:") {
        return check_path(text);
    }
    match ModelSource::parse(text, None) {
        Ok(_) => Ok(()),
        Err(_) => refuse("does not name a model on the hub"),
    }
}

fn check_word(words: &[&str], text: &str) -> Result<(), Refusal> {
    if words.contains(&text) {
        return Ok(());
    }
    if text.is_empty() {
        return refuse("is empty");
    }
    let near = words.iter().find(|word| match text {
        // The edit distance would suggest `cpu`.
        "gpu" => **word == "cuda",
        _ => strsim::damerau_levenshtein(word, text) <= 1.max(word.len() / 4),
    });
    let near = near.map(|word| format!(" (did you mean `{word}`?)")).unwrap_or_default();
    refuse(format!("does not know the word `{text}`{near}"))
}

/// Parses the address that a coordinator listens on.
pub(super) fn parse_address(text: &str) -> Option<SocketAddr> {
    match text.strip_prefix("localhost:") {
        Some(port) if port.bytes().all(|b| b.is_ascii_digit()) => {
            Some(SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port.parse().ok()?))
        }
        Some(_) => None,
        None => text.parse().ok(),
    }
}

fn check_address(text: &str) -> Result<(), Refusal> {
    match parse_address(text) {
        Some(_) => Ok(()),
        None => refuse("is not an address with a port"),
    }
}

/// A store URL gives only the location. Credentials belong into the environment, because run files are shown, copied
/// and kept.
fn check_store(text: &str) -> Result<(), Refusal> {
    if text.is_empty() {
        return Ok(());
    }
    let Some((scheme, rest)) = text.split_once("://") else { return refuse("is not a URL") };
    if let Some(stranger) = rest.chars().find(|c| matches!(c, '@' | '?' | '#') || c.is_whitespace() || c.is_control()) {
        return refuse(format!("holds {stranger:?}; credentials and options come from the environment"));
    }
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    if prefix.trim_end_matches('/').split('/').any(|segment| matches!(segment, "." | "..")) {
        return refuse("goes up and down its own path");
    }
    match (scheme, bucket) {
        ("file", "") if !prefix.is_empty() => Ok(()),
        ("file", _) => refuse("does not name a directory by its whole path"),
        ("s3" | "gs" | "az", "") => refuse("names no bucket"),
        ("s3" | "gs" | "az", _) => Ok(()),
        _ => refuse(format!("begins with `{scheme}://`, which is not known")),
    }
}

/// As with stores, credentials belong into the environment.
fn check_judge(text: &str) -> Result<(), Refusal> {
    if text.contains("://") && text.contains('@') {
        return refuse("holds '@'; the key comes from the environment variable BALLAST_JUDGE_KEY");
    }
    check_path(text)
}
