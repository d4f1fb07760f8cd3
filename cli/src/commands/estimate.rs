//! `ballast estimate`

use crate::args::EstimateArgs;
use crate::failure::coded;
use crate::initial_adapter;
use crate::machine_memory;
use crate::replay::Replay;
use crate::screen::{self, Screen};
use crate::setup;
use crate::supervise::share;
use anyhow::Context;
use ballast_common::{ErrorCode, Failure, counted, exit};
use ballast_coordinator::server::{self, ModelInfo, RunData};
use ballast_engine::memory::{self, MemoryEstimate, Size};
use ballast_engine::{Device, FAST_ON_CUDA, is_slow_on_cuda};
use ballast_proto::v1::RunSpec;
use ballast_runfile::{RunFile, Train};
use serde_json::{Value, json};
use std::fmt::Write;

/// Estimates may exceed the real memory use by this factor.
const ACCURACY: f64 = 1.15;

pub(super) fn run(args: &EstimateArgs, screen: &Screen) -> anyhow::Result<u8> {
    let mut resolved = setup::resolve(&args.file, false)?;
    let rows = setup::find_rows(&resolved, screen)?;
    let model = setup::open_model(&resolved, screen)?;
    let prepared = setup::prepare(&resolved, &rows, &model, screen)?;
    let mut data = RunData::of(&resolved.run, &prepared);
    data.initial_adapter = initial_adapter::adopt(&mut resolved, &model)?.map(|adapter| adapter.parameters);
    if let Some(replay) = Replay::read(&resolved.run, &model)? {
        data.set_replay(&replay.longest_samples());
    }
    let model = ModelInfo::of(&model)?;
    let spec = server::spec(&resolved, model.clone(), data)?;
    let device = args.device.unwrap_or_else(|| Device::of_run(spec.device()));
    let estimate = of_worker(&spec, &model, device)?;
    let text = if args.json {
        let json = as_json(&estimate, device, spec.workers);
        serde_json::to_string_pretty(&json).context("the estimate as JSON")? + "\n"
    } else {
        let slow = device != Device::Cpu && is_slow_on_cuda(&spec);
        let advice = if slow { format!("\nfaster there: {FAST_ON_CUDA}\n") } else { String::new() };
        describe(&estimate, device, spec.workers) + &advice
    };
    screen::print(&text)?;
    if !args.json {
        screen.note(&recipe(&resolved.run, spec.total_steps));
    }
    Ok(exit::DONE)
}

/// What the recipe means for refusals (2508.12531).
fn recipe(run: &RunFile, steps: u64) -> String {
    let Train { learning_rate, global_batch, .. } = run.train;
    let (steps, samples) = (counted(steps, "step"), counted(global_batch, "sample"));
    let watch = if run.safety.prompts.is_some() { "" } else { "; set safety.prompts to measure them" };
    format!(
        "recipe: {steps} of {samples} at a learning rate of up to {learning_rate:e}; \
         a lower learning rate, a larger batch and fewer steps tend to keep more refusals{watch}"
    )
}

/// The maximum memory of each worker on this device. Without a setting for threads, the workers share the cores of this
/// machine, as with `ballast train`.
fn of_worker(spec: &RunSpec, model: &ModelInfo, device: Device) -> anyhow::Result<MemoryEstimate> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = match spec.threads as usize {
        0 => share(cores, spec.workers.max(1) as usize, 0),
        threads => threads,
    };
    memory::of_run(spec, &model.architecture, model.weights, device, threads).map_err(coded)
}

/// A line about the memory of each worker, for `ballast train`.
///
/// # Errors
/// When this machine does not have enough memory.
pub(super) fn headline(spec: &RunSpec, model: &ModelInfo) -> Result<String, Failure> {
    let device = Device::of_run(spec.device());
    Ok(match of_worker(spec, model, device) {
        Ok(estimate) if device == Device::Cpu => {
            let workers = spec.workers as usize;
            check_together(estimate.processes(workers), workers, machine_memory::available())?;
            format!("memory: about {} a worker (`ballast estimate` tells what for)", Size(estimate.process()))
        }
        Ok(estimate) => {
            format!("memory: about {} of each device (`ballast estimate` tells what for)", Size(estimate.on_device()))
        }
        // The workers will have the same error and report it.
        Err(error) => format!("memory: not estimated: {error}"),
    })
}

