//! Parts of `ballast evaluate`.

mod adapter_directory;
mod evaluate;
mod heldout;
mod journal;
mod judge;
mod lines;
mod pace;
mod prompt_sets;
mod references;
mod run_judge;
mod target;
mod trained_with;

pub(crate) use adapter_directory::{adapter_directory, adapter_with_warning, was_continued};
pub(crate) use evaluate::{Evaluation, describe};
use journal::{Journal, Loss, Saved};
pub(crate) use judge::Judging;
pub(crate) use pace::Pace;
pub(crate) use run_judge::RunJudge;
pub(crate) use target::{Target, open_model};
pub(crate) use trained_with::TrainedWith;
