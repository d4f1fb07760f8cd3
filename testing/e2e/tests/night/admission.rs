//! Admission of workers in real processes: an unsuitable worker does not affect the others.

use anyhow::{Context, Result, ensure};
use ballast_common::{ErrorCode, Failure};
use ballast_e2e::cluster::{coordinator, free_port, worker, worker_with};
use ballast_e2e::process::{binary, build, until};
use ballast_e2e::tiny::{change_a_weight, play};
use ballast_proto::v1::membership_client::MembershipClient;
use ballast_proto::v1::{
    AddressTried, Hello, JoinRequest, NumericsFingerprint, Ready, WorkerMessage, coordinator_message, worker_message,
};
use std::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

const STEPS: [&str; 2] = ["train.max_steps=40", "lora.dropout=0.1"];
/// Additional time for each micro-batch, so that the run is still active when another worker joins.
const SLOW: (&str, &str) = ("BALLAST_FAULT", "slow@compute:10");

/// A worker on another kind of machine that joins first and is ready first. Returns why it is dismissed.
async fn stray(url: String, ready: impl FnOnce()) -> Result<Failure> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut membership = MembershipClient::connect(url).await?;
    let request = JoinRequest {
        version: env!("CARGO_PKG_VERSION").into(),
        display_name: "stray".into(),
        ring_address: listener.local_addr()?.to_string(),
        build: build(&binary()?)?,
    };
    let joined = membership.join(request).await.map_err(Failure::from)?.into_inner();
    let model = joined.run.and_then(|run| run.base_model).context("a run without a model")?;
    let fingerprint = NumericsFingerprint {
        binary_sha256: "another".into(),
        backend: "cpu".into(),
        arithmetic: "on an abacus".into(),
        weights_sha256: model.sha256,
    };
    let (words, said) = mpsc::unbounded_channel();
    let say = |message| words.send(WorkerMessage { message: Some(message) }).ok().context("the session is over");
    say(worker_message::Message::Hello(Hello { worker_id: joined.worker_id }))?;
    say(worker_message::Message::Ready(Ready { fingerprint: Some(fingerprint), ..Ready::default() }))?;
    let mut inbound = membership.session(UnboundedReceiverStream::new(said)).await.map_err(Failure::from)?.into_inner();
    ready();
    loop {
        match inbound.message().await.map_err(Failure::from) {
            Err(failure) => return Ok(failure),
            Ok(message) => match message.context("the session ended without a word")?.message {
                Some(coordinator_message::Message::TryAddress(other)) => {
                    let tried = AddressTried { worker_id: other.worker_id, error: String::new() };
                    say(worker_message::Message::AddressTried(tried))?;
                }
                other => anyhow::bail!("was not to hear {other:?}"),
            },
        }
    }
}

#[test]
fn a_stray_that_is_ready_first_does_not_shut_the_others_out() -> Result<()> {
    play(|scene| {
        let expected = scene.train("whole", &STEPS)?;
        let settings = [STEPS[0], STEPS[1], "cluster.workers=3"];
        let (mut coordinator, url) = coordinator(scene, "run", &settings)?;
        let mut workers = Vec::new();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let refused = runtime.block_on(stray(url.clone(), || {
            workers = ["a", "b"].map(|name| worker(scene, name, &url, &["--name", name])).into_iter().collect();
        }))?;
        ensure!(refused.code == ErrorCode::NumericsMismatch, "{refused}");
        ensure!(refused.message.contains("as that of 2 of 3 ready workers"), "{refused}");
        coordinator.line_with("(stray) would compute different bits")?;
        // In place of the other one.
        workers.push(worker(scene, "c", &url, &["--name", "c"]));
        ensure!(coordinator.exit_code()? == 0, "{}", coordinator.printed());
        for worker in workers {
            let mut worker = worker?;
            ensure!(worker.exit_code()? == 0, "{}", worker.printed());
        }
        scene.check_run("run", &expected)?;
        Ok(())
    })
}

