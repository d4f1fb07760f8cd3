//! Reads `adapter_config.json` of any trainer, and refuses what is more than LoRA.

use crate::place;
use ballast_common::{ErrorCode, Failure};
use regex::Regex;
use serde::Deserialize;
use serde_json::Value;
use std::fmt::Display;
use std::fs;
use std::path::Path;

/// Settings of adapters that do more than add low-rank products. In plain LoRA adapters they are off, empty or absent.
const UNSUPPORTED_SETTINGS: [&str; 9] = [
    "use_dora",
    "use_qalora",
    "use_bdlora",
    "alora_invocation_tokens",
    "modules_to_save",
    "layer_replication",
    "trainable_token_indices",
    "target_parameters",
    "fan_in_fan_out",
];

/// Values of `init_lora_weights` that change the base model before training, so that the adapter does not fit the original one.
const CHANGING_THE_BASE: [&str; 5] = ["pissa", "olora", "corda", "loftq", "lora_ga"];

/// The parts of `adapter_config.json` that decide what an adapter does. Its tensors say which modules it has.
#[derive(Deserialize)]
pub(crate) struct Config {
    pub(crate) r: u32,
    pub(crate) lora_alpha: f64,
    #[serde(default)]
    pub(crate) use_rslora: bool,
    #[serde(default)]
    bias: Option<String>,
    #[serde(flatten)]
    pub(crate) others: serde_json::Map<String, Value>,
}

pub(crate) fn unusable(path: &Path, reason: &dyn Display) -> Failure {
    Failure::new(ErrorCode::AdapterUnusable, format!("{}: {reason}", path.display()))
}

impl Config {
    /// Reads the file, and refuses settings that are not supported.
    pub(crate) fn read(path: &Path) -> Result<Self, Failure> {
        let text = fs::read(path).map_err(|error| unusable(path, &error))?;
        let config: Self = serde_json::from_slice(&text).map_err(|error| unusable(path, &error))?;
        let initial = config.others.get("init_lora_weights").and_then(Value::as_str).unwrap_or_default();
        if CHANGING_THE_BASE.iter().any(|method| initial.to_lowercase().starts_with(method)) {
            let reason = format!(
                "`init_lora_weights` is {initial:?}, so the adapter needs a changed base model: convert it to plain LoRA with PEFT \
                 (`path_initial_model_for_weight_conversion`), or merge it there"
            );
            return Err(unusable(path, &reason));
        }
        match config.unsupported_setting() {
            None => Ok(config),
            Some(setting) => {
                let reason = format!(
                    "`{setting}` is set, which is not supported: merge the adapter into its base model with PEFT \
                     (`merge_and_unload`)"
                );
                Err(unusable(path, &reason))
            }
        }
    }

    /// The setting for which PEFT would not load tensors of the module at `path`, if there is one.
    pub(crate) fn leaves_out(&self, path: &str) -> Option<&'static str> {
        // PEFT's rule: a text is a regular expression for the whole path, a list has ends of paths. `None` if it is neither.
        let matches = |key: &str| match self.others.get(key)? {
            Value::String(all) if all == "all-linear" => None,
            Value::String(pattern) => Some(Regex::new(&format!("^(?:{pattern})$")).ok()?.is_match(path)),
            Value::Array(ends) => {
                let mut starts = ends.iter().filter_map(|end| path.strip_suffix(end.as_str()?));
                Some(starts.any(|start| start.is_empty() || start.ends_with('.')))
            }
            _ => None,
        };
        let in_layers = || {
            let layer = Value::from(place(path)?.0);
            // A whole path is adapted in any layer.
            let is_listed = self.others.get("target_modules")?.as_array()?.contains(&path.into());
            match self.others.get("layers_to_transform")? {
                Value::Array(layers) if !layers.is_empty() => Some(is_listed || layers.contains(&layer)),
                only @ Value::Number(_) => Some(is_listed || *only == layer),
                _ => None,
            }
        };
        let against = [
            ("target_modules", matches("target_modules") == Some(false)),
            ("exclude_modules", matches("exclude_modules") == Some(true)),
            ("layers_to_transform", in_layers() == Some(false)),
        ];
        against.into_iter().find_map(|(setting, leaves_out)| leaves_out.then_some(setting))
    }

    fn unsupported_setting(&self) -> Option<&'static str> {
        let is_set = |value: &Value| match value {
            Value::Null | Value::Bool(false) => false,
            Value::Array(items) => !items.is_empty(),
            Value::Object(fields) => !fields.is_empty(),
            _ => true,
        };
        if self.bias.as_deref().is_some_and(|bias| bias != "none") {
            return Some("bias");
        }
        UNSUPPORTED_SETTINGS.into_iter().find(|name| self.others.get(*name).is_some_and(is_set))
    }
}
