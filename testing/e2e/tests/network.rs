//! Network failures between a coordinator and two workers. In every case the run completes, its adapter is the same as
//! without failures, and its ledger accounts for every sample.
//!
//! Each failure happens at a fixed point of a fixed step: a process stops itself there, the network changes, and the
//! process continues.

use anyhow::{Result, ensure};
use ballast_e2e::hosts::{COORDINATOR, FrameCounts, Hosts, LinkQuality, NetworkRun, Outcome, Wire};
use ballast_e2e::tiny::{Scene, play};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// Hosts of the workers.
const A: u8 = 2;
const B: u8 = 3;
/// A worker has computed its part of a step, and the other one waits for it.
const IN_A_STEP: &str = "stop@reduce:8";
/// All workers have reported a step, but it is not recorded yet.
const IN_A_COMMIT: &str = "stop@commit:8";
/// Far longer than the longest pause, and shorter than `cluster.progress_ms`.
const PATIENCE: Duration = Duration::from_secs(45);
const STEPS: &str = "train.max_steps=60";
const MODEL: [&str; 2] = ["lora.dropout=0.1", "checkpoint.every=15"];
/// Short leases, in milliseconds.
const SHORT: [&str; 3] = ["cluster.heartbeat_ms=100", "cluster.lease_ms=1000", "cluster.prefetch_steps=1"];
/// With this delay, a worker waits for every shard, so it cannot finish the run alone before the other one is back.
const FAR: LinkQuality =
    LinkQuality { loss: 0.0, duplicates: 0.0, delay: Duration::from_millis(60), jitter: Duration::ZERO };

/// The adapter of a run of one worker without failures.
fn undisturbed(scene: &Scene) -> Result<String> {
    static KNOWN: Mutex<Option<String>> = Mutex::new(None);
    let mut known = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(sha256) = &*known {
        return Ok(sha256.clone());
    }
    let sha256 = scene.train("undisturbed", &["cluster.workers=1", MODEL[0], MODEL[1], STEPS])?;
    Ok(known.insert(sha256).clone())
}

/// Starts a run with short leases. While `fault` stops the process on `host`, `strike` changes the network. Then
/// `watch` follows the run.
fn struck(
    what: &str,
    (host, fault): (u8, &str),
    strike: impl FnOnce(&Wire),
    watch: impl FnOnce(&NetworkRun, &Wire) -> Result<()>,
) -> Result<Option<(Outcome, FrameCounts)>> {
    let mut came_to = None;
    play(|scene| {
        let Some((hosts, wire)) = Hosts::on_wire(3)? else { return Ok(()) };
        let expected = undisturbed(scene)?;
        let settings: Vec<&str> = MODEL.into_iter().chain(SHORT).chain([STEPS]).collect();
        let run = NetworkRun::start(scene, &hosts, "struck", 2, &settings, &[(host, fault)])?;
        run.when_stopped(host, || strike(&wire))?;
        watch(&run, &wire)?;
        came_to = Some((run.finish(what, &expected)?, wire.counts()?));
        Ok(())
    })?;
    Ok(came_to)
}

/// The coordinator loses a worker, and the other one trains alone. After the network is repaired, both train together.
fn lost_and_found(run: &NetworkRun, wire: &Wire) -> Result<()> {
    wire.set_quality(COORDINATOR, A, FAR);
    let lost = run.line(COORDINATOR, 0, &["was silent"])?;
    let alone = run.line(COORDINATOR, lost, &["generation", ": 1 worker"])?;
    run.line(COORDINATOR, alone, &["step "])?;
    wire.reconnect();
    run.line(COORDINATOR, alone, &["generation", ": 2 workers"])?;
    wire.set_quality(COORDINATOR, A, LinkQuality::default());
    Ok(())
}

/// The coordinator loses all workers.
fn all_lost(run: &NetworkRun) -> Result<()> {
    let lost = run.line(COORDINATOR, 0, &["was silent"])?;
    run.line(COORDINATOR, lost, &["waiting: workers: 0 ready, 0 loading, 1 needed"])?;
    Ok(())
}

/// No recorded step is repeated, and pauses are short.
fn costs_little(came_to: Option<(Outcome, FrameCounts)>) -> Result<()> {
    let Some((outcome, counts)) = came_to else { return Ok(()) };
    ensure!(outcome.redone == 0 && counts.cut > 0 && outcome.pause < PATIENCE, "{outcome:?}, {counts:?}");
    Ok(())
}

#[test]
fn a_coordinator_that_nobody_reaches_finds_its_workers_again() -> Result<()> {
    let cut = |wire: &Wire| {
        wire.disconnect(COORDINATOR, A);
        wire.disconnect(COORDINATOR, B);
    };
    let watch = |run: &NetworkRun, wire: &Wire| {
        all_lost(run)?;
        for worker in [A, B] {
            run.line(worker, 0, &["session lost; joining again"])?;
        }
        wire.reconnect();
        Ok(())
    };
    costs_little(struck("a coordinator apart from all", (COORDINATOR, IN_A_COMMIT), cut, watch)?)
}

#[test]
fn a_worker_that_nobody_reaches_is_gone_and_comes_back() -> Result<()> {
    let cut = |wire: &Wire| {
        wire.disconnect(B, COORDINATOR);
        wire.disconnect(B, A);
    };
    costs_little(struck("a worker apart from all", (B, IN_A_STEP), cut, lost_and_found)?)
}

