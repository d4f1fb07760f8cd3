//! Small models, runs and shards, and ranks on threads.

use ballast_basemodel::{Architecture, Hyperparameters, Norms, QkNorm};
use ballast_engine::collective::{Collective, CollectiveError};
use ballast_engine::model::Decoder;
use ballast_engine::progress::Progress;
use ballast_engine::trainer::Trainer;
use ballast_kernels::cpu::CpuBackend;
use ballast_kernels::{Backend, Philox};
use ballast_proto::v1::schedule::Kind;
use ballast_proto::v1::{
    Avoid, Dpo, Generation, Lora, MicroBatch, Objective, Optimizer, Reduction, Replay, RunSpec, Schedule, Sequence,
    StepShard, Stream, StreamTotals, TokenRange, avoid::Loss, replay::Divergence,
};
use std::sync::{Arc, Barrier, Mutex};

pub(crate) const ALL_LINEAR: [&str; 7] = ["q_proj", "k_proj", "v_proj", "o_proj", "gate_proj", "up_proj", "down_proj"];

/// Uniform values within ±`bound`, as a function of `name`.
pub(crate) fn uniform(name: &str, len: usize, bound: f32) -> Vec<f32> {
    drawn(0, name, len, bound)
}

/// The same with another random draw of all tensors.
pub(crate) fn drawn(draw: u32, name: &str, len: usize, bound: f32) -> Vec<f32> {
    let key = name.bytes().fold(17u32, |hash, byte| hash.wrapping_mul(31).wrapping_add(u32::from(byte)));
    let generator = Philox::new([key, draw]);
    let words = (0..len.div_ceil(4)).flat_map(|quad| generator.words([quad as u32, 0, 0, 0]));
    words.take(len).map(|word| bound * (word as f32 / 2f32.powi(31) - 1.0)).collect()
}

/// The same model with the norms of OLMo 2: after attention and MLP, and of whole queries and keys.
pub(crate) fn with_olmo2_norms(model: Hyperparameters) -> Hyperparameters {
    Hyperparameters { norms: Norms::After, qk_norm: Some(QkNorm::Projection), ..model }
}

/// A decoder on the CPU, as [`decoder_on`] makes them.
pub(crate) fn decoder(architecture: &Architecture, threads: usize) -> Arc<Decoder<CpuBackend>> {
    decoder_on(CpuBackend::new(threads).unwrap(), architecture)
}

/// A decoder with random weights, norms near one.
pub(crate) fn decoder_on<B: Backend>(backend: B, architecture: &Architecture) -> Arc<Decoder<B>> {
    let backend = Arc::new(backend);
    let offset = if architecture.final_norm.unit_offset { 0.0 } else { 1.0 };
    let weights = |name: &str, shape: &[usize]| {
        let len = shape.iter().product();
        let values: Vec<f32> = if name.contains("norm") {
            uniform(name, len, 0.3).into_iter().map(|value| offset + value).collect()
        } else {
            uniform(name, len, 0.5)
        };
        Ok(values.into())
    };
    Arc::new(Decoder::from_weights(&backend, architecture, &weights).unwrap())
}

/// A run with all linear layers adapted, at rank 3.
pub(crate) fn run_spec() -> RunSpec {
    RunSpec {
        lora: Some(Lora {
            rank: 3,
            alpha: 6.0,
            scaling: 2.0,
            dropout: 0.0,
            target_modules: ALL_LINEAR.map(String::from).to_vec(),
        }),
        optimizer: Some(Optimizer {
            learning_rate: 1e-2,
            beta1: 0.9,
            beta2: 0.999,
            epsilon: 1e-8,
            weight_decay: 0.01,
            clip_norm: 1.0,
        }),
        schedule: Some(Schedule { kind: Kind::Cosine as i32, warmup_steps: 1 }),
        seed: 42,
        total_steps: 8,
        reduction: Reduction::Exact as i32,
        ..RunSpec::default()
    }
}

pub(crate) fn trainer<B: Backend>(decoder: &Arc<Decoder<B>>, run: &RunSpec) -> Trainer<B> {
    Trainer::new(Arc::clone(decoder.backend()), Arc::clone(decoder), run, Progress::new()).unwrap()
}

/// A sample of random tokens, all after `prompt_len` bearing loss.
pub(crate) fn sample(number: u64, len: usize, prompt_len: usize, vocab_size: usize) -> Sequence {
    let ids = uniform(&format!("sample {number}"), len, 0.5);
    let ids: Vec<u32> = ids.iter().map(|value| ((value + 0.5) * (vocab_size as f32 - 1.0)) as u32).collect();
    sequence(number, ids, prompt_len)
}

pub(crate) fn sequence(number: u64, token_ids: Vec<u32>, prompt_len: usize) -> Sequence {
    let loss = vec![TokenRange { start: prompt_len as u32, end: token_ids.len() as u32 }];
    Sequence { sample: number, token_ids, loss, weights: Vec::new() }
}

