//! Which files of a model are fetched, and how often.

use super::server::{Server, TOKEN, commit};
use super::support::{GgufBuilder, tensors};
use super::{checkpoint, expect_error, sharded, source};
use ballast_basemodel::ModelSource;
use ballast_common::{Coded, ErrorCode};
use ballast_hub::Hub;
use serde_json::json;
use std::net::TcpListener;
use std::thread;
use tempfile::tempdir;

#[test]
fn a_checkpoint_is_downloaded_once_and_then_found_offline() {
    let server = Server::start(checkpoint(), false);
    let home = tempdir().unwrap();
    let online = source("hf:org/tiny").fetch_from(&server.hub(home.path(), &[])).unwrap();
    assert_eq!(online.stop_ids(), [2, 3]);
    assert_eq!(online.chat_template(), Some("{{ messages }}"));
    let first = server.requests();
    assert!(
        first.iter().all(|r| !r.path.contains("README") && !r.path.contains(".bin") && r.authorization.is_none()),
        "{first:?}"
    );

    // A second time only the list of files is asked for.
    source("hf:org/tiny").fetch_from(&server.hub(home.path(), &[])).unwrap();
    let again = server.requests().split_off(first.len());
    assert_eq!(again.iter().map(|r| r.path.as_str()).collect::<Vec<_>>(), ["/api/models/org/tiny/revision/main"]);

    // Offline nothing is asked for, by branch and by commit.
    let before = server.requests().len();
    let offline = server.hub(home.path(), &[("HF_HUB_OFFLINE", "1")]);
    for revision in [None, Some(&*commit("models/org/tiny@main"))] {
        let model = ModelSource::parse("hf:org/tiny", revision).unwrap().fetch_from(&offline).unwrap();
        assert_eq!(model.sha256().unwrap(), online.sha256().unwrap());
    }
    assert_eq!(server.requests().len(), before);
}

#[test]
fn the_cache_is_laid_out_for_other_tools() {
    let server = Server::start(checkpoint(), false);
    let home = tempdir().unwrap();
    let cache = home.path().join("elsewhere");
    let hub = server.hub(home.path(), &[("HF_HUB_CACHE", cache.to_str().unwrap())]);
    source("hf:org/tiny").fetch_from(&hub).unwrap();
    let repository = cache.join("models--org--tiny");
    let commit = commit("models/org/tiny@main");
    assert_eq!(std::fs::read_to_string(repository.join("refs/main")).unwrap(), commit);
    let link = std::fs::read_link(repository.join("snapshots").join(&commit).join("config.json")).unwrap();
    assert_eq!(link.parent().unwrap().to_str(), Some("../../blobs"));
    let names = |directory: &str| {
        let entries = std::fs::read_dir(repository.join(directory)).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect::<Vec<_>>()
    };
    assert!(names("blobs").iter().all(|name| !name.contains('.')), "{:?}", names("blobs"));
    assert!(names(&format!("snapshots/{commit}")).iter().all(|name| !name.starts_with('.')));
}

#[test]
fn shards_and_gguf_files() {
    let home = tempdir().unwrap();
    let server = Server::start(sharded(), false);
    let model = source("hf:org/tiny").fetch_from(&server.hub(home.path(), &[])).unwrap();
    assert_eq!(model.tensor_names().len(), tensors().len());

    let home = tempdir().unwrap();
    let files = [("tiny.gguf".to_owned(), GgufBuilder::tiny().build()), ("other.gguf".to_owned(), vec![0])];
    let server = Server::start(files.into(), false);
    let hub = server.hub(home.path(), &[]);
    assert!(source("hf:org/tiny/tiny.gguf").fetch_from(&hub).is_ok());
    assert!(server.requests().iter().all(|r| !r.path.contains("other")));
    let offline = server.hub(home.path(), &[("HF_HUB_OFFLINE", "true")]);
    assert!(source("hf:org/tiny/tiny.gguf").fetch_from(&offline).is_ok());
    expect_error(
        &offline,
        "hf:org/tiny/other.gguf",
        ErrorCode::ModelNotFound,
        &["other.gguf is not in the cache", "HF_HUB_OFFLINE"],
    );
    let hint = "hf:org/tiny holds no config.json; its GGUF files are hf:org/tiny/other.gguf, hf:org/tiny/tiny.gguf";
    expect_error(&hub, "hf:org/tiny", ErrorCode::ModelNotFound, &[hint]);
    expect_error(
        &hub,
        "hf:org/tiny/none.gguf",
        ErrorCode::ModelNotFound,
        &["hf:org/tiny holds no none.gguf; its GGUF files are"],
    );
}

#[test]
fn an_unsupported_model_is_refused_before_its_weights_come() {
    let mut files = checkpoint();
    let other = json!({"model_type": "gpt2", "architectures": ["GPT2LMHeadModel"], "n_layer": 12});
    files.insert("config.json".into(), other.to_string().into_bytes());
    let server = Server::start(files, false);
    let home = tempdir().unwrap();
    let hub = server.hub(home.path(), &[]);
    expect_error(
        &hub,
        "hf:org/tiny",
        ErrorCode::ModelUnsupported,
        &["model type gpt2 is not supported; supported are llama"],
    );
    assert!(server.requests().iter().all(|request| !request.path.contains("safetensors")));
}