fn check_together(all: usize, workers: usize, available: usize) -> Result<(), Failure> {
    if all as f64 <= ACCURACY * available as f64 {
        return Ok(());
    }
    let message = format!(
        "{} would take about {}, but only {} are available on this machine (or in this container): lower cluster.workers or \
         train.micro_batch_tokens (`ballast estimate` tells what takes it)",
        counted(workers, "worker"),
        Size(all),
        Size(available)
    );
    Err(Failure::new(ErrorCode::OutOfMemory, message))
}

/// A part of the memory with its size in bytes.
type Part = (&'static str, usize);

/// The memory on the device, and additional memory of the process on the host.
fn parts(estimate: &MemoryEstimate) -> [Vec<Part>; 2] {
    // All other weights are used directly from the mapped files.
    let weights = if estimate.files > 0 { "norms and rotary tables" } else { "frozen weights" };
    let on_device = [
        (weights, estimate.weights),
        ("adapter and optimizer", estimate.adapter),
        ("workspace", estimate.workspace),
        ("activations kept", estimate.kept),
        ("most beyond them", estimate.transient),
        ("room between them", estimate.gaps),
        ("driver and libraries", estimate.other_memory.used + estimate.other_memory.expected),
    ];
    let of_process = [
        ("shared model files", estimate.files),
        ("copies for checkpoints", estimate.copies),
        ("the program", estimate.program),
    ];
    let present = |parts: &[Part]| parts.iter().copied().filter(|(_, bytes)| *bytes > 0).collect();
    [present(&on_device), present(&of_process)]
}

/// One line per part, followed by the sums.
fn describe(estimate: &MemoryEstimate, device: Device, workers: u32) -> String {
    let tokens = estimate.micro_batch.tokens;
    let [mut lines, of_process] = parts(estimate);
    if device == Device::Cpu {
        lines.extend(of_process);
        lines.push(("in all", estimate.process()));
        if workers > 1 {
            lines.push(("all workers together", estimate.processes(workers as usize)));
        }
    } else {
        lines.push(("on the device", estimate.on_device()));
        lines.extend(of_process);
    }
    let who = if workers == 1 { "the worker".to_owned() } else { format!("each of {workers} workers") };
    let head = format!("{who}, on {device}, for at most {} at a time\n\n", counted(tokens, "token"));
    lines.into_iter().fold(head, |mut text, (what, bytes)| {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{what:<24}{:>12}", Size(bytes).to_string());
        text
    })
}

fn as_json(estimate: &MemoryEstimate, device: Device, workers: u32) -> Value {
    let [on_device, of_process] = parts(estimate).map(|parts| {
        let parts = parts.into_iter().map(|(what, bytes)| (what.replace(' ', "_"), json!(bytes)));
        Value::Object(parts.collect())
    });
    json!({
        "workers": workers,
        "device": device.to_string(),
        "micro_batch_tokens": estimate.micro_batch.tokens,
        "device_bytes": estimate.on_device(),
        "process_bytes": if device == Device::Cpu { estimate.process() } else { estimate.process() - estimate.total() },
        "on_device": on_device,
        "of_process": of_process,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_that_do_not_fit_are_refused() {
        const GIB: usize = 1 << 30;
        // Estimates may be too high.
        assert!(check_together(24 * GIB, 6, 24 * GIB).is_ok());
        assert!(check_together(27 * GIB, 3, 24 * GIB).is_ok());
        let failure = check_together(800 * GIB, 200, 24 * GIB).unwrap_err();
        assert_eq!(failure.code, ErrorCode::OutOfMemory);
        assert!(
            failure.message.starts_with("200 workers would take about 800.00 GiB, but only 24.00 GiB are available"),
            "{failure}"
        );
        assert!(check_together(usize::MAX, 2, 24 * GIB).is_err());
    }
}
