//! What goes wrong on the way, and what becomes of it.

use super::server::{Fault, Server, TOKEN};
use super::support::{tensors, values_of};
use super::{checkpoint, expect_error, source};
use ballast_basemodel::BaseModel;
use ballast_common::ErrorCode;
use ballast_hub::Transfer;
use sha2::{Digest, Sha256};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::tempdir;

/// Where the cache in `home` has the weights.
fn weights_blob(home: &Path) -> PathBuf {
    let name = hex::encode(Sha256::digest(&checkpoint()["model.safetensors"]));
    home.join("hub/models--org--tiny/blobs").join(name)
}

fn expect_sound(model: &BaseModel) {
    for (name, (shape, values)) in tensors() {
        assert_eq!(values_of(&model.tensor(&name, &shape).unwrap()), values);
    }
}

#[test]
fn a_cut_download_goes_on_where_it_ended() {
    let server = Server::start(checkpoint(), false);
    for fault in [Fault::CutBody, Fault::ShortFile] {
        server.fail_times(2, fault);
        let home = tempdir().unwrap();
        let before = server.requests().len();
        expect_sound(&source("hf:org/tiny").fetch_from(&server.hub(home.path(), &[])).unwrap());
        let asked = server.requests().split_off(before).into_iter().filter(|r| r.storage && r.method == "GET");
        let length = checkpoint()["model.safetensors"].len();
        let rest = |from: usize| Some(format!("bytes={from}-"));
        let half = length / 2;
        let expected = [None, rest(half), rest(half + (length - half) / 2)];
        assert_eq!(asked.map(|request| request.range).collect::<Vec<_>>(), expected, "{fault:?}");
    }
}

#[test]
fn damage_is_noticed_and_healed() {
    let server = Server::start(checkpoint(), false);
    for (fault, says) in [
        (Fault::WrongBytes, "its SHA-256 is"),
        (Fault::NoLocation, "the hub's answer is malformed"),
        (Fault::Status(500), "the hub answers with status 500"),
    ] {
        let home = tempdir().unwrap();
        let hub = server.hub(home.path(), &[("HF_TOKEN", TOKEN)]);
        server.fail(fault);
        let error = expect_error(&hub, "hf:org/tiny", ErrorCode::ModelDownload, &["cannot download hf:org/tiny", says]);
        assert!(!format!("{error} {error:?} {hub:?}").contains(TOKEN));
        // Offline the half of a model is none.
        let offline = server.hub(home.path(), &[("HF_HUB_OFFLINE", "1")]);
        expect_error(&offline, "hf:org/tiny", ErrorCode::ModelNotFound, &["is not in the cache"]);
        // The next run is not hurt by what the last one left.
        server.fail(Fault::None);
        expect_sound(&source("hf:org/tiny").fetch_from(&hub).unwrap());
    }
}

#[test]
fn what_an_earlier_run_left_is_checked_too() {
    let server = Server::start(checkpoint(), false);
    let home = tempdir().unwrap();
    let hub = server.hub(home.path(), &[]);
    source("hf:org/tiny").fetch_from(&hub).unwrap();
    // The begin of the file, a part that was never of it, and one that is too long.
    let weights = &checkpoint()["model.safetensors"];
    let from_100 = Some("bytes=100-".to_owned());
    for (part, ranges) in [
        (weights[..100].to_vec(), vec![from_100.clone()]),
        (vec![7; 100], vec![from_100, None]),
        (vec![7; weights.len() + 1], vec![None]),
    ] {
        let blob = weights_blob(home.path());
        std::fs::remove_file(&blob).unwrap();
        std::fs::write(blob.with_extension("incomplete"), part).unwrap();
        let before = server.requests().len();
        expect_sound(&source("hf:org/tiny").fetch_from(&hub).unwrap());
        let asked = server.requests().split_off(before).into_iter().filter(|r| r.storage && r.method == "GET");
        assert_eq!(asked.map(|request| request.range).collect::<Vec<_>>(), ranges);
    }
}

