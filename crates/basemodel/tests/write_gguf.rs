//! Models of every family are written as GGUF and read back.
#![allow(clippy::unwrap_used)]

use ballast_basemodel::{Architecture, BaseModel, Family, GgufModel, GgufType, ModelSource};
use std::fs;
use std::path::Path;

const Q: &str = "model.layers.0.self_attn.q_proj.weight";

fn open(path: &Path) -> BaseModel {
    ModelSource::parse(path.to_str().unwrap(), None).unwrap().fetch().unwrap()
}

/// A copy of a small random model, with a tokenizer of three tokens.
fn variant(name: &str, directory: &Path) -> BaseModel {
    let variants = Path::new(env!("CARGO_MANIFEST_DIR")).join("../engine/tests/fixtures/variants");
    for file in fs::read_dir(variants.join(name).join("model")).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), directory.join(file.file_name())).unwrap();
    }
    let tokenizer = serde_json::json!({
        "pre_tokenizer": {"type": "ByteLevel", "add_prefix_space": false, "trim_offsets": true},
        "model": {"type": "BPE", "vocab": {"e": 0, "l": 1, "el": 2}, "merges": ["e l"]},
    });
    fs::write(directory.join("tokenizer.json"), tokenizer.to_string()).unwrap();
    open(directory)
}

/// The file, with `added` added to the first element of the second row of [`Q`].
fn written(model: &BaseModel, kind: GgufType, added: f32) -> Vec<u8> {
    let gguf = GgufModel::new(model, kind, Some("a template")).unwrap();
    let change = |name: &str, row, values: &mut [f32]| {
        if (name, row) == (Q, 1) {
            values[0] += added;
        }
    };
    gguf.beginning().into_iter().chain(gguf.tensors(&change).flat_map(Result::unwrap)).collect()
}

fn values(model: &BaseModel, name: &str) -> Vec<f32> {
    let tensor = model.tensor(name, model.tensor_form(name).unwrap().0).unwrap();
    let [rows, columns] = tensor.shape();
    let mut values = vec![0.0; rows * columns];
    values.chunks_mut(columns).enumerate().for_each(|(row, out)| tensor.decode(row, 0, out));
    values
}

#[test]
fn models_come_back_within_the_rounding_of_their_type() {
    for name in [
        "llama-biases",
        "llama-untied",
        "llama3-rope",
        "linear-rope-old-layout",
        "mistral-window",
        "olmo2",
        "qwen2",
        "qwen3",
    ] {
        let directory = tempfile::tempdir().unwrap();
        let model = variant(name, directory.path());
        for (kind, rounding) in [(GgufType::F32, 0.0), (GgufType::F16, 1.0 / 2048.0), (GgufType::Q8_0, 1.0 / 220.0)] {
            let (path, bytes) = (directory.path().join(format!("{kind:?}.gguf")), written(&model, kind, 0.5));
            fs::write(&path, &bytes).unwrap();
            let back = open(&path);
            let family = Family::named(&model.architecture().family.name.replace("mistral", "llama")).unwrap();
            assert_eq!(back.architecture(), &Architecture { family, ..model.architecture().clone() });
            assert_eq!((back.stop_ids(), back.chat_template()), (model.stop_ids(), Some("a template")));
            for tensor in model.tensor_names() {
                let mut want = values(&model, &tensor);
                if tensor == Q {
                    want[model.architecture().hidden_size] += 0.5;
                }
                let allowed = rounding * want.iter().fold(0.0, |max, x| x.abs().max(max));
                let close = values(&back, &tensor).iter().zip(want).all(|(got, want)| (got - want).abs() <= allowed);
                assert!(close, "{tensor} of {name} in {kind:?}");
            }
            assert!(written(&back, kind, 0.0) == bytes, "{name} in {kind:?} changes when it is written again");
        }
    }
}

#[test]
fn norms_of_gemma_include_their_offset() {
    let directory = tempfile::tempdir().unwrap();
    let model = variant("gemma", directory.path());
    let norm: Vec<u8> = values(&model, "model.norm.weight").iter().flat_map(|x| (x + 1.0).to_le_bytes()).collect();
    assert!(written(&model, GgufType::F16, 0.0).windows(norm.len()).any(|bytes| bytes == norm));
}
