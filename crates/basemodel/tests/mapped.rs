//! Weights that are read where their files are mapped, and files that change meanwhile.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests fail by panicking")]

mod support;

use ballast_basemodel::{BaseModel, Elements, Error, ModelSource};
use half::bf16;
use safetensors::tensor::Dtype;
use std::fs::{File, OpenOptions};
use std::io::{Seek, SeekFrom, Write};
use std::path::Path;
use std::time::{Duration, SystemTime};
use support::{GgufBuilder, bytes_of, safetensors_bytes, tensors, write_directory};
use tempfile::{TempDir, tempdir};

fn open(path: &Path) -> BaseModel {
    ModelSource::parse(path.to_str().unwrap(), None).unwrap().fetch().unwrap()
}

fn halves_of(values: &[f32]) -> Vec<u8> {
    values.iter().flat_map(|&x| bf16::from_f32(x).to_le_bytes()).collect()
}

fn directory_of(dtype: Dtype, encode: impl Fn(&[f32]) -> Vec<u8>) -> TempDir {
    let directory = tempdir().unwrap();
    write_directory(directory.path());
    std::fs::write(directory.path().join("model.safetensors"), safetensors_bytes(&tensors(), dtype, encode)).unwrap();
    directory
}

#[test]
fn f32_and_bf16_lie_in_the_file_as_they_are_needed() {
    let (full, half) = (directory_of(Dtype::F32, bytes_of), directory_of(Dtype::BF16, halves_of));
    let (full, half) = (open(full.path()), open(half.path()));
    assert!(
        !full.stored_weights().bf16
            && half.stored_weights().bf16
            && half.stored_weights().bytes < full.stored_weights().bytes
    );
    for (name, (shape, values)) in tensors() {
        let elements = |model: &BaseModel| model.tensor(&name, &shape).unwrap().elements();
        let (Some(Elements::F32(whole)), Some(Elements::Bf16(halves))) = (elements(&full), elements(&half)) else {
            panic!("{name}")
        };
        assert_eq!((whole.to_vec(), halves.to_vec()), (bytes_of(&values), halves_of(&values)), "{name}");
    }
}

#[test]
fn what_has_to_be_decoded_or_put_in_order_does_not() {
    let directory = tempdir().unwrap();
    let path = directory.path().join("tiny.gguf");
    std::fs::write(&path, GgufBuilder::tiny().build()).unwrap();
    let model = open(&path);
    let in_place = |name: &str, shape: &[usize]| model.tensor(name, shape).unwrap().elements().is_some();
    assert!(in_place("model.embed_tokens.weight", &[8, 8]));
    assert!(!in_place("model.layers.0.self_attn.q_proj.weight", &[8, 8]));
    let to_f16 = |x: &[f32]| x.iter().flat_map(|&x| half::f16::from_f32(x).to_le_bytes()).collect();
    let f16 = directory_of(Dtype::F16, to_f16);
    assert!(open(f16.path()).tensor("model.norm.weight", &[8]).unwrap().elements().is_none());
}

#[test]
fn a_model_knows_whether_somebody_reads_its_files() {
    let directory = directory_of(Dtype::F32, bytes_of);
    let model = open(directory.path());
    assert!(!model.has_tensors_out());
    let elements = model.tensor("model.norm.weight", &[8]).unwrap().elements();
    assert!(model.has_tensors_out());
    drop(elements);
    assert!(!model.has_tensors_out());
}

fn last_bytes(path: &Path, bytes: &[u8]) {
    let mut file = OpenOptions::new().write(true).open(path).unwrap();
    file.seek(SeekFrom::End(-(bytes.len() as i64))).unwrap();
    file.write_all(bytes).unwrap();
}

/// The file's last write, as it is told, moved on: clocks of file systems are coarse.
fn move_on(path: &Path, seconds: u64) {
    let file = File::options().write(true).open(path).unwrap();
    file.set_modified(SystemTime::now() + Duration::from_secs(seconds)).unwrap();
}

/// Touched or replaced files do not matter; others do, once and for all.
#[test]
fn a_change_under_a_run_is_noticed() {
    let directory = directory_of(Dtype::F32, bytes_of);
    let file = directory.path().join("model.safetensors");
    let mut model = open(directory.path());
    model.sha256().unwrap();
    model.ensure_unchanged().unwrap();
    move_on(&file, 10);
    model.ensure_unchanged().unwrap();

    let original = std::fs::read(&file).unwrap();
    last_bytes(&file, &[1, 2, 3, 4]);
    move_on(&file, 20);
    let told = model.ensure_unchanged().unwrap_err();
    assert!(matches!(&told, Error::Changed { file: changed } if *changed == file), "{told}");

    std::fs::write(&file, &original).unwrap();
    let mut model = open(directory.path());
    model.sha256().unwrap();
    let other = directory.path().join("other");
    std::fs::write(&other, b"another model").unwrap();
    std::fs::rename(&other, &file).unwrap();
    model.ensure_unchanged().unwrap();
}
