//! Starts the work of a cluster and follows it: a training run, or tasks on a model without training.
//!
//! | module | job |
//! |---|---|
//! | [`inputs`] | from a run file to what a coordinator needs: base model, data, prompts, answers to replay |
//! | [`run`] | a training run: its memory, its start, following it to its end |
//! | [`tasks`] | answers, losses and hidden states, computed in this process or by workers |
//! | `workers` | who starts the workers, with a file for each way |
//! | [`admin`] | status and stop of a run that another process coordinates |
//! | [`run_directory`] | the adapter of a run or checkpoint, and the settings that it was trained with |
//! | [`machine`] | memory and open files of this machine |
//! | [`certificates`] | certificates and tokens for a run on several hosts |
//!
//! A [`Target`] is the model that a user names. Nothing here prints: progress and warnings go to a [`Reporter`].
#![forbid(unsafe_code)]

pub mod admin;
pub mod certificates;
pub mod inputs;
pub mod machine;
mod reporter;
pub mod run;
pub mod run_directory;
mod runtime;
mod target;
pub mod tasks;
mod workers;

pub use reporter::{Activity, Context, Counter, Downloads, Event, Reporter};
pub use target::{Target, open_model};
pub use workers::Workers;
