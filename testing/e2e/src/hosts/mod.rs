//! Simulates hosts with network namespaces, and network failures between them.
//!
//! On a switch, the kernel connects them. On a [`Wire`], every frame passes through this process, which can drop,
//! delay, duplicate or block it, by sender and receiver. Both need root and the `ip` tool; the wire also needs VXLAN.

mod frame;
mod run;
mod wire;

pub use run::{COORDINATOR, NetworkRun, Outcome};
pub use wire::{FrameCounts, LinkQuality, Wire};

use anyhow::{Context, Result, ensure};
use std::io::Write;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::atomic::{AtomicU32, Ordering};

/// Prefix of all namespace names; the process id and a number follow.
const PREFIX: &str = "ballast";
/// Where `ip netns` keeps named namespaces.
const NAMESPACES: &str = "/run/netns";

/// Number of a host, starting at 1.
pub type Host = u8;

/// The hosts of one test. On drop they are removed, and their processes are killed.
pub struct Hosts {
    prefix: String,
    number: u8,
}

impl Hosts {
    /// Connects hosts with a switch. Returns `None` and prints a message if this machine does not support it.
    ///
    /// # Errors
    /// When leftovers of earlier tests cannot be listed.
    pub fn on_switch(number: u8) -> Result<Option<Self>> {
        Self::up(number, "switch", "the ip tool and root")
    }

    /// Connects hosts with a wire. Returns `None` and prints a message if this machine does not support it.
    ///
    /// # Errors
    /// When leftovers of earlier tests cannot be listed, or the wire does not work.
    pub fn on_wire(number: u8) -> Result<Option<(Self, Wire)>> {
        let Some(hosts) = Self::up(number, "wire", "the ip tool, root and VXLAN")? else { return Ok(None) };
        let wire = Wire::within(&Path::new(NAMESPACES).join(format!("{}-switch", hosts.prefix)), number)?;
        Ok(Some((hosts, wire)))
    }

    fn up(number: u8, kind: &str, needs: &str) -> Result<Option<Self>> {
        static MADE: AtomicU32 = AtomicU32::new(1);
        remove_orphans()?;
        let prefix = format!("{PREFIX}-{}-{}", std::process::id(), MADE.fetch_add(1, Ordering::Relaxed));
        let hosts = Self { prefix, number };
        let why = match script(&["up", &hosts.prefix, &number.to_string(), kind]) {
            Ok(output) if output.status.success() => return Ok(Some(hosts)),
            Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            Err(error) => error.to_string(),
        };
        say(&format!("skipped: no hosts on a {kind} here, which need {needs}: {why}"));
        Ok(None)
    }

    /// IP address of a host.
    #[must_use]
    pub fn address(host: Host) -> String {
        format!("10.98.7.{host}")
    }

    /// The same command, run on a host.
    #[must_use]
    pub fn on(&self, host: Host, command: &Command) -> Command {
        let mut wrapped = Command::new("ip");
        wrapped.args(["netns", "exec", &format!("{}-{host}", self.prefix)]).arg(command.get_program());
        wrapped.args(command.get_args());
        for (key, value) in command.get_envs() {
            match value {
                Some(value) => wrapped.env(key, value),
                None => wrapped.env_remove(key),
            };
        }
        if let Some(folder) = command.get_current_dir() {
            wrapped.current_dir(folder);
        }
        wrapped
    }

    /// Disconnects or reconnects the cable of a host on a switch.
    ///
    /// # Errors
    /// When the host does not exist.
    pub fn plug(&self, host: Host, plugged: bool) -> Result<()> {
        ensure!((1..=self.number).contains(&host), "there is no host {host}");
        let (switch, port) = (format!("{}-switch", self.prefix), format!("port{host}"));
        let state = if plugged { "up" } else { "down" };
        let output = Command::new("ip").args(["-n", &switch, "link", "set", &port, state]).output().context("ip")?;
        ensure!(output.status.success(), "{port} {state}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        let _ = script(&["down", &self.prefix]);
    }
}

/// Removes the hosts of tests that were killed.
fn remove_orphans() -> Result<()> {
    let Ok(entries) = std::fs::read_dir(NAMESPACES) else { return Ok(()) };
    for entry in entries {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let mut words = name.splitn(4, '-');
        let (Some(PREFIX), Some(process), Some(number)) = (words.next(), words.next(), words.next()) else { continue };
        // A process that was not waited for still has an entry, but runs nothing.
        let running = || std::fs::read_link(Path::new("/proc").join(process).join("exe")).is_ok();
        if process.parse::<u32>().is_ok() && !running() {
            script(&["down", &format!("{PREFIX}-{process}-{number}")])?;
        }
    }
    Ok(())
}

fn script(arguments: &[&str]) -> std::io::Result<Output> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("netns/hosts.sh");
    Command::new("sh").arg(script).args(arguments).output()
}

/// Prints a message, also for tests that pass.
pub fn say(what: &str) {
    // Not `eprintln!`, because the test harness captures it.
    let _ = writeln!(std::io::stderr(), "{what}");
}
