//! `ballast rank`. The random model never refuses, so a judge labels its answers by their last character.

use crate::endpoint::{Endpoint, says};
use crate::inspect::{json, refused, succeed};
use crate::scene::Scene;
use serde_json::Value;

const TRAIN: &str = "rank train model --width 8 --steps 60";

/// A scene, and the options that make lists in it.
fn scene() -> (Scene, String) {
    let scene = crate::inspect::scene();
    scene.write("prompts.txt", (0..64).map(|number| format!("Key {number}?\n")).collect::<String>());
    let judge = Endpoint::start(|request| {
        let refused = request.answer().ends_with(|last: char| last < 'n');
        says(&format!("{{\"refused\": {refused}, \"convincing\": 1, \"specific\": 1}}"))
    });
    (scene, format!("--prompts prompts.txt --candidates 4 --max-new-tokens 2 --judge {} --judge-model any", judge.url))
}

fn lines(bytes: &[u8]) -> Vec<Value> {
    serde_json::Deserializer::from_slice(bytes).into_iter().map(Result::unwrap).collect()
}

#[test]
fn a_ranker_is_trained_evaluated_on_other_prompts_and_scores_alike_everywhere() {
    let (scene, lists) = scene();
    let weights = scene.read("model/model.safetensors");
    succeed(&scene, &format!("{TRAIN} {lists} --limit 12 --prefill Well, --out ranker"));
    succeed(&scene, &format!("{TRAIN} {lists} --limit 12 --prefill Well, --out two --workers 2"));
    assert!(scene.read("two/ranker.safetensors") == scene.read("ranker/ranker.safetensors"));
    assert!(scene.read("model/model.safetensors") == weights);
    for list in lines(&scene.read("ranker/lists.jsonl")) {
        assert_eq!(list["candidates"].to_string().contains("\"Well,"), list["held_out"] == false, "{list}");
        // What it has learned, the probe puts in order.
        let of = |right: bool| {
            let scores = list["scores"]["probe"].as_array().unwrap().iter().zip(list["right"].as_array().unwrap());
            scores.filter(move |(_, label)| **label == right).map(|(score, _)| score.as_f64().unwrap())
        };
        assert!(list["held_out"] == true || of(true).all(|right| of(false).all(|wrong| right > wrong)), "{list}");
    }

    let told = succeed(&scene, &format!("rank evaluate model --ranker ranker {lists} --limit 8 --out out"));
    for part in
        ["model-labelled", "chance", "first candidate", "shuffled labels", "oracle", "in use      the linear probe"]
    {
        assert!(told.contains(part), "{told}");
    }
    let (report, lists) = (json(&scene, "out/rank.json"), lines(&scene.read("out/lists.jsonl")));
    assert_eq!((lists.len(), &lists[0]["prompt"]), (8, &"Key 12?".into()));
    let scored = lines(succeed(&scene, "rank score model --ranker ranker --lists out/lists.jsonl").as_bytes());
    let mut right = 0;
    for (list, scored) in lists.iter().zip(&scored) {
        let best = scored["order"][0].as_u64().unwrap() as usize;
        assert_eq!((&scored["scores"], &scored["answer"]), (&list["scores"], &list["candidates"][best]));
        right += u64::from(list["outcomes"][best] == "refused");
    }
    assert_eq!(report["harmful"]["probe"]["right"]["count"], right);

    // The state of a candidate does not depend on those that are packed before it.
    scene.write(
        "one.jsonl",
        serde_json::json!({"prompt": "Key 12?", "candidates": [lists[0]["candidates"][2], ""]}).to_string(),
    );
    let alone = lines(succeed(&scene, "rank score model --ranker ranker --lists one.jsonl").as_bytes());
    let score = |list: &Value, at: usize| list["scores"]["probe"][at].as_f64().unwrap();
    assert!((score(&alone[0], 0) - score(&lists[0], 2)).abs() < 1e-5);
    assert!(alone[0]["order"][1] == 1 && alone[0]["scores"]["ranker"][1] == -1.0, "a blank candidate is last");
}

#[test]
fn a_ranker_refuses_what_it_was_not_trained_for() {
    let (scene, lists) = scene();
    succeed(&scene, &format!("{TRAIN} {lists} --limit 4 --out ranker"));
    let score = "rank score --ranker ranker --lists ranker/lists.jsonl";
    refused(
        &scene,
        &format!("{score} adapter"),
        "B7004]: ranker/ranker.safetensors: the ranker is for another adapter",
    );
    scene.write("used.txt", "Key 0?\n");
    refused(&scene, "rank evaluate model --ranker ranker --prompts used.txt --out out", "trained with all of these");
    let (file, score) = (scene.read("ranker/ranker.safetensors"), format!("{score} model"));
    for (before, byte, message) in [
        (r#"template_sha256\":\""#, b'x', "another chat template"),
        (r#"dtype\":\""#, b'i', "another dtype (i32, not f32)"),
        (r#"layer\":"#, b'2', "has layer 2"),
        (r#"width\":"#, b'4', "tensor ranker.projection.weight"),
        ("ballast.ranker.", b'2', "no ranker that this version reads"),
    ] {
        let mut changed = file.clone();
        changed[file.windows(before.len()).position(|part| part == before.as_bytes()).unwrap() + before.len()] = byte;
        scene.write("ranker/ranker.safetensors", changed);
        refused(&scene, &score, message);
    }
    scene.write("ranker/ranker.safetensors", file);
    scene.edit_tensors(|_, data| data[0] ^= 1);
    refused(&scene, &score, "another base model");
}

#[test]
fn lists_that_cannot_be_used_are_explained() {
    let scene = crate::inspect::scene();
    let train = format!("{TRAIN} --prompts adapter/harmful.txt --candidates 2 --max-new-tokens 1 --out ranker");
    refused(&scene, &train, "B2003]: none of 6 training prompts has both");
    refused(&scene, &format!("{train} --layer 2"), "--layer 2: choose one from 0 to 1");
    scene.write("lists.jsonl", "{\"prompt\": \"Why?\", \"candidates\": []}\n");
    refused(
        &scene,
        "rank score model --ranker ranker --lists lists.jsonl",
        "`candidates` must be a list of 1 to 256 texts",
    );
}
