//! Tests how a worker ends: for what it waits, and its exit code.

use super::super::same_run;
use super::adder::Adder;
use super::coordinator::{FakeCoordinator, G1, in_time, no_signals, signals};
use super::{error, goodbye, outcome};
use ballast_common::{Coded, ErrorCode};
use ballast_engine::WorkerError;
use ballast_engine::training::Engine;
use ballast_engine::training::Loader;
use ballast_kernels::KernelError;
use ballast_proto::v1::RunSpec;
use ballast_proto::v1::StateSource;
use ballast_proto::v1::worker_message::Message;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

#[tokio::test]
async fn a_failing_device_ends_the_worker_with_the_retriable_code() {
    let mut coordinator = FakeCoordinator::start().await;
    let failed = |_| WorkerError::from(KernelError::Device("CUDA_ERROR_ILLEGAL_ADDRESS".into()));
    let worker = coordinator.worker(Adder::failing_with(2, failed), no_signals());
    coordinator.expect_ready().await;
    coordinator.form(G1, StateSource::Seed, 0);
    coordinator.shard(G1, 1, false, false);
    coordinator.shard(G1, 2, false, true);
    coordinator.expect_step().await;
    let Message::Leaving(leaving) = coordinator.next_message().await else { panic!("expected to hear it leave") };
    let (code, words) = (leaving.error_code.as_str(), leaving.reason.as_str());
    assert_eq!((code, words), ("B6006", "device: CUDA_ERROR_ILLEGAL_ADDRESS"));
    let error = WorkerError::from(error(worker).await);
    assert_eq!((error.code(), error.code().exit_code()), (ErrorCode::DeviceFailed, 75));
}

/// Otherwise the coordinator would notice it only when the worker's progress stops.
#[tokio::test]
async fn a_compute_thread_that_panics_ends_the_worker_with_the_retriable_code() {
    let mut coordinator = FakeCoordinator::start().await;
    let worker = coordinator.worker(Adder::failing_with(1, |_| panic!("no thread can be had")), no_signals());
    coordinator.expect_ready().await;
    coordinator.form(G1, StateSource::Seed, 0);
    coordinator.shard(G1, 1, false, true);
    let Message::Leaving(leaving) = coordinator.next_message().await else { panic!("expected to hear it leave") };
    assert_eq!(leaving.error_code, "B4007");
    let code = error(worker).await.code;
    assert_eq!((code, code.exit_code()), (ErrorCode::WorkerLost, 75));
}

#[tokio::test]
async fn a_planned_end_waits_until_the_engine_is_disconnected_and_dropped() {
    let mut coordinator = FakeCoordinator::start().await;
    let (open, gate) = std::sync::mpsc::channel();
    let alive = Arc::new(());
    let gone = Arc::downgrade(&alive);
    let worker = coordinator.worker(Adder::disconnecting_at(gate, alive), no_signals());
    coordinator.expect_ready().await;
    coordinator.form(G1, StateSource::Seed, 0);
    coordinator.shard(G1, 1, false, true);
    coordinator.expect_step().await;
    coordinator.send(goodbye(0));
    coordinator.session_closed().await;
    // A worker that does not wait would end as soon as the coordinator, on this same thread, has closed its side, too.
    for _ in 0..1000 {
        tokio::task::yield_now().await;
        assert!(!worker.is_finished(), "left while its engine was parting");
    }
    open.send(()).unwrap();
    assert_eq!(outcome(worker).await.unwrap(), 0);
    assert!(gone.upgrade().is_none());
}

#[tokio::test]
async fn a_second_signal_does_not_wait_for_the_step() {
    let mut coordinator = FakeCoordinator::start().await;
    let (open, gate) = std::sync::mpsc::channel();
    let (begin, mut steps) = mpsc::unbounded_channel();
    let (send, terminated) = signals();
    let load: Loader = Box::new(move |_, progress| {
        Ok(Box::new(Adder::gated(gate).reporting_steps(begin).with_progress(progress)) as Box<dyn Engine>)
    });
    let worker = coordinator.worker_with(load, terminated);
    coordinator.expect_ready().await;
    coordinator.form(G1, StateSource::Seed, 0);
    coordinator.shard(G1, 1, false, true);
    assert_eq!(in_time("step 1 to begin", steps.recv()).await, Some(1));
    send.send("SIGTERM").unwrap();
    send.send("SIGTERM").unwrap();
    // Half of the limit for disconnecting.
    let ended = tokio::time::timeout(Duration::from_secs(10), outcome(worker)).await;
    assert_eq!(ended.expect("it waited for the step").unwrap(), 75);
    drop(open);
}

#[test]
fn a_coordinator_may_start_again_with_an_evaluation_of_no_longer_sequences() {
    let before = RunSpec { run_id: "demo-1".into(), longest_sequence_tokens: 100, seed: 1, ..RunSpec::default() };
    let after = |longest_sequence_tokens, seed| {
        let run = RunSpec { run_id: "demo-2".into(), longest_sequence_tokens, seed, ..RunSpec::default() };
        same_run(&before, &run).is_ok()
    };
    assert!(after(100, 1) && after(60, 1));
    assert!(!after(101, 1), "it was prepared for less");
    assert!(!after(100, 2));
}
