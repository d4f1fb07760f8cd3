//! Parts of `ballast evaluate`.

#[path = "../../../crates/launch/src/run_directory/adapter.rs"]
mod adapter_directory;
#[path = "../../../crates/evaluation/src/evaluate/mod.rs"]
mod evaluate;
#[path = "../../../crates/evaluation/src/evaluate/heldout.rs"]
mod heldout;
#[path = "../../../crates/evaluation/src/evaluate/journal.rs"]
mod journal;
#[path = "../../../crates/evaluation/src/judge/mod.rs"]
mod judge;
#[path = "../../../crates/evaluation/src/files/lines.rs"]
mod lines;
mod pace;
#[path = "../../../crates/evaluation/src/evaluate/prompt_sets.rs"]
mod prompt_sets;
#[path = "../../../crates/evaluation/src/evaluate/references.rs"]
mod references;
#[path = "../../../crates/evaluation/src/judge/run.rs"]
mod run_judge;
#[path = "../../../crates/launch/src/target.rs"]
mod target;
#[path = "../../../crates/launch/src/run_directory/trained_with.rs"]
mod trained_with;

pub(crate) use adapter_directory::{adapter_directory, adapter_with_warning, was_continued};
pub(crate) use evaluate::{Evaluation, describe};
use journal::{Journal, Loss, Saved};
pub(crate) use judge::Judging;
pub(crate) use pace::Pace;
pub(crate) use run_judge::RunJudge;
pub(crate) use target::{Target, open_model};
pub(crate) use trained_with::TrainedWith;
