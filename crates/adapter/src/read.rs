//! Reads adapters in PEFT's format, of any trainer, without their base model.

use crate::settings::{Config, unusable};
use crate::{ADAPTER_CONFIG, ADAPTER_MODEL, Delta, LowRank, names};
use ballast_common::Failure;
use half::{bf16, f16};
use regex::Regex;
use safetensors::tensor::TensorView;
use safetensors::{Dtype, SafeTensors};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// Settings that only change ranks and scalings, which are known here for each layer.
const PATTERNS: [&str; 2] = ["rank_pattern", "alpha_pattern"];

/// An adapter with the base model that it names.
#[derive(Clone, Debug, PartialEq)]
pub struct Saved {
    /// What it adds.
    pub delta: Delta,
    /// `base_model_name_or_path`.
    pub base_model: Option<String>,
    /// Branch, tag or commit of the base model.
    pub revision: Option<String>,
}

impl Saved {
    /// Another adapter of the same base model.
    #[must_use]
    pub fn with(&self, delta: Delta) -> Self {
        Self { delta, base_model: self.base_model.clone(), revision: self.revision.clone() }
    }
}

/// Reads the adapter in `directory`.
///
/// # Errors
/// [`ballast_common::ErrorCode::AdapterUnusable`], naming the file, when it cannot be read or is more than LoRA on linear layers.
pub fn read(directory: &Path) -> Result<Saved, Failure> {
    read_with_config(directory).map(|(saved, _)| saved)
}

pub(crate) fn read_with_config(directory: &Path) -> Result<(Saved, Config), Failure> {
    let path = directory.join(ADAPTER_CONFIG);
    let config = Config::read(&path)?;
    let [ranks, alphas] = PATTERNS.map(|name| Patterns::of(config.others.get(name), name));
    let (ranks, alphas) = ranks.and_then(|ranks| Ok((ranks, alphas?))).map_err(|reason| unusable(&path, &reason))?;
    let weights = directory.join(ADAPTER_MODEL);
    let layers = factors(&weights)?.into_iter().map(|(layer, [a, b])| {
        let unusable = |reason: String| unusable(&weights, &reason);
        let (Some(a), Some(b)) = (a, b) else {
            return Err(unusable(format!("{layer} has only one of lora_A and lora_B")));
        };
        let rank = ranks.get(&layer).unwrap_or(f64::from(config.r));
        let ([stored, _], [_, columns]) = (a.shape, b.shape);
        if stored != columns || stored as f64 != rank {
            return Err(unusable(format!("{layer} has ranks {stored} and {columns}, but {rank} in {ADAPTER_CONFIG}")));
        }
        let alpha = alphas.get(&layer).unwrap_or(config.lora_alpha);
        let scaling = alpha / if config.use_rslora { rank.sqrt() } else { rank };
        let product = LowRank::new(stored, scaling, a.values, b.values).filter(|_| scaling.is_finite());
        let product = product.ok_or_else(|| unusable(format!("{layer} is empty, or its scaling is not finite")))?;
        Ok((layer, product))
    });
    let layers: BTreeMap<String, LowRank> = layers.collect::<Result<_, Failure>>()?;
    if layers.is_empty() {
        return Err(unusable(&weights, &"it has no tensors"));
    }
    let text =
        |key: &str| config.others.get(key).and_then(Value::as_str).filter(|text| !text.is_empty()).map(str::to_owned);
    let saved = Saved {
        delta: Delta { name: directory.display().to_string(), layers },
        base_model: text("base_model_name_or_path"),
        revision: text("revision"),
    };
    Ok((saved, config))
}

struct Matrix {
    shape: [usize; 2],
    values: Vec<f32>,
}

/// A and B of each layer.
fn factors(path: &Path) -> Result<BTreeMap<String, [Option<Matrix>; 2]>, Failure> {
    let bytes = fs::read(path).map_err(|error| unusable(path, &error))?;
    let file = SafeTensors::deserialize(&bytes).map_err(|error| unusable(path, &error))?;
    let mut factors: BTreeMap<String, [Option<Matrix>; 2]> = BTreeMap::new();
    for (name, view) in file.iter() {
        let (Some((layer, which)), &[rows, columns]) = (names::factor(name), view.shape()) else {
            let reason = format!(
                "tensor {name} is no part of LoRA on a linear layer: merge the adapter into its base model with PEFT (`merge_and_unload`)"
            );
            return Err(unusable(path, &reason));
        };
        let values = values(name, &view).map_err(|reason| unusable(path, &reason))?;
        let matrix = Matrix { shape: [rows, columns], values };
        factors.entry(layer.to_owned()).or_default()[which] = Some(matrix);
    }
    Ok(factors)
}

