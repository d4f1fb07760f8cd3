//! Converts rows to token samples and plans their order. The stages are [`source`], [`lookahead`], [`template`] and
//! [`segment`], [`tokenize`], and [`plan`]. [`prepare`] runs all of them except the plan and caches the result.

mod cache;
mod codec;
mod collect;
mod cut;
mod error;
pub mod lookahead;
mod pipeline;
pub mod plan;
mod prepare;
mod prepared;
mod prompter;
pub mod remark;
pub mod row;
pub mod segment;
mod shown;
pub mod source;
pub mod streams;
pub mod template;
pub mod thinking;
pub mod tokenize;

pub use cut::PartLimits;
pub use error::{DataError, Origin, Place};
pub use prepare::{
    HeldoutRows, ModelText, PrepareProgress, choose_template, listed, prepare, prepare_heldout, prepare_inputs,
    prepare_with,
};
pub use prepared::{
    HeldoutPrompt, MANIFEST_FILE, MANIFEST_KIND, Manifest, PreparedSet, ROWS_FILE, Span, Stats, samples_sha256,
};
pub use prompter::{Prompter, Rendered};
pub use shown::shown_text;
pub use tokenize::Sample;
