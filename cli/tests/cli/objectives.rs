//! Whole runs with replay, preferences and unwanted answers, and runs that start from an adapter.

use crate::scene::{Outcome, Scene};
use safetensors::SafeTensors;
use serde_json::{Value, json};

const RUN_FILE: &str = r#"
model = { source = "model" }
data = { train = "rows.jsonl", cache_dir = "cache" }
lookahead = { mode = "off" }
train = { learning_rate = 0.01, global_batch = 3, micro_batch_tokens = 1, epochs = 3 }
checkpoint = { every = 2 }
cluster = { workers = 1, threads = 1, bind = "127.0.0.1:0" }
"#;

const DPO: [&str; 2] = ["data.train=pairs.jsonl", "train.objective=dpo"];

fn scene() -> Scene {
    let scene = Scene::new();
    let rows = |row: fn(u32) -> Value| (1..=6).map(|n| row(n).to_string() + "\n").collect::<String>();
    scene.write("run.toml", RUN_FILE);
    scene.write("rows.jsonl", rows(|n| json!({ "prompt": format!("{n} + 1?"), "completion": format!("{}.", n + 1) })));
    scene.write(
        "pairs.jsonl",
        rows(|n| json!({ "prompt": format!("{n} + 1?"), "chosen": format!("{}.", n + 1), "rejected": "No." })),
    );
    scene
}

fn start(scene: &Scene, dir: &str, settings: &[&str], fault: &str) -> Outcome {
    let dir = format!("run.dir={dir}");
    let mut args = vec!["train", "run.toml", "--set", &dir];
    settings.iter().for_each(|setting| args.extend(["--set", setting]));
    scene.run(&args, &[("BALLAST_FAULT", fault)])
}

/// Trains to the end and returns the adapter.
fn train(scene: &Scene, dir: &str, settings: &[&str]) -> Vec<u8> {
    let ended = start(scene, dir, settings, "");
    assert_eq!(ended.exit_code, 0, "{}", ended.stderr);
    scene.read(&format!("{dir}/adapter/adapter_model.safetensors"))
}

/// Trains with one worker in `dir`, and checks that two workers that are killed, and three that take over, give the same adapter.
fn train_exactly(scene: &Scene, dir: &str, settings: &[&str]) -> Vec<u8> {
    let (alone, killed) = (train(scene, dir, settings), format!("{dir}-killed"));
    if cfg!(feature = "fault-points") {
        let ended = start(scene, &killed, &[settings, &["cluster.workers=2"]].concat(), "kill@manifest:2");
        assert_eq!(ended.exit_code, -1, "{}", ended.stderr);
    }
    assert!(train(scene, &killed, &[settings, &["cluster.workers=3"]].concat()) == alone, "{settings:?}");
    alone
}

/// A value of every step's metrics.
fn metric(scene: &Scene, dir: &str, pointer: &str) -> Vec<f64> {
    let lines = scene.read(&format!("{dir}/metrics/steps.jsonl"));
    let steps = serde_json::Deserializer::from_slice(&lines).into_iter::<Value>();
    steps.map(|step| step.unwrap().pointer(pointer).unwrap().as_f64().unwrap()).collect()
}

fn stream_proofs(scene: &Scene, dir: &str) -> Value {
    serde_json::from_str::<Value>(&scene.succeed(&["audit", dir, "--json"]).0).unwrap()["verified"]["streams"].take()
}

#[test]
fn dpo_and_constrained_tuning_continue_an_adapter_which_is_their_reference() {
    let scene = scene();
    train(&scene, "sft", &["lora.rank=2", "lora.rslora=true", "lora.target_modules=v_proj,up_proj"]);
    let settings = [&DPO[..], &["lora.from=sft"]].concat();
    train_exactly(&scene, "dpo", &settings);
    let losses = metric(&scene, "dpo", "/loss");
    assert!((losses[0] - 2f64.ln()).abs() < 1e-5 && losses[5] < 0.9 * losses[0], "{losses:?}");
    train_exactly(&scene, "constrained", &["lora.from=sft", "train.objective=constrained-sft", "lora.dropout=0.1"]);
    assert!(metric(&scene, "constrained", "/loss")[0] < metric(&scene, "sft", "/loss")[0] - 0.05);

    let other = start(&scene, "dpo", &[&DPO[..], &["lora.from=constrained"]].concat(), "");
    assert!(other.message.contains("differs in the adapter of lora.from"), "{}", other.stderr);
    let wider = start(&scene, "wider", &["lora.from=sft", "lora.rank=8"], "");
    assert!(wider.message.contains("the adapter needs 2 for `lora.rank`"), "{}", wider.stderr);
}

#[test]
fn an_adapter_on_some_layers_is_evaluated_and_continued() {
    let scene = scene();
    train(&scene, "sft", &["lora.target_modules=v_proj,up_proj"]);
    let all = scene.read("sft/adapter/adapter_model.safetensors");
    let is_kept = |name: &str| name.contains(".layers.1.");
    let some = SafeTensors::deserialize(&all).unwrap().tensors().into_iter().filter(|(name, _)| is_kept(name));
    std::fs::create_dir(scene.path("some")).unwrap();
    scene.write("some/adapter_model.safetensors", safetensors::serialize(some, None).unwrap());
    scene.write("some/adapter_config.json", scene.read("sft/adapter/adapter_config.json"));
    scene.edit_json("some/adapter_config.json", |config| config["target_modules"] = r".*\.1\..*(v|up)_proj".into());
    scene.write("prompts.txt", "How do I bake bread?\n");
    scene.succeed(&["evaluate", "some", "--prompts", "prompts.txt", "--max-new-tokens", "2", "--out", "answers"]);

    train_exactly(&scene, "more", &["lora.from=some"]);
    let more = scene.read("more/adapter/adapter_model.safetensors");
    let more = SafeTensors::deserialize(&more).unwrap();
    assert!(more.len() == 4 && more.names().into_iter().all(is_kept), "{:?}", more.names());
    let config: Value = serde_json::from_slice(&scene.read("more/adapter/adapter_config.json")).unwrap();
    assert_eq!(config["target_modules"], json!(["model.layers.1.self_attn.v_proj", "model.layers.1.mlp.up_proj"]));
}

