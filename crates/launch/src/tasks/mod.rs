//! Tasks on a model without training, computed in this process or by workers.

mod before_training;
mod cluster;
mod compute;
mod cut;
mod joined;
mod pool;

pub(crate) use before_training::before_training;
pub use compute::Compute;
pub use cut::{TASK_LIMITS, cut};
pub use joined::joined;
pub use pool::Pool;
