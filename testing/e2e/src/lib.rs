//! Compares ballast with reference implementations, and tests it as real processes.
//!
//! [`golden`] reads a training run of PEFT, and [`parity`] repeats it and measures the differences. In the other
//! direction, [`planned`] exports what a run file trains, and [`losses`] compares the losses. The tests start real
//! `ballast` processes ([`process`], [`cluster`]) on small random models ([`tiny`]) and can print a common log
//! ([`timeline`]). [`chaos`] causes process failures, [`hosts`] network failures, [`recovery`] measures the time to
//! recover, and [`scale`] tests a coordinator with thousands of workers.
#![forbid(unsafe_code)]

pub mod chaos;
pub mod cluster;
pub mod golden;
pub mod hosts;
pub mod losses;
pub mod parity;
pub mod planned;
pub mod process;
pub mod recovery;
pub mod scale;
pub mod timeline;
pub mod tiny;
