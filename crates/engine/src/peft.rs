//! Reads adapters in PEFT's format, of any trainer.

use crate::lora::LoraLayout;
use ballast_basemodel::Architecture;
use ballast_common::{Coded, ErrorCode, Failure};
use ballast_proto::v1;
use half::{bf16, f16};
use safetensors::tensor::TensorView;
use safetensors::{Dtype, SafeTensors};
use serde::Deserialize;
use serde_json::Value;
use std::fmt::Display;
use std::fs;
use std::path::Path;

pub(crate) const CONFIG: &str = "adapter_config.json";
pub(crate) const WEIGHTS: &str = "adapter_model.safetensors";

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
pub(crate) struct Config {
    pub(crate) r: u32,
    pub(crate) lora_alpha: f64,
    #[serde(default)]
    pub(crate) use_rslora: bool,
    #[serde(default)]
    bias: Option<String>,
    target_modules: Value,
    #[serde(flatten)]
    pub(crate) others: serde_json::Map<String, Value>,
}

/// Layout and values of an adapter's parameters.
pub type Adapter = (LoraLayout, Vec<f32>);

/// Reads the adapter in `directory` for a base model of this architecture.
///
/// # Errors
/// [`ErrorCode::AdapterUnusable`], naming the file, when it cannot be read, is more than a LoRA adapter, or fits another model.
pub fn read(directory: &Path, architecture: &Architecture) -> Result<Adapter, Failure> {
    let path = directory.join(CONFIG);
    let unusable = |reason: &dyn Display| unusable(&path, reason);
    let config = Config::read(&path, &[])?;
    let rank = f64::from(config.r);
    let lora = v1::Lora {
        rank: config.r,
        alpha: config.lora_alpha,
        scaling: config.lora_alpha / if config.use_rslora { rank.sqrt() } else { rank },
        dropout: 0.0,
        target_modules: config.targets().map_err(|reason| unusable(&reason))?,
    };
    let layout = LoraLayout::new(architecture, &lora).map_err(|error| match error.code() {
        ErrorCode::LoraTargets => unusable(&"`target_modules` names layers that the base model does not have"),
        _ => unusable(&error),
    })?;
    let parameters = parameters(&directory.join(WEIGHTS), &layout)?;
    Ok((layout, parameters))
}

pub(crate) fn unusable(path: &Path, reason: &dyn Display) -> Failure {
    Failure::new(ErrorCode::AdapterUnusable, format!("{}: {reason}", path.display()))
}

impl Config {
    /// Reads the file, and refuses settings that are not supported, except for those that the caller has `understood`.
    pub(crate) fn read(path: &Path, understood: &[&str]) -> Result<Self, Failure> {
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
    fn targets(&self) -> Result<Vec<String>, &'static str> {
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

/// The tensors of the file in the order of the layout.
fn parameters(path: &Path, layout: &LoraLayout) -> Result<Vec<f32>, Failure> {
    let unusable = |reason: &dyn Display| unusable(path, reason);
    let bytes = fs::read(path).map_err(|error| unusable(&error))?;
    let file = SafeTensors::deserialize(&bytes).map_err(|error| unusable(&error))?;
    if file.len() != layout.tensors().len() {
        let expected = layout.tensors().len();
        return Err(unusable(&format!("it has {} tensors, the base model's layers need {expected}", file.len())));
    }
    // The rank in the configuration is not checked yet, so it must not decide about memory.
    let mut parameters = Vec::new();
    for tensor in layout.tensors() {
        let view = file.tensor(&tensor.name).map_err(|_| unusable(&format!("tensor {} is missing", tensor.name)))?;
        if view.shape() != tensor.shape {
            let (name, shape) = (&tensor.name, tensor.shape);
            return Err(unusable(&format!("tensor {name} is {:?}, the base model needs {shape:?}", view.shape())));
        }
        parameters.extend(values(&tensor.name, &view).map_err(|reason| unusable(&reason))?);
    }
    Ok(parameters)
}

/// The elements of a tensor, which must be finite.
pub(crate) fn values(name: &str, view: &TensorView<'_>) -> Result<Vec<f32>, String> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use ballast_basemodel::Hyperparameters;
    use serde_json::json;

    const Q: &str = "base_model.model.model.layers.0.self_attn.q_proj";

    fn architecture() -> Architecture {
        Hyperparameters { layers: 1, ..Hyperparameters::tiny() }.describe()
    }

    /// An adapter of rank 1 on the first layer's query projection, changed by `config`.
    fn saved(config: &Value, dtype: Dtype, bytes: &[u8]) -> Result<Adapter, Failure> {
        let directory = tempfile::tempdir().unwrap();
        let mut whole =
            json!({"r": 1, "lora_alpha": 8, "target_modules": ["q_proj"], "bias": "none", "rank_pattern": {}});
        whole.as_object_mut().unwrap().extend(config.as_object().unwrap().clone());
        fs::write(directory.path().join(CONFIG), whole.to_string()).unwrap();
        let [out, inp] = architecture().linears()[0].shape;
        let (a, b) = (bytes.repeat(inp), bytes.repeat(out));
        let tensors = [
            (format!("{Q}.lora_A.weight"), TensorView::new(dtype, vec![1, inp], &a).unwrap()),
            (format!("{Q}.lora_B.weight"), TensorView::new(dtype, vec![out, 1], &b).unwrap()),
        ];
        safetensors::serialize_to_file(tensors, None, &directory.path().join(WEIGHTS)).unwrap();
        read(directory.path(), &architecture())
    }

    #[test]
    fn adapters_are_read_in_every_type_that_peft_writes() {
        for (dtype, bytes) in [
            (Dtype::F32, 1.5f32.to_le_bytes().to_vec()),
            (Dtype::F16, f16::from_f32(1.5).to_le_bytes().to_vec()),
            (Dtype::BF16, bf16::from_f32(1.5).to_le_bytes().to_vec()),
        ] {
            let (layout, parameters) = saved(&json!({}), dtype, &bytes).unwrap();
            assert_eq!(layout.tensors().len(), 2);
            assert!(parameters.iter().all(|value| *value == 1.5) && parameters.len() == layout.parameters());
        }
        let whole_path = json!({"target_modules": ["model.layers.0.self_attn.q_proj"]});
        assert!(saved(&whole_path, Dtype::F32, &[0; 4]).is_ok());
    }

    #[test]
    fn what_is_more_than_lora_is_refused_by_name() {
        for (config, named) in [
            (json!({"use_dora": true}), "use_dora"),
            (json!({"rank_pattern": {"q_proj": 2}}), "rank_pattern"),
            (json!({"bias": "all"}), "bias"),
            (json!({"target_modules": ["lm_head"]}), "target_modules"),
            (json!({"target_modules": ".*q_proj"}), "target_modules"),
            (json!({"target_modules": ["q_proj", "v_proj"]}), "2 tensors"),
            (json!({"r": 2}), "is [1,"),
            (json!({"r": 4_000_000_000_u32}), "is [1,"),
            (json!({"init_lora_weights": "pissa_niter_4"}), "init_lora_weights"),
        ] {
            let failure = saved(&config, Dtype::F32, &[0; 4]).unwrap_err();
            assert!(failure.code == ErrorCode::AdapterUnusable && failure.message.contains(named), "{failure}");
        }
        let failure = saved(&json!({}), Dtype::F32, &f32::NAN.to_le_bytes()).unwrap_err();
        assert!(failure.message.contains("not finite"), "{failure}");
    }
}
