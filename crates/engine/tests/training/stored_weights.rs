//! Training depends only on the values of the weights, not on their type in the base model's files.

use super::support::{run_spec, sample, shard, trainer};
use ballast_basemodel::ModelSource;
use ballast_engine::collective::SingleRank;
use ballast_engine::model::Decoder;
use ballast_kernels::Storage;
use ballast_kernels::cpu::{CpuBackend, Isa};
use half::{bf16, f16};
use safetensors::tensor::{Dtype, SafeTensors, TensorView, serialize};
use std::path::Path;
use std::sync::Arc;

/// A narrower type: its name, and its rounding of a value.
type Narrow = (Dtype, fn(f32) -> (Vec<u8>, f32));

const NARROW: [Narrow; 2] = [
    (Dtype::F16, |x| (f16::from_f32(x).to_le_bytes().to_vec(), f16::from_f32(x).to_f32())),
    (Dtype::BF16, |x| (bf16::from_f32(x).to_le_bytes().to_vec(), bf16::from_f32(x).to_f32())),
];

/// Copies a model whose weights are f32, with each stored as `encode` says.
fn copy(model: &Path, to: &Path, dtype: Dtype, encode: impl Fn(f32) -> Vec<u8>) {
    for entry in std::fs::read_dir(model).unwrap() {
        let entry = entry.unwrap();
        std::fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
    let bytes = std::fs::read(model.join("model.safetensors")).unwrap();
    let stored: Vec<(String, Vec<usize>, Vec<u8>)> = SafeTensors::deserialize(&bytes)
        .unwrap()
        .iter()
        .map(|(name, view)| {
            assert_eq!(view.dtype(), Dtype::F32, "{name}");
            let values = view.data().as_chunks().0.iter().map(|bytes| f32::from_le_bytes(*bytes));
            (name.to_owned(), view.shape().to_vec(), values.flat_map(&encode).collect())
        })
        .collect();
    let views = stored.iter().map(|(name, shape, data)| (name, TensorView::new(dtype, shape.clone(), data).unwrap()));
    std::fs::write(to.join("model.safetensors"), serialize(views, None).unwrap()).unwrap();
}

/// The state after one step with the model in this directory, with this storage type.
fn trained(model: &Path, storage: Storage) -> [u8; 32] {
    let model = ModelSource::parse(model.to_str().unwrap(), None).unwrap().fetch().unwrap();
    let backend = CpuBackend::with(2, storage, Isa::best(storage)).unwrap();
    let decoder = Arc::new(Decoder::load(&Arc::new(backend), &model).unwrap());
    assert!(model.has_tensors_out() || storage == Storage::Bf16);
    let mut trainer = trainer(&decoder, &run_spec());
    let vocab_size = decoder.architecture().vocab_size;
    let step = shard(1, &[vec![sample(1, 40, 5, vocab_size), sample(2, 23, 9, vocab_size)]]);
    trainer.step(&step, &mut SingleRank).unwrap().state_sha256
}

#[test]
fn values_in_place_widened_and_decoded_train_to_the_same_bits() {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/variants");
    for model in ["qwen2", "gemma"].map(|variant| fixtures.join(variant).join("model")) {
        for (dtype, narrow) in NARROW {
            let (stored, widened) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
            copy(&model, stored.path(), dtype, |x| narrow(x).0);
            copy(&model, widened.path(), Dtype::F32, |x| narrow(x).1.to_le_bytes().to_vec());
            for storage in [Storage::F32, Storage::Bf16] {
                let (stored, widened) = (trained(stored.path(), storage), trained(widened.path(), storage));
                assert_eq!(stored, widened, "{}, {dtype:?} in {storage:?}", model.display());
            }
        }
    }
}
