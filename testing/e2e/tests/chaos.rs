//! Processes fail at random: the adapter stays the same, and every sample is trained once.

use anyhow::{Result, ensure};
use ballast_e2e::chaos::{train_with_faults, train_without_faults};
use ballast_e2e::tiny::play;
use std::process::Command;

/// `make chaos` runs more of these.
#[test]
fn a_disturbed_run_leads_to_the_same_adapter() -> Result<()> {
    let seed = match std::env::var("BALLAST_TEST_SEED") {
        Ok(seed) => seed.parse()?,
        Err(_) => 1,
    };
    println!("BALLAST_TEST_SEED={seed}");
    play(|scene| {
        let steps = 60;
        let expected = train_without_faults(scene, "undisturbed", 1, steps)?;
        let (counts, trained) = train_with_faults(scene, "disturbed", seed, steps);
        println!("{counts}");
        trained?;
        ensure!(scene.adapter_sha256("disturbed")? == expected, "another adapter, after\n{counts}");
        let audit = scene.audit("disturbed")?;
        ensure!(audit["verified"]["head"] == steps, "{audit}");
        ensure!(counts.total() >= 5, "too little happened:\n{counts}");
        Ok(())
    })
}

/// Whoever checks the runs reads the last line, so it is always printed.
#[test]
fn what_fails_is_counted_and_the_last_line_says_so() -> Result<()> {
    let mut chaos = Command::new(env!("CARGO_BIN_EXE_chaos"));
    let output = chaos.args(["--faults", "1"]).env("BALLAST_E2E_BINARY", "false").output()?;
    let printed = String::from_utf8(output.stdout)?;
    ensure!(printed.lines().last() == Some("0 passed, 7 failed"), "{printed}");
    ensure!(output.status.code() == Some(1), "{:?}", output.status);
    Ok(())
}
