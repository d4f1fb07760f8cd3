//! A slow worker and a slow checkpoint store, in real processes.

use anyhow::{Result, ensure};
use ballast_e2e::cluster::{coordinator, worker, worker_with};
use ballast_e2e::tiny::play;
use nix::sys::signal::Signal;
use serde_json::Value;
use std::fs;

/// Additional time for each micro-batch of the slow worker.
const SLOW: (&str, &str) = ("BALLAST_FAULT", "slow@compute:150");
/// Additional time for the other workers, so that their speed does not depend on other load on this machine.
const SOUND: (&str, &str) = ("BALLAST_FAULT", "slow@compute:5");

#[test]
fn a_slow_worker_is_drained_and_the_adapter_is_that_of_the_undisturbed_run() -> Result<()> {
    play(|scene| {
        let settings = ["cluster.workers=3", "train.max_steps=100", "checkpoint.every=0", "lora.dropout=0.1"];
        let expected = scene.train("whole", &settings)?;
        let policy = ["cluster.on_slow_worker=drain", "cluster.slow_steps=4", "cluster.min_workers=2"];
        let (mut coordinator, url) = coordinator(scene, "run", &[&settings[..], &policy[..]].concat())?;
        let sound = |name| worker_with(scene, name, &url, &["--name", name], &[SOUND]);
        let mut sound = [sound("a")?, sound("b")?];
        let mut slow = worker_with(scene, "slow", &url, &["--name", "snail"], &[SLOW])?;
        coordinator.line(|line| line.contains("(snail) is slow") && line.contains("it is asked to leave"))?;
        // The exit code allows a restart on another machine. The message says why, and the worker does not rejoin by
        // itself.
        ensure!(slow.exit_code()? == 75, "{}", slow.printed());
        ensure!(slow.printed().contains("error[B4018]"), "{}", slow.printed());
        coordinator.line(|line| line.starts_with("generation 1.2: 2 workers"))?;
        let mut again = worker(scene, "again", &url, &["--name", "snail"])?;
        ensure!(again.exit_code()? == 75 && again.printed().contains("error[B4018]"), "{}", again.printed());

        ensure!(coordinator.exit_code()? == 0, "{}", coordinator.printed());
        for worker in &mut sound {
            ensure!(worker.exit_code()? == 0, "{}", worker.printed());
        }
        ensure!(scene.adapter_sha256("run")? == expected);
        let audit = scene.audit("run")?;
        let events = audit["chapters"][0]["events"].as_array().cloned().unwrap_or_default();
        let drained: Vec<_> =
            events.iter().filter(|event| event["event"] == "slow_worker" && event["drained"] == true).collect();
        ensure!(drained.len() == 1 && drained[0]["worker"] == "snail", "{audit}");
        ensure!(audit["verified"]["redone"] == 0, "{audit}");
        Ok(())
    })
}

#[test]
fn a_slow_worker_is_told_of_and_stays_where_nothing_else_is_wanted() -> Result<()> {
    play(|scene| {
        let settings = ["cluster.workers=2", "train.max_steps=1000000", "checkpoint.every=0", "cluster.slow_steps=3"];
        let (mut coordinator, url) = coordinator(scene, "run", &settings)?;
        let mut sound = worker_with(scene, "a", &url, &["--name", "a"], &[SOUND])?;
        let mut slow = worker_with(scene, "slow", &url, &["--name", "snail"], &[SLOW])?;
        coordinator.line(|line| line.starts_with("warning:") && line.contains("(snail) is slow"))?;
        let status = scene.ballast("status").args(["--coordinator", &url]).output()?;
        let status = String::from_utf8_lossy(&status.stdout).into_owned();
        ensure!(status.lines().any(|line| line.contains("snail") && line.ends_with(", slow")), "{status}");
        coordinator.signal(Signal::SIGINT)?;
        ensure!(coordinator.exit_code()? == 75, "{}", coordinator.printed());
        ensure!((sound.exit_code()?, slow.exit_code()?) == (75, 75), "{}", slow.printed());
        Ok(())
    })
}

/// Each checkpoint takes much longer than the steps until the next one. Most are skipped, but the last one is saved.
#[test]
fn a_slow_store_costs_checkpoints_and_neither_the_run_nor_its_adapter() -> Result<()> {
    play(|scene| {
        let settings = ["cluster.workers=2", "train.max_steps=12", "checkpoint.every=1", "checkpoint.keep=20"];
        let expected = scene.train("whole", &settings)?;
        let mut command = scene.run("train", "run", &settings);
        let mut train = scene.start("run", command.env("BALLAST_FAULT", "slow@save:1500"))?;
        ensure!(train.exit_code()? == 0, "{}", train.printed());
        train.line(|line| line.starts_with("warning: the checkpoint of step") && line.contains("does not keep up"))?;
        ensure!(scene.adapter_sha256("run")? == expected);
        let report: Value = serde_json::from_slice(&fs::read(scene.path("run/report.json"))?)?;
        let (saved, failed) = (report["checkpoints"]["saved"].as_u64(), report["checkpoints"]["failed"].as_u64());
        ensure!(saved >= Some(3) && failed >= Some(1), "{report}");
        ensure!(saved.zip(failed).map(|(saved, failed)| saved + failed) == Some(12), "{report}");
        let last = scene.checkpoints("run")?.pop();
        ensure!(last.is_some_and(|last| last.starts_with("step-00000012")));
        Ok(())
    })
}

/// It takes ten minutes for a checkpoint, and may take a fifth of a second.
#[test]
fn a_store_that_does_not_answer_stops_the_run_or_costs_it_checkpoints() -> Result<()> {
    play(|scene| {
        let settings = ["train.max_steps=1000000", "checkpoint.every=1", "checkpoint.save_ms=200"];
        let train = |name, policy, fault| {
            let mut command = scene.run("train", name, &[&settings[..], &[policy]].concat());
            scene.start(name, command.env("BALLAST_FAULT", fault))
        };
        let mut stops = train("stops", "checkpoint.on_failure=stop", "slow@save:600000")?;
        ensure!(stops.exit_code()? == 1, "{}", stops.printed());
        stops.line(|line| {
            line.starts_with("error[B5001]: the checkpoint of step 1 cannot be saved: the store has not")
        })?;

        // A step takes longer than a checkpoint may: that is no reason to end.
        let mut goes_on = train("goes-on", "checkpoint.on_failure=continue", "slow@save:600000,slow@compute:300")?;
        let overdue = |line: &str| line.starts_with("warning: the checkpoint of step 1 is still not saved");
        let (first, _) = goes_on.line_from(0, overdue)?;
        goes_on.line_from(first + 1, overdue)?;
        // Asked to stop, it has no more steps to wait for the store in.
        goes_on.signal(Signal::SIGTERM)?;
        ensure!(goes_on.exit_code()? == 1, "{}", goes_on.printed());
        goes_on.line(|line| {
            line.starts_with("error[B5001]: the checkpoint of step 1 cannot be saved: the store has not")
        })?;
        Ok(())
    })
}
