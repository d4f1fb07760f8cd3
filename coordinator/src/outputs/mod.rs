//! What a run writes: its directory, ledger, metrics, checkpoints, results of tasks and safety report.

pub(crate) mod directory;
pub(crate) mod metrics;
pub(crate) mod recorder;
pub(crate) mod safety_report;
pub(crate) mod saving;
pub(crate) mod task_results;
