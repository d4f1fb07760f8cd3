//! An adapter in the form in which a decoder computes with it.

use crate::read::read_with_config;
use crate::settings::unusable;
use crate::{Delta, LowRank, names};
use ballast_basemodel::Architecture;
use ballast_common::Failure;
use std::path::Path;

/// An adapter that fits a base model, with one rank and one scaling.
#[derive(Clone, Debug, PartialEq)]
pub struct Fitted {
    /// LoRA rank.
    pub rank: u32,
    /// LoRA alpha.
    pub alpha: f64,
    /// Whether alpha is divided by the square root of the rank.
    pub rslora: bool,
    /// Whether its layers had different ranks or scalings. They are then padded with zeros to the largest rank, with
    /// their scalings in their values: that computes the same, but would not train the same.
    pub padded: bool,
    /// Its linear layers, for [`crate::select`]: names if it has them in every layer, or else paths.
    pub target_modules: Vec<String>,
    /// A and B of each of them, in the model's order.
    pub parameters: Vec<f32>,
}

impl Fitted {
    /// Reads the adapter in `directory`, of any trainer. Its tensors say which modules it has.
    ///
    /// # Errors
    /// [`ballast_common::ErrorCode::AdapterUnusable`], naming the file, when it cannot be read, is more than a LoRA adapter, or
    /// fits another model.
    pub fn read(directory: &Path, architecture: &Architecture) -> Result<Self, Failure> {
        let (saved, config) = read_with_config(directory)?;
        let unusable = |reason: String| unusable(&directory.join(crate::ADAPTER_MODEL), &reason);
        let left_out = saved.delta.layers.keys().find_map(|path| Some((path.clone(), config.leaves_out(path)?)));
        let mut delta = saved.delta.named_for(architecture)?;
        let linears = architecture.linears();
        for (path, product) in &delta.layers {
            match linears.iter().find(|linear| linear.path == *path) {
                None => {
                    return Err(unusable(format!(
                        "{path} is no linear layer in the layers of the base model's decoder"
                    )));
                }
                Some(linear) if linear.shape != product.shape() => {
                    return Err(unusable(format!(
                        "{path} is {:?}, but {:?} in the base model",
                        product.shape(),
                        linear.shape
                    )));
                }
                Some(_) => {}
            }
        }
        if let Some((path, setting)) = left_out {
            return Err(unusable(format!(
                "it has tensors of {path}, which `{setting}` in {} leaves out, so that tools would compute different models: \
                 correct that setting, or remove the tensors",
                crate::ADAPTER_CONFIG
            )));
        }
        if delta.layers.is_empty() {
            return Err(unusable("it has no tensors of the base model's decoder".into()));
        }

        let (mut rank, mut alpha, mut rslora) = (config.r, config.lora_alpha, config.use_rslora);
        let differs =
            |product: &LowRank| product.rank() != rank as usize || product.scaling() != scaling(rank, alpha, rslora);
        let padded = delta.layers.values().any(differs);
        if padded {
            delta = Delta::sum(&delta.name, &[(1.0, &delta)])?;
            rank = u32::try_from(delta.rank()).map_err(|_| unusable("its rank is too large".into()))?;
            (alpha, rslora) = (rank.into(), false);
        }
        let adapted: Vec<_> = linears.iter().filter(|linear| delta.layers.contains_key(&linear.path)).collect();
        let mut target_modules = names::in_order(adapted.iter().map(|linear| linear.name));
        if names::select(architecture, &target_modules).len() != adapted.len() {
            target_modules = adapted.iter().map(|linear| linear.path.clone()).collect();
        }
        let products = adapted.iter().map(|linear| &delta.layers[&linear.path]);
        let parameters = products.flat_map(|product| product.a().iter().chain(product.b())).copied().collect();
        Ok(Self { rank, alpha, rslora, padded, target_modules, parameters })
    }

    /// The factor of `B·A`.
    #[must_use]
    pub fn scaling(&self) -> f64 {
        scaling(self.rank, self.alpha, self.rslora)
    }
}

