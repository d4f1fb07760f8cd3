//! Problems that an operator has to solve at night, with real processes. `make night` prints a log of each test.
#![allow(missing_docs, reason = "tests")]

mod admission;
mod certificates;
mod disk;
mod endings;
mod faults;
mod leftovers;
mod lost_records;
mod manual;
mod unreachable;
