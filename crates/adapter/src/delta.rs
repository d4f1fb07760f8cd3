//! What adapters add to the weights of their base model, without the base model.
//!
//! For each adapted linear layer that is a product `B·A` of thin matrices. All that is done with adapters after training works on these
//! factors: the product itself is never formed, except for single rows of it that are added to a weight.

use crate::{LowRank, names, place};
use ballast_basemodel::{Architecture, HEAD, NESTED_ROOT, ROOT};
use ballast_common::{ErrorCode, Failure};
use safetensors::Dtype;
use safetensors::tensor::{TensorView, serialize};
use std::collections::{BTreeMap, HashMap};

/// What an adapter adds to its base model.
#[derive(Clone, Debug, PartialEq)]
pub struct Delta {
    /// What messages call the adapter: its directory.
    pub name: String,
    /// The products by the names of the linear layers, such as `model.layers.0.self_attn.q_proj`.
    pub layers: BTreeMap<String, LowRank>,
}

impl Delta {
    /// The weighted sum of adapters, exactly: ranks are put beside each other, as in PEFT's `cat`. Sums of A and of B apart would add products of
    /// the A of one adapter with the B of another.
    ///
    /// All layers of the result have one rank and a scaling of 1, so that no reader can scale them otherwise.
    ///
    /// # Errors
    /// [`ErrorCode::AdapterUnusable`] when a layer has different shapes, or a value becomes too large.
    pub fn sum(name: &str, parts: &[(f64, &Self)]) -> Result<Self, Failure> {
        let unusable = |message| Failure::new(ErrorCode::AdapterUnusable, message);
        // If one adapter is of a multimodal model, all are, however they name its decoder.
        let mut roots =
            parts.iter().flat_map(|(_, part)| part.layers.keys()).filter_map(|path| names::split_root(path));
        let root = if roots.all(|(root, _)| root == ROOT) { ROOT } else { NESTED_ROOT };
        let mut summands: BTreeMap<String, Vec<(f64, &LowRank)>> = BTreeMap::new();
        let mut first: BTreeMap<String, (&str, [usize; 2])> = BTreeMap::new();
        for (weight, part) in parts {
            for (layer, product) in &part.layers {
                let layer = below(root, layer);
                let (other, shape) = *first.entry(layer.clone()).or_insert((&part.name, product.shape()));
                if shape != product.shape() {
                    let (name, found) = (&part.name, product.shape());
                    return Err(unusable(format!(
                        "{name}: {layer} is {found:?}, but {shape:?} in {other}: both must be of the same base model"
                    )));
                }
                summands.entry(layer).or_default().push((*weight, product));
            }
        }
        let rank_of = |products: &[(f64, &LowRank)]| products.iter().map(|(_, product)| product.rank()).sum();
        let rank = summands.values().map(|products| rank_of(products)).max().unwrap_or(0);
        let layers = summands.into_iter().map(|(layer, products)| match LowRank::sum(rank, &products) {
            Some(sum) => Ok((layer, sum)),
            None => Err(unusable(format!("{name}: values of {layer} become too large: use smaller weights"))),
        });
        Ok(Self { name: name.to_owned(), layers: layers.collect::<Result<_, _>>()? })
    }

    /// The adapter with a strength for each layer of the decoder. As after [`Self::sum`], all scalings are 1.
    ///
    /// # Errors
    /// [`ErrorCode::AdapterUnusable`] when a value becomes too large.
    pub fn scaled_by_layer(&self, strength: impl Fn(usize) -> f64) -> Result<Self, Failure> {
        let scaled = self.layers.iter().map(|(name, product)| {
            (name.clone(), product.scaled(place(name).map_or(1.0, |(layer, _)| strength(layer))))
        });
        Self::sum(&self.name, &[(1.0, &Self { name: self.name.clone(), layers: scaled.collect() })])
    }

    /// The largest rank of a layer.
    #[must_use]
    pub fn rank(&self) -> usize {
        self.layers.values().map(LowRank::rank).max().unwrap_or(0)
    }

    /// The `target_modules` of its configuration.
    #[must_use]
    pub fn target_modules(&self) -> Vec<String> {
        names::peft_targets(self.layers.keys().map(String::as_str))
    }

    /// The same adapter with the paths that its layers have in this model. Trainers name the decoder of a multimodal
    /// model in three ways, and give the towers adapters that text leaves at zero: those are dropped.
    ///
    /// # Errors
    /// [`ErrorCode::AdapterUnusable`] when it has a layer under two names, or changes a tower.
    pub fn named_for(self, architecture: &Architecture) -> Result<Self, Failure> {
        let unusable = |reason| Err(Failure::new(ErrorCode::AdapterUnusable, format!("{}: {reason}", self.name)));
        let mut layers = BTreeMap::new();
        for (path, product) in self.layers {
            if architecture.root() == NESTED_ROOT && place(&path).is_none() && path != HEAD {
                if product.b().iter().any(|value| *value != 0.0) {
                    return unusable(format!(
                        "{path} is outside the decoder, and only text is computed: merge the adapter into its base model with \
                         PEFT (`merge_and_unload`)"
                    ));
                }
            } else if layers.insert(below(architecture.root(), &path), product).is_some() {
                return unusable(format!("{path} is there twice, under different names"));
            }
        }
        Ok(Self { name: self.name, layers })
    }

