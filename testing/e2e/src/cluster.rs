//! A coordinator and its workers, started as separate processes.

use crate::process::Process;
use crate::tiny::Scene;
use anyhow::Result;
use std::net::TcpListener;
use std::process::Command;

/// Returns a free port.
///
/// # Errors
/// When no port is free.
pub fn free_port() -> Result<u16> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?.port())
}

/// Starts a coordinator, waits until it listens, and returns it with its URL.
///
/// # Errors
/// When it cannot be started or does not listen.
pub fn coordinator(scene: &Scene, dir: &str, settings: &[&str]) -> Result<(Process, String)> {
    coordinator_as(scene, dir, settings, |command| command)
}

/// Like [`coordinator`], but `made` can change the command, for example to run it under a profiler.
///
/// # Errors
/// As [`coordinator`].
pub fn coordinator_as(
    scene: &Scene,
    dir: &str,
    settings: &[&str],
    made: impl FnOnce(Command) -> Command,
) -> Result<(Process, String)> {
    let port = free_port()?;
    let bind = format!("cluster.bind=127.0.0.1:{port}");
    let mut command = scene.run("coordinator", dir, settings);
    command.args(["--set", &bind]);
    let process = scene.start(&format!("coordinator {dir}"), &mut made(command))?;
    process.line_with(&format!("127.0.0.1:{port}"))?;
    Ok((process, format!("http://127.0.0.1:{port}")))
}

/// Starts a worker for the coordinator at `url`.
///
/// # Errors
/// When it cannot be started.
pub fn worker(scene: &Scene, name: &str, url: &str, arguments: &[&str]) -> Result<Process> {
    worker_with(scene, name, url, arguments, &[])
}

/// Like [`worker`], with environment variables.
///
/// # Errors
/// When it cannot be started.
pub fn worker_with(
    scene: &Scene,
    name: &str,
    url: &str,
    arguments: &[&str],
    variables: &[(&str, &str)],
) -> Result<Process> {
    let mut command = scene.ballast("worker");
    // All workers share this machine.
    command.env("NCCL_SOCKET_IFNAME", "lo");
    command.args(["--coordinator", url]).args(arguments).envs(variables.iter().copied());
    scene.start(name, &mut command)
}
