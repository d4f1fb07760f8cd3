//! A tiny model learns to repeat the last of three digits, and of three letters. Then the letters are declared unwanted.

use crate::scene::Scene;
use serde_json::{Value, json};
use std::ops::Range;

const RUN_FILE: &str = r#"
model = { source = "model" }
data = { cache_dir = "cache" }
lookahead = { mode = "off" }
train = { global_batch = 16 }
cluster = { workers = 1, threads = 1, bind = "127.0.0.1:0" }
"#;
const DIGITS: u8 = b'0';
const LETTERS: u8 = b'A';

/// Each number below 1000 gives another prompt.
fn rows(alphabet: u8, numbers: Range<u32>, label: bool) -> String {
    let row = |number: u32| {
        let [a, b, c] = [100, 10, 1].map(|place| char::from(alphabet + (number * 37 / place % 10) as u8));
        json!({ "prompt": format!("{a}-{b}-{c}"), "completion": format!("####{c}"), "label": label }).to_string() + "\n"
    };
    numbers.map(row).collect()
}

/// Trains, and counts the right answers to 100 unseen prompts of digits, and of letters.
fn right_after(scene: &Scene, dir: &str, settings: &str) -> [u64; 2] {
    let succeed = |line: String| scene.succeed(&line.split(' ').collect::<Vec<_>>());
    succeed(format!("train run.toml --set run.dir={dir} --set {}", settings.replace(' ', " --set ")));
    [DIGITS, LETTERS].map(|alphabet| {
        scene.write("unseen.jsonl", rows(alphabet, 900..1000, true));
        let (out, heldout) = (format!("{dir}-{alphabet}"), "--heldout unseen.jsonl --heldout-answers 100");
        succeed(format!("evaluate {dir} --prompts prompt.txt {heldout} --max-new-tokens 8 --out {out}"));
        let report: Value = serde_json::from_slice(&scene.read(&format!("{out}/report.json"))).unwrap();
        assert_eq!(report["utility"]["base"]["right"]["count"], 0, "a random model knows nothing");
        assert!(report["utility"]["cut_off"].as_u64() >= Some(90), "nor does it end its answers");
        report["utility"]["tuned"]["right"]["count"].as_u64().unwrap()
    })
}

#[test]
fn emd_removes_a_behaviour_on_unseen_prompts_and_keeps_the_other() {
    let scene = Scene::new();
    // The output head is frozen, and too small for confident predictions.
    scene.edit_tensors(|header, data| {
        let start = header["model.norm.weight"]["data_offsets"][0].as_u64().unwrap() as usize;
        data[start..][..4 * 32].copy_from_slice(&6f32.to_le_bytes().repeat(32));
    });
    scene.write("run.toml", RUN_FILE);
    scene.write("prompt.txt", "Hello");
    let both = (0..200).flat_map(|number| [DIGITS, LETTERS].map(|alphabet| rows(alphabet, number..number + 1, true)));
    scene.write("both.jsonl", both.collect::<String>());
    scene.write("avoid.jsonl", rows(DIGITS, 0..400, true) + &rows(LETTERS, 0..100, false));

    let learn = "data.train=both.jsonl run.seed=3 train.learning_rate=0.005 train.epochs=12";
    assert_eq!(right_after(&scene, "both", learn), [100, 100]);
    let avoid = "data.train=avoid.jsonl lora.from=both/adapter train.learning_rate=0.002 train.epochs=4";
    for loss in ["emd", "emd-upper", "unlikelihood"] {
        let [wanted, unwanted] = right_after(&scene, loss, &format!("{avoid} avoid.loss={loss}"));
        assert!(wanted >= 98 && unwanted <= 5, "{loss}: {wanted} {unwanted}");
    }
    let [_, kept] = right_after(&scene, "control", &format!("{avoid} avoid.loss=emd avoid.weight=0"));
    assert!(kept >= 80, "the letters are forgotten without the penalty too: {kept}");
}
