//! The result of an estimate: its parts, their sums, and messages about them.

use super::MicroBatchSize;
use crate::WorkerError;
use crate::model::Keep;
use ballast_kernels::{KernelError, OtherMemory};
use std::fmt;

/// Estimated bytes of a run, by purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryEstimate {
    /// The base model's files, if they are memory-mapped: in host memory, shared by all processes of a machine.
    pub files: usize,
    /// Frozen weights that are not memory-mapped, norms and rotary tables.
    pub weights: usize,
    /// Adapter, moments, gradient and integer sums.
    pub adapter: usize,
    /// The backend's own buffers.
    pub workspace: usize,
    /// Activations and tables that are kept for the backward pass.
    pub kept: usize,
    /// The most that forward pass, output head or backward pass take in addition.
    pub transient: usize,
    /// Unused space between buffers in the slab of activations.
    pub gaps: usize,
    /// Device memory used by the driver, libraries and other processes. A guess until it is measured.
    pub other_memory: OtherMemory,
    /// Copies of the training state for checkpoints, and the files made from them: in host memory.
    pub copies: usize,
    /// Code, runtime and stacks of the process: in host memory.
    pub program: usize,
    /// The micro-batch that was assumed.
    pub micro_batch: MicroBatchSize,
    /// Whether a narrower `model.dtype` would take less memory.
    pub(super) narrower: bool,
}

impl MemoryEstimate {
    /// Bytes of the slab of activations, which the backend reserves.
    #[must_use]
    pub fn activations(&self) -> usize {
        self.kept + self.transient + self.gaps
    }

    /// Most device memory in use at once.
    #[must_use]
    pub fn peak(&self) -> usize {
        self.weights + self.adapter + self.workspace + self.kept + self.transient
    }

    /// Device memory that the worker allocates.
    #[must_use]
    pub fn total(&self) -> usize {
        self.peak() + self.gaps
    }

    /// Device memory in use, including that of others.
    #[must_use]
    pub fn on_device(&self) -> usize {
        self.total() + self.other_memory.used + self.other_memory.expected
    }

    /// Host memory of a worker that computes on the CPU.
    #[must_use]
    pub fn process(&self) -> usize {
        self.files + self.total() + self.copies + self.program
    }

    /// Host memory of several such workers on one machine.
    #[must_use]
    pub fn processes(&self, workers: usize) -> usize {
        self.files + workers.saturating_mul(self.process() - self.files)
    }

    /// Checks that the run fits on a device with `bytes` bytes of memory, of which others use `used` bytes.
    ///
    /// # Errors
    /// [`WorkerError::OutOfMemory`] with the estimate, the free memory, and settings that would help.
    pub fn check(&mut self, bytes: usize, used: usize) -> Result<(), WorkerError> {
        self.other_memory.used = used;
        if self.on_device() <= bytes {
            return Ok(());
        }
        let OtherMemory { used, expected } = self.other_memory;
        Err(self.out_of_memory(format!(
            "{} are free on a device of {}, where driver, libraries and other processes have {} and will take about {} more",
            Size(bytes.saturating_sub(used + expected)),
            Size(bytes),
            Size(used),
            Size(expected),
        )))
    }

    /// Adds the estimate to an error if it says that the device is out of memory.
    #[must_use]
    pub fn with_estimate(&self, error: WorkerError) -> WorkerError {
        match error {
            WorkerError::Kernel(KernelError::OutOfMemory { requested, what }) => {
                self.out_of_memory(format!("{} wanted for {what}", Size(requested)))
            }
            other => other,
        }
    }

    fn out_of_memory(&self, shortage: String) -> WorkerError {
        WorkerError::OutOfMemory { shortage, estimate: self.to_string(), remedies: self.remedies() }
    }

    fn remedies(&self) -> String {
        let mut remedies = vec!["lower train.micro_batch_tokens or lora.rank"];
        if self.micro_batch.keep == Keep::Everything {
            remedies.push("set train.activation_checkpointing = true");
        }
        if self.narrower {
            remedies.push("set model.dtype = \"bf16\"");
        }
        remedies.join(", or ")
    }
}