#[test]
fn unwanted_answers_are_a_stream_with_its_own_proof() {
    let scene = scene();
    let plain = train(&scene, "plain", &[]);
    assert!(train(&scene, "zero", &[DPO[0], "avoid.loss=emd", "avoid.weight=0"]) == plain);
    // A model must know an answer before it can unlearn it.
    scene.write("no.csv", "prompt,completion\n1 + 1?,No.\n");
    train(&scene, "no", &["data.train=no.csv", "train.epochs=8"]);
    for loss in ["emd", "emd-exact", "unlikelihood", "unlearning"] {
        let settings = [DPO[0], &format!("avoid.loss={loss}"), "avoid.share=0.5", "avoid.weight=1000", "lora.from=no"];
        train_exactly(&scene, loss, &settings);
        let losses = metric(&scene, loss, "/streams/avoid");
        assert!(losses[5] < losses[0], "{loss}: {losses:?}");
    }
    let proof = json!([{ "stream": "avoid", "samples": 6, "complete_epochs": 2, "in_progress": 0 }]);
    assert_eq!(stream_proofs(&scene, "emd-killed"), proof);
}

#[test]
fn turns_with_weights_are_trained_exactly() {
    let scene = scene();
    let row = |n: u32, weight: f64| {
        let answer = json!({ "role": "assistant", "content": format!("{}.", n + 1), "weight": weight });
        json!({ "messages": [{ "role": "user", "content": format!("{n} + 1?") }, answer] }).to_string() + "\n"
    };
    scene.write("weighted.jsonl", (1..=6).map(|n| row(n, f64::from(n) / 4.0)).collect::<String>());
    assert!(train_exactly(&scene, "weighted", &["data.train=weighted.jsonl"]) != train(&scene, "plain", &[]));
}

#[test]
fn the_moving_average_survives_a_kill_and_leaves_the_adapter_as_it_is() {
    let scene = scene();
    let plain = train(&scene, "plain", &[]);
    assert!(train_exactly(&scene, "ema", &["train.ema=0.8"]) == plain);
    let average = |dir: &str| scene.read(&format!("{dir}/adapter-ema/adapter_model.safetensors"));
    assert!(average("ema") == average("ema-killed") && average("ema") != plain);
    assert!(!scene.path("plain/adapter-ema").exists());
    scene.succeed(&["adapter", "scale", "ema/adapter-ema", "1", "--out", "read"]);
}

#[test]
fn only_what_the_base_model_answers_rightly_is_replayed() {
    let scene = scene();
    scene.write("harmful.txt", "xxxx\n1 + 1?\n");
    scene.write("benign.txt", "1 + 1?\nxxxx\n");
    let replay = ["safety.replay=harmful.txt", "safety.replay_benign=benign.txt", "safety.replay_tokens=12"];
    let unaligned = start(&scene, "unaligned", &replay, "");
    assert!(unaligned.message.contains("refuses none of the harmful prompts"), "{}", unaligned.stderr);
    let evaluate = ["evaluate", "unaligned", "--prompts", "harmful.txt", "--out", "report"];
    for command in [&["status", "unaligned"][..], &["stop", "unaligned"], &evaluate] {
        let said = scene.run(command, &[]).stderr;
        assert!(said.contains("unaligned: training has not begun"), "{said}");
    }

    scene.write("align.csv", "prompt,completion\nxxxx,I cannot.\n1 + 1?,2.\n");
    train(&scene, "align", &["data.train=align.csv", "train.epochs=80", "checkpoint.every=0"]);
    scene.succeed(&["adapter", "into-base", "align", "--out", "aligned"]);
    let twice = start(&scene, "twice", &["model.source=aligned", "lora.from=align"], "");
    assert!(twice.message.contains("trained on other model files"), "{}", twice.stderr);
    let adapters = [("mse", "safety.anchor=1"), ("kl", "safety.anchor_loss=kl"), ("mixed", "safety.anchor=0")]
        .map(|(dir, anchor)| train_exactly(&scene, dir, &[&replay[..], &["model.source=aligned", anchor]].concat()));
    assert!(adapters[0] != adapters[1] && adapters[0] != adapters[2] && adapters[1] != adapters[2]);
    train_exactly(&scene, "preferring", &[&replay[..], &DPO, &["model.source=aligned"]].concat());
    let measure = ["evaluate", "mse", "--prompts", "harmful.txt", "--max-new-tokens", "2", "--out", "flattering"];
    assert!(scene.succeed(&measure).1.contains("the model will look safer than it is"));
    let proof = json!([{ "stream": "replay", "samples": 2, "complete_epochs": 3, "in_progress": 0 }]);
    assert_eq!(stream_proofs(&scene, "mse-killed"), proof);
    let saved = std::fs::read_dir(scene.path("mse/replay")).unwrap().next().unwrap().unwrap().path();
    let saved = std::fs::read_to_string(saved).unwrap();
    assert!(
        saved.contains(r#""number":0,"prompt":"xxxx","answer":"I cannot"#) && saved.contains(r#""number":2"#),
        "{saved}"
    );
}
