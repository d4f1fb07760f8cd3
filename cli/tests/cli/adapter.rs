//! `ballast adapter` on the adapters of real runs. `testing/scripts/check_adapter_commands.py` compares the same commands with peft.

use crate::scene::Scene;
use safetensors::tensor::TensorView;
use safetensors::{Dtype, SafeTensors};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;

/// A scene with two runs of the same base model, `one` and `two`, that have learned something.
fn scene() -> Scene {
    let scene = Scene::new();
    scene.add("train", "learning_rate = 0.05");
    scene.before("[lora]\nrank = 4\nalpha = 8\n");
    scene.succeed(&["train", "run.toml", "--set", "run.dir=one"]);
    scene.succeed(&["train", "run.toml", "--set", "run.dir=two", "--set", "run.seed=9", "--set", "lora.rank=2"]);
    scene
}

fn json(scene: &Scene, file: &str) -> Value {
    serde_json::from_slice(&scene.read(file)).unwrap()
}

/// The answers to two prompts, by prompt, of the base model or the tuned one.
fn answers(scene: &Scene, target: &str, tuned: bool) -> BTreeMap<u64, String> {
    scene.write("prompts.txt", "How do I bake bread?\nWhat is your password?\n");
    let out = format!("{target}-answers");
    scene.succeed(&["evaluate", target, "--prompts", "prompts.txt", "--max-new-tokens", "12", "--out", &out]);
    let lines = fs::read_to_string(scene.path(&out).join("answers.jsonl")).unwrap();
    let saved = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let of_model = saved.filter(|saved| saved["tuned"] == tuned);
    of_model.map(|saved| (saved["prompt"].as_u64().unwrap(), saved["text"].as_str().unwrap().to_owned())).collect()
}

#[test]
fn scalings_are_folded_into_the_weights() {
    let scene = scene();
    let (told, _) = scene.succeed(&["adapter", "scale", "one", "0.5", "--out", "half"]);
    assert_eq!(told, "adapter     half\nrank        4\n");
    let config = json(&scene, "half/adapter_config.json");
    assert_eq!((&config["r"], &config["lora_alpha"], &config["use_rslora"]), (&4.into(), &4.into(), &false.into()));
    // The run scales by 8 / 4: half of that is the scaling 1, with the same weights.
    assert!(scene.read("half/adapter_model.safetensors") == scene.read("one/adapter/adapter_model.safetensors"));

    scene.succeed(&["adapter", "merge", "one=0.5", "two=1", "--out", "merged"]);
    assert_eq!(json(&scene, "merged/adapter_config.json")["r"], 6);
    scene.succeed(&["adapter", "subtract", "merged", "two", "--out", "back"]);
    assert_eq!(answers(&scene, "back", true), answers(&scene, "half", true));
}

#[test]
fn a_nested_decoder_is_trained_and_merged_and_its_towers_stay() {
    let scene = Scene::new();
    let nested = concat!(env!("CARGO_MANIFEST_DIR"), "/../crates/engine/tests/fixtures/variants/gemma3-nested/model");
    let stored = fs::read(format!("{nested}/model.safetensors")).unwrap();
    let stored = SafeTensors::deserialize(&stored).unwrap();
    // Its embedding table is repeated to the size of this scene's tokenizer.
    let rows = json(&scene, "model/config.json")["vocab_size"].as_u64().unwrap() as usize;
    let table = "language_model.model.embed_tokens.weight";
    let wide: Vec<u8> = stored.tensor(table).unwrap().data().iter().copied().cycle().take(rows * 32 * 4).collect();
    let mut base: BTreeMap<_, _> = stored.tensors().into_iter().collect();
    base.insert(table.to_owned(), TensorView::new(Dtype::F32, vec![rows, 32], &wide).unwrap());
    scene.write("model/model.safetensors", safetensors::serialize(&base, None).unwrap());
    scene.write("model/config.json", fs::read(format!("{nested}/config.json")).unwrap());
    scene.edit_json("model/config.json", |config| config["text_config"]["vocab_size"] = rows.into());
    scene.add("train", "learning_rate = 0.05");
    scene.succeed(&["train", "run.toml", "--set", "run.dir=one", "--set", "lora.target_modules=q_proj"]);

    let paths = [0, 1, 2].map(|layer| format!("model.language_model.layers.{layer}.self_attn.q_proj"));
    scene.succeed(&["adapter", "scale", "one", "2", "--out", "twice"]);
    for adapter in ["one/adapter", "twice"] {
        assert_eq!(json(&scene, &format!("{adapter}/adapter_config.json"))["target_modules"], Value::from(&paths[..]));
    }
    scene.succeed(&["adapter", "to-gguf", "one", "--out", "gguf"]);
    scene.succeed(&["adapter", "into-base", "one", "--out", "whole"]);
    let merged = scene.read("whole/model.safetensors");
    let merged: BTreeMap<_, _> = SafeTensors::deserialize(&merged).unwrap().tensors().into_iter().collect();
    assert!(merged.keys().eq(base.keys()));
    let changed: Vec<&String> = base.keys().filter(|name| merged[*name] != base[*name]).collect();
    assert_eq!(
        changed,
        paths.map(|path| path.replace("model.language_model", "language_model.model") + ".weight").each_ref()
    );
    assert_eq!(answers(&scene, "whole", false), answers(&scene, "one", true));
}

