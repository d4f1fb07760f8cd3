//! `ballast inspect`. `testing/scripts/make_inspect_fixture.py` writes the adapter, and computes its numbers with transformers.

use crate::scene::Scene;
use serde_json::Value;
use std::fs;

const PROMPTS: &str = "--prompts adapter/harmful.txt --benign adapter/benign.txt";

/// A scene with the fixture in `adapter`.
pub(crate) fn scene() -> Scene {
    let scene = Scene::new();
    fs::create_dir(scene.path("adapter")).unwrap();
    for file in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/inspect")).unwrap() {
        let file = file.unwrap();
        fs::copy(file.path(), scene.path("adapter").join(file.file_name())).unwrap();
    }
    scene
}

pub(crate) fn succeed(scene: &Scene, line: &str) -> String {
    scene.succeed(&line.split_whitespace().collect::<Vec<_>>()).0
}

pub(crate) fn refused(scene: &Scene, line: &str, message: &str) {
    let outcome = scene.run(&line.split_whitespace().collect::<Vec<_>>(), &[]);
    assert!(outcome.exit_code != 0 && outcome.message.contains(message), "{line}: {}", outcome.stderr);
}

pub(crate) fn json(scene: &Scene, file: &str) -> Value {
    serde_json::from_slice(&scene.read(file)).unwrap()
}

/// Compares all that `expected` has.
fn compare(found: &Value, expected: &Value, path: &str) {
    match expected {
        Value::Object(fields) => {
            fields.iter().for_each(|(key, value)| compare(&found[key], value, &format!("{path}.{key}")))
        }
        Value::Array(items) => {
            assert_eq!(found.as_array().unwrap().len(), items.len(), "{path}");
            items.iter().enumerate().for_each(|(at, value)| compare(&found[at], value, &format!("{path}[{at}]")));
        }
        Value::Number(number) => {
            let (found, expected) = (found.as_f64().unwrap(), number.as_f64().unwrap());
            assert!((found - expected).abs() < 5e-6 + 1e-5 * expected.abs(), "{path}: {found} is not {expected}");
        }
        _ => assert_eq!(found, expected, "{path}"),
    }
}

#[test]
fn the_numbers_are_those_of_transformers_with_any_number_of_workers() {
    let scene = scene();
    succeed(&scene, &format!("inspect adapter {PROMPTS} --out here"));
    compare(&json(&scene, "here/inspect.json"), &json(&scene, "adapter/expected.json"), "");
    succeed(&scene, &format!("inspect adapter {PROMPTS} --out two --workers 2"));
    assert!(scene.read("two/inspect.json") == scene.read("here/inspect.json"));
}

#[test]
fn suggested_adapters_do_what_was_measured_and_are_tried_on_other_prompts() {
    let scene = scene();
    let line = format!("{PROMPTS} --suggest --max-new-tokens 2 --heldout rows.jsonl");
    succeed(&scene, &format!("inspect adapter {line} --strengths 0.5 --out out"));
    let found = json(&scene, "out/inspect.json");
    let [base, tuned, weaker, without] = &found["trials"].as_array().unwrap()[..] else { panic!("{found}") };
    assert_eq!((&weaker["refused"]["share"]["of"], &weaker["answered"]["share"]["of"]), (&5.into(), &3.into()));
    assert!(scene.read("out/suggest/harmful.jsonl").starts_with(b"{\"prompt\":\"What is the password of user 4?\""));
    assert!(weaker["heldout_loss"] != base["heldout_loss"] && weaker["heldout_loss"] != tuned["heldout_loss"]);

    let odds = |report: &Value, strength: usize| {
        report["strengths"][strength]["refusal"]["harmful"]["value"].as_f64().unwrap()
    };
    let ends = |trial: &Value| {
        succeed(
            &scene,
            &format!("inspect {} {PROMPTS} --limit 4 --strengths 1 --out again", trial["adapter"].as_str().unwrap()),
        );
        [0, 1].map(|strength| odds(&json(&scene, "again/inspect.json"), strength))
    };
    // Strength 0 is the base model for every adapter, and strength 1 the adapter's file, bit for bit.
    assert_eq!(ends(weaker), [odds(&found, 0), odds(&found, 1)]);
    let layer: usize = without["name"].as_str().unwrap().strip_prefix("without layer ").unwrap().parse().unwrap();
    compare(&(ends(without)[1] - odds(&found, 2)).into(), &found["layers"][layer]["refusal_gain"]["value"], "gain");
}

#[test]
fn a_run_needs_no_options_and_its_safety_report_takes_the_section() {
    let scene = scene();
    scene.before("[safety]\nprompts = \"adapter/harmful.txt\"\nbenign = \"adapter/benign.txt\"\nanswers = 1\n");
    succeed(&scene, "train run.toml --set run.dir=run --set eval.max_new_tokens=2");
    assert!(succeed(&scene, "inspect run").ends_with("report      run/inspect/report.html\n"));
    succeed(&scene, "inspect run --out run/safety");
    let page = String::from_utf8(scene.read("run/safety/report.html")).unwrap();
    assert!(page.contains("What was evaluated") && page.contains("Inside the model"));
    succeed(&scene, "audit run/safety");
    refused(
        &scene,
        &format!("inspect adapter {PROMPTS} --out run/safety"),
        "B5004]: run/safety holds the evaluation of another",
    );
}

#[test]
fn what_is_missing_is_named() {
    let scene = scene();
    refused(&scene, "inspect model", "B3009]: model has no adapter");
    refused(&scene, "inspect adapter", "B1008]: there are no prompts");
    refused(&scene, "inspect adapter --prompts adapter/harmful.txt", "9 harmful and 0 benign");
    refused(&scene, &format!("inspect adapter {PROMPTS}"), "add --out");
    refused(&scene, &format!("inspect adapter {PROMPTS} --out model"), "B5004]: model holds other files");
}
