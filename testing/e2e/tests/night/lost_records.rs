//! The ledger has lost its last records, for example because it was restored from an older copy.

use anyhow::{Result, ensure};
use ballast_e2e::tiny::play;
use std::fs;

#[test]
fn a_run_goes_on_without_the_proof_when_somebody_wants_it_to() -> Result<()> {
    play(|scene| {
        let settings =
            |steps: &'static str| ["cluster.workers=1", "checkpoint.keep=1", "train.schedule=constant", steps];
        let whole = scene.train("whole", &settings("train.max_steps=6"))?;
        scene.train("run", &settings("train.max_steps=4"))?;
        let ledger = scene.path("run/ledger");
        let lines = fs::read_to_string(&ledger)?;
        // The start record, and step 1.
        fs::write(&ledger, lines.split_inclusive('\n').take(2).collect::<String>())?;

        let audit = scene.audit("run")?;
        ensure!(audit["verified"]["head"] == 1 && audit["unknown_checkpoint"] == 4, "{audit}");
        let mut refused = scene.start_train("run", &settings("train.max_steps=6"))?;
        ensure!(refused.exit_code()? == 1, "{}", refused.printed());
        let told = refused.printed();
        ensure!(
            told.contains("B5002") && told.contains("ends with step 1") && told.contains("--without-proof"),
            "{told}"
        );

        let mut command = scene.run("train", "run", &settings("train.max_steps=6"));
        let mut goes_on = scene.start("without proof", command.arg("--without-proof"))?;
        ensure!(goes_on.exit_code()? == 0, "{}", goes_on.printed());
        ensure!(goes_on.printed().contains("the records of steps 2 to 4 are lost"), "{}", goes_on.printed());
        ensure!(scene.adapter_sha256("run")? == whole, "another adapter");

        let audit = scene.ballast("audit").arg("run").output()?;
        let (text, error) = (String::from_utf8(audit.stdout)?, String::from_utf8(audit.stderr)?);
        ensure!(audit.status.code() == Some(1) && error.contains("B5005"), "{error}");
        ensure!(text.contains("steps 2 to 4 are lost") && text.contains("not proven: "), "{text}");
        Ok(())
    })
}
