//! `make parity GOLDEN=DIR [DTYPE=bf16]`: repeats a training run of PEFT and prints the differences, one JSON object
//! per line.
//!
//! In bf16 the losses are compared: their distance from PEFT's f32 losses may only be slightly larger than with torch's
//! autocast (DIR/bf16-losses.json). The exit code is 2 if a difference is too large.

use anyhow::{Context, Result, bail, ensure};
use ballast_basemodel::{BaseModel, ModelSource};
use ballast_e2e::golden::Golden;
use ballast_e2e::parity::{Parity, compare};
use ballast_engine::Device;
use ballast_kernels::Storage;
use clap::{Parser, ValueEnum};
use serde::Deserialize;
use serde_json::json;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Where bench/fetch-model.sh puts the model.
const SMOLLM2: &str = "examples/models/SmolLM2-135M-Instruct.Q4_1.gguf";

#[derive(Parser)]
struct Arguments {
    /// Directory of golden files.
    golden: PathBuf,
    /// Base model; DIR/model when that exists, else SmolLM2-135M-Instruct.
    #[arg(long)]
    model: Option<String>,
    /// Number of compute threads; 0 uses all cores.
    #[arg(long, default_value_t = 0)]
    threads: usize,
    /// Device: cpu, or cuda:N if this was built with CUDA.
    #[arg(long, default_value_t = Device::Cpu)]
    device: Device,
    /// Type of the frozen weights.
    #[arg(long, value_enum, default_value_t = Dtype::F32)]
    dtype: Dtype,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Dtype {
    F32,
    Bf16,
}

/// Tolerance in nats per token, beyond the error of torch's autocast.
const BEYOND_AUTOCAST: f64 = 0.002;

/// DIR/bf16-losses.json: losses of PEFT on the same batches, per step.
#[derive(Deserialize)]
struct TorchLosses {
    f32: Vec<f64>,
    #[serde(rename = "bf16-autocast")]
    autocast: Vec<f64>,
}

fn main() -> Result<ExitCode> {
    let arguments = Arguments::parse();
    let golden = Golden::read(&arguments.golden)?;
    let source = model_source(&arguments)?;
    let model = ModelSource::parse(&source, None)?.fetch()?;
    let storage = if arguments.dtype == Dtype::Bf16 { Storage::Bf16 } else { Storage::F32 };
    let parity = match arguments.device {
        Device::Cpu => compare(&golden, &model, arguments.threads, storage)?,
        Device::Cuda(ordinal) => on_cuda(&golden, &model, ordinal.unwrap_or(0), storage)?,
    };
    if arguments.dtype == Dtype::Bf16 {
        return beside_autocast(&arguments.golden, &parity.losses);
    }

    for (step, &(ballast, peer)) in (1..).zip(&parity.losses) {
        report(&format!("f32, loss of step {step}"), ballast, "peft", peer, None);
    }
    for difference in &parity.differences {
        let measure = format!("f32, largest relative distance from peft: {}", difference.of);
        report(&measure, difference.value, "accepted at most", difference.tolerance, Some(difference.accepted()));
    }
    Ok(verdict(parity.differences.iter().all(|d| d.accepted())))
}

#[cfg(feature = "cuda")]
fn on_cuda(golden: &Golden, model: &BaseModel, ordinal: usize, storage: Storage) -> Result<Parity> {
    ballast_e2e::parity::compare_on_cuda(golden, model, ordinal, storage)
}

#[cfg(not(feature = "cuda"))]
fn on_cuda(_: &Golden, _: &BaseModel, _: usize, _: Storage) -> Result<Parity> {
    bail!("this was built without CUDA: build it with `--features ballast-e2e/cuda` after `make cuda`")
}

/// Not 1, which means that nothing was compared.
fn verdict(accepted: bool) -> ExitCode {
    if accepted { ExitCode::SUCCESS } else { ExitCode::from(2) }
}

/// Prints a line in the format of `make bench`.
fn report(measure: &str, ballast: f64, column: &str, peer: f64, accepted: Option<bool>) {
    let mut line =
        json!({ "measure": measure, "ballast": ballast, "column": column, "peer": peer, "ratio": ballast / peer });
    if let Some(accepted) = accepted {
        line["accepted"] = accepted.into();
    }
    println!("{line}");
}

/// Compares losses in bf16 with those of torch's autocast, one line per step.
fn beside_autocast(golden: &Path, losses: &[(f64, f64)]) -> Result<ExitCode> {
    let path = golden.join("bf16-losses.json");
    let torch: TorchLosses = serde_json::from_slice(&fs::read(&path).with_context(|| path.display().to_string())?)?;
    ensure!(
        [torch.f32.len(), torch.autocast.len()] == [losses.len(); 2],
        "{}: other steps than golden.json",
        path.display()
    );
    let mut accepted = true;
    for (step, ((ours, _), (f32, autocast))) in (1..).zip(losses.iter().zip(torch.f32.iter().zip(&torch.autocast))) {
        let (our_distance, torch_distance) = ((ours - f32).abs(), (autocast - f32).abs());
        let fits = our_distance <= torch_distance + BEYOND_AUTOCAST;
        accepted &= fits;
        let measure = format!("bf16, distance from f32 of the loss of step {step}, nats");
        report(&measure, our_distance, "torch autocast", torch_distance, Some(fits));
    }
    Ok(verdict(accepted))
}

fn model_source(arguments: &Arguments) -> Result<String> {
    let own = arguments.golden.join("model");
    match &arguments.model {
        Some(source) => Ok(source.clone()),
        None if own.is_dir() => Ok(own.to_string_lossy().into_owned()),
        None if PathBuf::from(SMOLLM2).exists() => Ok(SMOLLM2.into()),
        None => bail!(
            "{} has no model and {SMOLLM2} is not there: run bench/fetch-model.sh, or name one with --model",
            arguments.golden.display()
        ),
    }
}