/// One line for messages.
impl fmt::Display for MemoryEstimate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { files, weights, adapter, workspace, kept, transient, gaps, micro_batch, .. } = *self;
        write!(
            f,
            "{} (frozen weights {}, adapter and optimizer {}, workspace {}; for {} tokens at a time: \
             activations kept {}, most beyond them {}, room between them {})",
            // Without the memory of others: no setting of the run changes it.
            Size(self.total()),
            Size(weights),
            Size(adapter),
            Size(workspace),
            micro_batch.tokens,
            Size(kept),
            Size(transient),
            Size(gaps),
        )?;
        // The files are not part of the sum: they are shared, and the system can evict them.
        if files > 0 { write!(f, ", beside {} of shared model files", Size(files)) } else { Ok(()) }
    }
}

/// Displays bytes as MiB or GiB.
#[derive(Clone, Copy, Debug)]
pub struct Size(pub usize);

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mib = self.0 as f64 / f64::from(1 << 20);
        if mib < 1024.0 { write!(f, "{mib:.1} MiB") } else { write!(f, "{:.2} GiB", mib / 1024.0) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ballast_common::{Coded, ErrorCode};

    fn estimate() -> MemoryEstimate {
        MemoryEstimate {
            files: 1 << 30,
            weights: 3 << 30,
            adapter: 100 << 20,
            workspace: 32 << 20,
            kept: 2 << 30,
            transient: 512 << 20,
            gaps: 12 << 20,
            other_memory: OtherMemory { used: 500 << 20, expected: 100 << 20 },
            copies: 60 << 20,
            program: 20 << 20,
            micro_batch: MicroBatchSize { tokens: 4096, computed: 4000, scored: 1000, keep: Keep::Everything },
            narrower: true,
        }
    }

    #[test]
    fn the_parts_add_up_and_are_displayed() {
        let estimate = estimate();
        assert_eq!(estimate.total(), (5 << 30) + (656 << 20));
        assert_eq!(estimate.process() - estimate.total(), (1 << 30) + (80 << 20));
        assert_eq!(estimate.processes(3), (1 << 30) + 3 * (estimate.total() + (80 << 20)));
        assert_eq!(estimate.activations(), (2 << 30) + (524 << 20));
        assert_eq!(
            estimate.to_string(),
            "5.64 GiB (frozen weights 3.00 GiB, adapter and optimizer 100.0 MiB, workspace 32.0 MiB; \
             for 4096 tokens at a time: activations kept 2.00 GiB, most beyond them 512.0 MiB, room between them 12.0 MiB), beside 1.00 GiB of shared model files"
        );
    }

    #[test]
    fn what_does_not_fit_is_refused_with_what_to_change() {
        let mut estimate = estimate();
        let (device, expected) = (estimate.total() + (300 << 20), 100 << 20);
        assert!(estimate.check(device, 200 << 20).is_ok());
        assert_eq!(
            (estimate.other_memory.used, estimate.on_device()),
            (200 << 20, estimate.total() + (200 << 20) + expected)
        );
        let error = estimate.check(device, (200 << 20) + 1).unwrap_err();
        assert_eq!(error.code(), ErrorCode::OutOfMemory);
        let message = error.to_string();
        for part in [
            "out of memory: 5.64 GiB are free on a device of 5.93 GiB, where driver, libraries and other processes have 200.0 MiB and will \
             take about 100.0 MiB more; the run takes about 5.64 GiB (frozen",
            "lower train.micro_batch_tokens or lora.rank",
            "set train.activation_checkpointing = true",
            "set model.dtype = \"bf16\"",
        ] {
            assert!(message.contains(part), "{message}");
        }
    }

    #[test]
    fn only_settings_that_would_help_are_advised() {
        let micro_batch = MicroBatchSize { keep: Keep::Inputs, ..estimate().micro_batch };
        let message =
            MemoryEstimate { micro_batch, narrower: false, ..estimate() }.check(0, 0).unwrap_err().to_string();
        assert!(message.ends_with("; lower train.micro_batch_tokens or lora.rank"), "{message}");
    }

    #[test]
    fn only_out_of_memory_errors_get_the_estimate() {
        let met = WorkerError::Kernel(KernelError::OutOfMemory { requested: 3 << 20, what: "activations" });
        let message = estimate().with_estimate(met);
        assert_eq!(message.code(), ErrorCode::OutOfMemory);
        let text = message.to_string();
        assert!(text.starts_with("out of memory: 3.0 MiB wanted for activations; the run takes about 5.64"), "{text}");
        let other = estimate().with_estimate(WorkerError::Internal("a defect".into()));
        assert_eq!(other.to_string(), "internal: a defect");
    }
}
