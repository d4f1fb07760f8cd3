//! Writes a base model with an adapter merged, as transformers reads it.

use crate::Delta;
use crate::delta::format;
use crate::merged_tensor::{MergedTensor, Outcome};
use ballast_basemodel::BaseModel;
use ballast_common::{ErrorCode, Failure, json};
use safetensors::{Dtype, serialize_to_file};
use serde_json::{Map, Value};
use std::path::Path;
use std::sync::atomic::Ordering;

/// Size at which transformers begins another file.
pub(crate) const SHARD_BYTES: usize = 5_000_000_000;
const HEAD: &str = "lm_head.weight";

/// What was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Merged {
    /// Number of files with weights.
    pub files: usize,
    /// Their tensors' size in bytes.
    pub bytes: u64,
    /// Type of the merged weights.
    pub dtype: Dtype,
}

/// Writes `model.safetensors`, or several files of at most `shard_bytes` with an index, into `directory`. Tensors have the type
/// `dtype`, or else that of the base model's. `written` is called after each tensor.
///
/// # Errors
/// [`ErrorCode::AdapterUnusable`] when the adapter does not fit the model or changes nothing in it; [`ErrorCode::StorageFailed`] when
/// the directory cannot be written; or when the model cannot be read.
pub(crate) fn write_merged(
    model: &BaseModel,
    delta: &Delta,
    dtype: Option<Dtype>,
    shard_bytes: usize,
    directory: &Path,
    written: &dyn Fn(),
) -> Result<Merged, Failure> {
    delta.check(model)?;
    let merged_dtype = delta.layers.keys().find_map(|layer| Some(model.tensor_form(&format!("{layer}.weight"))?.1));
    let merged_dtype = dtype.or(merged_dtype).unwrap_or(Dtype::F32);
    // A tied head is the embedding table. Readers would load a copy of its own, or warn about it.
    let tied = model.architecture().tied_embeddings;
    let names: Vec<String> = model.tensor_names().into_iter().filter(|name| !(tied && name == HEAD)).collect();
    let outcome = Outcome::default();
    let tensors = names.iter().filter_map(|name| {
        let (shape, stored) = model.tensor_form(name)?;
        let product = name.strip_suffix(".weight").and_then(|layer| delta.layers.get(layer));
        let dtype = dtype.unwrap_or(stored);
        Some(MergedTensor { model, name, shape, dtype, product, outcome: &outcome, written })
    });
    let shards = shards(tensors.collect(), shard_bytes);
    let (files, mut bytes, mut index) = (shards.len(), 0, Map::new());
    for (number, shard) in shards.into_iter().enumerate() {
        let file = if files == 1 {
            "model.safetensors".to_owned()
        } else {
            format!("model-{:05}-of-{files:05}.safetensors", number + 1)
        };
        for tensor in &shard {
            bytes += tensor.bytes() as u64;
            index.insert(model.stored_name(tensor.name).to_owned(), file.as_str().into());
        }
        let path = directory.join(&file);
        let result = serialize_to_file(
            shard.into_iter().map(|tensor| (model.stored_name(tensor.name), tensor)),
            Some(format()),
            &path,
        );
        if let Some(failure) = outcome.failure.lock().unwrap_or_else(std::sync::PoisonError::into_inner).take() {
            return Err(failure);
        }
        result.map_err(|error| storage(&path, &error))?;
    }
    if outcome.changed.load(Ordering::Relaxed) == 0 {
        let rounded =
            if merged_dtype == Dtype::F32 { "" } else { ", or so little that rounding removes it: try --dtype f32" };
        let message =
            format!("{} changes no weight of the model in {merged_dtype:?}: it adds nothing{rounded}", delta.name);
        return Err(Failure::new(ErrorCode::AdapterUnusable, message));
    }
    if files > 1 {
        let path = directory.join("model.safetensors.index.json");
        let index: Value = serde_json::json!({"metadata": {"total_size": bytes}, "weight_map": index});
        std::fs::write(&path, json::file(&index)).map_err(|error| storage(&path, &error))?;
    }
    Ok(Merged { files, bytes, dtype: merged_dtype })
}

fn storage(path: &Path, error: &dyn std::fmt::Display) -> Failure {
    Failure::new(ErrorCode::StorageFailed, format!("{}: {error}", path.display()))
}

impl Delta {
    /// [`Delta::named_for`] a model, which must have every layer of the adapter.
    ///
    /// # Errors
    /// As [`Delta::check`].
    pub fn on(self, model: &BaseModel) -> Result<Self, Failure> {
        let named = self.named_for(model.architecture())?;
        named.check(model).map(|()| named)
    }

