//! The disk becomes full during a run. The disk is a small tmpfs in a separate mount namespace, in which a script runs.

use anyhow::{Context, Result, bail, ensure};
use ballast_e2e::tiny::{Scene, play};
use std::fs;
use std::process::Command;

/// Trains until the disk is full, reads the status, frees space, and continues. The output of each command is written
/// next to the disk.
const SCRIPT: &str = r#"
mount -t tmpfs -o size=2m none disk || exit 69
told() { name=$1; shift; "$@" > "$name" 2>&1; echo "$?" > "$name.code"; }
told full "$@" &
until grep -q "checkpoint of step 10:" full; do sleep 0.01; [ ! -e full.code ] || exit 1; done
cat /dev/zero 2> /dev/null > disk/filler
wait
told full-status "$1" status disk/run
told full-audit "$1" audit disk/run
rm disk/filler
told again "$@"
told proof "$1" audit disk/run
mkdir here
cp -r disk/run/adapter here
"#;

/// The output of a command in the script, which must have ended with `code`.
fn told(scene: &Scene, name: &str, code: i32) -> Result<String> {
    let read = |name: &str| fs::read_to_string(scene.path(name)).with_context(|| name.to_owned());
    let (found, text) = (read(&format!("{name}.code"))?, read(name)?);
    ensure!(found.trim() == code.to_string(), "{name} ended with {found}:\n{text}");
    Ok(text)
}

#[test]
fn after_a_full_disk_status_audit_and_the_next_start_agree() -> Result<()> {
    play(|scene| {
        let settings = ["cluster.workers=1", "train.max_steps=16", "checkpoint.every=10"];
        fs::create_dir(scene.path("disk"))?;
        let train = scene.run("train", "disk/run", &settings);
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount", "sh", "-c", SCRIPT, "sh"]);
        command.arg(train.get_program()).args(train.get_args()).current_dir(scene.path(""));
        let mut script = scene.start("script", &mut command)?;
        match script.exit_code()? {
            0 => {}
            // This machine or this user does not allow the namespace; `unshare` exits with 1.
            1 | 69 if !scene.path("full").exists() => {
                eprintln!("skipped: a small disk needs a mount namespace: {}", script.printed());
                return Ok(());
            }
            code => bail!("the script ended with {code}: {}", script.printed()),
        }
        let full = told(scene, "full", 1)?;
        ensure!(full.contains("error[B5001]") && full.contains("No space left on device"), "{full}");
        let status = told(scene, "full-status", 0)?;
        ensure!(status.contains("phase       failed\n") && status.contains("No space left on device"), "{status}");
        ensure!(status.contains("continues from the checkpoint of step 10\n"), "{status}");
        ensure!(told(scene, "full-audit", 0)?.contains("\nproven: "));
        let again = told(scene, "again", 0)?;
        ensure!(again.contains(", 10 steps done"), "{again}");
        ensure!(told(scene, "proof", 0)?.contains("went back to step 10, "));
        let undisturbed = scene.train("undisturbed", &settings)?;
        ensure!(scene.adapter_sha256("here")? == undisturbed, "another adapter");
        Ok(())
    })
}