#[test]
fn a_worker_that_nobody_reaches_is_left_out_by_name_and_halts_nobody() -> Result<()> {
    play(|scene| {
        let expected = scene.train("whole", &STEPS)?;
        let settings = [STEPS[0], STEPS[1], "cluster.workers=3", "cluster.gather_ms=100", "cluster.lease_ms=2000"];
        let (mut coordinator, url) = coordinator(scene, "run", &settings)?;
        let start = |name| worker_with(scene, name, &url, &["--name", name], &[SLOW]);
        let mut workers = vec![start("a")?, start("b")?];
        coordinator.line(|line| line.contains(": 2 workers"))?;
        let nowhere = format!("127.0.0.1:{}", free_port()?);
        let lost = worker(scene, "lost", &url, &["--name", "lost", "--ring-advertise", &nowhere])?;
        let told = coordinator.line_with("(lost) is left out")?;
        ensure!(
            told.starts_with("warning: ") && told.contains(&nowhere) && told.contains("--ring-advertise"),
            "{told}"
        );
        lost.line_with("is left out")?;
        let status = scene.ballast("status").args(["--coordinator", &url]).output()?;
        let status = String::from_utf8_lossy(&status.stdout).into_owned();
        ensure!(status.lines().any(|line| line.contains("lost  left out")), "{status}");
        ensure!(status.lines().any(|line| line.starts_with("last step ")), "{status}");
        ensure!(coordinator.exit_code()? == 0, "{}", coordinator.printed());
        workers.push(lost);
        for worker in &mut workers {
            ensure!(worker.exit_code()? == 0, "{}", worker.printed());
        }
        ensure!(!coordinator.printed().contains("cannot go on in generation"), "{}", coordinator.printed());
        scene.check_run("run", &expected)?;
        Ok(())
    })
}

/// The files of one worker change while it trains. The others, whose files are intact, must not fail.
#[test]
fn a_worker_whose_base_model_changes_fails_alone() -> Result<()> {
    play(|scene| {
        let expected = scene.train("whole", &STEPS)?;
        let model = scene.copied_model()?;
        let (mut coordinator, url) = coordinator(scene, "run", &[STEPS[0], STEPS[1], "cluster.workers=2"])?;
        let mut sound = worker_with(scene, "sound", &url, &[], &[SLOW])?;
        let arguments = ["--model", model.to_str().context("path")?, "--unfit-exit-code", "69"];
        let mut bad = worker(scene, "bad", &url, &arguments)?;
        coordinator.line_with("checkpoint of step")?;
        change_a_weight(&model)?;
        ensure!(bad.exit_code()? == 69 && bad.printed().contains("error[B3007]"), "{}", bad.printed());
        ensure!(coordinator.exit_code()? == 0, "{}", coordinator.printed());
        ensure!(sound.exit_code()? == 0, "{}", sound.printed());
        scene.check_run("run", &expected)?;
        ensure!(scene.audit("run")?["verified"]["redone"] == 0);
        Ok(())
    })
}

/// The transfer takes longer than the timeout for forming a generation, but makes progress all the time.
#[test]
fn a_state_that_takes_long_to_transfer_does_not_break_the_generation() -> Result<()> {
    play(|scene| {
        let expected = scene.train("whole", &STEPS)?;
        let ladder = ["cluster.heartbeat_ms=100", "cluster.lease_ms=1000", "cluster.progress_ms=3000"];
        let ladder = [&ladder[..], &["cluster.collective_ms=3000", "cluster.gather_ms=100"]].concat();
        let settings = [&STEPS[..], &["cluster.workers=2"], &ladder[..]].concat();
        let (mut coordinator, url) = coordinator(scene, "run", &settings)?;
        let mut first = worker_with(scene, "first", &url, &[], &[SLOW])?;
        coordinator.line_with("checkpoint of step")?;
        let mut far = worker_with(scene, "far", &url, &["--name", "far"], &[("BALLAST_FAULT", "slow@download:1500")])?;
        coordinator.line(|line| line.starts_with("generation 1.2: 2 workers"))?;
        until("the status to say what is waited for", || {
            let status = scene.ballast("status").args(["--coordinator", &url]).output()?;
            let status = String::from_utf8_lossy(&status.stdout).into_owned();
            Ok(status
                .lines()
                .any(|line| line.starts_with("waiting for the state after") && line.contains("(far)"))
                .then_some(()))
        })?;
        ensure!(coordinator.exit_code()? == 0, "{}", coordinator.printed());
        ensure!((first.exit_code()?, far.exit_code()?) == (0, 0), "{}", far.printed());
        let printed = coordinator.printed();
        ensure!(!printed.contains("generation 1.3") && !printed.contains("cannot go on"), "{printed}");
        scene.check_run("run", &expected)?;
        Ok(())
    })
}