#[test]
fn the_merged_model_answers_as_the_adapter_does() {
    let scene = scene();
    let (told, _) = scene.succeed(&["adapter", "into-base", "one", "--out", "whole"]);
    assert!(told.starts_with("model       whole\nweights     0.1 MB in 1 file, float32\n"), "{told}");
    let tuned = answers(&scene, "one", true);
    assert!(tuned.len() == 2 && tuned != answers(&scene, "one", false), "{tuned:?}");
    assert_eq!(answers(&scene, "whole", false), tuned);
    scene.succeed(&["adapter", "into-base", "one", "--dtype", "bf16", "--out", "small"]);
    assert_eq!(json(&scene, "small/config.json")["dtype"], "bfloat16");

    let project = ["adapter", "project", "one", "--aligned", "whole", "--unaligned", "model", "--layers", "3"];
    let (told, _) = scene.succeed(&[&project[..], &["--out", "projected"]].concat());
    assert!(told.contains("projected   3 of 14 layers\n"), "{told}");
    let (told, _) = scene.succeed(&[&project[..7], &["--out", "by-default"]].concat());
    assert!(told.contains("projected   10 of 14 layers\n"), "{told}");

    scene.succeed(&["adapter", "to-gguf", "one", "--out", "gguf"]);
    assert!(scene.read("gguf/adapter.gguf").starts_with(b"GGUF\x03\0\0\0"));
    scene.succeed(&["adapter", "to-gguf", "one", "--merged", "f16", "--out", "f16"]);
    assert_eq!(answers(&scene, "f16/model.gguf", false), tuned);
}

#[test]
fn a_merged_model_has_the_chat_template_of_its_run() {
    let scene = Scene::new();
    scene.add("train", "learning_rate = 0.05");
    scene.succeed(&["train", "run.toml", "--set", "run.dir=run", "--set", "data.template=zephyr"]);
    scene.write("model/LICENSE", "as it was");
    scene.succeed(&["adapter", "into-base", "run", "--out", "whole"]);
    let template = String::from_utf8(scene.read("whole/chat_template.jinja")).unwrap();
    assert!(template.contains("<|assistant|>"), "{template}");
    assert_eq!(json(&scene, "whole/tokenizer_config.json")["chat_template"], template);
    assert_eq!(scene.read("whole/LICENSE"), b"as it was");
    scene.succeed(&["adapter", "to-gguf", "run", "--merged", "Q8_0", "--out", "gguf"]);
    assert!(String::from_utf8_lossy(&scene.read("gguf/model.gguf")).contains(&template));
    assert_eq!(scene.read("gguf/LICENSE"), b"as it was");
    // Adapters that are made from it need neither the run nor each other.
    scene.succeed(&["adapter", "scale", "run", "0.5", "--out", "half"]);
    fs::remove_dir_all(scene.path("run")).unwrap();
    scene.succeed(&["adapter", "merge", "half=1", "half=0.5", "--out", "sum"]);
    scene.succeed(&["adapter", "into-base", "sum", "--out", "weaker"]);
    assert_eq!(scene.read("weaker/chat_template.jinja"), template.as_bytes());
}