/// The whole of a step: each inner list is a micro-batch.
pub(crate) fn shard(step: u64, micro_batches: &[Vec<Sequence>]) -> StepShard {
    let sequences = || micro_batches.iter().flatten();
    let loss_tokens = |s: &Sequence| s.loss.iter().map(|range| u64::from(range.end - range.start)).sum::<u64>();
    let numbered = |(index, sequences): (usize, &Vec<Sequence>)| MicroBatch {
        index: index as u32,
        sequences: sequences.clone(),
        ..MicroBatch::default()
    };
    StepShard {
        generation: Some(Generation::new(1, 1)),
        step,
        step_micro_batches: micro_batches.len() as u32,
        step_loss_tokens: sequences().map(loss_tokens).sum(),
        step_tokens: sequences().map(|s| s.token_ids.len() as u64).sum(),
        micro_batches: micro_batches.iter().enumerate().map(numbered).collect(),
        ..StepShard::default()
    }
}

/// A step whose micro-batches belong to these streams. With DPO, a sample of the task has two sequences.
pub(crate) fn mixed(run: &RunSpec, step: u64, parts: &[(Stream, &[Sequence])]) -> StepShard {
    let mut shard = shard(step, &parts.iter().map(|(_, sequences)| sequences.to_vec()).collect::<Vec<_>>());
    for (batch, (stream, sequences)) in shard.micro_batches.iter_mut().zip(parts) {
        batch.set_stream(*stream);
        let samples = sequences.len() as u64 / if run.dpo.is_some() && *stream == Stream::Task { 2 } else { 1 };
        let loss_tokens = sequences.iter().map(Sequence::loss_tokens).sum();
        shard.streams.push(StreamTotals { stream: batch.stream, samples, loss_tokens });
    }
    shard
}

/// A run of every objective, with its name and the stream that has the objective.
pub(crate) fn objectives(run: &RunSpec) -> Vec<(&'static str, Stream, RunSpec)> {
    let task = |objective: Objective, dpo| RunSpec { objective: objective.into(), dpo, ..run.clone() };
    let replay =
        |of: Divergence| RunSpec { replay: Some(Replay { anchor: 3.0, divergence: of.into() }), ..run.clone() };
    let avoid = |loss: Loss| RunSpec { avoid: Some(Avoid { loss: loss.into(), weight: 5.0 }), ..run.clone() };
    vec![
        ("constrained", Stream::Task, task(Objective::ConstrainedSft, None)),
        ("dpo", Stream::Task, task(Objective::Dpo, Some(Dpo { beta: 0.3, gamma: 0.1 }))),
        ("anchor-mse", Stream::Replay, replay(Divergence::Mse)),
        ("anchor-kl", Stream::Replay, replay(Divergence::Kl)),
        ("emd", Stream::Avoid, avoid(Loss::EmdLowerBound)),
        ("emd-exact", Stream::Avoid, avoid(Loss::EmdExact)),
        ("unlikelihood", Stream::Avoid, avoid(Loss::Unlikelihood)),
        ("unlearning", Stream::Avoid, avoid(Loss::Unlearning)),
    ]
}

/// The shard with those micro-batches of a step whose index `owned` accepts.
pub(crate) fn part(shard: &StepShard, owned: impl Fn(u32) -> bool) -> StepShard {
    let mut part = shard.clone();
    part.micro_batches.retain(|batch| owned(batch.index));
    part
}

/// One of several ranks on threads.
pub(crate) struct ThreadRank {
    rank: usize,
    world_size: usize,
    shared: Arc<Shared>,
}

struct Shared {
    integers: Mutex<Option<Vec<i64>>>,
    reals: Mutex<Option<Vec<f32>>>,
    barrier: Barrier,
}

impl ThreadRank {
    pub(crate) fn world(world_size: usize) -> Vec<Self> {
        let (integers, reals, barrier) = (Mutex::default(), Mutex::default(), Barrier::new(world_size));
        let shared = Arc::new(Shared { integers, reals, barrier });
        (0..world_size).map(|rank| Self { rank, world_size, shared: Arc::clone(&shared) }).collect()
    }
}

/// Each rank merges its values into the total, and all ranks get the total.
fn reduce<T: Copy>(total: &Mutex<Option<Vec<T>>>, barrier: &Barrier, values: &mut [T], merge: fn(T, T) -> T) {
    {
        let mut total = total.lock().unwrap();
        match &mut *total {
            Some(total) => total.iter_mut().zip(values.iter()).for_each(|(t, v)| *t = merge(*t, *v)),
            None => *total = Some(values.to_vec()),
        }
    }
    barrier.wait();
    values.copy_from_slice(total.lock().unwrap().as_ref().unwrap());
    if barrier.wait().is_leader() {
        *total.lock().unwrap() = None;
    }
    barrier.wait();
}

impl Collective for ThreadRank {
    fn rank(&self) -> usize {
        self.rank
    }

    fn world_size(&self) -> usize {
        self.world_size
    }

    fn all_reduce_sum(&mut self, values: &mut [i64]) -> Result<(), CollectiveError> {
        reduce(&self.shared.integers, &self.shared.barrier, values, i64::wrapping_add);
        Ok(())
    }

    fn all_reduce_max(&mut self, values: &mut [i64]) -> Result<(), CollectiveError> {
        reduce(&self.shared.integers, &self.shared.barrier, values, i64::max);
        Ok(())
    }

    fn all_reduce_sum_reals(&mut self, values: &mut [f32]) -> Result<(), CollectiveError> {
        reduce(&self.shared.reals, &self.shared.barrier, values, |a, b| a + b);
        Ok(())
    }
}
