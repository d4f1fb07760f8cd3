//! Errors of a worker.

use crate::collective::CollectiveError;
use ballast_common::{Coded, ErrorCode, Failure, exit};
use ballast_kernels::KernelError;
use ballast_proto::v1::NonFinite;

/// Error of a worker.
#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    /// The device failed, or an operation was invalid.
    #[error(transparent)]
    Kernel(#[from] KernelError),
    /// The device has not enough memory for the run, by the estimate or when an allocation fails.
    #[error("out of memory: {shortage}; the run takes about {estimate}; {remedies}")]
    OutOfMemory {
        /// What is missing.
        shortage: String,
        /// Estimated memory use of the run.
        estimate: String,
        /// What to change.
        remedies: String,
    },
    /// The base model cannot be used.
    #[error(transparent)]
    Model(#[from] ballast_basemodel::Error),
    /// A collective between the ranks failed.
    #[error(transparent)]
    Collective(#[from] CollectiveError),
    /// A LoRA target module that the base model does not have.
    #[error("lora.target_modules: `{module}` is no linear layer of the base model; allowed are {allowed}")]
    LoraTargets {
        /// The name in the run file.
        module: String,
        /// The names that exist.
        allowed: String,
    },
    /// The run cannot be trained as described.
    #[error("run specification: {0}")]
    RunSpec(String),
    /// A shard or a task violates the protocol.
    #[error("{what} from the coordinator: {detail}")]
    Shard {
        /// Which one.
        what: String,
        /// What is wrong with it.
        detail: String,
    },
    /// A loss or a gradient is NaN or infinite.
    #[error(
        "step {step}: loss or gradient is not finite in {place}; lower train.learning_rate or look at these samples"
    )]
    NonFinite {
        /// The step.
        step: u64,
        /// The micro-batch, with its samples if it was this rank's.
        place: String,
        /// All micro-batches that may be the reason, of any rank.
        micro_batches: Vec<NonFinite>,
    },
    /// The ranks disagree about what the step consists of.
    #[error("step {step}: the ranks trained {reduced} loss tokens together, the plan has {planned}")]
    TokenCount {
        /// The step.
        step: u64,
        /// Sum over the ranks.
        reduced: i64,
        /// The number in the coordinator's plan.
        planned: u64,
    },
    /// A saved training state that cannot be restored.
    #[error("{file}: {detail}")]
    State {
        /// The file.
        file: String,
        /// What is wrong with it.
        detail: String,
    },
    /// An error sent by the coordinator, or one that concerns only this worker.
    #[error(transparent)]
    Failure(#[from] Failure),
    /// An error that ends the run for all workers.
    #[error(transparent)]
    Run(Failure),
    /// A defect in ballast.
    #[error("internal: {0}")]
    Internal(String),
}

impl WorkerError {
    /// The error for a task that violates the protocol.
    pub fn task(detail: impl Into<String>) -> Self {
        Self::Shard { what: "evaluation task".into(), detail: detail.into() }
    }

    /// Whether this worker alone is unable to take part, and starting it again without changes would not help: its machine or its options
    /// do not fit the run.
    #[must_use]
    pub fn unfit(&self) -> bool {
        let code = self.code();
        // Their codes allow a retry, but only on another host.
        let misplaced = matches!(code, ErrorCode::TooSlow | ErrorCode::OutOfReach);
        !matches!(self, Self::Run(_)) && (misplaced || code.exit_code() != exit::RETRY)
    }
}

impl From<WorkerError> for Failure {
    fn from(error: WorkerError) -> Self {
        Self::new(error.code(), error.to_string())
    }
}

impl Coded for WorkerError {
    fn code(&self) -> ErrorCode {
        match self {
            Self::Kernel(KernelError::OutOfMemory { .. }) | Self::OutOfMemory { .. } => ErrorCode::OutOfMemory,
            Self::Kernel(KernelError::Unusable(_)) => ErrorCode::DeviceUnusable,
            Self::Kernel(KernelError::Device(_)) => ErrorCode::DeviceFailed,
            Self::Kernel(KernelError::Shape { .. }) | Self::Internal(_) => ErrorCode::Internal,
            Self::Model(error) => error.code(),
            Self::Collective(error) => error.code(),
            Self::LoraTargets { .. } => ErrorCode::LoraTargets,
            Self::RunSpec(_) | Self::Shard { .. } => ErrorCode::BadMessage,
            Self::NonFinite { .. } => ErrorCode::NonFinite,
            Self::TokenCount { .. } => ErrorCode::StateDiverged,
            Self::State { .. } => ErrorCode::CheckpointCorrupt,
            Self::Failure(failure) | Self::Run(failure) => failure.code,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_is_unfit_when_another_start_would_fail_the_same_way() {
        let unfit = |code| WorkerError::from(Failure::new(code, "m")).unfit();
        for code in [ErrorCode::ModelMismatch, ErrorCode::BindFailed, ErrorCode::TooSlow, ErrorCode::OutOfReach] {
            assert!(unfit(code), "{code}");
        }
        for code in [ErrorCode::CoordinatorUnreachable, ErrorCode::RunFull, ErrorCode::Interrupted] {
            assert!(!unfit(code), "{code}");
        }
        assert!(!WorkerError::Run(Failure::new(ErrorCode::NonFinite, "m")).unfit());
    }
}
