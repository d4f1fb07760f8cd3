//! Everything about a run that is known before a worker joins: run file, base model, prepared data and plan.

use super::{
    binary::Binary,
    inputs::{ModelInfo, RunData},
    measurements, objectives,
    planning::{self, idle_workers, largest_micro_batch},
    steps::{Shares, Step, Steps},
    wire,
};
use crate::{
    evaluation::{self, Task},
    membership::StepTotals,
};
use ballast_common::json;
use ballast_common::{Coded, ErrorCode, Failure};
use ballast_proto::v1::{self, LargestMicroBatch, Measurements, RunSpec, Schedule};
use ballast_runfile::{self as runfile, Resolved, RunFile};
use ballast_storage::checkpoint::{AdapterConfig, AdapterShapes, Identity, RunRecord, sha256_hex};
use std::sync::Arc;

/// Maximum value of vLLM's `--max-lora-rank`.
const MOST_SERVED_RANK: u32 = 512;

/// The settings that workers would receive, without starting the run.
///
/// # Errors
/// The same as for [`crate::run::Coordinator::start`].
pub fn spec(resolved: &Resolved, model: ModelInfo, data: RunData) -> Result<RunSpec, Failure> {
    Ok(Blueprint::new(resolved, model, data, Binary::default())?.spec(0))
}

/// The fixed properties of a run.
pub(crate) struct Blueprint {
    pub(crate) run: RunFile,
    pub(crate) model: ModelInfo,
    pub(crate) data: RunData,
    steps: Steps,
    measurements: measurements::Schedule,
    pub(crate) interim: evaluation::InterimEvaluation,
    pub(crate) total_steps: u64,
    largest_micro_batch: LargestMicroBatch,
    /// Maximum length of a sequence, including answers in the evaluation.
    longest_sequence_tokens: u64,
    initial_adapter_sha256: Option<String>,
    pub(crate) targets: Vec<String>,
    pub(crate) shapes: AdapterShapes,
    pub(crate) adapter_config: AdapterConfig,
    pub(crate) binary: Binary,
    pub(crate) warnings: Vec<String>,
}

impl Blueprint {
    /// Derives all properties. Refuses runs that cannot be trained.
    pub(crate) fn new(resolved: &Resolved, model: ModelInfo, data: RunData, binary: Binary) -> Result<Self, Failure> {
        let run = resolved.run.clone();
        if data.samples.is_empty() {
            return Err(Failure::new(ErrorCode::DataEmpty, "no sample is left to train on"));
        }
        let plan = planning::plan(&run, &model.architecture, &data);
        let total_steps = plan.total_steps();
        resolved.check_total_steps(total_steps).map_err(|e| Failure::new(e.code(), e.to_string()))?;
        let targets = run.lora.target_modules.names(&model.architecture);
        let adapted = ballast_adapter::select(&model.architecture, &targets);
        if adapted.is_empty() {
            return Err(Failure::new(ErrorCode::LoraTargets, "lora.target_modules names no module of the base model"));
        }
        let largest_micro_batch = largest_micro_batch(&plan, &data);
        // Other programs cannot load a configuration by the name of a GGUF file.
        let (model_source, revision) = match &model.original {
            Some(name) => (format!("hf:{name}"), None),
            None => (run.model.source.clone(), run.model.revision.clone()),
        };
        let warnings = data.warnings.iter().cloned().chain(idle_workers(&run, &plan)).chain(unserved(&run)).collect();
        let interim = evaluation::InterimEvaluation::new(&data.questions);
        let answers = interim.tasks(&run, &model.stop_ids);
        Ok(Self {
            shapes: AdapterShapes::new(&model.architecture, run.lora.rank as usize, &targets)
                .averaged(run.train.ema.is_some()),
            initial_adapter_sha256: data.initial_adapter.as_deref().map(sha256_hex),
            adapter_config: AdapterConfig {
                model_source,
                revision,
                rank: run.lora.rank,
                alpha: run.lora.alpha,
                dropout: run.lora.dropout,
                rslora: run.lora.rslora,
                target_modules: ballast_adapter::peft_targets(adapted.iter().map(|linear| &*linear.path)),
            },
            longest_sequence_tokens: data.longest_sequence_tokens(run.eval.max_new_tokens),
            measurements: measurements::Schedule::new(&run, total_steps, &data.heldout, &data.watch, answers),
            interim,
            run,
            model,
            data,
            largest_micro_batch,
            steps: Steps::new(plan),
            total_steps,
            targets,
            binary,
            warnings,
        })
    }

    /// The content of `run.json`, except for the numerics, which the first worker determines.
    pub(crate) fn record(&self) -> RunRecord {
        RunRecord {
            format: RunRecord::FORMAT,
            name: self.run.run.name.clone(),
            total_steps: self.total_steps,
            identity: Identity::new(&self.run, &self.targets, &self.model.sha256, &self.data.sha256)
                .with("the adapter of lora.from", self.initial_adapter_sha256.as_deref())
                .with("the answers to safety.replay", self.data.replay_sha256.as_deref()),
            binary_sha256: self.binary.sha256.clone(),
            build: self.binary.build.clone(),
            numerics: None,
            earlier_numerics: Vec::new(),
            measured_sha256: self.measurements.sha256(),
            settings: json::value(&self.run),
        }
    }

    /// Whether the number of steps influences every step, through the learning rate.
    pub(crate) fn steps_matter(&self) -> bool {
        self.run.train.schedule != runfile::Schedule::Constant
    }

