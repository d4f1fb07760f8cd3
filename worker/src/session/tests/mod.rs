//! Tests the session with a fake coordinator, whose messages the test chooses.

mod adder;
mod coordinator;
mod endings;
mod nccl;
mod snapshots;

use adder::{Adder, download_of};
use ballast_common::{ErrorCode, Failure};
use ballast_engine::collective::{AbortHandle, RingConfig, TcpRing};
use ballast_engine::progress::Progress;
use ballast_proto::v1::coordinator_message::Message as FromCoordinator;
use ballast_proto::v1::next_task_response::Task;
use ballast_proto::v1::worker_message::Message;
use ballast_proto::v1::{
    AbortGeneration, EvaluatePhase, Generation, Goodbye, Phase, ScoreTask, StateSource, StopAfter, task_result,
};
use coordinator::{FakeCoordinator, G1, G2, in_time, model_mismatch, no_signals, signals};
use std::net::TcpListener;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

fn goodbye(exit_code: u32) -> FromCoordinator {
    FromCoordinator::Goodbye(Goodbye { reason: "that is all".into(), exit_code, ..Goodbye::default() })
}

fn abort(generation: Generation) -> FromCoordinator {
    FromCoordinator::AbortGeneration(AbortGeneration {
        generation: Some(generation),
        reason: "worker 2 is gone".into(),
    })
}

async fn outcome(worker: JoinHandle<Result<u8, Failure>>) -> Result<u8, Failure> {
    in_time("the worker's end", worker).await.unwrap()
}

async fn error(worker: JoinHandle<Result<u8, Failure>>) -> Failure {
    outcome(worker).await.unwrap_err()
}

#[tokio::test]
async fn a_refusal_is_final_and_keeps_its_code_and_text() {
    let refusal = Failure::new(ErrorCode::VersionMismatch, "the coordinator is 0.2.0, this worker 0.1.0");
    let coordinator = FakeCoordinator::with(|shared| *shared.refusal.lock().unwrap() = Some(refusal)).await;
    let failure = error(coordinator.worker(Adder::default(), no_signals())).await;
    assert_eq!(failure.code, ErrorCode::VersionMismatch);
    let text =
        format!("coordinator {} refused this worker: the coordinator is 0.2.0, this worker 0.1.0", coordinator.url);
    assert_eq!(failure.message, text);
}

#[tokio::test]
async fn a_whole_run() {
    let mut coordinator = FakeCoordinator::with(|shared| {
        shared.tasks.lock().unwrap().push_back(Task::Score(ScoreTask::default()));
    })
    .await;
    let worker = coordinator.worker(Adder::default(), no_signals());
    coordinator.expect_ready().await;
    coordinator.form(G1, StateSource::Seed, 0);
    coordinator.shard(G1, 1, false, false);
    coordinator.shard(G1, 2, true, true);
    assert_eq!(coordinator.expect_step().await, (1, 1.0));
    assert_eq!(coordinator.expect_step().await, (2, 3.0));
    let (header, bytes) = coordinator.uploaded().await;
    assert_eq!((header.worker_id, header.generation, header.step), (7, Some(G1), 2));
    assert_eq!((header.state_sha256.to_vec(), bytes), (vec![2; 32], 3_i64.to_le_bytes().to_vec()));
    coordinator.send(FromCoordinator::Evaluate(EvaluatePhase { generation: Some(G1) }));
    let result = coordinator.result().await;
    assert_eq!((result.worker_id, result.generation, result.task_id), (7, Some(G1), 3));
    assert!(matches!(result.result, Some(task_result::Result::Score(score)) if score.tuned_nll == [3.0]));
    coordinator.send(goodbye(0));
    assert_eq!(outcome(worker).await.unwrap(), 0);
}

#[tokio::test]
async fn the_goodbye_decides_the_exit_code() {
    for code in [1, 75] {
        let mut coordinator = FakeCoordinator::start().await;
        let worker = coordinator.worker(Adder::default(), no_signals());
        coordinator.expect_ready().await;
        coordinator.send(goodbye(code));
        assert_eq!(u32::from(outcome(worker).await.unwrap()), code);
    }
}

#[tokio::test]
async fn a_worker_with_another_model_says_so_and_leaves() {
    let mut coordinator = FakeCoordinator::start().await;
    let worker = coordinator.worker_with(Box::new(|_, _| Err(model_mismatch())), no_signals());
    assert!(matches!(coordinator.next_message().await, Message::Hello(_)));
    let Message::Leaving(leaving) = coordinator.next_message().await else { panic!("expected to hear it leave") };
    assert_eq!((leaving.error_code.as_str(), leaving.reason.as_str()), ("B3007", "the base model has another sha256"));
    assert_eq!(error(worker).await.code, ErrorCode::ModelMismatch);
}