#[test]
fn two_at_once_download_once() {
    let server = Server::start(checkpoint(), false);
    let home = tempdir().unwrap();
    thread::scope(|scope| {
        for _ in 0..4 {
            // As another process: nothing but the cache is shared.
            let hub = server.hub(home.path(), &[]);
            scope.spawn(move || source("hf:org/tiny").fetch_from(&hub).unwrap());
        }
    });
    let weights = server.requests().into_iter().filter(|request| request.storage && request.method == "GET");
    assert_eq!(weights.count(), 1);
}

#[test]
fn the_token_is_sent_to_the_hub_alone_and_never_shown() {
    let server = Server::start(checkpoint(), true);
    let home = tempdir().unwrap();
    let refused = expect_error(&server.hub(home.path(), &[]), "hf:org/tiny", ErrorCode::ModelNotFound, &["(401)"]);
    assert_eq!(
        refused.to_string(),
        "hf:org/tiny: its list of files: the hub refuses it (401); check the name, or it may need a token: set HF_TOKEN"
    );
    let wrong = server.hub(home.path(), &[("HF_TOKEN", "hf_wrongwrong")]);
    let error = expect_error(
        &wrong,
        "hf:org/tiny",
        ErrorCode::ModelNotFound,
        &["(401)", "or HF_TOKEN has expired or gives no access"],
    );
    assert!(!format!("{error} {error:?} {wrong:?}").contains("hf_wrongwrong"));

    let before = server.requests().len();
    let hub = server.hub(home.path(), &[("HF_TOKEN", TOKEN)]);
    source("hf:org/tiny").fetch_from(&hub).unwrap();
    let sent = server.requests().split_off(before);
    assert!(sent.iter().any(|request| request.storage));
    for request in sent {
        let expected = (!request.storage).then(|| format!("Bearer {TOKEN}"));
        assert_eq!(request.authorization, expected, "{}", request.path);
    }

    // A token file in HF_HOME counts where the variable is not set.
    let home = tempdir().unwrap();
    std::fs::write(home.path().join("token"), format!("{TOKEN}\n")).unwrap();
    source("hf:org/tiny").fetch_from(&server.hub(home.path(), &[])).unwrap();
    let bad = Hub::from_variables(|name| Some(if name == "HF_TOKEN" { "hf_a\nb" } else { "/tmp" }.into())).unwrap_err();
    assert_eq!(bad.to_string(), "HF_TOKEN holds characters that are not allowed in a token");
}

#[test]
fn what_is_not_there() {
    let server = Server::start(checkpoint(), false);
    let home = tempdir().unwrap();
    let hub = server.hub(home.path(), &[]);
    let error = expect_error(&hub, "hf:org/none", ErrorCode::ModelNotFound, &["404"]);
    assert_eq!(
        error.to_string(),
        "hf:org/none: its list of files: the hub does not have it (404); check name and revision"
    );
    let missing = ModelSource::parse("hf:org/tiny", Some("v9")).unwrap().fetch_from(&hub).unwrap_err();
    assert_eq!(missing.code(), ErrorCode::ModelNotFound);
    let offline = server.hub(home.path(), &[("TRANSFORMERS_OFFLINE", "yes")]);
    expect_error(
        &offline,
        "hf:org/tiny",
        ErrorCode::ModelNotFound,
        &["hf:org/tiny at main: it is not in the cache", "TRANSFORMERS_OFFLINE forbids"],
    );
    let mut files = checkpoint();
    files.remove("model.safetensors");
    let server = Server::start(files, false);
    expect_error(
        &server.hub(home.path(), &[]),
        "hf:org/tiny",
        ErrorCode::ModelNotFound,
        &["hf:org/tiny holds no safetensors"],
    );
    // Nobody listens there.
    let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let home = tempdir().unwrap();
    let hub = server.hub(home.path(), &[("HF_ENDPOINT", &format!("http://{closed}"))]);
    expect_error(&hub, "hf:org/tiny", ErrorCode::ModelDownload, &["its list of files", "HF_HUB_OFFLINE=1"]);
}

#[test]
fn an_index_cannot_reach_outside() {
    let mut files = sharded();
    let index = json!({"weight_map": {"a": "../../../../x.safetensors"}}).to_string();
    files.insert("model.safetensors.index.json".into(), index.into_bytes());
    let server = Server::start(files, false);
    let home = tempdir().unwrap();
    expect_error(
        &server.hub(home.path(), &[]),
        "hf:org/tiny",
        ErrorCode::ModelMalformed,
        &["is not the name of a .safetensors file"],
    );
}

#[test]
fn proxies_are_for_the_addresses_that_the_variables_say() {
    let server = Server::start(checkpoint(), false);
    // Nobody listens there.
    let closed = format!("http://{}", TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap());
    let direct = [("HTTP_PROXY", &*closed), ("no_proxy", "example.org, 127.0.0.0/8")];
    for through in [&[("HTTP_PROXY", &*closed)][..], &[("all_proxy", &*closed)]] {
        let home = tempdir().unwrap();
        expect_error(&server.hub(home.path(), through), "hf:org/tiny", ErrorCode::ModelDownload, &["no connection"]);
    }
    for past in [&direct[..], &[("HTTPS_PROXY", &*closed)]] {
        let home = tempdir().unwrap();
        source("hf:org/tiny").fetch_from(&server.hub(home.path(), past)).unwrap();
    }
}
