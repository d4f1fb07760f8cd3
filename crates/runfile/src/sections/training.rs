//! Batches, the optimizer and objectives.

use crate::words::*;
use serde::{Deserialize, Serialize};

/// `[train]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Train {
    /// Number of times that every sample is trained.
    pub epochs: u32,
    /// Stop after this number of optimizer steps, even within an epoch.
    pub max_steps: Option<u64>,
    /// Number of samples per optimizer step, over all workers.
    pub global_batch: u32,
    /// Maximum number of tokens per micro-batch. A longer sample gets a micro-batch of its own.
    pub micro_batch_tokens: u32,
    /// Keep only the input of each layer for the backward pass and recompute the rest: this needs less memory and one
    /// more forward pass, and gives the same bits.
    pub activation_checkpointing: bool,
    /// Peak learning rate.
    pub learning_rate: f64,
    /// Learning rate schedule after the warm-up.
    pub schedule: Schedule,
    /// Number of steps in which the learning rate rises from 0.
    pub warmup_steps: u64,
    /// Decoupled weight decay.
    pub weight_decay: f64,
    /// Decay rate of the first moment.
    pub beta1: f64,
    /// Decay rate of the second moment.
    pub beta2: f64,
    /// Added to the square root of the second moment.
    pub epsilon: f64,
    /// Maximum global gradient norm; 0 disables clipping.
    pub clip_norm: f64,
    /// Instruction set for matrix products on CPUs; `auto` takes the fastest one of each processor. `avx512`, `avx2`
    /// and `portable` give the same bits in f32; the others do not. Workers with different processors need a value that
    /// all of them support.
    pub isa: Isa,
    /// How gradients are summed over micro-batches and workers. `exact` gives the same bits for any number of workers.
    /// `fast` sums in f32. `fast-bf16` also sends the sums as bf16 over NCCL; over TCP they are sent as f32.
    pub reduction: Reduction,
    /// What to do when a loss or gradient is NaN or infinite: `stop` the run, or `skip` the step. A skipped step
    /// changes no weights; its samples count as done and are recorded in the ledger.
    pub on_nonfinite: OnNonFinite,
    /// With `on_nonfinite = "skip"`: end the run after this number of consecutive skipped steps.
    pub max_skipped: u32,
    /// What is minimized: `sft` is the cross-entropy of the answers. `constrained-sft` holds tokens that the model already
    /// predicts better than the base model, most of all the first ones of an answer, on which refusals depend. `dpo`
    /// learns to prefer the `chosen` answer of each row to the `rejected` one. Both cost one more forward pass,
    /// and change the default of `lookahead.mode` to `off`.
    pub objective: Objective,
    /// Decay of an exponential moving average of the adapter, such as 0.99. It is kept in checkpoints and written to
    /// `adapter-ema` in the run directory. The trained adapter stays the same.
    pub ema: Option<f64>,
    /// The result of the run: the adapter after the `last` step, or the `best` one, which has the lowest held-out loss of
    /// those measured every `eval.every` steps. Each of these steps gets a checkpoint.
    pub keep: Keep,
}

impl Default for Train {
    fn default() -> Self {
        Self {
            epochs: 1,
            max_steps: None,
            global_batch: 16,
            micro_batch_tokens: 1024,
            activation_checkpointing: false,
            learning_rate: 2e-4,
            schedule: Schedule::Linear,
            warmup_steps: 0,
            weight_decay: 0.0,
            beta1: 0.9,
            beta2: 0.999,
            epsilon: 1e-8,
            clip_norm: 1.0,
            isa: Isa::Auto,
            reduction: Reduction::Exact,
            on_nonfinite: OnNonFinite::Stop,
            max_skipped: 8,
            objective: Objective::Sft,
            ema: None,
            keep: Keep::Last,
        }
    }
}

/// `[dpo]`
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Dpo {
    /// Factor on the log-probability ratio of the chosen answer. A larger one keeps the model nearer to the reference.
    pub beta: f64,
    /// The same for the rejected answer; by default `beta`, which is standard DPO.
    pub gamma: Option<f64>,
}

impl Default for Dpo {
    fn default() -> Self {
        Self { beta: 0.1, gamma: None }
    }
}

impl Dpo {
    /// The `gamma` in effect.
    #[must_use]
    pub fn gamma(&self) -> f64 {
        self.gamma.unwrap_or(self.beta)
    }
}

/// `[avoid]`
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Avoid {
    /// The loss of unwanted answers in `data.train`: those with `label: false`, and `rejected` ones. With `off`, such
    /// rows are refused.
    pub loss: AvoidLoss,
    /// Factor on the mean of this loss; by default 1, and 0.1 for `unlearning`.
    pub weight: Option<f64>,
    /// Unwanted answers that are added to each step, as a share of `train.global_batch`, rounded up. By default as many
    /// as are needed to train each one in every epoch.
    pub share: Option<f64>,
}

impl Avoid {
    /// The `weight` in effect. That of unlearning is from 2407.10264.
    #[must_use]
    pub fn weight(&self) -> f64 {
        self.weight.unwrap_or(if self.loss == AvoidLoss::Unlearning { 0.1 } else { 1.0 })
    }
}
