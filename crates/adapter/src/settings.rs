//! Reads `adapter_config.json` of any trainer, and refuses what is more than LoRA.

use ballast_common::{ErrorCode, Failure};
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

/// The parts of `adapter_config.json` that decide what an adapter does. Which modules it has is not among them: PEFT has
/// five settings for that, and the tensors show the result.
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