#[tokio::test]
async fn a_failing_step_is_the_workers_failure() {
    let mut coordinator = FakeCoordinator::start().await;
    let worker = coordinator.worker(Adder::failing_at(2), no_signals());
    coordinator.expect_ready().await;
    coordinator.form(G1, StateSource::Seed, 0);
    coordinator.shard(G1, 1, false, false);
    coordinator.shard(G1, 2, false, true);
    coordinator.expect_step().await;
    let Message::Leaving(leaving) = coordinator.next_message().await else { panic!("expected to hear it leave") };
    let given_up = leaving.not_finite.unwrap();
    assert_eq!((leaving.error_code.as_str(), given_up.step, given_up.micro_batches[0].micro_batch), ("B6001", 2, 1));
    assert_eq!(error(worker).await.code, ErrorCode::NonFinite);
}

#[tokio::test]
async fn a_failed_session_keeps_its_code_and_text() {
    let mut coordinator = FakeCoordinator::start().await;
    let worker = coordinator.worker(Adder::default(), no_signals());
    coordinator.expect_ready().await;
    coordinator
        .fail_session(Failure::new(ErrorCode::NumericsMismatch, "arithmetic is avx2 here and avx512 in the run"));
    let failure = error(worker).await;
    assert_eq!(
        (failure.code, failure.message.as_str()),
        (ErrorCode::NumericsMismatch, "arithmetic is avx2 here and avx512 in the run")
    );
}

#[tokio::test]
async fn a_lost_coordinator_ends_the_worker_with_the_retriable_code() {
    let mut coordinator = FakeCoordinator::start().await;
    let worker = coordinator.worker(Adder::default(), no_signals());
    coordinator.expect_ready().await;
    coordinator.form(G1, StateSource::Seed, 0);
    coordinator.kill();
    let failure = error(worker).await;
    assert_eq!((failure.code, failure.code.exit_code()), (ErrorCode::CoordinatorUnreachable, 75));
}

#[tokio::test]
async fn a_signal_is_announced_and_ends_the_worker_with_the_retriable_code() {
    let mut coordinator = FakeCoordinator::start().await;
    let (send, terminated) = signals();
    let worker = coordinator.worker(Adder::default(), terminated);
    coordinator.expect_ready().await;
    send.send("SIGTERM").unwrap();
    let Message::Draining(draining) = coordinator.next_message().await else {
        panic!("expected to hear that it wants to leave")
    };
    assert_eq!(draining.reason, "the worker received SIGTERM");
    // It continues until the coordinator lets it leave.
    coordinator.form(G1, StateSource::Seed, 0);
    coordinator.shard(G1, 1, false, false);
    assert_eq!(coordinator.expect_step().await.0, 1);
    coordinator.send(goodbye(75));
    assert_eq!(outcome(worker).await.unwrap(), 75);
}

/// The session is lost during a generation. The next one continues with the trained state.
#[tokio::test]
async fn a_worker_that_loses_its_coordinator_joins_again_and_keeps_its_state() {
    let mut coordinator = FakeCoordinator::with(|shared| shared.rejoin_ms = 60_000).await;
    let worker = coordinator.worker(Adder::default(), no_signals());
    coordinator.expect_ready().await;
    coordinator.form(G1, StateSource::Seed, 0);
    coordinator.shard(G1, 1, false, false);
    assert_eq!(coordinator.expect_step().await, (1, 1.0));
    coordinator.new_shards();
    coordinator.new_session();
    assert!(matches!(coordinator.next_message().await, Message::Hello(_)));
    let Message::Ready(ready) = coordinator.next_message().await else { panic!("expected it to be ready") };
    let held = ready.held.unwrap();
    assert_eq!((ready.left, held.step, held.state_sha256.to_vec()), (None, 1, vec![1; 32]));
    let [report] = &held.reports[..] else { panic!("{:?}", held.reports) };
    assert_eq!((report.generation, report.step), (Some(G1), 1));
    coordinator.form_handing_over(G2, 1);
    assert_eq!(coordinator.uploaded().await.0.step, 1);
    coordinator.shard(G2, 2, false, true);
    assert_eq!(coordinator.expect_step().await, (2, 3.0));
    coordinator.send(goodbye(0));
    assert_eq!(outcome(worker).await.unwrap(), 0);
}

/// An older coordinator sends no build, and compares workers only with each other.
#[tokio::test]
async fn a_worker_does_not_work_for_a_coordinator_of_another_build() {
    for (build, expected) in
        [("2 (b)", "is ballast 2 (b), this worker is ballast 1 (a)"), ("", "is an older build of ballast")]
    {
        let coordinator = FakeCoordinator::with(|shared| shared.build = build).await;
        let failure = error(coordinator.worker(Adder::default(), no_signals())).await;
        assert_eq!(failure.code, ErrorCode::VersionMismatch);
        assert!(failure.message.contains(expected), "{failure}");
    }
}

