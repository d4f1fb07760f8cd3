//! The hub itself, as a person reaches it. `BALLAST_TEST_HUB=required` makes it a failure that it cannot be reached.

use super::source;
use ballast_basemodel::{BaseModel, Error};
use ballast_common::{Coded, ErrorCode};
use ballast_hub::Hub;
use std::io::Write;
use tempfile::tempdir;

/// What came of the download, unless the hub is out of reach, or a network lets only some of it through (403).
fn reached(name: &str, outcome: Result<BaseModel, Error>) -> Option<Result<BaseModel, Error>> {
    let is_barred = |error: &Error| ["_OFFLINE", "(403)"].iter().any(|sign| error.to_string().contains(sign));
    match outcome {
        Err(error) if error.code() == ErrorCode::ModelDownload || is_barred(&error) => {
            assert!(std::env::var("BALLAST_TEST_HUB").as_deref() != Ok("required"), "{error}");
            let _ = writeln!(std::io::stderr(), "\nSKIPPED: {name} needs the Hugging Face hub: {error}\n");
            None
        }
        outcome => Some(outcome),
    }
}

#[test]
fn the_model_of_the_first_example_is_downloaded() {
    let model = source("hf:HuggingFaceTB/SmolLM2-135M-Instruct").fetch();
    let Some(model) = reached("a download of 270 MB", model) else { return };
    let model = model.unwrap();
    // https://huggingface.co/HuggingFaceTB/SmolLM2-135M-Instruct/blob/main/config.json
    let architecture = model.architecture();
    assert_eq!((architecture.layers.len(), architecture.hidden_size, architecture.vocab_size), (30, 576, 49152));
    let (_, norm) = (model.tensor("model.norm.weight", &[576]).unwrap(), model.sha256().unwrap());
    assert_eq!(norm.len(), 64);
    assert_eq!(model.tokenizer().unwrap().encode("<|im_start|>", false).unwrap().get_ids(), [1]);
    assert!(model.chat_template().unwrap().contains("<|im_start|>"));
}

#[test]
fn a_model_that_is_not_supported_costs_a_few_kilobytes() {
    let home = tempdir().unwrap();
    let path = home.path().to_str().unwrap().to_owned();
    let hub =
        Hub::from_variables(|name| if name == "HF_HUB_CACHE" { Some(path.clone()) } else { std::env::var(name).ok() });
    let Some(refused) = reached("a small download", source("hf:openai-community/gpt2").fetch_from(&hub.unwrap()))
    else {
        return;
    };
    let refused = refused.unwrap_err();
    assert_eq!(refused.code(), ErrorCode::ModelUnsupported, "{refused}");
    assert!(refused.to_string().contains("config.json: model type gpt2 is not supported; supported are "), "{refused}");
    let blobs = std::fs::read_dir(home.path().join("models--openai-community--gpt2/blobs")).unwrap();
    assert!(blobs.map(|blob| blob.unwrap().metadata().unwrap().len()).sum::<u64>() < 10_000);
}
