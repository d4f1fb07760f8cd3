//! Run files and run directories.

use crate::{play_in_copy, read_json, releases};
use anyhow::{Result, ensure};
use ballast_e2e::process::{binary, build};
use ballast_e2e::tiny::Scene;
use serde::Deserialize;
use serde_json::{Value, json};
use std::fs;

/// A run of a release.
#[derive(Deserialize)]
struct Trained {
    name: String,
    settings: Vec<String>,
    adapter_sha256: String,
}

impl Trained {
    /// Repeats the run and returns the adapter's SHA-256.
    fn again(&self, scene: &Scene, dir: &str) -> Result<String> {
        let settings: Vec<&str> = self.settings.iter().map(String::as_str).chain(["train.isa=portable"]).collect();
        scene.train(dir, &settings)
    }
}

/// The run that a release stopped in the middle.
#[derive(Deserialize)]
struct Stopped {
    run_file: Option<String>,
    /// Empty if the ledger does not name it.
    #[serde(default)]
    build: String,
    #[serde(flatten)]
    finished: Trained,
}

/// If this fails, existing runs cannot be continued with this build.
#[test]
fn run_files_give_the_adapters_that_they_gave() -> Result<()> {
    releases().iter().try_for_each(|release| {
        play_in_copy(release, "tiny.toml", |scene| {
            let mut different = Vec::new();
            for (number, trained) in read_json::<Vec<Trained>>(&release.join("hashes.json")).iter().enumerate() {
                let found = trained.again(scene, &number.to_string())?;
                if found != trained.adapter_sha256 {
                    different.push(format!("{}: {found}, not {}", trained.name, trained.adapter_sha256));
                }
            }
            ensure!(different.is_empty(), "{different:#?}");
            Ok(())
        })
    })
}

fn play_stopped(test: impl Fn(&Scene, &Stopped) -> Result<()>) -> Result<()> {
    releases().iter().try_for_each(|release| {
        let stopped: Stopped = read_json(&release.join("goes-on.json"));
        play_in_copy(release, stopped.run_file.as_deref().unwrap_or("tiny.toml"), |scene| test(scene, &stopped))
    })
}

#[test]
fn a_run_directory_resumes_where_it_stopped() -> Result<()> {
    play_stopped(|scene, stopped| {
        stopped.finished.again(scene, "run")?;
        scene.check_run("run", &stopped.finished.adapter_sha256)?;
        let audit = scene.audit("run")?;
        ensure!(audit["verified"]["redone"] == 0, "{audit}");
        Ok(())
    })
}

#[test]
fn a_run_directory_goes_on_and_is_proven() -> Result<()> {
    play_stopped(|scene, stopped| {
        let before = scene.audit("run")?;
        let head = before["verified"]["head"].as_u64().unwrap_or_default();
        ensure!(before["builds"] == json!([{"build": stopped.build, "first_step": 1, "last_step": head}]), "{before}");

        // Simulates a crash: steps were committed after the newest checkpoint.
        let mut checkpoints = scene.checkpoints("run")?;
        fs::remove_dir_all(scene.path("run/checkpoints").join(checkpoints.pop().unwrap_or_default()))?;
        let state = scene.path("run/checkpoints").join(checkpoints.pop().unwrap_or_default()).join("state.json");
        let kept = read_json::<Value>(&state)["step"].as_u64().unwrap_or_default();
        let (found, wanted) = (stopped.finished.again(scene, "run")?, &stopped.finished.adapter_sha256);
        ensure!(found == *wanted, "{found}, not {wanted}");

        let after = scene.audit("run")?;
        let builds = json!([
            {"build": stopped.build, "first_step": 1, "last_step": kept},
            {"build": build(&binary()?)?, "first_step": kept + 1, "last_step": after["verified"]["head"]},
        ]);
        ensure!(after["builds"] == builds, "{after}");
        let redone = head - kept;
        ensure!(redone > 0 && after["verified"]["redone"] == redone, "{after}");
        ensure!(after["redone_by_another_build"] == redone, "{after}");
        let record: Value = read_json(&scene.path("run/run.json"));
        ensure!(record["build"] == builds[1]["build"] && record["earlier_numerics"][0]["backend"] == "cpu", "{record}");
        Ok(())
    })
}
