//! Reads adapters in PEFT's format, of any trainer.

use crate::lora::LoraLayout;
use ballast_adapter::settings::{Config, unusable, values};
use ballast_adapter::{ADAPTER_CONFIG, ADAPTER_MODEL};
use ballast_basemodel::Architecture;
use ballast_common::{Coded, ErrorCode, Failure};
use ballast_proto::v1;
use safetensors::SafeTensors;
use std::fmt::Display;
use std::fs;
use std::path::Path;

/// Layout and values of an adapter's parameters.
pub type Adapter = (LoraLayout, Vec<f32>);

/// Reads the adapter in `directory` for a base model of this architecture.
///
/// # Errors
/// [`ErrorCode::AdapterUnusable`], naming the file, when it cannot be read, is more than a LoRA adapter, or fits another model.
pub fn read(directory: &Path, architecture: &Architecture) -> Result<Adapter, Failure> {
    let path = directory.join(ADAPTER_CONFIG);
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
    let parameters = parameters(&directory.join(ADAPTER_MODEL), &layout)?;
    Ok((layout, parameters))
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

#[cfg(test)]
mod tests {
    use super::*;
    use ballast_basemodel::Hyperparameters;
    use half::{bf16, f16};
    use safetensors::Dtype;
    use safetensors::tensor::TensorView;
    use serde_json::{Value, json};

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
        fs::write(directory.path().join(ADAPTER_CONFIG), whole.to_string()).unwrap();
        let [out, inp] = architecture().linears()[0].shape;
        let (a, b) = (bytes.repeat(inp), bytes.repeat(out));
        let tensors = [
            (format!("{Q}.lora_A.weight"), TensorView::new(dtype, vec![1, inp], &a).unwrap()),
            (format!("{Q}.lora_B.weight"), TensorView::new(dtype, vec![out, 1], &b).unwrap()),
        ];
        safetensors::serialize_to_file(tensors, None, &directory.path().join(ADAPTER_MODEL)).unwrap();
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
