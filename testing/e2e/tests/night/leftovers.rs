//! No process is left running after its parent was killed.

use anyhow::{Context, Result};
use ballast_e2e::process::{binary, send, until, with_arguments};
use nix::sys::signal::Signal;
use std::process::{Command, Stdio};

/// The `ballast` processes that a process has started.
fn started_by(parent: u32) -> Result<Vec<u32>> {
    let is_child = |process: &u32| {
        let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
        status.lines().any(|line| line.strip_prefix("PPid:").is_some_and(|id| id.trim() == parent.to_string()))
    };
    let binary = binary()?;
    let ballast = with_arguments(&[binary.to_str().context("path")?])?;
    Ok(ballast.into_iter().filter(is_child).collect())
}

#[test]
fn a_killed_measurement_leaves_no_workers() -> Result<()> {
    let mut recovery = Command::new(env!("CARGO_BIN_EXE_recovery"))
        .env("BALLAST_E2E_BINARY", binary()?)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .spawn()?;
    // The coordinator and three workers.
    let all = until("its processes", || Ok(Some(started_by(recovery.id())?).filter(|all| all.len() >= 4)))?;
    send(recovery.id(), Signal::SIGKILL)?;
    recovery.wait()?;
    until("them to end", || {
        let alive = with_arguments(&[binary()?.to_str().context("path")?])?;
        Ok(all.iter().all(|process| !alive.contains(process)).then_some(()))
    })
}
