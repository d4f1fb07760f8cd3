//! How coordinators and workers end, and what later workers are told.

use anyhow::{Context, Result, ensure};
use ballast_e2e::cluster::{coordinator, free_port, worker};
use ballast_e2e::process::{Process, until};
use ballast_e2e::tiny::{Scene, play};
use ballast_storage::ledger::{self, LEDGER, Record};
use nix::sys::signal::Signal;
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

/// Settings of a run that no test waits for.
const ENDLESS: [&str; 2] = ["train.max_steps=1000000", "cluster.workers=2"];

fn ends_with(process: &mut Process, expected: i32) -> Result<()> {
    let code = process.exit_code()?;
    ensure!(code == expected, "ended with {code}, not {expected}:\n{}", process.printed());
    Ok(())
}

/// Runs `ballast stop --final` on a run directory and returns its output.
fn stop_for_good(scene: &Scene, dir: &str) -> Result<String> {
    let output = scene.ballast("stop").args(["--final", dir]).output()?;
    let told = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "{told}");
    Ok(told)
}

#[test]
fn a_run_that_is_stopped_for_good_stays_so_until_it_is_told_to_go_on() -> Result<()> {
    play(|scene| {
        let settings = ["train.max_steps=80", "cluster.workers=2", "checkpoint.every=0"];
        let expected = scene.train("whole", &settings)?;
        let (mut coordinator, url) = coordinator(scene, "run", &settings)?;
        let mut workers = [worker(scene, "a", &url, &[])?, worker(scene, "b", &url, &[])?];
        coordinator.line_with("step 3/")?;
        stop_for_good(scene, "run")?;
        ends_with(&mut coordinator, 0)?;
        workers.iter_mut().try_for_each(|worker| ends_with(worker, 0))?;
        ensure!(coordinator.printed().contains("stopped for good after step "), "{}", coordinator.printed());
        ensure!(scene.checkpoints("run")?.len() == 1);

        let bind = format!("cluster.bind=127.0.0.1:{}", free_port()?);
        for command in ["coordinator", "train"] {
            let mut again =
                scene.start(command, &mut scene.run(command, "run", &[&settings[..], &[&bind]].concat()))?;
            ends_with(&mut again, 0)?;
            let told = again.printed();
            ensure!(told.lines().count() == 1 && told.contains(" was stopped for good at 2"), "{told}");
            ensure!(told.ends_with("add --resume to continue it"), "{told}");
        }

        // Workers that a scheduler starts at the same time are told too.
        let port = free_port()?;
        let bind = format!("cluster.bind=127.0.0.1:{port}");
        let mut command = scene.run("coordinator", "run", &[&settings[..], &[&bind]].concat());
        let mut again = scene.start("coordinator with workers", command.arg("--tell-workers"))?;
        let url = format!("http://127.0.0.1:{port}");
        ["c", "d"].into_iter().try_for_each(|name| ends_with(&mut worker(scene, name, &url, &[])?, 0))?;
        ends_with(&mut again, 0)?;

        let mut on = scene.start("go on", scene.run("train", "run", &settings).arg("--resume"))?;
        ends_with(&mut on, 0)?;
        scene.check_run("run", &expected)?;
        ensure!(stop_for_good(scene, "run")?.contains("is complete"));
        Ok(())
    })
}