#[tokio::test]
async fn a_refusal_to_let_a_worker_in_again_is_final() {
    let mut coordinator = FakeCoordinator::with(|shared| shared.rejoin_ms = 60_000).await;
    let worker = coordinator.worker(Adder::default(), no_signals());
    coordinator.expect_ready().await;
    coordinator.refuse(Failure::new(ErrorCode::Interrupted, "the run is over"));
    coordinator.new_session();
    assert_eq!(error(worker).await.code, ErrorCode::Interrupted);
}

/// When the worker is started again, it may have the new build.
#[tokio::test]
async fn a_worker_must_be_restarted_when_its_coordinator_has_another_build() {
    let mut coordinator = FakeCoordinator::with(|shared| shared.rejoin_ms = 60_000).await;
    let worker = coordinator.worker(Adder::default(), no_signals());
    coordinator.expect_ready().await;
    coordinator.refuse(Failure::new(ErrorCode::VersionMismatch, "the coordinator is ballast 2 (b)"));
    coordinator.new_session();
    let failure = error(worker).await;
    assert_eq!((failure.code, failure.code.exit_code()), (ErrorCode::Interrupted, 75));
    assert!(failure.message.contains("ballast 2 (b)"), "{failure}");
}

/// Its old session counts until the lease expires.
#[tokio::test]
async fn a_worker_that_joins_again_waits_until_its_old_lease_expires() {
    let mut coordinator = FakeCoordinator::with(|shared| shared.rejoin_ms = 60_000).await;
    let worker = coordinator.worker(Adder::default(), no_signals());
    coordinator.expect_ready().await;
    coordinator.refuse(Failure::new(ErrorCode::RunFull, "the run already has its 1 workers"));
    coordinator.new_session();
    coordinator.expect_ready().await;
    coordinator.send(goodbye(0));
    assert_eq!(outcome(worker).await.unwrap(), 0);
}

#[tokio::test]
async fn after_a_generation_the_worker_reports_its_state() {
    let mut coordinator = FakeCoordinator::start().await;
    let worker = coordinator.worker(Adder::default(), no_signals());
    coordinator.expect_ready().await;
    coordinator.form(G1, StateSource::Seed, 0);
    coordinator.shard(G1, 1, false, false);
    coordinator.shard(G1, 2, false, true);
    coordinator.expect_step().await;
    coordinator.expect_step().await;
    let held = coordinator.expect_idle(G1).await.unwrap();
    assert_eq!((held.step, held.state_sha256.to_vec()), (2, vec![2; 32]));
    coordinator.new_shards();
    coordinator.form(G2, StateSource::Seed, 0);
    coordinator.send(abort(G2));
    assert_eq!(coordinator.expect_idle(G2).await, None);
    coordinator.send(goodbye(0));
    assert_eq!(outcome(worker).await.unwrap(), 0);
}

#[tokio::test]
async fn training_stops_after_the_step_that_the_coordinator_names() {
    let mut coordinator = FakeCoordinator::with(|shared| {
        shared.tasks.lock().unwrap().push_back(Task::Score(ScoreTask::default()));
    })
    .await;
    let (open, gate) = std::sync::mpsc::channel();
    let worker = coordinator.worker(Adder::gated(gate), no_signals());
    coordinator.expect_ready().await;
    coordinator.form(G1, StateSource::Seed, 0);
    (1..=3).for_each(|step| coordinator.shard(G1, step, false, step == 3));
    open.send(()).unwrap();
    assert_eq!(coordinator.expect_step().await.0, 1);
    // Step 2 waits for the test while the coordinator sends the last step. The evaluation shows that the worker has received that message.
    coordinator.send(FromCoordinator::StopAfter(StopAfter { generation: Some(G1), step: 2 }));
    coordinator.send(FromCoordinator::Evaluate(EvaluatePhase { generation: Some(G1) }));
    in_time("the task to be fetched", async {
        while !coordinator.tasks_taken() {
            tokio::task::yield_now().await;
        }
    })
    .await;
    drop(open);
    assert_eq!(coordinator.expect_step().await.0, 2);
    let result = coordinator.result().await.result;
    assert!(matches!(result, Some(task_result::Result::Score(score)) if score.tuned_nll == [3.0]));
    coordinator.send(goodbye(75));
    assert_eq!(outcome(worker).await.unwrap(), 75);
}

