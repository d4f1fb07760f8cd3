//! Reads `adapter_config.json` of any trainer, and refuses what is more than LoRA.
#![allow(missing_docs)]

use ballast_common::{ErrorCode, Failure};
use half::{bf16, f16};
use safetensors::Dtype;
use safetensors::tensor::TensorView;
use serde::Deserialize;
use serde_json::Value;
use std::fmt::Display;
use std::fs;
use std::path::Path;

/// Settings of adapters that do more than add low-rank products. In plain LoRA adapters they are off, empty or absent.
const UNSUPPORTED_SETTINGS: [&str; 12] = [
    "use_dora",
    "use_qalora",
    "use_bdlora",
    "alora_invocation_tokens",
    "rank_pattern",
    "alpha_pattern",
    "modules_to_save",
    "layers_to_transform",
    "layer_replication",
    "trainable_token_indices",
    "target_parameters",
    "fan_in_fan_out",
];

/// Values of `init_lora_weights` that change the base model before training, so that the adapter does not fit the original one.
const CHANGING_THE_BASE: [&str; 5] = ["pissa", "olora", "corda", "loftq", "lora_ga"];

/// The parts of `adapter_config.json` that decide what an adapter does.
#[derive(Deserialize)]
pub struct Config {
    pub r: u32,
    pub lora_alpha: f64,
    #[serde(default)]
    pub use_rslora: bool,
    #[serde(default)]
    bias: Option<String>,
    target_modules: Value,
    #[serde(flatten)]
    pub others: serde_json::Map<String, Value>,
}

pub fn unusable(path: &Path, reason: &dyn Display) -> Failure {
    Failure::new(ErrorCode::AdapterUnusable, format!("{}: {reason}", path.display()))
}

impl Config {
    /// Reads the file, and refuses settings that are not supported, except for those that the caller has `understood`.
    pub fn read(path: &Path, understood: &[&str]) -> Result<Self, Failure> {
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
        match config.unsupported_setting(understood) {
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

    fn unsupported_setting(&self, understood: &[&str]) -> Option<&'static str> {
        let is_set = |value: &Value| match value {
            Value::Null | Value::Bool(false) => false,
            Value::Array(items) => !items.is_empty(),
            Value::Object(fields) => !fields.is_empty(),
            _ => true,
        };
        if self.bias.as_deref().is_some_and(|bias| bias != "none") {
            return Some("bias");
        }
        let mut unsupported = UNSUPPORTED_SETTINGS.into_iter().filter(|name| !understood.contains(name));
        unsupported.find(|name| self.others.get(*name).is_some_and(is_set))
    }

    /// Names of the target modules. PEFT also allows whole paths.
    pub fn targets(&self) -> Result<Vec<String>, &'static str> {
        let Value::Array(targets) = &self.target_modules else {
            return Err("`target_modules` is no list of names: save the adapter with PEFT 0.6 or later");
        };
        let last = |target: &Value| target.as_str().and_then(|name| name.rsplit('.').next()).map(str::to_owned);
        let mut names: Vec<String> = targets
            .iter()
            .map(last)
            .collect::<Option<_>>()
            .ok_or("`target_modules` holds something else than names")?;
        names.sort();
        names.dedup();
        Ok(names)
    }
}

/// The elements of a tensor, which must be finite.
pub fn values(name: &str, view: &TensorView<'_>) -> Result<Vec<f32>, String> {
    let data = view.data();
    let values: Vec<f32> = match view.dtype() {
        Dtype::F32 => data.as_chunks().0.iter().map(|value| f32::from_le_bytes(*value)).collect(),
        Dtype::F16 => data.as_chunks().0.iter().map(|value| f16::from_le_bytes(*value).to_f32()).collect(),
        Dtype::BF16 => data.as_chunks().0.iter().map(|value| bf16::from_le_bytes(*value).to_f32()).collect(),
        other => return Err(format!("tensor {name} is of type {other:?}")),
    };
    match values.iter().position(|value| !value.is_finite()) {
        None => Ok(values),
        Some(at) => Err(format!("tensor {name} is not finite at element {at}")),
    }
}
