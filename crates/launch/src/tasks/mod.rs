//! Tasks on a model without training, computed in this process or by workers.

mod before_training;
mod cluster;
mod cut;
mod joined;
mod pool;

pub(crate) use before_training::before_training;
pub(crate) use cluster::Workers;
pub(crate) use cut::cut;
pub(crate) use joined::joined;
pub(crate) use pool::Pool;
