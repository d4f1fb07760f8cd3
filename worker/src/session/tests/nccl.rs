//! Tests how the secret for NCCL reaches all ranks.

use super::adder::{Adder, secret};
use super::coordinator::{FakeCoordinator, G1, G2, no_signals};
use super::{abort, error, goodbye, outcome};
use ballast_common::ErrorCode;
use ballast_engine::WorkerError;
use ballast_engine::collective::CollectiveError;
use ballast_kernels::KernelError;
use ballast_proto::CommunicatorSecret;
use ballast_proto::v1::coordinator_message::Message as FromCoordinator;
use ballast_proto::v1::worker_message::Message;
use ballast_proto::v1::{Generation, Phase};
use bytes::Bytes;

fn pass_on(coordinator: &FakeCoordinator, secret: CommunicatorSecret, generation: Generation) {
    coordinator.send(FromCoordinator::CommunicatorId(secret.of(generation)));
}

/// Forms a generation in which the worker is rank 1. Returns when the worker waits for the secret.
async fn waiting_for_the_secret(coordinator: &mut FakeCoordinator, generation: Generation) {
    let before = coordinator.next_heartbeat().await;
    coordinator.form_over_nccl(generation, 1);
    loop {
        // The first progress after loading.
        let heartbeat = coordinator.next_heartbeat().await;
        if heartbeat.progress > before.progress {
            assert_eq!(heartbeat.phase(), Phase::Waiting);
            return;
        }
    }
}

#[tokio::test]
async fn rank_0_makes_the_secret_once_and_trains() {
    let mut coordinator = FakeCoordinator::start().await;
    let worker = coordinator.worker(Adder::default(), no_signals());
    coordinator.expect_ready().await;
    coordinator.form_over_nccl(G1, 0);
    coordinator.shard(G1, 1, false, false);
    coordinator.shard(G1, 2, false, true);
    let Message::CommunicatorId(id) = coordinator.next_message().await else {
        panic!("expected to hear the communicator's id")
    };
    assert_eq!(id.generation, Some(G1));
    assert_eq!(CommunicatorSecret::from(id), secret());
    assert_eq!(coordinator.expect_step().await, (1, 1.0));
    assert_eq!(coordinator.expect_step().await, (2, 3.0));
    assert_eq!(coordinator.expect_idle(G1).await.unwrap().step, 2);
    coordinator.send(goodbye(0));
    assert_eq!(outcome(worker).await.unwrap(), 0);
    coordinator.expect_no_more_messages();
}

#[tokio::test]
async fn rank_1_waits_for_the_secret_and_trains() {
    let mut coordinator = FakeCoordinator::start().await;
    let worker = coordinator.worker(Adder::default(), no_signals());
    coordinator.expect_ready().await;
    waiting_for_the_secret(&mut coordinator, G1).await;
    coordinator.shard(G1, 1, false, true);
    // There are only heartbeats, without progress.
    let still = coordinator.next_heartbeat().await;
    for _ in 0..10 {
        assert_eq!(coordinator.next_heartbeat().await, still);
    }
    pass_on(&coordinator, secret(), G1);
    assert_eq!(coordinator.expect_step().await, (1, 1.0));
    assert_eq!(coordinator.expect_idle(G1).await.unwrap().step, 1);
    coordinator.send(goodbye(0));
    assert_eq!(outcome(worker).await.unwrap(), 0);
    coordinator.expect_no_more_messages();
}

#[tokio::test]
async fn an_abort_ends_the_wait_and_a_secret_that_comes_later_is_ignored() {
    let mut coordinator = FakeCoordinator::start().await;
    let worker = coordinator.worker(Adder::default(), no_signals());
    coordinator.expect_ready().await;
    waiting_for_the_secret(&mut coordinator, G1).await;
    coordinator.send(abort(G1));
    assert_eq!(coordinator.expect_idle(G1).await, None);
    coordinator.new_shards();
    let late = || CommunicatorSecret::from(Bytes::from_static(b"late"));
    pass_on(&coordinator, late(), G1);
    coordinator.form_over_nccl(G2, 1);
    pass_on(&coordinator, late(), G1);
    pass_on(&coordinator, secret(), G2);
    coordinator.shard(G2, 1, false, true);
    assert_eq!(coordinator.expect_step().await, (1, 1.0));
    assert_eq!(coordinator.expect_idle(G2).await.unwrap().step, 1);
    coordinator.send(goodbye(0));
    assert_eq!(outcome(worker).await.unwrap(), 0);
    coordinator.expect_no_more_messages();
}

#[tokio::test]
async fn a_rank_0_that_cannot_create_a_secret_leaves() {
    let unusable = || WorkerError::from(KernelError::Unusable("libnccl.so.2 is missing".into()));
    let nccl = || WorkerError::from(CollectiveError::Nccl("no id can be made".into()));
    type Failing = fn() -> WorkerError;
    let cases: [(Failing, ErrorCode, &str); 2] = [
        (unusable, ErrorCode::DeviceUnusable, "device: libnccl.so.2 is missing"),
        (nccl, ErrorCode::CollectiveFailed, "nccl: no id can be made"),
    ];
    for (cause, code, words) in cases {
        let mut coordinator = FakeCoordinator::start().await;
        let worker = coordinator.worker(Adder::without_secret(cause), no_signals());
        coordinator.expect_ready().await;
        coordinator.form_over_nccl(G1, 0);
        let Message::Leaving(leaving) = coordinator.next_message().await else { panic!("expected to hear it leave") };
        assert_eq!((leaving.error_code.as_str(), leaving.reason.as_str()), (code.as_str(), words));
        assert_eq!(error(worker).await.code, code);
    }
}

#[tokio::test]
async fn a_secret_that_does_not_come_in_time_breaks_the_generation() {
    let mut coordinator = FakeCoordinator::with(|shared| shared.collective_ms = 50).await;
    let worker = coordinator.worker(Adder::default(), no_signals());
    coordinator.expect_ready().await;
    coordinator.form_over_nccl(G1, 1);
    let Message::GenerationFailed(failed) = coordinator.next_message().await else {
        panic!("expected a failed generation")
    };
    assert_eq!(failed.generation, Some(G1));
    assert_eq!(failed.reason, "rank 0 (127.0.0.1:1) sent no communicator id within 50 ms");
    coordinator.send(abort(G1));
    assert_eq!(coordinator.expect_idle(G1).await, None);
    coordinator.new_shards();
    coordinator.form_over_nccl(G2, 0);
    coordinator.shard(G2, 1, false, true);
    assert!(matches!(coordinator.next_message().await, Message::CommunicatorId(id) if id.generation == Some(G2)));
    assert_eq!(coordinator.expect_step().await, (1, 1.0));
    coordinator.send(goodbye(75));
    assert_eq!(outcome(worker).await.unwrap(), 75);
}
