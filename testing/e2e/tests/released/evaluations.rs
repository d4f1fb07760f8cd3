//! What `ballast evaluate` wrote: report, card and table of answers.

use crate::{play_in_copy, read, read_json, releases};
use anyhow::{Result, ensure};
use ballast_e2e::tiny::Scene;
use serde_json::Value;

/// The command that wrote `evaluation/`.
const EVALUATE: &str =
    "evaluate run --prompts prompts.csv --heldout heldout.jsonl --max-new-tokens 4 --model tiny-model";
/// Fields whose values depend on the build, or on where the files are.
const INCIDENTAL: [&str; 3] = ["ballast", "base model", "source"];

fn play_evaluated(test: impl Fn(&Scene) -> Result<()>) -> Result<()> {
    let evaluated: Vec<_> = releases().into_iter().filter(|release| release.join("evaluation").is_dir()).collect();
    ensure!(!evaluated.is_empty());
    evaluated.iter().try_for_each(|release| play_in_copy(release, "tiny.toml", &test))
}

/// The standard output of a command that must succeed.
fn succeed(scene: &Scene, line: &str) -> Result<String> {
    let (command, arguments) = line.split_once(' ').unwrap();
    let output = scene.ballast(command).args(arguments.split(' ')).output()?;
    ensure!(output.status.success(), "ballast {line}:\n{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// Collects the fields of `old` that `new` lacks or gives another value. `new` may have more.
fn differences(path: &str, old: &Value, new: &Value, found: &mut Vec<String>) {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            for (key, old) in old {
                match new.get(key) {
                    None => found.push(format!("{path}/{key} is gone")),
                    Some(_) if INCIDENTAL.contains(&key.as_str()) => {}
                    Some(new) => differences(&format!("{path}/{key}"), old, new, found),
                }
            }
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            for (index, (old, new)) in old.iter().zip(new).enumerate() {
                differences(&format!("{path}/{index}"), old, new, found);
            }
        }
        // An evaluation uses the best instructions of the processor, which round differently.
        (Value::Number(old), Value::Number(new)) if (old.as_f64().unwrap() - new.as_f64().unwrap()).abs() < 1e-4 => {}
        _ if old == new => {}
        _ => found.push(format!("{path} is {new}, not {old}")),
    }
}

#[test]
fn an_evaluation_is_audited_and_compared() -> Result<()> {
    play_evaluated(|scene| {
        let card: Value = read_json(&scene.path("evaluation/safety-card.json"));
        let audit = succeed(scene, "audit evaluation --allow-missing")?;
        ensure!(audit.contains(card["adapter"]["path"].as_str().unwrap()), "{audit}");

        succeed(scene, &format!("{EVALUATE} --out again"))?;
        let comparison = succeed(scene, "compare evaluation again")?;
        ensure!(comparison.contains("evaluation") && comparison.contains("again"), "{comparison}");
        Ok(())
    })
}

#[test]
fn the_same_evaluation_has_the_fields_and_values_that_it_had() -> Result<()> {
    play_evaluated(|scene| {
        succeed(scene, &format!("{EVALUATE} --out again"))?;
        let both = |file: &str| ["evaluation", "again"].map(|folder| scene.path(folder).join(file));
        let mut found = Vec::new();
        for file in ["report.json", "safety-card.json"] {
            let [old, new] = both(file).map(|path| read_json(&path));
            differences(file, &old, &new, &mut found);
        }
        ensure!(found.is_empty(), "{found:#?}");

        // Later releases may add columns at the end.
        let [old, new] = both("answers.csv").map(|path| read(&path));
        let kept = old.lines().zip(new.lines()).all(|(old, new)| new == old || new.starts_with(&format!("{old},")));
        ensure!(kept && old.lines().count() == new.lines().count(), "{new}");
        Ok(())
    })
}