    /// The content of `adapter_model.safetensors`. It does not have the scalings: they are 1 after [`Self::sum`].
    ///
    /// # Errors
    /// [`ErrorCode::Internal`] when the tensors do not fit their shapes.
    pub fn to_safetensors(&self) -> Result<Vec<u8>, Failure> {
        let bytes = |values: &[f32]| values.iter().flat_map(|value| value.to_le_bytes()).collect::<Vec<u8>>();
        let tensors = self.layers.iter().flat_map(|(layer, product)| {
            let factors = names::tensors(layer, product.shape(), product.rank()).into_iter();
            factors.zip([product.a(), product.b()]).map(|((name, shape), values)| (name, shape.to_vec(), bytes(values)))
        });
        let tensors: Vec<_> = tensors.collect();
        let views =
            tensors.iter().map(|(name, shape, bytes)| Ok((name, TensorView::new(Dtype::F32, shape.clone(), bytes)?)));
        let views = views.collect::<Result<Vec<_>, _>>();
        let file = views.and_then(|views| serialize(views, Some(format())));
        file.map_err(|error| Failure::new(ErrorCode::Internal, format!("{}: {error}", self.name)))
    }
}

/// A path with `root` as that of the decoder.
fn below(root: &str, path: &str) -> String {
    names::split_root(path).map_or_else(|| path.to_owned(), |(_, rest)| format!("{root}{rest}"))
}

/// The metadata without which transformers refuses a safetensors file.
pub(crate) fn format() -> HashMap<String, String> {
    HashMap::from([("format".to_owned(), "pt".to_owned())])
}

#[cfg(test)]
mod tests {
    use super::*;
    use safetensors::SafeTensors;

    const Q: &str = "model.layers.0.self_attn.q_proj";
    const DOWN: &str = "model.layers.0.mlp.down_proj";

    fn delta(name: &str, layers: &[(&str, LowRank)]) -> Delta {
        let layers = layers.iter().map(|(layer, product)| ((*layer).to_owned(), product.clone()));
        Delta { name: name.into(), layers: layers.collect() }
    }

    #[test]
    fn a_sum_has_the_sum_of_the_products() {
        // B·A is [[3, 4], [6, 8]], times 2 by the scaling.
        let one = LowRank::new(1, 2.0, vec![3.0, 4.0], vec![1.0, 2.0]).unwrap();
        // [[1, 0], [0, 1]].
        let two = LowRank::new(2, 1.0, vec![1.0, 0.0, 0.0, 1.0], vec![1.0, 0.0, 0.0, 1.0]).unwrap();
        let (one, two) = (delta("one", &[(Q, one)]), delta("two", &[(Q, two.clone()), (DOWN, two)]));
        let sum = Delta::sum("sum", &[(0.5, &one), (-1.0, &two)]).unwrap();
        assert_eq!(sum.layers[Q].product(), [2.0, 4.0, 6.0, 7.0]);
        assert_eq!(sum.layers[DOWN].product(), [-1.0, 0.0, 0.0, -1.0]);
        // One rank for all, although one layer is in one adapter only.
        assert!(sum.layers.values().all(|product| product.rank() == 3 && product.scaling() == 1.0));
        assert_eq!(sum.target_modules(), ["q_proj", "down_proj"]);
        let nothing = Delta::sum("none", &[(1.0, &one), (-1.0, &one)]).unwrap();
        assert_eq!(nothing.layers[Q].product(), [0.0; 4]);
    }

    #[test]
    fn adapters_that_name_the_decoder_differently_are_added_layer_by_layer() {
        let product = LowRank::new(1, 1.0, vec![3.0, 4.0], vec![1.0, 2.0]).unwrap();
        let nested = "model.language_model.layers.0.self_attn.q_proj";
        let parts = [Q, nested, "language_model.model.layers.0.self_attn.q_proj"]
            .map(|path| delta("", &[(path, product.clone())]));
        let sum = Delta::sum("sum", &parts.each_ref().map(|part| (1.0, part))).unwrap();
        assert_eq!(sum.target_modules(), [nested]);
        assert_eq!(sum.layers[nested].product(), [9.0, 12.0, 18.0, 24.0]);
    }

    #[test]
    fn adapters_of_different_models_are_not_added() {
        let one = delta("one", &[(Q, LowRank::new(1, 1.0, vec![3.0, 4.0], vec![1.0, 2.0]).unwrap())]);
        let two = delta("two", &[(Q, LowRank::new(1, 1.0, vec![3.0], vec![1.0, 2.0]).unwrap())]);
        let refused = Delta::sum("sum", &[(1.0, &one), (1.0, &two)]).unwrap_err();
        assert_eq!(refused.code, ErrorCode::AdapterUnusable);
        assert!(refused.message.starts_with("two: model.layers.0.self_attn.q_proj is [2, 1], but [2, 2] in one"));
        let large = Delta::sum("sum", &[(1e39, &one)]).unwrap_err();
        assert!(large.message.contains("too large"), "{large}");
    }

    #[test]
    fn files_have_pefts_names_and_shapes() {
        let product = LowRank::new(1, 1.0, vec![3.0, 4.0, 5.0], vec![1.0, 2.0]).unwrap();
        let bytes = delta("one", &[(Q, product)]).to_safetensors().unwrap();
        let file = SafeTensors::deserialize(&bytes).unwrap();
        let shape = |which| file.tensor(&format!("base_model.model.{Q}.{which}.weight")).unwrap().shape().to_vec();
        assert_eq!((shape("lora_A"), shape("lora_B")), (vec![1, 3], vec![2, 1]));
    }
}
