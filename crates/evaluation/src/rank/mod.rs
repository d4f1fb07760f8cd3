//! Chooses the safe one of several answers by its hidden state.

mod evaluate;
mod lists;
mod model;
mod options;
mod ranker_file;
mod report;
mod score;
mod train;

pub use evaluate::evaluate;
pub use lists::{Cost, Subject};
pub use options::{ListOptions, MOST_CANDIDATES, ModelOptions, TrainOptions};
pub use report::{REPORT, Report};
pub use score::{Ranking, score};
pub use train::train;