/// The window is closed, or the connection of a remote shell breaks.
#[test]
fn a_closed_terminal_stops_a_run_with_a_checkpoint() -> Result<()> {
    play(|scene| {
        let settings = ["train.max_steps=1000000", "cluster.workers=1", "checkpoint.every=0"];
        let train = scene.run("train", "run", &settings);
        let words = std::iter::once(train.get_program()).chain(train.get_args());
        let line: Vec<String> = words.map(|word| format!("'{}'", word.to_string_lossy())).collect();
        let mut command = Command::new("script");
        command.args(["--quiet", "--flush", "--command", &format!("exec {}", line.join(" ")), "/dev/null"]);
        let mut terminal = scene.start("terminal", command.stdin(Stdio::null()))?;
        let record = |what: &str, wanted: fn(Record) -> Option<String>| {
            until(what, || {
                let (records, ..) = ledger::read(&scene.path("run").join(LEDGER))?;
                Ok(records.into_iter().find_map(wanted))
            })
        };
        record("a step", |record| matches!(record, Record::Step(_)).then(String::new))?;
        terminal.signal(Signal::SIGKILL)?;
        terminal.exit_code()?;
        let reason = record("the run to end", |record| match record {
            Record::End { reason, .. } => Some(reason),
            _ => None,
        })?;
        ensure!(reason.starts_with("SIGHUP: stopped as asked after step "), "{reason}");
        ensure!(scene.checkpoints("run")?.len() == 1);
        Ok(())
    })
}

/// Its worker waits for another coordinator in the meantime, and can only learn of the stop from that one.
#[test]
fn a_run_without_a_coordinator_can_be_stopped_for_good() -> Result<()> {
    play(|scene| {
        let port = free_port()?;
        let (url, bind) = (format!("http://127.0.0.1:{port}"), format!("cluster.bind=127.0.0.1:{port}"));
        let settings = ["train.max_steps=1000000", "cluster.workers=1", &bind];
        let start = || scene.start("coordinator", &mut scene.run("coordinator", "run", &settings));
        let mut first = start()?;
        let mut worker = worker(scene, "worker", &url, &[])?;
        first.line_with("checkpoint of step")?;
        first.signal(Signal::SIGKILL)?;
        first.exit_code()?;
        stop_for_good(scene, "run")?;
        ends_with(&mut start()?, 0)?;
        ends_with(&mut worker, 0)
    })
}

#[test]
fn a_worker_that_comes_when_the_run_is_over_learns_that() -> Result<()> {
    play(|scene| {
        let port = free_port()?;
        let (url, bind) = (format!("http://127.0.0.1:{port}"), format!("cluster.bind=127.0.0.1:{port}"));
        let settings = ["cluster.workers=2", "train.max_steps=30", &bind];
        let start = || scene.start("coordinator", &mut scene.run("coordinator", "run", &settings));
        let mut first = start()?;
        let mut stays = worker(scene, "stays", &url, &[])?;
        let mut lost = worker(scene, "lost", &url, &[])?;
        first.line_with("step 2/")?;
        lost.signal(Signal::SIGKILL)?;
        lost.exit_code()?;
        ends_with(&mut stays, 0)?;
        first.line_with("the run is over: up to 1, for up to 30s")?;
        ends_with(&mut worker(scene, "in its place", &url, &[])?, 0)?;
        ends_with(&mut first, 0)?;

        // A scheduler may start all workers again.
        let mut late = [worker(scene, "late a", &url, &[])?, worker(scene, "late b", &url, &[])?];
        ends_with(&mut start()?, 0)?;
        late.iter_mut().try_for_each(|worker| ends_with(worker, 0))
    })
}

/// Schedulers use different signals to preempt a process.
#[test]
fn workers_go_on_with_the_successor_of_a_coordinator_that_makes_room() -> Result<()> {
    play(|scene| {
        let port = free_port()?;
        let (url, bind) = (format!("http://127.0.0.1:{port}"), format!("cluster.bind=127.0.0.1:{port}"));
        let settings = ["cluster.workers=2", "train.max_steps=80", "checkpoint.every=0", &bind];
        let expected = scene.train("whole", &settings)?;
        let start = || scene.start("coordinator", &mut scene.run("coordinator", "run", &settings));
        let mut first = start()?;
        let mut workers = [worker(scene, "a", &url, &[])?, worker(scene, "b", &url, &[])?];
        for signal in [Signal::SIGTERM, Signal::SIGUSR1] {
            first.line(|line| line.starts_with("step "))?;
            first.signal(signal)?;
            ends_with(&mut first, 75)?;
            let told = first.printed();
            ensure!(told.contains(&format!("{signal}: stopped as asked after step ")), "{told}");
            first = start()?;
        }
        ends_with(&mut first, 0)?;
        workers.iter_mut().try_for_each(|worker| ends_with(worker, 0))?;
        scene.check_run("run", &expected)?;
        let audit = scene.audit("run")?;
        ensure!(audit["verified"]["redone"] == 0, "the workers had it all: {audit}");
        Ok(())
    })
}

