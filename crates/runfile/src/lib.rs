//! The run file: merged with environment and `--set`, and validated before anything starts.
//!
//! [`layers`] reads the settings and their origins, [`keys`] defines all keys and their allowed values, [`load`] merges
//! the settings into a typed [`RunFile`], [`rules`] refuses contradictions, and [`show`] prints the result. [`schema`]
//! describes [`keys`] and [`meanings`] for editors.

mod dataset;
mod error;
mod identity;
mod keys;
mod kind;
mod layers;
mod lists;
mod load;
mod meanings;
mod rules;
mod schema;
mod sections;
mod show;
#[cfg(test)]
mod tests;
pub mod text_file;
mod words;

pub use dataset::Dataset;
pub use error::{ConfigError, Contradiction, Side};
pub use identity::shaping_settings;
pub use keys::{KEYS, Key};
pub use kind::Kind;
pub use layers::{Origin, environment};
pub use lists::{Paths, TargetModules};
pub use load::{Resolved, load};
pub use meanings::meanings;
pub use schema::schema;
pub use sections::*;
pub use words::*;