    /// The settings that every worker receives.
    pub(crate) fn spec(&self, term: u64) -> RunSpec {
        let (lora, train) = (&self.run.lora, &self.run.train);
        RunSpec {
            run_id: format!("{}-{term}", self.run.run.name),
            run_name: self.run.run.name.clone(),
            lora: Some(v1::Lora {
                rank: lora.rank,
                alpha: lora.alpha,
                scaling: lora.scaling(),
                dropout: lora.dropout,
                target_modules: self.targets.clone(),
            }),
            optimizer: Some(v1::Optimizer {
                learning_rate: train.learning_rate,
                beta1: train.beta1,
                beta2: train.beta2,
                epsilon: train.epsilon,
                weight_decay: train.weight_decay,
                clip_norm: train.clip_norm,
            }),
            schedule: Some(self.schedule()),
            seed: self.run.run.seed,
            total_steps: self.total_steps,
            reduction: match train.reduction {
                runfile::Reduction::Exact => v1::Reduction::Exact.into(),
                runfile::Reduction::Fast => v1::Reduction::Fast.into(),
                runfile::Reduction::FastBf16 => v1::Reduction::FastBf16.into(),
            },
            collective: self.collective().into(),
            activation_checkpointing: train.activation_checkpointing,
            skip_non_finite: train.on_nonfinite == runfile::OnNonFinite::Skip,
            largest_micro_batch: Some(self.largest_micro_batch),
            longest_sequence_tokens: self.longest_sequence_tokens,
            objective: objectives::task(&self.run).into(),
            dpo: objectives::dpo(&self.run),
            replay: objectives::replay(&self.run),
            avoid: objectives::avoid(&self.run),
            ema: train.ema,
            initial_adapter_sha256: self.initial_adapter_sha256.clone().unwrap_or_default(),
            ..wire::computation(&self.run, &self.model.sha256)
        }
    }

    /// Transport between the ranks of a generation.
    pub(crate) fn collective(&self) -> v1::Collective {
        match self.run.cluster.collective {
            runfile::Collective::Auto => v1::Collective::Auto,
            runfile::Collective::Tcp => v1::Collective::Tcp,
        }
    }

    fn schedule(&self) -> Schedule {
        use v1::schedule::Kind;
        let kind = match self.run.train.schedule {
            runfile::Schedule::Constant => Kind::Constant,
            runfile::Schedule::Linear => Kind::Linear,
            runfile::Schedule::Cosine => Kind::Cosine,
        };
        Schedule { kind: kind.into(), warmup_steps: self.run.train.warmup_steps }
    }

    pub(crate) fn tasks(&self) -> Vec<Task> {
        let RunData { heldout, heldout_prompts, probes, questions, .. } = &self.data;
        let inputs = evaluation::Inputs { heldout, heldout_prompts, probes, questions };
        evaluation::build(&self.run, inputs, &self.model.stop_ids)
    }

    /// Summarizes the results of these tasks.
    pub(crate) fn summarize(&self, queue: &evaluation::Queue) -> evaluation::Evaluation {
        let (RunData { questions, probes, .. }, lookahead) = (&self.data, &self.run.lookahead);
        let prefix = (lookahead.mode == runfile::LookAheadMode::Virtual).then_some(&*lookahead.prefix);
        let reading = evaluation::Reading { decode: &*self.model.decode, prefix, questions, probes };
        evaluation::summarize(queue.results(), &reading)
    }

    /// Planned counts of a step, over all ranks.
    pub(crate) fn totals(&self, step: u64) -> Option<StepTotals> {
        Some(self.step(step)?.totals)
    }

    /// A planned step; `None` outside of the run.
    pub(crate) fn step(&self, step: u64) -> Option<Arc<Step>> {
        self.steps.step(step, &self.data)
    }

    /// The micro-batches of each rank in a step.
    pub(crate) fn shares(&self, number: u64, step: &Step, world_size: usize) -> Option<Arc<Shares>> {
        self.steps.shares(number, step, world_size)
    }

    /// Whether a checkpoint follows a step: every `checkpoint.every` steps, at the end, and where it may be the best.
    pub(crate) fn checkpoint_after(&self, step: u64) -> bool {
        let every = self.run.checkpoint.every;
        step == self.total_steps || (every > 0 && step.is_multiple_of(every)) || self.needs_checkpoint(step)
    }

    /// Whether the checkpoint after a step must not be skipped, because it may become the result.
    pub(crate) fn needs_checkpoint(&self, step: u64) -> bool {
        self.measurements.needs_checkpoint(step)
    }

    /// The values to measure around a step.
    pub(crate) fn measurements(&self, step: u64) -> Option<Measurements> {
        self.measurements.around(step, self.checkpoint_after(step))
    }
}

/// A warning if the adapter's rank is too high for inference servers.
fn unserved(run: &RunFile) -> Option<String> {
    let rank = run.lora.rank;
    (rank > MOST_SERVED_RANK).then(|| {
        format!(
            "lora.rank is {rank}, and vLLM serves adapters up to rank {MOST_SERVED_RANK}: lower it, or plan to merge the \
             adapter into the base model"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rank_that_no_server_takes_is_told() {
        let mut run = RunFile::default();
        run.lora.rank = 512;
        assert_eq!(unserved(&run), None);
        run.lora.rank = 513;
        assert!(unserved(&run).unwrap().contains("lora.rank is 513"));
    }
}