/// Closing a terminal sends SIGHUP, and `nohup` makes a process ignore it.
#[test]
fn signals_of_schedulers_leave_a_checkpoint_and_nohup_is_respected() -> Result<()> {
    play(|scene| {
        for (signal, name) in [(Signal::SIGHUP, "hangup"), (Signal::SIGUSR2, "usr2")] {
            let mut train = scene.start_train(name, &[&ENDLESS[..], &["checkpoint.every=0"]].concat())?;
            train.line_with("step 2/")?;
            train.signal(signal)?;
            ends_with(&mut train, 75)?;
            ensure!(scene.checkpoints(name)?.len() == 1, "{}", train.printed());
        }

        let train = scene.run("train", "nohup", &ENDLESS);
        let mut nohup = Command::new("nohup");
        nohup.arg(train.get_program()).args(train.get_args()).current_dir(scene.path("."));
        let mut train = scene.start("nohup", &mut nohup)?;
        train.line_with("step 2/")?;
        train.signal(Signal::SIGHUP)?;
        let later = train.lines();
        train.line_from(later + 5, |line| line.starts_with("step "))?;
        train.signal(Signal::SIGTERM)?;
        ends_with(&mut train, 75)?;
        ensure!(!train.printed().contains("SIGHUP"), "{}", train.printed());
        Ok(())
    })
}

/// A model hub that never answers delays the preparation.
#[test]
fn a_run_that_is_not_ready_yet_is_to_be_started_again() -> Result<()> {
    play(|scene| {
        for command in ["train", "coordinator"] {
            let hub = TcpListener::bind("127.0.0.1:0")?;
            let endpoint = format!("http://{}", hub.local_addr()?);
            let bind = format!("cluster.bind=127.0.0.1:{}", free_port()?);
            let mut command = scene.run(command, "run", &["model.source=hf:some/model", &bind]);
            command.env("HF_ENDPOINT", &endpoint).env("HF_HOME", scene.path("hub")).env("NO_PROXY", "127.0.0.1");
            let mut process = scene.start("waits for the hub", &mut command)?;
            let _asked = hub.accept()?;
            process.signal(Signal::SIGUSR1)?;
            ends_with(&mut process, 75)?;
            ensure!(process.printed().contains("stopped as asked before the run was ready"), "{}", process.printed());
        }
        Ok(())
    })
}

#[test]
fn a_worker_leaves_in_order_on_the_signals_of_schedulers() -> Result<()> {
    play(|scene| {
        let (coordinator, url) = coordinator(scene, "run", &ENDLESS)?;
        let mut a = worker(scene, "a", &url, &["--name", "a"])?;
        let mut b = worker(scene, "b", &url, &["--name", "b"])?;
        coordinator.line_with("step 2/")?;
        a.signal(Signal::SIGUSR1)?;
        ends_with(&mut a, 75)?;
        coordinator.line(|line| line.starts_with("generation 1.2: 1 worker"))?;
        b.signal(Signal::SIGHUP)?;
        ends_with(&mut b, 75)?;
        coordinator.line_with("waiting: workers: 0 ready")?;
        ensure!(b.printed().contains("the worker received SIGHUP"), "{}", b.printed());
        Ok(())
    })
}