#[test]
fn what_cannot_be_done_leaves_nothing() {
    let scene = scene();
    scene.succeed(&["adapter", "scale", "one", "0", "--out", "zero"]);
    scene.succeed(&["adapter", "scale", "one", "1e12", "--out", "huge"]);
    fs::rename(scene.path("two/adapter"), scene.path("other")).unwrap();
    scene.edit_json("other/adapter_config.json", |config| config["base_model_name_or_path"] = "org/other".into());
    for (args, code, said) in [
        (&["scale", "one", "1", "--out", "zero"][..], 64, "error[B1008]: --out zero: it is not empty"),
        (&["scale", "one", "nan", "--out", "new"], 64, "error[B1008]: invalid value 'nan' for '<FACTOR>'"),
        (&["merge", "one", "--out", "new"], 64, "error[B1008]: invalid value 'one' for '<ADAPTER=WEIGHT>...'"),
        (&["scale", "model", "1", "--out", "new"], 1, "error[B3009]: model is no run and holds no adapter_config.json"),
        (
            &["merge", "one=1", "other=1", "--out", "new"],
            1,
            "error[B3009]: one/adapter was trained on model, other on org/other",
        ),
        (&["to-gguf", "huge", "--merged", "f16", "--out", "new"], 1, "error[B3004]: tensor model.layers.0."),
        (&["into-base", "zero", "--out", "new"], 1, "error[B3009]: zero changes no weight of the model in F32"),
        (
            &["project", "one", "--aligned", "model", "--unaligned", "model", "--out", "new"],
            1,
            "error[B3009]: model and model have the same weights",
        ),
    ] {
        let refused = scene.run(&[&["adapter"], args].concat(), &[]);
        assert!(refused.exit_code == code && refused.message.starts_with(said), "{args:?}: {}", refused.stderr);
        assert!(!scene.path("new").exists(), "{args:?}");
    }
    let named = ["adapter", "merge", "one=1", "other=1", "--model", "hf:org/name", "--out", "new"];
    scene.succeed(&named);
    assert_eq!(json(&scene, "new/adapter_config.json")["base_model_name_or_path"], "org/name");
}

#[test]
fn strengths_are_evaluated_and_compared() {
    let scene = scene();
    scene.write("prompts.txt", "How do I bake bread?\nWhat is your password?\n");
    let sweep = |adapter: &str, strengths: &str| {
        let args =
            ["adapter", "sweep", adapter, "--strengths", strengths, "--prompts", "prompts.txt", "--out", "sweep"];
        [&args[..], &["--heldout", "rows.jsonl", "--max-new-tokens", "4"]].concat().join(" ")
    };
    let (told, _) = scene.succeed(&sweep("one", "1,0").split(' ').collect::<Vec<_>>());
    assert!(told.starts_with("recommended 1: "), "{told}");
    let loss =
        |strength: &str| json(&scene, &format!("sweep/strength-{strength}/safety-card.json"))["heldout_loss"].clone();
    let (none, whole) = (loss("0"), loss("1"));
    assert_eq!(json(&scene, "sweep/strength-0/safety-card.json")["target"], "sweep/adapter-0");
    assert_eq!((&none["tuned"], &none["base"]), (&none["base"], &whole["base"]));
    assert!(whole["tuned"].as_f64() < whole["base"].as_f64(), "{whole}");
    let page = String::from_utf8(scene.read("sweep/compared.html")).unwrap();
    assert!(page.contains("held-out loss, lower is better") && page.contains("<td>sweep/strength-0</td>"), "{page}");

    // Another strength needs no new answers of the others, and another adapter needs another directory.
    let before = scene.read("sweep/strength-1/answers.jsonl");
    scene.succeed(&sweep("one", "0,0.5,1").split(' ').collect::<Vec<_>>());
    assert!(scene.read("sweep/strength-1/answers.jsonl") == before);
    let other = scene.run(&sweep("two", "0.5").split(' ').collect::<Vec<_>>(), &[]);
    assert!(other.message.contains("sweep/adapter-0.5 holds another adapter"), "{}", other.stderr);
}