    /// Checks that the model has every layer of the adapter, under the same name.
    ///
    /// # Errors
    /// [`ErrorCode::AdapterUnusable`], naming the first layer without a partner.
    pub fn check(&self, model: &BaseModel) -> Result<(), Failure> {
        let unusable = |reason| Err(Failure::new(ErrorCode::AdapterUnusable, format!("{}: {reason}", self.name)));
        for (layer, product) in &self.layers {
            let name = format!("{layer}.weight");
            // A tied head may be stored nevertheless.
            let tied = name == HEAD && model.architecture().tied_embeddings;
            let found = product.shape();
            match model.tensor_form(&name).filter(|_| !tied) {
                None => return unusable(format!("the base model has no weight of {layer}")),
                Some((shape, _)) if shape != found => {
                    return unusable(format!("{layer} is {found:?}, but {shape:?} in the base model"));
                }
                Some(_) => {}
            }
        }
        Ok(())
    }
}

/// Cuts the tensors into files of at most this size, where no single tensor is larger.
fn shards(tensors: Vec<MergedTensor<'_>>, most: usize) -> Vec<Vec<MergedTensor<'_>>> {
    let mut shards: Vec<Vec<MergedTensor<'_>>> = Vec::new();
    let mut room = 0;
    for tensor in tensors {
        let bytes = tensor.bytes();
        match shards.last_mut().filter(|_| bytes <= room) {
            Some(shard) => shard.push(tensor),
            None => {
                room = most.max(bytes);
                shards.push(vec![tensor]);
            }
        }
        room -= bytes;
    }
    shards
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LowRank;
    use ballast_basemodel::ModelSource;
    use std::collections::BTreeMap;
    use std::path::PathBuf;

    const Q: &str = "model.layers.1.self_attn.q_proj";

    fn tiny_model() -> BaseModel {
        let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../testing/e2e/fixtures/tiny-model");
        ModelSource::Directory(path).fetch().unwrap()
    }

    /// Adds `value` to the first element of a query projection.
    fn delta(layer: &str, value: f32) -> Delta {
        let unit = |first: f32| std::iter::once(first).chain([0.0; 31]).collect::<Vec<_>>();
        let product = LowRank::new(1, 0.5, unit(2.0), unit(value)).unwrap();
        Delta { name: "adapter".into(), layers: BTreeMap::from([(layer.to_owned(), product)]) }
    }

    fn values(model: &BaseModel, name: &str) -> Vec<f32> {
        let (shape, _) = model.tensor_form(name).unwrap();
        let tensor = model.tensor(name, shape).unwrap();
        let [rows, columns] = tensor.shape();
        let mut values = vec![0.0; rows * columns];
        values.chunks_mut(columns).enumerate().for_each(|(row, out)| tensor.decode(row, 0, out));
        values
    }

    #[test]
    fn the_merged_model_differs_where_the_adapter_adds_something() {
        let base = tiny_model();
        for shard_bytes in [SHARD_BYTES, 20_000] {
            let directory = tempfile::tempdir().unwrap();
            std::fs::copy(base.directory().unwrap().join("config.json"), directory.path().join("config.json")).unwrap();
            let written = std::cell::Cell::new(0);
            let count = || written.set(written.get() + 1);
            let merged = write_merged(&base, &delta(Q, 0.25), None, shard_bytes, directory.path(), &count).unwrap();
            assert_eq!((merged.dtype, merged.files > 1), (Dtype::F32, shard_bytes < SHARD_BYTES));
            assert_eq!(written.get(), base.tensor_names().len());
            let model = ModelSource::Directory(directory.path().to_owned()).fetch().unwrap();
            assert_eq!(model.tensor_names(), base.tensor_names());
            for name in base.tensor_names() {
                let mut expected = values(&base, &name);
                if name == format!("{Q}.weight") {
                    expected[0] += 0.25;
                }
                assert_eq!(values(&model, &name), expected, "{name}");
            }
        }
    }

    #[test]
    fn what_does_not_fit_or_changes_nothing_is_refused() {
        let base = tiny_model();
        let refused = |delta: &Delta, dtype| {
            let directory = tempfile::tempdir().unwrap();
            write_merged(&base, delta, dtype, SHARD_BYTES, directory.path(), &|| ()).unwrap_err().message
        };
        assert!(refused(&delta("model.layers.9.self_attn.q_proj", 1.0), None).contains("no weight of model.layers.9"));
        assert!(refused(&delta("model.layers.0.self_attn.k_proj", 1.0), None).contains("is [32, 32], but [16, 32]"));
        assert!(refused(&delta("lm_head", 1.0), None).contains("no weight of lm_head"));
        assert!(refused(&delta(Q, 0.0), None).contains("changes no weight"));
        assert!(refused(&delta(Q, 1e-9), Some(Dtype::BF16)).contains("changes no weight of the model in BF16"));
        assert!(refused(&delta(Q, 1e9), Some(Dtype::F16)).contains("too large for F16"));
    }
}