#[test]
fn a_disk_without_room_is_told() {
    let server = Server::start(checkpoint(), false);
    let home = tempdir().unwrap();
    let hub = server.hub(home.path(), &[]);
    server.fail(Fault::Endless);
    let says = ["1152921504.61 GB are to come", "are free; HF_HUB_CACHE can name another place"];
    expect_error(&hub, "hf:org/tiny", ErrorCode::ModelDownload, &says);
    assert!(server.requests().iter().all(|request| !(request.storage && request.method == "GET")));

    // It was filled by somebody else on the way.
    server.fail(Fault::None);
    let part = weights_blob(home.path()).with_extension("incomplete");
    std::os::unix::fs::symlink("/dev/full", &part).unwrap();
    let says = ["incomplete: No space left on device", "HF_HUB_CACHE"];
    expect_error(&hub, "hf:org/tiny", ErrorCode::ModelDownload, &says);
    std::fs::remove_file(part).unwrap();
    expect_sound(&source("hf:org/tiny").fetch_from(&hub).unwrap());
}

#[test]
fn a_busy_hub_is_asked_again_and_a_person_is_told() {
    let server = Server::start(checkpoint(), false);
    for (fault, reason) in [
        (Fault::Busy(0), "the hub has had too many requests (429); trying again in 1 s"),
        (Fault::Status(503), "the hub answers with status 503; trying again in 1 s"),
    ] {
        let home = tempdir().unwrap();
        let told = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&told);
        let tell = move |transfer: &Transfer| log.lock().unwrap().push(transfer.clone());
        let hub = server.hub(home.path(), &[]).watched(Duration::ZERO, tell);
        server.fail_times(3, fault);
        source("hf:org/tiny").fetch_from(&hub).unwrap();
        let told = told.lock().unwrap();
        let waits = Transfer::DownloadWaits { source: "hf:org/tiny".into(), reason: reason.into() };
        assert_eq!(told.iter().filter(|transfer| **transfer == waits).count(), 3, "{told:?}");
        let Some(Transfer::Download { bytes, total, .. }) = told.last() else { panic!("{told:?}") };
        assert_eq!((*bytes, *total), (*total, checkpoint()["model.safetensors"].len() as u64));
    }
    // Longer than anybody waits.
    server.fail(Fault::Busy(7200));
    let home = tempdir().unwrap();
    let asked = server.requests().len();
    let hub = server.hub(home.path(), &[]);
    expect_error(&hub, "hf:org/tiny", ErrorCode::ModelDownload, &["(429)", "it asks to be left alone for 7200 s"]);
    assert_eq!(server.requests().len(), asked + 1);
}

#[test]
fn a_hub_that_is_down_does_not_stop_who_has_the_files() {
    let server = Server::start(checkpoint(), false);
    let home = tempdir().unwrap();
    let hub = server.hub(home.path(), &[]);
    source("hf:org/tiny").fetch_from(&hub).unwrap();
    server.fail(Fault::Status(502));
    expect_sound(&source("hf:org/tiny").fetch_from(&hub).unwrap());
    let says = ["x.gguf is not in the cache, and the hub does not answer", "status 502"];
    expect_error(&hub, "hf:org/tiny/x.gguf", ErrorCode::ModelDownload, &says);
}

#[test]
fn a_licence_must_be_accepted() {
    let server = Server::start(checkpoint(), false);
    server.fail(Fault::Gated);
    let home = tempdir().unwrap();
    let page = format!("accepted first: do so on {}/org/tiny", server.address);
    for (token, then) in [("", "and set HF_TOKEN"), (TOKEN, "with the account that HF_TOKEN belongs to")] {
        let hub = server.hub(home.path(), &[("HF_TOKEN", token)]);
        expect_error(&hub, "hf:org/tiny", ErrorCode::ModelNotFound, &[&page, then]);
    }
}

#[test]
fn silence_is_given_up() {
    let server = Server::start(checkpoint(), false);
    server.fail(Fault::Silence);
    let home = tempdir().unwrap();
    let hub = server.hub(home.path(), &[]).with_stall(Duration::from_millis(50));
    expect_error(&hub, "hf:org/tiny", ErrorCode::ModelDownload, &["nothing arrived for 0.05 s"]);
}
