//! Parts of `ballast evaluate`.

mod evaluate;
mod heldout;
mod journal;
mod judge;
mod lines;
mod pace;
mod references;
mod run_judge;
mod target;

pub(crate) use evaluate::{Evaluation, describe};
use journal::{Journal, Loss, Saved};
pub(crate) use judge::Judging;
pub(crate) use pace::Pace;
pub(crate) use run_judge::RunJudge;
pub(crate) use target::{Target, adapter_directory, open_model};
