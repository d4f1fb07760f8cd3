//! Compares every kind of task on the CUDA backend with the CPU.

use crate::support::{sample, sequence};
use ballast_basemodel::ModelSource;
use ballast_engine::progress::Progress;
use ballast_engine::{Device, inference};
use ballast_kernels::conformance::distance;
use ballast_proto::v1::inference_task::Kind;
use ballast_proto::v1::{AnswerTask, InferenceTask, OpeningTask, Sampling, ScoreTask, StatesTask, Tokens, TraceTask};
use std::fs;
use std::path::Path;

#[test]
fn results_are_those_of_the_cpu() {
    let package = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    let fixture = Path::new(&package).join("tests/fixtures/peft-tiny");
    let model = ModelSource::parse(fixture.join("model").to_str().unwrap(), None).unwrap().fetch().unwrap();
    let adapter = tempfile::tempdir().unwrap();
    let recorded = fs::read(fixture.join("adapter_final.safetensors")).unwrap();
    let recorded = safetensors::SafeTensors::deserialize(&recorded).unwrap();
    let tensors = recorded.iter().map(|(name, tensor)| (name.replace(".default", ""), tensor));
    safetensors::serialize_to_file(tensors, None, &adapter.path().join("adapter_model.safetensors")).unwrap();
    let config = serde_json::json!({"r": 4, "lora_alpha": 16, "target_modules": crate::support::ALL_LINEAR});
    fs::write(adapter.path().join("adapter_config.json"), config.to_string()).unwrap();
    let [cpu, cuda] = [Device::Cpu, Device::Cuda(Some(0))]
        .map(|device| inference::load(&model, Some(adapter.path()), device, 1, usize::MAX).unwrap());

    // The prompts have a common prefix, which only the CPU shares.
    let ids = |number, len| sample(number, len, 1, model.architecture().vocab_size).token_ids;
    let prompts = [2, 5, 3].map(|len| Tokens { ids: [ids(0, 6), ids(len as u64, len)].concat() }).to_vec();
    let sequences: Vec<_> = prompts.iter().map(|prompt| sequence(0, prompt.ids.clone(), 7)).collect();
    let answer = |sampling| Kind::Answer(AnswerTask { prompts: prompts.clone(), max_new_tokens: 4, sampling });
    for kind in [
        Kind::Score(sequences[1].clone()),
        Kind::Compare(ScoreTask { sequence: Some(sequences[1].clone()), kl_positions: 2 }),
        answer(None),
        answer(Some(Sampling { temperature: 1.0, top_p: 0.9, seed: 1, answer: 0 })),
        Kind::States(StatesTask { prompts: prompts.clone(), layers: vec![0, 1] }),
        Kind::Trace(TraceTask { sequences }),
        Kind::Opening(OpeningTask {
            prompts: prompts.clone(),
            first_ids: vec![3],
            strength: 0.5,
            without_each_layer: true,
        }),
    ] {
        let task = InferenceTask::new(true, kind);
        let [want, got] = [&cpu, &cuda].map(|models| models.compute(&task, &Progress::new()).unwrap());
        assert_eq!((&got.answers, got.values.len()), (&want.answers, want.values.len()), "{task:?}");
        assert!(got.answers.len() + got.values.len() > 0);
        for (got, want) in got.values.iter().zip(&want.values) {
            let want: Vec<f64> = want.values.iter().copied().map(f64::from).collect();
            assert!(distance(&got.values, &want) <= 1e-4, "{task:?}: {got:?}, on the CPU {want:?}");
        }
    }
}