#[tokio::test]
async fn heartbeats_continue_while_a_step_hangs() {
    let mut coordinator = FakeCoordinator::start().await;
    let (open, gate) = std::sync::mpsc::channel();
    let (begin, mut steps) = mpsc::unbounded_channel();
    let worker = coordinator.worker(Adder::gated(gate).reporting_steps(begin), no_signals());
    coordinator.expect_ready().await;
    coordinator.form(G1, StateSource::Seed, 0);
    coordinator.shard(G1, 1, false, true);
    assert_eq!(in_time("step 1 to begin", steps.recv()).await, Some(1));
    let mut equal = 0;
    let mut last = None;
    while equal < 20 {
        let Message::Heartbeat(heartbeat) = coordinator.next_message_or_heartbeat().await else {
            panic!("nothing but heartbeats now")
        };
        equal = if last == Some(heartbeat) { equal + 1 } else { 0 };
        last = Some(heartbeat);
    }
    assert_eq!(last.unwrap().phase(), Phase::Waiting);
    open.send(()).unwrap();
    coordinator.expect_step().await;
    coordinator.send(goodbye(0));
    assert_eq!(outcome(worker).await.unwrap(), 0);
}

// ---- with a second rank ------------------------------------------------------------------------------------------------

/// Forms a generation with two ranks, in which the test itself is rank 1: it connects to the ring and then calls `behave`.
async fn ring_with(
    coordinator: &mut FakeCoordinator,
    ring_address: String,
    behave: impl FnOnce(TcpRing) + Send + 'static,
) -> std::thread::JoinHandle<()> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    coordinator.form_with_neighbour(G1, &listener.local_addr().unwrap().to_string());
    let minute = Duration::from_secs(60);
    let config = RingConfig {
        run_id: "run".into(),
        generation: G1,
        rank: 1,
        world_size: 2,
        next_address: ring_address.clone(),
        previous_address: ring_address,
        timeout: minute,
        lease: minute,
    };
    std::thread::spawn(move || {
        behave(TcpRing::connect(&listener, config, &AbortHandle::new(), Progress::new()).unwrap());
    })
}

#[tokio::test]
async fn an_abort_ends_a_step_at_once_and_the_next_generation_starts_from_a_checkpoint() {
    let mut coordinator = FakeCoordinator::with(|shared| *shared.download.lock().unwrap() = download_of(40, 8)).await;
    let (begin, mut steps) = mpsc::unbounded_channel();
    let worker = coordinator.worker(Adder::default().reporting_steps(begin), no_signals());
    coordinator.expect_ready().await;
    // Rank 1 connects to the ring, but takes part in no reduction.
    let (hold, held) = std::sync::mpsc::channel::<()>();
    let address = coordinator.ring_address();
    let peer = ring_with(&mut coordinator, address, move |ring| {
        let _ = held.recv();
        drop(ring);
    })
    .await;
    coordinator.shard(G1, 1, false, false);
    assert_eq!(in_time("step 1 to begin", steps.recv()).await, Some(1));
    coordinator.send(abort(G1));
    assert_eq!(coordinator.expect_idle(G1).await, None);
    coordinator.new_shards();
    coordinator.form(G2, StateSource::Checkpoint, 8);
    coordinator.shard(G2, 9, true, true);
    assert_eq!(coordinator.expect_step().await, (9, 49.0));
    assert_eq!(coordinator.uploaded().await.0.generation, Some(G2));
    coordinator.send(goodbye(0));
    assert_eq!(outcome(worker).await.unwrap(), 0);
    drop(hold);
    peer.join().unwrap();
}

#[tokio::test]
async fn a_lost_peer_is_named_to_the_coordinator() {
    let mut coordinator = FakeCoordinator::start().await;
    let worker = coordinator.worker(Adder::default(), no_signals());
    coordinator.expect_ready().await;
    let address = coordinator.ring_address();
    let peer = ring_with(&mut coordinator, address, drop).await;
    coordinator.shard(G1, 1, false, true);
    let Message::GenerationFailed(failed) = coordinator.next_message().await else {
        panic!("expected a failed generation")
    };
    assert!(failed.generation == Some(G1) && failed.reason.contains("rank 1 (127.0.0.1:"), "{failed:?}");
    coordinator.send(abort(G1));
    coordinator.send(goodbye(75));
    assert_eq!(outcome(worker).await.unwrap(), 75);
    peer.join().unwrap();
}

#[tokio::test]
async fn a_damaged_checkpoint_is_refused() {
    let mut download = download_of(40, 8);
    download.pop();
    let mut coordinator = FakeCoordinator::with(|shared| *shared.download.lock().unwrap() = download).await;
    let worker = coordinator.worker(Adder::default(), no_signals());
    coordinator.expect_ready().await;
    coordinator.form(G2, StateSource::Checkpoint, 8);
    assert!(matches!(coordinator.next_message().await, Message::Leaving(leaving) if leaving.error_code == "B4011"));
    let failure = error(worker).await;
    assert_eq!(failure.message, "state from the coordinator: 0 of 8 bytes");
}