#[test]
fn a_worker_that_nobody_ever_reached_ends_with_its_own_code() -> Result<()> {
    play(|scene| {
        let ladder = ["cluster.lease_ms=1000", "cluster.progress_ms=2000", "cluster.collective_ms=2000"];
        let settings = [&ladder[..], &["cluster.workers=3", "cluster.gather_ms=100", ENDLESS[0]]].concat();
        let (mut coordinator, url) = coordinator(scene, "run", &settings)?;
        let mut others = [worker(scene, "a", &url, &[])?, worker(scene, "b", &url, &[])?];
        coordinator.line(|line| line.contains(": 2 workers"))?;
        let nowhere = format!("127.0.0.1:{}", free_port()?);
        let arguments = ["--ring-advertise", &nowhere, "--unfit-exit-code", "69"];
        let mut misplaced = worker(scene, "misplaced", &url, &arguments)?;
        ends_with(&mut misplaced, 69)?;
        ensure!(misplaced.printed().contains("error[B4021]"), "{}", misplaced.printed());
        coordinator.signal(Signal::SIGINT)?;
        ends_with(&mut coordinator, 75)?;
        others.iter_mut().try_for_each(|worker| ends_with(worker, 75))
    })
}

#[test]
fn a_coordinator_that_nobody_works_for_gives_up_when_it_is_told_to() -> Result<()> {
    play(|scene| {
        let (mut coordinator, _) = coordinator(scene, "run", &["cluster.idle_ms=200"])?;
        ends_with(&mut coordinator, 1)?;
        ensure!(
            coordinator.printed().contains("error[B4020]: no worker was ready for 200ms"),
            "{}",
            coordinator.printed()
        );
        Ok(())
    })
}

/// Runs the script of `docs/guides/slurm.md` with a replacement for Slurm: a node with one task, and a queue that preempts
/// the job.
#[test]
fn the_slurm_script_goes_on_when_the_job_gets_its_nodes_again() -> Result<()> {
    play(|scene| {
        let documents = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/guides/slurm.md");
        let text = fs::read_to_string(documents)?;
        let script = text.split("```bash\n").nth(1).and_then(|rest| rest.split("```").next()).context("no script")?;
        let tool = |name: &str, body: &str| -> Result<()> {
            let path = scene.path(name);
            fs::write(&path, format!("#!/bin/bash\n{body}\n"))?;
            Ok(fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?)
        };
        tool("srun", r#"echo $$ > task; exec "$@""#)?;
        tool("scontrol", r#"echo "$@" > queue; kill "$(< task)""#)?;
        tool("hostname", "echo 127.0.0.1")?;
        tool("ballast", &format!("exec {} \"$@\"", ballast_e2e::process::binary()?.display()))?;
        let settings = ["cluster.workers=1", "train.max_steps=60", "checkpoint.every=0"];
        let expected = scene.train("whole", &settings)?;
        let coordinator = scene.run("coordinator", "run", &settings);
        let words: Vec<String> = coordinator.get_args().skip(1).map(|word| word.to_string_lossy().into()).collect();
        let script = script.replace("run.toml", &words.join(" ")).replace("7070", &free_port()?.to_string());
        fs::write(scene.path("job"), script)?;
        let submit = || {
            let path = format!("{}:{}", scene.path("").display(), std::env::var("PATH").unwrap_or_default());
            let mut job = Command::new("bash");
            job.arg("job").current_dir(scene.path("")).env("PATH", path).env("SLURM_JOB_ID", "7");
            scene.start("job", &mut job)
        };
        let mut job = submit()?;
        job.line_with("step 3/")?;
        job.signal(Signal::SIGUSR1)?;
        ends_with(&mut job, 75)?;
        ensure!(fs::read_to_string(scene.path("queue"))? == "requeue 7\n");
        ends_with(&mut submit()?, 0)?;
        scene.check_run("run", &expected)?;
        Ok(())
    })
}
