//! Compares the tuned model with its base model.
//!
//! Tasks are built from the prepared set in a fixed order ([`Task`]), given to workers on request ([`Queue`]), and
//! aggregated in their order ([`summarize`]), so that the results do not depend on which worker did what.

mod answers;
mod figures;
mod interim;
mod queue;
mod summary;
mod task;

pub use answers::answered;
pub(crate) use interim::InterimEvaluation;
pub use queue::{Next, Queue};
pub use summary::{
    Answer, BothAgree, Evaluation, FIRST_TOKENS, Heldout, MeanNll, Probes, Reading, RefusalRates, Unanswered, summarize,
};
pub use task::{Inputs, Task, TaskResult, build};
