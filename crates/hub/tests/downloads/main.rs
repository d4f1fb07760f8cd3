//! Downloads: from a local server that answers as the Hugging Face hub does, and where it can be reached, from the hub itself.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests fail by panicking")]

mod dataset;
mod faults;
mod model;
mod real;
mod server;
#[path = "../../../basemodel/tests/support/mod.rs"]
mod support;

use ballast_basemodel::{Error, ModelSource};
use ballast_common::{Coded, ErrorCode};
use ballast_hub::Hub;
use safetensors::tensor::Dtype;
use serde_json::json;
use server::Files;
use support::{bytes_of, config, safetensors_bytes, tensors};

fn source(name: &str) -> ModelSource {
    ModelSource::parse(name, None).unwrap()
}

fn expect_error(hub: &Hub, name: &str, code: ErrorCode, parts: &[&str]) -> Error {
    let error = source(name).fetch_from(hub).unwrap_err();
    let message = error.to_string();
    assert!(parts.iter().all(|p| message.contains(p)), "{message}");
    assert_eq!(error.code(), code, "{message}");
    error
}

fn checkpoint() -> Files {
    let weights = safetensors_bytes(&tensors(), Dtype::F32, bytes_of);
    let text = |s: &str| s.as_bytes().to_vec();
    Files::from([
        ("config.json".to_owned(), config().to_string().into_bytes()),
        ("generation_config.json".to_owned(), text(r#"{"eos_token_id": [2, 3]}"#)),
        ("chat_template.jinja".to_owned(), text("{{ messages }}")),
        ("model.safetensors".to_owned(), weights),
        ("README.md".to_owned(), text("not needed")),
        ("pytorch_model.bin".to_owned(), text("never read")),
    ])
}

fn sharded() -> Files {
    let mut files = checkpoint();
    files.remove("model.safetensors");
    let all = tensors();
    let mut map = serde_json::Map::new();
    for half in 0..2 {
        let name = format!("model-{half}.safetensors");
        let part: Vec<_> = all.iter().enumerate().filter(|(i, _)| i % 2 == half).map(|(_, t)| t).collect();
        map.extend(part.iter().map(|(n, _)| ((*n).clone(), json!(name))));
        files.insert(name, safetensors_bytes(part, Dtype::F32, bytes_of));
    }
    files.insert("model.safetensors.index.json".into(), json!({"weight_map": map}).to_string().into_bytes());
    files
}
