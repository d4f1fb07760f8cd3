//! Compares decoding on the CUDA backend with the CPU.

use super::families;
use super::models::{decoder, parameters};
use crate::support::sample;
use ballast_basemodel::ModelSource;
use ballast_engine::generate::{Settings, generate_each};
use ballast_engine::lora::{Adapter, LoraLayout};
use ballast_engine::model::Decoder;
use ballast_engine::progress::Progress;
use ballast_kernels::Backend;
use ballast_kernels::conformance::distance;
use ballast_kernels::cpu::CpuBackend;
use ballast_kernels::cuda::{CudaBackend, Storage};
use std::path::Path;
use std::sync::Arc;

fn cuda() -> Arc<CudaBackend> {
    Arc::new(CudaBackend::new(0, Storage::F32).unwrap())
}

fn cpu() -> Arc<CpuBackend> {
    Arc::new(CpuBackend::new(1).unwrap())
}

/// Logits after a prompt, then after each of some more tokens, with an adapter.
fn logits<B: Backend>(decoder: &Decoder<B>, layout: &LoraLayout, pieces: &[&[u32]]) -> Vec<Vec<f32>> {
    let parameters = decoder.backend().upload_reals(&parameters(layout)).unwrap();
    let adapter = Adapter { layout, parameters: &parameters, dropout: None };
    let mut cache = decoder.cache(pieces.iter().map(|piece| piece.len()).sum()).unwrap();
    let (caches, progress) = (&mut [&mut cache], Progress::new());
    let first = decoder.begin_sequences(&pieces[..1], 0, caches, Some(&adapter), &progress).unwrap();
    let next = |ids: &&[u32]| decoder.continue_sequences(ids, caches, Some(&adapter), &progress).unwrap();
    [first].into_iter().chain(pieces[1..].iter().map(next)).collect()
}

#[test]
fn logits_are_those_of_the_cpu() {
    for family in families() {
        let architecture = family.layers(2);
        let layout = LoraLayout::new(&architecture, &family.lora(0.0)).unwrap();
        let ids = sample(5, 41, 1, architecture.vocab_size).token_ids;
        let pieces: Vec<&[u32]> = [&ids[..33]].into_iter().chain(ids[33..].chunks(1)).collect();
        let want = logits(&decoder(&cpu(), &architecture), &layout, &pieces);
        let got = logits(&decoder(&cuda(), &architecture), &layout, &pieces);
        for (piece, (got, want)) in got.iter().zip(&want).enumerate() {
            let want: Vec<f64> = want.iter().copied().map(f64::from).collect();
            let distance = distance(got, &want);
            assert!(distance <= 1e-5, "{}: logits after piece {piece} are off by {distance:e}", family.name);
        }
    }
}

#[test]
fn greedy_tokens_are_those_of_the_cpu() {
    // Cargo sets the package's directory when it runs a test, as do scripts that run tests without cargo, elsewhere.
    let package = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    let source = Path::new(&package).join("tests/fixtures/peft-tiny/model");
    let model = ModelSource::parse(source.to_str().unwrap(), None).unwrap().fetch().unwrap();
    let (on_cpu, on_cuda) = (Decoder::load(&cpu(), &model).unwrap(), Decoder::load(&cuda(), &model).unwrap());
    let prompt = sample(1, 9, 1, model.architecture().vocab_size).token_ids;
    let (settings, progress) = (Settings { max_new_tokens: 24, stop_ids: &[], sampling: None }, Progress::new());
    let want = generate_each(&on_cpu, None, &[&prompt], settings, &progress).unwrap().concat();
    assert_eq!(generate_each(&on_cuda, None, &[&prompt], settings, &progress).unwrap().concat(), want);
    assert!(want.iter().any(|token| token != &want[0]), "{want:?}");
}
