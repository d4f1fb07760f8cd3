//! `ballast` as its users meet it: real processes on a tiny random model.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests fail by panicking")]

mod adapter;
mod avoidance;
mod bad_input;
mod commands;
mod configuration;
#[path = "../../../crates/evaluation/tests/support/endpoint.rs"]
mod endpoint;
mod evaluate;
mod inspect;
mod judge;
mod objectives;
mod proxy;
mod public_sets;
mod rank;
mod result;
mod revision;
mod safety_card;
mod scene;
mod security;
#[cfg(feature = "fault-points")]
mod tasks;
