//! The directories and files that evaluations write and read.

pub(crate) mod lines;
pub(crate) mod own_directory;
pub(crate) mod results;
