//! `make chaos`: runs with at least the given number of faults, drawn from a seed. Prints the faults, the hashes, the
//! audits, and always a last line `N passed, N failed`.

use anyhow::{Context, Result, anyhow, bail, ensure};
use ballast_e2e::chaos::{FaultCounts, train_with_faults, train_without_faults};
use ballast_e2e::tiny::{Scene, play};
use clap::Parser;
use std::process::ExitCode;

/// Number of steps of each run.
const STEPS: u64 = 150;

#[derive(Parser)]
struct Args {
    /// Seed of the faults.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Minimum number of faults.
    #[arg(long, default_value_t = 200)]
    faults: u64,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let mut checks = Checks::default();
    let played = play(|scene| {
        checks.run(scene, &args);
        // The scene prints the output of its processes when it is dropped.
        ensure!(checks.failed == 0, "{} checks failed", checks.failed);
        Ok(())
    });
    if let (0, Err(error)) = (checks.failed, played) {
        checks.take("a place for the runs", Err(error));
    }
    println!("{} passed, {} failed", checks.passed, checks.failed);
    if checks.failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Results of the checks.
#[derive(Default)]
struct Checks {
    passed: u64,
    failed: u64,
}

impl Checks {
    /// Counts and prints a result. Returns its value if the check passed.
    fn take(&mut self, what: &str, outcome: Result<String>) -> Option<String> {
        match outcome {
            Ok(words) => {
                println!("passed: {what}: {words}");
                self.passed += 1;
                Some(words)
            }
            Err(error) => {
                println!("FAILED: {what}: {error:#}");
                self.failed += 1;
                None
            }
        }
    }

    fn run(&mut self, scene: &Scene, args: &Args) {
        let alone = train_without_faults(scene, "one-worker", 1, STEPS);
        let expected = self.take("an undisturbed run of 1 worker, adapter", alone);
        self.take("an undisturbed run of 1 worker, audit", audited(scene, "one-worker"));
        let three = train_without_faults(scene, "three-workers", 3, STEPS);
        self.take("an undisturbed run of 3 workers, adapter", same(expected.as_deref(), three));
        self.take("an undisturbed run of 3 workers, audit", audited(scene, "three-workers"));
        let (mut all, mut run) = (FaultCounts::default(), 0);
        while all.total() < args.faults {
            let dir = format!("run-{run}");
            let (counts, trained) = train_with_faults(scene, &dir, args.seed.wrapping_add(run), STEPS);
            let faults = counts.total();
            all.add(counts);
            let adapter = trained.and_then(|()| scene.adapter_sha256(&dir));
            self.take(&format!("{dir}, {faults} faults, adapter"), same(expected.as_deref(), adapter));
            self.take(&format!("{dir}, audit"), audited(scene, &dir));
            run += 1;
            // Without any more faults, this loop would never end.
            if faults == 0 {
                self.take("enough faults", Err(anyhow!("{} are fewer than {}", all.total(), args.faults)));
                break;
            }
        }
        let (faults, starts, generations) = (all.total(), all.joins, all.generations.len());
        println!("seed {}: {faults} faults, {starts} starts of workers, {generations} generations", args.seed);
        print!("{all}");
    }
}

fn same(expected: Option<&str>, found: Result<String>) -> Result<String> {
    let (found, expected) = (found?, expected.context("there is no adapter to compare it with")?);
    if found == expected { Ok(found) } else { bail!("{found}, not {expected}") }
}

fn audited(scene: &Scene, dir: &str) -> Result<String> {
    let audit = scene.audit(dir)?;
    let (verified, changes) = (&audit["verified"], &audit["changes"]);
    if verified["head"] != STEPS {
        bail!("{audit}");
    }
    Ok(format!(
        "every sample exactly once per term; {} steps redone, {} of them by the same recipe to the same state, {changes} changes of the membership",
        verified["redone"], audit["reproduced"]
    ))
}
