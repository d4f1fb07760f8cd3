//! `adapter_config.json`, compatible with PEFT 0.21.

use ballast_common::json;
use serde_json::{Value, json};

/// Name of the file with the tensors in an adapter directory.
pub const ADAPTER_MODEL: &str = "adapter_model.safetensors";
/// Name of the file with its configuration.
pub const ADAPTER_CONFIG: &str = "adapter_config.json";

/// The properties of an adapter that its tensors do not have.
#[derive(Clone, Debug, PartialEq)]
pub struct AdapterConfig {
    /// The base model, as in the run file; empty when it is not known.
    pub model_source: String,
    /// Branch, tag or commit of a model on the hub.
    pub revision: Option<String>,
    /// LoRA rank.
    pub rank: u32,
    /// LoRA alpha.
    pub alpha: f64,
    /// LoRA dropout in training.
    pub dropout: f64,
    /// Whether the scaling is `alpha / sqrt(rank)`.
    pub rslora: bool,
    /// The adapted modules, as [`crate::peft_targets`] names them.
    pub target_modules: Vec<String>,
}

impl AdapterConfig {
    /// The content of the file, with every key that PEFT itself writes.
    #[must_use]
    pub fn to_json(&self) -> Vec<u8> {
        // For a GGUF file on the hub PEFT needs the repository's name.
        let base_model = match self.model_source.strip_prefix("hf:") {
            Some(name) => name.splitn(3, '/').take(2).collect::<Vec<_>>().join("/"),
            None => self.model_source.clone(),
        };
        // Some readers ignore `use_rslora` and always scale by alpha / rank: this alpha gives the right scaling in all
        // of them.
        let alpha = if self.rslora { self.alpha * f64::from(self.rank).sqrt() } else { self.alpha };
        // PEFT writes an integral alpha as an integer, and some readers require that.
        let alpha =
            if alpha.fract() == 0.0 && alpha.abs() < 1e15 { Value::from(alpha as i64) } else { Value::from(alpha) };
        let config = json!({
            "alora_invocation_tokens": null,
            "alpha_pattern": {},
            "arrow_config": null,
            "auto_mapping": null,
            "base_model_name_or_path": Some(base_model).filter(|name| !name.is_empty()),
            "bias": "none",
            "corda_config": null,
            "ensure_weight_tying": false,
            "eva_config": null,
            "exclude_modules": null,
            "fan_in_fan_out": false,
            "inference_mode": true,
            "init_lora_weights": true,
            "kasa_config": null,
            "layer_replication": null,
            "layers_pattern": null,
            "layers_to_transform": null,
            "loftq_config": {},
            "lora_alpha": alpha,
            "lora_bias": false,
            "lora_dropout": self.dropout,
            "lora_ga_config": null,
            "megatron_config": null,
            "megatron_core": "megatron.core",
            "modules_to_save": null,
            "monteclora_config": null,
            "peft_type": "LORA",
            "peft_version": "0.21.2",
            "qalora_group_size": 16,
            "r": self.rank,
            "rank_pattern": {},
            "revision": self.revision,
            "target_modules": self.target_modules,
            "target_parameters": null,
            "task_type": "CAUSAL_LM",
            "trainable_token_indices": null,
            "use_bdlora": null,
            "use_dora": false,
            "use_qalora": false,
            "use_rslora": false,
            "velora_config": null,
        });
        json::file(&config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> AdapterConfig {
        AdapterConfig {
            model_source: "hf:org/name".into(),
            revision: None,
            rank: 4,
            alpha: 8.0,
            dropout: 0.0,
            rslora: false,
            target_modules: vec!["q_proj".into(), "v_proj".into()],
        }
    }

    #[test]
    fn names_the_base_model_as_peft_does() {
        let json: Value = serde_json::from_slice(&config().to_json()).unwrap();
        assert_eq!(json["base_model_name_or_path"], "org/name");
        assert_eq!(json["lora_alpha"].as_i64(), Some(8));
        assert_eq!(json["target_modules"], json!(["q_proj", "v_proj"]));
        let of_file = AdapterConfig { model_source: "hf:org/name-GGUF/name.gguf".into(), ..config() };
        let json: Value = serde_json::from_slice(&of_file.to_json()).unwrap();
        assert_eq!(json["base_model_name_or_path"], "org/name-GGUF");
        let local = AdapterConfig { model_source: "/models/x".into(), alpha: 1.5, ..config() };
        let json: Value = serde_json::from_slice(&local.to_json()).unwrap();
        assert_eq!(json["base_model_name_or_path"], "/models/x");
        assert_eq!(json["lora_alpha"].as_f64(), Some(1.5));
        let unknown = AdapterConfig { model_source: String::new(), ..config() };
        let json: Value = serde_json::from_slice(&unknown.to_json()).unwrap();
        assert!(json["base_model_name_or_path"].is_null());
    }

    #[test]
    fn the_scaling_of_rslora_is_right_for_readers_that_know_only_alpha_and_rank() {
        let of = |rank, alpha| {
            let config = AdapterConfig { rank, alpha, rslora: true, ..config() };
            let json: Value = serde_json::from_slice(&config.to_json()).unwrap();
            assert_eq!(json["use_rslora"], false);
            json["lora_alpha"].clone()
        };
        // 8 / sqrt(4) is 16 / 4; and 16 / sqrt(8) is 5.656854..., as is 45.254833... / 8.
        assert_eq!(of(4, 8.0).as_i64(), Some(16));
        assert!((of(8, 16.0).as_f64().unwrap() / 8.0 - 5.656_854_249_492_381).abs() < 1e-14);
    }

    #[test]
    fn has_the_keys_of_peft() {
        // Keys of a file written by PEFT 0.21.2's `save_pretrained` for a plain LoRA adapter.
        let json: Value = serde_json::from_slice(&config().to_json()).unwrap();
        let keys: Vec<&String> = json.as_object().unwrap().keys().collect();
        assert_eq!(keys.len(), 41);
        assert!(keys.is_sorted());
    }
}
