//! Times of the CUDA kernels of each step. The worker appends them to the file that the environment variable [`VARIABLE`] names, one JSON
//! object per line, for each step and kernel.

#[cfg(feature = "cuda")]
pub(super) use cuda::StepProfile;

/// Name of the variable.
#[cfg(feature = "cuda")]
pub(super) const VARIABLE: &str = "BALLAST_CUDA_PROFILE";

/// There are no profiles without CUDA.
#[cfg(not(feature = "cuda"))]
#[derive(Debug)]
pub(super) enum StepProfile {}

#[cfg(not(feature = "cuda"))]
impl StepProfile {
    pub(super) fn discard(&self) -> Result<(), crate::WorkerError> {
        match *self {}
    }

    pub(super) fn record(&self, _: u64) -> Result<(), crate::WorkerError> {
        match *self {}
    }
}

#[cfg(feature = "cuda")]
mod cuda {
    use crate::WorkerError;
    use ballast_kernels::cuda::{CudaBackend, Timed};
    use serde_json::json;
    use std::collections::BTreeMap;
    use std::fs::File;
    use std::io::{self, Write};
    use std::path::PathBuf;
    use std::sync::Arc;

    /// The profile of every step.
    #[derive(Debug)]
    pub(in super::super) struct StepProfile {
        backend: Arc<CudaBackend>,
        path: PathBuf,
    }

    impl StepProfile {
        pub(in super::super) fn start(backend: &Arc<CudaBackend>, path: PathBuf) -> Self {
            backend.start_profile();
            Self { backend: Arc::clone(backend), path }
        }

        /// Discards the times of kernels that ran before a step.
        pub(in super::super) fn discard(&self) -> Result<(), WorkerError> {
            Ok(self.backend.take_profile().map(drop)?)
        }

        /// Writes the times of the step that has just been trained. A file that cannot be written is only logged.
        pub(in super::super) fn record(&self, step: u64) -> Result<(), WorkerError> {
            let lines = lines(step, &self.backend.take_profile()?);
            if let Err(error) = self.append(&lines) {
                tracing::warn!(target: crate::LOG, path = %self.path.display(), %error, "the profile of a step is lost");
            }
            Ok(())
        }

        fn append(&self, lines: &str) -> io::Result<()> {
            File::options().create(true).append(true).open(&self.path)?.write_all(lines.as_bytes())
        }
    }

    /// The launches of a step, summed by kernel and size, slowest first.
    fn lines(step: u64, launches: &[Timed]) -> String {
        let mut kernels = BTreeMap::<(&str, [usize; 3]), (usize, f64)>::new();
        for Timed { name, size, milliseconds } in launches {
            let (launches, sum) = kernels.entry((name, *size)).or_default();
            *launches += 1;
            *sum += f64::from(*milliseconds);
        }
        let mut kernels: Vec<_> = kernels.into_iter().collect();
        kernels.sort_by(|(_, (_, one)), (_, (_, other))| other.total_cmp(one));
        let line = |((kernel, size), (launches, milliseconds))| {
            let line = json!({ "step": step, "kernel": kernel, "size": size, "launches": launches, "milliseconds": milliseconds });
            format!("{line}\n")
        };
        kernels.into_iter().map(line).collect()
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        #[test]
        fn kernels_are_summed_by_size_and_the_longest_comes_first() {
            let launch = |name: &str, rows, milliseconds| Timed { name: name.into(), size: [rows, 1, 1], milliseconds };
            let written = lines(
                7,
                &[launch("add", 3, 1.5), launch("norm", 3, 2.0), launch("add", 3, 1.0), launch("add", 4, 0.5)],
            );
            let lines: Vec<&str> = written.lines().collect();
            assert_eq!(lines.len(), 3);
            assert_eq!(lines[0], r#"{"step":7,"kernel":"add","size":[3,1,1],"launches":2,"milliseconds":2.5}"#);
            assert!(lines[1].contains("norm") && lines[2].contains("[4,1,1]"), "{written}");
        }
    }
}