/// The elements of a tensor, which must be finite.
fn values(name: &str, view: &TensorView<'_>) -> Result<Vec<f32>, String> {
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

/// Numbers for layers whose names end as a regular expression says.
struct Patterns(Vec<(Regex, f64)>);

impl Patterns {
    fn of(value: Option<&Value>, name: &str) -> Result<Self, String> {
        let none = Map::new();
        let patterns = value.and_then(Value::as_object).unwrap_or(&none).iter().map(|(key, number)| {
            // As in PEFT (`get_pattern_key`).
            let pattern = Regex::new(&format!("^(.*\\.)?({key})$")).map_err(|error| format!("`{name}`: {error}"))?;
            let number = number.as_f64().ok_or_else(|| format!("`{name}` of {key} is no number"))?;
            Ok((pattern, number))
        });
        patterns.collect::<Result<_, String>>().map(Self)
    }

    /// The first one that fits.
    fn get(&self, layer: &str) -> Option<f64> {
        self.0.iter().find(|(pattern, _)| pattern.is_match(layer)).map(|(_, number)| *number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ballast_common::ErrorCode;
    use serde_json::json;

    const Q: &str = "model.layers.0.self_attn.q_proj";
    const V: &str = "model.layers.1.self_attn.v_proj";

    /// An adapter whose matrices are all ones, with these ranks.
    fn saved(config: &Value, ranks: &[(&str, usize)], rename: impl Fn(String) -> String) -> Result<Saved, Failure> {
        let directory = tempfile::tempdir().unwrap();
        let mut whole = json!({"r": 4, "lora_alpha": 8, "target_modules": ["q_proj", "v_proj"]});
        whole.as_object_mut().unwrap().extend(config.as_object().unwrap().clone());
        fs::write(directory.path().join(ADAPTER_CONFIG), whole.to_string()).unwrap();
        let layers = ranks.iter().map(|(layer, rank)| {
            ((*layer).to_owned(), LowRank::new(*rank, 1.0, vec![1.0; 2 * rank], vec![1.0; 3 * rank]).unwrap())
        });
        let bytes = Delta { name: String::new(), layers: layers.collect() }.to_safetensors().unwrap();
        let file = SafeTensors::deserialize(&bytes).unwrap();
        let tensors = file.iter().map(|(name, view)| (rename(name.to_owned()), view));
        safetensors::serialize_to_file(tensors, None, &directory.path().join(ADAPTER_MODEL)).unwrap();
        read(directory.path())
    }

    fn scalings(config: &Value, ranks: &[(&str, usize)]) -> Vec<f64> {
        saved(config, ranks, |name| name).unwrap().delta.layers.values().map(LowRank::scaling).collect()
    }

    #[test]
    fn scalings_are_those_of_peft() {
        let ranks = [(Q, 4), (V, 4)];
        assert_eq!(scalings(&json!({}), &ranks), [2.0, 2.0]);
        assert_eq!(scalings(&json!({"use_rslora": true}), &ranks), [4.0, 4.0]);
        // A rank of its own without an alpha of its own changes the scaling.
        assert_eq!(scalings(&json!({"rank_pattern": {"v_proj": 1}}), &[(Q, 4), (V, 1)]), [2.0, 8.0]);
        let both = json!({"rank_pattern": {"layers.1.*v_proj": 1}, "alpha_pattern": {"proj": 1, "v_proj": 3, "1.self_attn.v_proj": 5}});
        assert_eq!(scalings(&both, &[(Q, 4), (V, 1)]), [2.0, 3.0]);
    }

    #[test]
    fn the_base_model_is_told() {
        let config = json!({"base_model_name_or_path": "org/name", "revision": null});
        let saved = saved(&config, &[(Q, 4)], |name| name).unwrap();
        assert_eq!((saved.base_model.as_deref(), saved.revision), (Some("org/name"), None));
    }

    #[test]
    fn what_is_no_lora_is_refused_by_name() {
        let refused = |config: &Value, ranks, rename: &dyn Fn(String) -> String| {
            let failure = saved(config, ranks, rename).unwrap_err();
            assert_eq!(failure.code, ErrorCode::AdapterUnusable);
            failure.message
        };
        let same = |name: String| name;
        assert!(refused(&json!({"use_dora": true}), &[(Q, 4)], &same).contains("`use_dora`"));
        assert!(refused(&json!({}), &[(Q, 2)], &same).contains("has ranks 2 and 2, but 4"));
        assert!(refused(&json!({"rank_pattern": {"(": 2}}), &[(Q, 4)], &same).contains("`rank_pattern`"));
        assert!(refused(&json!({"alpha_pattern": {"q_proj": "x"}}), &[(Q, 4)], &same).contains("no number"));
        let head = |name: String| name.replace(".lora_A.weight", ".modules_to_save.weight");
        assert!(refused(&json!({}), &[(Q, 4)], &head).contains("modules_to_save.weight is no part of LoRA"));
        let alone = |name: String| name.replace(&format!("{Q}.lora_A"), &format!("{V}.lora_A"));
        assert!(refused(&json!({}), &[(Q, 4)], &alone).contains("only one of"));
        assert!(refused(&json!({}), &[], &same).contains("no tensors"));
    }
}
