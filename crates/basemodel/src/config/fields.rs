//! Typed access to the fields of a JSON configuration. Errors name file and field.

use crate::Error;
use serde_json::{Map, Value};
use std::path::Path;

/// An object in the configuration.
pub(crate) struct Fields<'a> {
    pub(super) file: &'a Path,
    /// Prefix of its fields in messages: empty, or such as `rope_scaling.`.
    prefix: String,
    pub(super) map: &'a Map<String, Value>,
    /// An object with the values of absent fields, or `null`.
    defaults: Value,
}

impl<'a> Fields<'a> {
    pub(super) fn new(file: &'a Path, map: &'a Map<String, Value>) -> Self {
        Self { file, prefix: String::new(), map, defaults: Value::Null }
    }

    pub(super) fn with_defaults(self, defaults: Value) -> Self {
        Self { defaults, ..self }
    }

    /// The value of a field, or its default if it is absent or `null`.
    pub(crate) fn value(&self, key: &str) -> Option<&Value> {
        self.map.get(key).filter(|value| !value.is_null()).or_else(|| self.defaults.get(key))
    }

    /// Whether the field is `null`, which for some fields means "none" rather than their default.
    pub(crate) fn is_null(&self, key: &str) -> bool {
        self.map.get(key).is_some_and(Value::is_null)
    }

    fn typed<'s, T>(
        &'s self,
        key: &str,
        wanted: &str,
        cast: impl Fn(&'s Value) -> Option<T>,
    ) -> Result<Option<T>, Error> {
        self.value(key).map(|value| cast(value).ok_or_else(|| self.wrong(key, wanted))).transpose()
    }

    pub(crate) fn size(&self, key: &str) -> Result<Option<usize>, Error> {
        self.typed(key, "a non-negative integer", |v| v.as_u64().and_then(|n| usize::try_from(n).ok()))
    }

    pub(crate) fn required_size(&self, key: &str) -> Result<usize, Error> {
        self.size(key)?.ok_or_else(|| self.missing(key))
    }

    /// The length of a pattern of layers, which cannot be 0.
    pub(crate) fn period(&self, key: &str) -> Result<usize, Error> {
        Some(self.required_size(key)?).filter(|period| *period > 0).ok_or_else(|| self.wrong(key, "a positive integer"))
    }

    pub(crate) fn number(&self, key: &str) -> Result<Option<f64>, Error> {
        self.typed(key, "a number", Value::as_f64)
    }

    pub(crate) fn required_number(&self, key: &str) -> Result<f64, Error> {
        self.number(key)?.ok_or_else(|| self.missing(key))
    }

    /// False if the field has no value.
    pub(crate) fn flag(&self, key: &str) -> Result<bool, Error> {
        Ok(self.typed(key, "true or false", Value::as_bool)?.unwrap_or(false))
    }

    pub(crate) fn text(&self, key: &str) -> Result<Option<&str>, Error> {
        self.typed(key, "a string", Value::as_str)
    }

    /// A list with an item for each of `layers` layers; further items are ignored. `items` names what `cast` accepts.
    pub(crate) fn by_layer<T>(
        &self,
        key: &str,
        layers: usize,
        items: &str,
        cast: impl Fn(&Value) -> Option<T>,
    ) -> Result<Option<Vec<T>>, Error> {
        let wanted = format!("a list with {items} for each of the {layers} layers");
        self.typed(key, &wanted, |list| list.as_array()?.get(..layers)?.iter().map(&cast).collect())
    }

    pub(crate) fn object(&self, key: &str) -> Result<Option<Self>, Error> {
        let Some(value) = self.map.get(key).filter(|value| !value.is_null()) else { return Ok(None) };
        let map = value.as_object().ok_or_else(|| self.wrong(key, "an object"))?;
        Ok(Some(Self { prefix: format!("{}{key}.", self.prefix), ..Self::new(self.file, map) }))
    }

    /// The name of this object in messages.
    pub(super) fn name(&self) -> &str {
        self.prefix.trim_end_matches('.')
    }

    pub(super) fn missing(&self, key: &str) -> Error {
        Error::malformed(self.file, format!("{}{key} is missing", self.prefix))
    }

    fn wrong(&self, key: &str, wanted: &str) -> Error {
        let shown: String = self.value(key).unwrap_or(&Value::Null).to_string().chars().take(60).collect();
        Error::malformed(self.file, format!("{}{key} is {shown}; {wanted} is wanted", self.prefix))
    }

    /// The error for a valid option that is not supported.
    pub(crate) fn unsupported(&self, what: impl Into<String>) -> Error {
        Error::unsupported(self.file.display().to_string(), what)
    }
}
