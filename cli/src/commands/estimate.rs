//! `ballast estimate`

use super::options;
use crate::args::EstimateArgs;
use crate::screen::{self, Screen};
use anyhow::Context;
use ballast_common::{counted, exit};
use ballast_engine::memory::{MemoryEstimate, Size};
use ballast_engine::{Device, FAST_ON_CUDA, is_slow_on_cuda};
use ballast_launch::run::Estimate;
use ballast_runfile::{RunFile, Train};
use serde_json::{Value, json};
use std::fmt::Write;

pub(super) fn run(args: &EstimateArgs, screen: &Screen) -> anyhow::Result<u8> {
    let resolved = options::run_file(&args.file, false)?;
    let run = resolved.run.clone();
    let Estimate { spec, device, memory: estimate } = Estimate::of(resolved, args.device, screen)?;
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
        screen.note(&recipe(&run, spec.total_steps));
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
