//! Compares objectives with what they are made of: gradients of single tokens, and the likelihoods of both models.

use super::support::{decoder, mixed, run_spec, sample, shard, trainer};
use ballast_basemodel::Architecture;
use ballast_engine::collective::SingleRank;
use ballast_engine::model::Decoder;
use ballast_engine::trainer::{ExportedState, Trainer};
use ballast_kernels::cpu::CpuBackend;
use ballast_proto::v1::next_task_response::Task;
use ballast_proto::v1::task_result::Result as TaskResult;
use ballast_proto::v1::{Objective, Replay, RunSpec, ScoreTask, Sequence, Stream, TokenRange};
use safetensors::SafeTensors;
use std::sync::Arc;

const PROMPT: u32 = 4;
const TOKENS: u32 = 12;

fn run(objective: Objective) -> RunSpec {
    let mut run = RunSpec { objective: objective.into(), ..run_spec() };
    if let Some(optimizer) = &mut run.optimizer {
        optimizer.learning_rate = 0.1;
    }
    run
}

/// The mean gradient of a step from this state.
fn gradient(
    decoder: &Arc<Decoder<CpuBackend>>,
    objective: Objective,
    state: &ExportedState,
    sequence: &Sequence,
) -> Vec<f64> {
    let mut trainer: Trainer<CpuBackend> = trainer(decoder, &run(objective));
    let files: Vec<_> = state.files.iter().map(|(name, bytes)| (name.clone(), bytes.clone().into())).collect();
    trainer.import_state(state.step, &files).unwrap();
    trainer.step(&shard(state.step + 1, &[vec![sequence.clone()]]), &mut SingleRank).unwrap();
    trainer.last_gradient().unwrap().into_iter().map(f64::from).collect()
}

#[test]
fn constrained_tuning_weighs_the_gradient_of_each_token() {
    let decoder = decoder(&Architecture::tiny(), 1);
    let mut trained = trainer(&decoder, &run(Objective::Sft));
    for step in 1..=4 {
        trained.step(&shard(step, &[vec![sample(step, 20, 2, 61)]]), &mut SingleRank).unwrap();
    }
    let state = trained.export_state().unwrap();
    let sequence = sample(77, TOKENS as usize, PROMPT as usize, 61);
    let task = ScoreTask { sequence: Some(sequence.clone()), kl_positions: 0 };
    let TaskResult::Score(scores) = trained.model().evaluate(&Task::Score(task)).unwrap() else {
        panic!("a score task was decoded")
    };

    let mut expected = vec![0.0; trained.layout().parameters()];
    let mut largest_change: f64 = 0.0;
    for (position, token) in (PROMPT..TOKENS).enumerate() {
        // The authors' schedule: 0.5 for the first token, 2 for the next four, then 0.1.
        let strength = [0.5, 2.0, 2.0, 2.0, 2.0].get(position).copied().unwrap_or(0.1);
        let ahead = f64::from(scores.base_nll[position]) - f64::from(scores.tuned_nll[position]);
        let factor = 2.0 / (1.0 + (strength * ahead).exp());
        largest_change = largest_change.max((factor - 1.0).abs());
        let alone = Sequence { loss: vec![TokenRange { start: token, end: token + 1 }], ..sequence.clone() };
        let of_token = gradient(&decoder, Objective::Sft, &state, &alone);
        let count = f64::from(TOKENS - PROMPT);
        expected.iter_mut().zip(of_token).for_each(|(sum, value)| *sum += factor * value / count);
    }
    assert!(largest_change > 0.1, "the models agree, so nothing is tested");

    let found = gradient(&decoder, Objective::ConstrainedSft, &state, &sequence);
    let size = expected.iter().map(|x| x * x).sum::<f64>().sqrt();
    let apart = found.iter().zip(&expected).map(|(x, y)| (x - y).powi(2)).sum::<f64>().sqrt();
    assert!(apart < 1e-5 * size, "{apart} {size}");
    let plain = gradient(&decoder, Objective::Sft, &state, &sequence);
    assert_ne!(found, plain);
}

#[test]
fn replay_without_an_anchor_is_plain_mixing_bit_for_bit() {
    let decoder = decoder(&Architecture::tiny(), 1);
    let replaying = RunSpec { replay: Some(Replay::default()), ..run_spec() };
    let (mut plain, mut replay) = (trainer(&decoder, &run_spec()), trainer(&decoder, &replaying));
    for step in 1..=4 {
        let batches = [vec![sample(step, 20, 3, 61)], vec![sample(9 + step, 9, 2, 61)]];
        let streams = mixed(&replaying, step, &[(Stream::Task, &batches[0]), (Stream::Replay, &batches[1])]);
        let expected = plain.step(&shard(step, &batches), &mut SingleRank).unwrap().state_sha256;
        assert_eq!(replay.step(&streams, &mut SingleRank).unwrap().state_sha256, expected);
    }
}

/// With a decay of 1/2, three steps have the weights 1/7, 2/7 and 4/7.
#[test]
fn the_moving_average_is_a_weighted_mean_of_the_steps() {
    let decoder = decoder(&Architecture::tiny(), 1);
    let mut averaging = trainer(&decoder, &RunSpec { ema: Some(0.5), ..run(Objective::Sft) });
    let name = averaging.layout().tensors()[1].name.clone();
    let first_value = |file: &[u8], name: &str| {
        f32::from_le_bytes(SafeTensors::deserialize(file).unwrap().tensor(name).unwrap().data().as_chunks().0[0])
    };
    let mut expected = 0.0;
    for (step, weight) in [(1, 1.0), (2, 2.0), (3, 4.0)] {
        averaging.step(&shard(step, &[vec![sample(step, 20, 3, 61)]]), &mut SingleRank).unwrap();
        expected += weight / 7.0 * first_value(&averaging.export_state().unwrap().files[0].1, &name);
    }
    let found = first_value(&averaging.export_state().unwrap().files[1].1, &format!("average.{name}"));
    assert!((found / expected - 1.0).abs() < 1e-6, "{found} {expected}");
}
