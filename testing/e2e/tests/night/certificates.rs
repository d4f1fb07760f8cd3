//! Certificates and tokens are replaced during a run, as described in `docs/guides/security.md`.

use anyhow::{Context, Result, ensure};
use ballast_e2e::cluster::{coordinator, worker};
use ballast_e2e::process::Process;
use ballast_e2e::tiny::{Scene, play};
use nix::sys::signal::Signal;
use std::fs;
use std::path::Path;
use std::process::Command;

/// Runs `ballast certs` for a folder of the scene.
fn certs(scene: &Scene, folder: &str) -> Result<()> {
    let made = scene.ballast("certs").args(["--out", folder, "--host", "localhost"]).output()?;
    ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    Ok(())
}

/// Copies the files of a folder to another one, one after the other.
fn copy(scene: &Scene, from: &str, to: &str) -> Result<()> {
    fs::create_dir_all(scene.path(to))?;
    for file in fs::read_dir(scene.path(from))? {
        let file = file?;
        fs::copy(file.path(), scene.path(to).join(file.file_name())).with_context(|| format!("{file:?}"))?;
    }
    Ok(())
}

/// Starts a worker with its security files in a separate folder.
fn secured(scene: &Scene, name: &str, url: &str, folder: &str) -> Result<Process> {
    let file = |name: &str| scene.path(folder).join(name).display().to_string();
    let [ca, certificate, key, token] = ["ca.pem", "worker.pem", "worker.key", "worker.token"].map(file);
    let files = ["--ca", &ca, "--certificate", &certificate, "--private-key", &key, "--token-file", &token];
    worker(scene, name, url, &[&["--name", name], &files[..]].concat())
}

#[test]
fn certificates_are_renewed_under_a_run() -> Result<()> {
    play(|scene| {
        certs(scene, "certs")?;
        copy(scene, "certs", "of-old")?;
        let section = [
            ("certificate", "server.pem"),
            ("private_key", "server.key"),
            ("client_ca", "ca.pem"),
            ("token_file", "tokens"),
        ];
        let section = section.map(|(key, file)| format!("security.{key}={}", scene.path("certs").join(file).display()));
        let long = ["cluster.workers=3", "cluster.gather_ms=0", "train.max_steps=1000000", "train.epochs=1000000"];
        let leases = ["cluster.heartbeat_ms=100", "cluster.lease_ms=1000", "checkpoint.every=0"];
        let settings: Vec<&str> = section.iter().map(String::as_str).chain(long).chain(leases).collect();
        let (mut coordinator, url) = coordinator(scene, "run", &settings)?;
        let url = url.replace("http:", "https:");
        let mut old = secured(scene, "old", &url, "of-old")?;
        coordinator.line(|line| line.starts_with("generation 1.1: 1 worker"))?;

        certs(scene, "renewed")?;
        copy(scene, "renewed", "certs")?;
        let mut new = secured(scene, "new", &url, "renewed")?;
        coordinator.line(|line| line.starts_with("generation 1.2: 2 workers"))?;
        // A worker with only the old files is refused, and `ballast status` shows this.
        copy(scene, "of-old", "of-stranger")?;
        let mut stranger = secured(scene, "stranger", &url, "of-stranger")?;
        ensure!(stranger.exit_code()? == 1 && stranger.printed().contains("B4015"), "{}", stranger.printed());
        coordinator.line(|line| line.starts_with("warning: refused 127.0.0.1 (B4015): the TLS handshake failed"))?;

        // The old worker loses its connection before its new files exist, and keeps trying.
        old.signal(Signal::SIGSTOP)?;
        coordinator.line_with("(old) was silent")?;
        old.signal(Signal::SIGCONT)?;
        old.line_with("not signed by an authority in --ca")?;
        copy(scene, "renewed", "of-old")?;
        coordinator.line(|line| line.starts_with("generation 1.4: 2 workers"))?;

        // Workers wait for the next coordinator.
        for process in [&mut coordinator, &mut old, &mut new] {
            process.signal(Signal::SIGTERM)?;
            ensure!(process.exit_code()? == 75, "{}", process.printed());
        }
        Ok(())
    })
}

/// The commands printed by `ballast certs` are run unchanged, except for ports and the address for other workers.
#[test]
fn the_printed_commands_work_where_they_are_meant_to() -> Result<()> {
    play(|scene| {
        let made = scene.ballast("certs").args(["--out", "certs", "--host", "127.0.0.1"]).output()?;
        let text = String::from_utf8(made.stdout)?;
        let (_, sections) =
            text.split_once("[cluster]\nbind = \"127.0.0.1:7070\"\n\n[security]\n").context("no sections")?;
        let keys = sections.lines().take_while(|line| !line.is_empty());
        let security: Vec<String> =
            keys.map(|line| format!("security.{}", line.replace(" = ", "=").replace('"', ""))).collect();
        let settings = security.iter().map(String::as_str).chain(["cluster.workers=1", "train.max_steps=1000000"]);
        let (mut coordinator, url) = coordinator(scene, "run", &settings.collect::<Vec<_>>())?;
        let port = url.rsplit(':').next().context("no port")?;
        let binary = scene.ballast("worker").get_program().to_string_lossy().into_owned();
        let printed = |command: &str, directory: &str| -> Result<_> {
            let line =
                text.lines().find(|line| line.starts_with(&format!("ballast {command} "))).context("no command")?;
            let line = line.replacen("ballast", &binary, 1).replace(":7070", &format!(":{port}"));
            let line =
                line.replace("$(hostname -I | cut -d' ' -f1):7071", "127.0.0.1").replace("0.0.0.0:7071", "127.0.0.1:0");
            let mut shell = Command::new("sh");
            shell.args(["-c", &format!("exec {line}")]).current_dir(scene.path(directory));
            Ok(shell)
        };
        // Another machine would only have these files.
        fs::create_dir(scene.path("there"))?;
        for file in ["ca.pem", "worker.pem", "worker.key", "worker.token"] {
            fs::copy(scene.path("certs").join(file), scene.path("there").join(file))?;
        }
        let mut worker = scene.start("worker", &mut printed("worker", "there")?)?;
        coordinator.line(|line| line.starts_with("step 1/"))?;
        for command in ["status", "stop"] {
            let output = printed(command, "")?.output()?;
            ensure!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
        }
        ensure!((coordinator.exit_code()?, worker.exit_code()?) == (75, 75), "{}", worker.printed());
        Ok(())
    })
}

/// Git interprets the rules of both files in the same way, so git can check them.
#[test]
fn neither_an_image_nor_a_commit_holds_keys() -> Result<()> {
    let top = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    for rules in [".containerignore", ".gitignore"] {
        let folder = tempfile::tempdir()?;
        fs::copy(top.join(rules), folder.path().join(".gitignore"))?;
        let git = |args: &[&str]| Command::new("git").args(args).current_dir(folder.path()).output();
        ensure!(git(&["init", "--quiet"])?.status.success());
        for secret in ["server.key", "worker.key", "tokens", "worker.token", "operator.token", "observer.token"] {
            for directory in ["certs", "deploy/kubernetes/certs", "renewed", "deploy/mine"] {
                let path = format!("{directory}/{secret}");
                ensure!(git(&["check-ignore", "--quiet", &path])?.status.success(), "{rules} lets {path} through");
            }
        }
        ensure!(!git(&["check-ignore", "--quiet", "cli/src/commands/certs.rs"])?.status.success(), "{rules}");
    }
    Ok(())
}