#[test]
fn a_worker_whose_words_are_lost_is_gone_and_comes_back() -> Result<()> {
    let cut = |wire: &Wire| wire.cut(B, COORDINATOR);
    costs_little(struck("worker to coordinator lost", (B, IN_A_STEP), cut, lost_and_found)?)
}

#[test]
fn a_worker_that_hears_nothing_is_gone_and_comes_back() -> Result<()> {
    let cut = |wire: &Wire| wire.cut(COORDINATOR, B);
    costs_little(struck("coordinator to worker lost", (B, IN_A_STEP), cut, lost_and_found)?)
}

/// One worker continues alone, and the other one waits until they can reach each other.
#[test]
fn workers_that_stay_apart_do_not_halt_the_run() -> Result<()> {
    let cut = |wire: &Wire| wire.disconnect(A, B);
    let watch = |run: &NetworkRun, wire: &Wire| {
        wire.set_quality(COORDINATOR, A, FAR);
        wire.set_quality(COORDINATOR, B, FAR);
        let left_out = run.line(COORDINATOR, 0, &["warning: ", "is left out"])?;
        let alone = run.line(COORDINATOR, left_out, &["generation", ": 1 worker"])?;
        run.line(COORDINATOR, alone, &["step "])?;
        wire.reconnect();
        run.line(COORDINATOR, alone, &["generation", ": 2 workers"])?;
        wire.set_quality(COORDINATOR, A, LinkQuality::default());
        wire.set_quality(COORDINATOR, B, LinkQuality::default());
        Ok(())
    };
    costs_little(struck("workers apart from each other for long", (B, IN_A_STEP), cut, watch)?)
}

/// The generation is given up long before `cluster.progress_ms`, and a new one is formed as soon as the workers can
/// reach each other.
fn ring_broken_and_closed(run: &NetworkRun, wire: &Wire) -> Result<()> {
    let broken = run.line(COORDINATOR, 0, &["warning: ", "cannot go on in generation 1.1"])?;
    run.line(COORDINATOR, broken, &["generation 1.2: 2 workers"])?;
    wire.reconnect();
    Ok(())
}

#[test]
fn workers_apart_from_each_other_go_on_when_they_meet() -> Result<()> {
    let cut = |wire: &Wire| wire.disconnect(A, B);
    costs_little(struck("workers apart from each other", (B, IN_A_STEP), cut, ring_broken_and_closed)?)
}

#[test]
fn a_worker_whose_neighbour_hears_nothing_goes_on_when_it_does() -> Result<()> {
    let cut = |wire: &Wire| wire.cut(A, B);
    costs_little(struck("worker to worker lost", (B, IN_A_STEP), cut, ring_broken_and_closed)?)
}

#[test]
fn a_flap_shorter_than_the_lease_is_nothing() -> Result<()> {
    play(|scene| {
        let Some((hosts, wire)) = Hosts::on_wire(3)? else { return Ok(()) };
        let expected = undisturbed(scene)?;
        let run = NetworkRun::start(scene, &hosts, "flap", 2, &[MODEL[0], MODEL[1], STEPS], &[(B, IN_A_STEP)])?;
        run.when_stopped(B, || {
            wire.disconnect(B, COORDINATOR);
            wire.disconnect(B, A);
        })?;
        std::thread::sleep(Duration::from_secs(1));
        wire.reconnect();
        let (outcome, counts) = (run.finish("a flap of a second", &expected)?, wire.counts()?);
        ensure!(outcome.generations == 1 && outcome.redone == 0 && counts.cut > 0, "{outcome:?}, {counts:?}");
        Ok(())
    })
}

#[test]
fn a_pulled_cable_is_a_coordinator_less_until_it_is_plugged_in() -> Result<()> {
    play(|scene| {
        let Some(hosts) = Hosts::on_switch(3)? else { return Ok(()) };
        let expected = undisturbed(scene)?;
        let settings: Vec<&str> = MODEL.into_iter().chain(SHORT).chain([STEPS]).collect();
        let run = NetworkRun::start(scene, &hosts, "cable", 2, &settings, &[(COORDINATOR, IN_A_COMMIT)])?;
        let mut pulled = Ok(());
        run.when_stopped(COORDINATOR, || pulled = hosts.plug(COORDINATOR, false))?;
        pulled?;
        all_lost(&run)?;
        hosts.plug(COORDINATOR, true)?;
        let outcome = run.finish("a pulled cable", &expected)?;
        ensure!(outcome.generations == 2 && outcome.redone == 0, "{outcome:?}");
        Ok(())
    })
}

#[test]
fn a_bad_line_is_only_slow() -> Result<()> {
    play(|scene| {
        let Some((hosts, wire)) = Hosts::on_wire(3)? else { return Ok(()) };
        let settings = [MODEL[0], "train.max_steps=25"];
        let expected = scene.train("undisturbed", &[settings[0], settings[1], "cluster.workers=1"])?;
        let ms = Duration::from_millis;
        for (one, other) in [(COORDINATOR, A), (COORDINATOR, B), (A, B)] {
            wire.set_quality(one, other, LinkQuality { loss: 0.05, duplicates: 0.02, delay: ms(15), jitter: ms(10) });
        }
        let run = NetworkRun::start(scene, &hosts, "bad-line", 2, &settings, &[])?;
        let (_, counts) = (run.finish("5 % loss, 20 ms, out of order, twice", &expected)?, wire.counts()?);
        ensure!(
            counts.lost > 50 && counts.duplicated > 20 && counts.reordered > 100,
            "too little happened: {counts:?}"
        );
        Ok(())
    })
}
