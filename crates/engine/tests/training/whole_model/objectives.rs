//! Every objective on the golden model: its gradient is PyTorch's, and its bits do not depend on who computes what.

use crate::parity::{first_batch, fixture, relative_distance, tensors};
use crate::support::{mixed, objectives, run_spec, sequence, trainer};
use ballast_basemodel::ModelSource;
use ballast_engine::collective::SingleRank;
use ballast_engine::model::Decoder;
use ballast_kernels::Backend;
use ballast_kernels::cpu::CpuBackend;
use ballast_proto::INITIAL_ADAPTER;
use ballast_proto::v1::{Lora, RunSpec, Sequence, Stream};
use bytes::Bytes;
use sha2::{Digest, Sha256};
use std::sync::Arc;

/// The run that starts from these parameters, and their file.
fn starting_from(run: &RunSpec, parameters: impl Iterator<Item = f32>) -> (RunSpec, (String, Bytes)) {
    let bytes: Bytes = parameters.flat_map(f32::to_le_bytes).collect();
    let run = RunSpec { initial_adapter_sha256: hex::encode(Sha256::digest(&bytes)), ..run.clone() };
    (run, (INITIAL_ADAPTER.to_owned(), bytes))
}

/// The cases are those of `testing/scripts/make_objective_gradients.py`.
fn agree_with_pytorch<B: Backend>(backend: B) {
    let model = ModelSource::parse(fixture().join("model").to_str().unwrap(), None).unwrap().fetch().unwrap();
    let decoder = Arc::new(Decoder::load(&Arc::new(backend), &model).unwrap());
    let plain = RunSpec { lora: run_spec().lora.map(|lora| Lora { rank: 4, ..lora }), ..run_spec() };
    let shortened = |(of, length): (Sequence, usize)| sequence(of.sample, of.token_ids[..length].to_vec(), 3);
    let sequences: Vec<_> = first_batch().into_iter().zip([11, 7, 6, 9]).map(shortened).collect();
    let (adapter, golden) = (tensors("adapter_final.safetensors"), tensors("objectives.safetensors"));
    let layout = trainer(&decoder, &plain).layout().clone();
    let parameters = || layout.tensors().iter().flat_map(|tensor| &adapter[&tensor.name]).copied();

    // A state with PEFT's adapter: the learning rate of the first step is 0.
    let (run, initial) = starting_from(&plain, parameters());
    let mut first = trainer(&decoder, &run);
    first.import_state(0, &[initial]).unwrap();
    first.step(&mixed(&run, 1, &[(Stream::Task, &sequences[2..3])]), &mut SingleRank).unwrap();
    let state: Vec<_> =
        first.export_state().unwrap().files.into_iter().map(|(name, file)| (name, file.into())).collect();

    let check = |name: &str, run: &RunSpec, files: &[(String, Bytes)], parts: &[(Stream, &[Sequence])]| {
        let (mut trainer, mut shard) = (trainer(&decoder, run), mixed(run, 2, parts));
        trainer.import_state(1, files).unwrap();
        let outcome = trainer.step(&shard, &mut SingleRank).unwrap();
        let distance = relative_distance(&trainer.last_gradient().unwrap(), &golden[&format!("{name}.gradient")]);
        let loss = outcome.streams.last().map_or(outcome.loss, |stream| stream.loss);
        println!("{name}: the gradient is off by {distance:.1e}");
        assert!(distance < 1e-5, "{name}: {distance}");
        assert!(relative_distance(&[loss as f32], &golden[&format!("{name}.loss")]) < 1e-5, "{name}: loss {loss}");
        if parts.len() > 1 || run.dpo.is_some() {
            // In another order, and with cached log-probabilities.
            shard.micro_batches.reverse();
            trainer.import_state(1, files).unwrap();
            assert_eq!(trainer.step(&shard, &mut SingleRank).unwrap().state_sha256, outcome.state_sha256, "{name}");
        }
    };
    for (name, stream, run) in objectives(&plain) {
        if stream == Stream::Task {
            check(name, &run, &state, &[(stream, &sequences)]);
            let (run, initial) = starting_from(&run, parameters().map(|value| 0.5 * value));
            check(&format!("{name}-from"), &run, &[&state[..], &[initial]].concat(), &[(stream, &sequences)]);
        } else {
            check(name, &run, &state, &[(Stream::Task, &sequences[..2]), (stream, &sequences[2..])]);
        }
    }
    let weighted = sequences.iter().zip([0.25, 1.0, 2.0, 0.5]);
    let weighted: Vec<_> = weighted.map(|(of, weight)| Sequence { weights: vec![weight], ..of.clone() }).collect();
    check("weights", &plain, &state, &[(Stream::Task, &weighted)]);
}

#[test]
fn on_the_cpu() {
    agree_with_pytorch(CpuBackend::new(1).unwrap());
}

#[cfg(feature = "cuda")]
#[test]
fn on_cuda() {
    use ballast_kernels::cuda::{CudaBackend, Storage};
    agree_with_pytorch(CudaBackend::new(0, Storage::F32).unwrap());
}