fn scaling(rank: u32, alpha: f64, rslora: bool) -> f64 {
    alpha / if rslora { f64::from(rank).sqrt() } else { rank.into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ADAPTER_CONFIG, ADAPTER_MODEL};
    use ballast_basemodel::Family;
    use ballast_common::ErrorCode;
    use half::{bf16, f16};
    use safetensors::Dtype;
    use safetensors::tensor::TensorView;
    use serde_json::{Value, json};
    use std::fs;

    const Q0: &str = "model.layers.0.self_attn.q_proj";
    const Q1: &str = "model.layers.1.self_attn.q_proj";
    const ONE: (Dtype, &[u8]) = (Dtype::F32, &1f32.to_le_bytes());

    /// Reads an adapter with these paths and ranks, in the shape of query projections, whose elements all have one value.
    fn read(
        config: &Value,
        ranks: &[(&str, usize)],
        (dtype, element): (Dtype, &[u8]),
        model: &Architecture,
    ) -> Result<Fitted, Failure> {
        let directory = tempfile::tempdir().unwrap();
        let mut whole =
            json!({"r": 1, "lora_alpha": 8, "target_modules": ["q_proj"], "bias": "none", "rank_pattern": {}});
        whole.as_object_mut().unwrap().extend(config.as_object().unwrap().clone());
        fs::write(directory.path().join(ADAPTER_CONFIG), whole.to_string()).unwrap();
        let tensors = ranks.iter().flat_map(|(path, rank)| names::tensors(path, [32, 24], *rank));
        let tensors: Vec<_> = tensors.map(|(name, shape)| (name, shape, element.repeat(shape[0] * shape[1]))).collect();
        let views =
            tensors.iter().map(|(name, shape, bytes)| (name, TensorView::new(dtype, shape.to_vec(), bytes).unwrap()));
        safetensors::serialize_to_file(views, None, &directory.path().join(ADAPTER_MODEL)).unwrap();
        Fitted::read(directory.path(), model)
    }

    #[test]
    fn adapters_are_read_in_every_type_that_peft_writes() {
        for element in [
            (Dtype::F32, &1.5f32.to_le_bytes()[..]),
            (Dtype::F16, &f16::from_f32(1.5).to_le_bytes()),
            (Dtype::BF16, &bf16::from_f32(1.5).to_le_bytes()),
        ] {
            let fitted = read(&json!({}), &[(Q0, 1), (Q1, 1)], element, &Architecture::tiny()).unwrap();
            assert_eq!((fitted.scaling(), fitted.padded), (8.0, false));
            assert_eq!((fitted.target_modules, fitted.parameters), (vec!["q_proj".to_owned()], vec![1.5; 2 * 56]));
        }
    }

    #[test]
    fn modules_are_those_of_the_tensors() {
        for config in [
            json!({"target_modules": ".*1.*q_proj"}),
            json!({"exclude_modules": ["0.self_attn.q_proj"]}),
            json!({"layers_to_transform": [1]}),
            json!({"target_modules": [Q1]}),
        ] {
            let fitted = read(&config, &[(Q1, 1)], ONE, &Architecture::tiny()).unwrap();
            assert_eq!((fitted.target_modules, fitted.parameters.len()), (vec![Q1.to_owned()], 56), "{config}");
        }
    }

    #[test]
    fn different_ranks_are_padded_to_one() {
        let config = json!({"rank_pattern": {"1.self_attn.q_proj": 2}});
        let fitted = read(&config, &[(Q0, 1), (Q1, 2)], ONE, &Architecture::tiny()).unwrap();
        assert_eq!((fitted.rank, fitted.scaling(), fitted.padded), (2, 1.0, true));
        // Every element of B·A is 1 · 8/1 in the first layer, and 2 · 8/2 in the second.
        for layer in fitted.parameters.chunks(2 * 56) {
            let (a, b) = layer.split_at(2 * 24);
            assert_eq!(LowRank::new(2, 1.0, a.to_vec(), b.to_vec()).unwrap().product(), [8.0; 32 * 24]);
        }
    }

    #[test]
    fn a_nested_decoder_takes_all_its_names_and_idle_towers() {
        let nested = Architecture { family: Family::named("gemma3").unwrap(), ..Architecture::tiny() };
        let (long, tower) =
            ("model.language_model.layers.1.self_attn.q_proj", "model.vision_tower.encoder.layers.0.self_attn.q_proj");
        for path in [long, Q1, "language_model.model.layers.1.self_attn.q_proj"] {
            let fitted = read(&json!({}), &[(path, 1), (tower, 1)], (Dtype::F32, &[0; 4]), &nested).unwrap();
            assert_eq!(fitted.target_modules, [long]);
        }
        let refused = |ranks: &[(&str, usize)]| read(&json!({}), ranks, ONE, &nested).unwrap_err().message;
        assert!(
            refused(&[(long, 1), (tower, 1)])
                .contains("vision_tower.encoder.layers.0.self_attn.q_proj is outside the decoder")
        );
        assert!(refused(&[(long, 1), (Q1, 1)]).contains("twice"));
    }

    #[test]
    fn what_is_more_than_lora_or_of_another_model_is_refused_by_name() {
        for (config, path, named) in [
            (json!({"use_dora": true}), Q0, "use_dora"),
            (json!({"bias": "all"}), Q0, "bias"),
            (json!({"init_lora_weights": "pissa_niter_4"}), Q0, "init_lora_weights"),
            (json!({"rank_pattern": {"q_proj": 2}}), Q0, "has ranks 1 and 1, but 2"),
            (json!({"target_modules": ["v_proj", "proj"]}), Q0, "`target_modules` in adapter_config.json leaves out"),
            (json!({"target_modules": "q_proj"}), Q0, "`target_modules`"),
            (json!({"exclude_modules": ".*0.*"}), Q0, "`exclude_modules`"),
            (json!({"layers_to_transform": 1}), Q0, "`layers_to_transform`"),
            (json!({"r": 2}), Q0, "has ranks 1 and 1, but 2"),
            (json!({"r": 4_000_000_000_u32}), Q0, "but 4000000000"),
            (json!({}), "lm_head", "lm_head is no linear layer"),
            (json!({}), "model.layers.2.self_attn.q_proj", "layers.2.self_attn.q_proj is no linear layer"),
            (json!({}), "model.layers.0.self_attn.k_proj", "is [32, 24], but [16, 24]"),
        ] {
            let failure = read(&config, &[(path, 1)], ONE, &Architecture::tiny()).unwrap_err();
            assert!(failure.code == ErrorCode::AdapterUnusable && failure.message.contains(named), "{failure}");
        }
        let failure =
            read(&json!({}), &[(Q0, 1)], (Dtype::F32, &f32::NAN.to_le_bytes()), &Architecture::tiny()).unwrap_err();
        assert!(failure.message.contains("not finite"), "{failure}");
    }
}
