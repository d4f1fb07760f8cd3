//! Who starts the workers. Each way in which Ballast starts them itself has a file here.

pub(crate) mod local;

/// Who starts the workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workers {
    /// This process starts `cluster.workers` of them on this machine.
    Local,
    /// They are started separately, and connect to `cluster.bind`.
    Remote,
}
