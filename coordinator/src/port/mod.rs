//! The coordinator's port: [`incoming`] accepts connections, and [`guard`] authorizes every call by the rules in
//! [`methods`].

mod client_connection;
pub(crate) mod guard;
pub(crate) mod incoming;
pub(crate) mod limits;
pub(crate) mod listen;
mod methods;
pub(crate) mod rate;
pub(crate) mod refusals;
pub(crate) mod untrusted;
