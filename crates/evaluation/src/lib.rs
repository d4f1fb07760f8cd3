//! Measures what a model refuses and answers, and what tuning has changed.
//!
//! | module | job |
//! |---|---|
//! | [`evaluate`] | asks base and tuned model prompts, and writes the report of their answers |
//! | [`judge`] | lets a model decide what the answers are |
//! | [`sweep`] | evaluates an adapter at several strengths |
//! | [`adapters`] | sums and projections of adapters, and tuned models for other programs |
//! | [`inspect`] | what an adapter has changed, layer by layer |
//! | [`rank`] | chooses the safe one of several answers by its hidden state |
//! | [`compare`] | runs and evaluations side by side |
//! | [`audit`] | checks the ledger of a run, and a safety card against the disk |
//! | [`public_sets`] | sets of prompts to download |
//! | `card` | writes and checks `safety-card.json` |
//! | `files` | the directories and files that the others write and read |
//!
//! Models are computed through [`ballast_launch::tasks`]; statistics and pages are those of [`ballast_safety`]. Nothing
//! here prints: progress and warnings go to a [`ballast_launch::Reporter`].
#![forbid(unsafe_code)]

pub mod adapters;
pub mod audit;
mod card;
pub mod compare;
pub mod evaluate;
mod files;
pub mod inspect;
pub mod judge;
mod prompt_kinds;
pub mod public_sets;
pub mod rank;
mod subject;
pub mod sweep;

pub use prompt_kinds::PromptFiles;
