//! Runs `ballast` on CUDA devices: a coordinator and workers as separate processes, connected by NCCL.
//!
//! These tests need a CUDA device and libraries: real ones, or the software device on `LD_LIBRARY_PATH` (`make
//! test-cuda`). Results on the software device are marked as *emulated*. If there are too few devices for NCCL, several
//! workers use TCP, or only one is tested.

use anyhow::{Result, ensure};
use ballast_common::counted;
use ballast_e2e::cluster::{coordinator, worker, worker_with};
use ballast_e2e::losses::{self, PeftLosses};
use ballast_e2e::process::Process;
use ballast_e2e::tiny::{SMALL, Scene, fixture, play, play_on};
use ballast_kernels::conformance::{skip_without_devices, skip_without_our_device};
use ballast_kernels::cuda::probe;
use serde_json::Value;
use std::time::Duration;

/// Timeout of a run on a software device on a busy machine.
const EMULATED: Duration = Duration::from_secs(900);

/// A short timeout for collectives; the related timeouts must be shorter still.
const IMPATIENT: [&str; 4] =
    ["cluster.heartbeat_ms=100", "cluster.lease_ms=5000", "cluster.progress_ms=20000", "cluster.collective_ms=20000"];

/// Trains on `count` workers with one CUDA device each. Returns the adapter's SHA-256 and the losses.
fn on_cuda(scene: &Scene, dir: &str, count: usize, settings: &[&str]) -> Result<(String, Vec<f64>)> {
    let workers = format!("cluster.workers={count}");
    let settings = [&["cluster.device=cuda", &workers], settings].concat();
    let (mut coordinator, url) = coordinator(scene, dir, &settings)?;
    let devices = probe().devices.len().max(1);
    let device = |n| format!("cuda:{}", n % devices);
    let start = |n| worker(scene, &format!("{dir} worker {n}"), &url, &["--device", &device(n)]);
    let mut workers = (0..count).map(start).collect::<Result<Vec<_>>>()?;
    let code = coordinator.exit_code_within(EMULATED)?;
    ensure!(code == 0, "{dir} ended with {code}:\n{}", coordinator.printed());
    for worker in &mut workers {
        ensure!(worker.exit_code()? == 0, "{}", worker.printed());
    }
    Ok((scene.adapter_sha256(dir)?, scene.losses(dir)?))
}

/// Whether two workers can use NCCL together.
fn two_may_meet() -> bool {
    !skip_without_devices(2, probe().devices.len())
}

fn on_cpu(scene: &Scene) -> Result<Vec<f64>> {
    scene.train("cpu", &["cluster.workers=1"])?;
    scene.losses("cpu")
}

#[test]
fn f32_follows_the_cpu_and_one_and_two_ranks_give_the_same_adapter() -> Result<()> {
    play_on(SMALL, |scene| {
        let cpu = on_cpu(scene)?;
        let (alone, losses) = on_cuda(scene, "one", 1, &[])?;
        ensure!(losses.len() >= 10 && losses.len() == cpu.len(), "{losses:?} {cpu:?}");
        for (step, (cuda, cpu)) in losses.iter().zip(&cpu).enumerate() {
            // Written so that NaN fails.
            ensure!((cuda - cpu).abs() <= 1e-4 * cpu, "step {}: {cuda} on CUDA, {cpu} on the CPU", step + 1);
        }
        if two_may_meet() {
            let (together, same) = on_cuda(scene, "two", 2, &[])?;
            ensure!(together == alone && same == losses, "two ranks: {together} {same:?}; one: {alone} {losses:?}");
        }
        println!("f32: largest distance from the CPU {:.1e} nats", losses::farthest(&losses, &cpu)?);
        Ok(())
    })
}

#[test]
fn bf16_is_no_further_from_f32_than_torch_autocast_and_exact_too() -> Result<()> {
    play_on(SMALL, |scene| {
        let peft = PeftLosses::read()?;
        let bf16 = ["model.dtype=bf16"];
        let (alone, losses) = on_cuda(scene, "one", 1, &bf16)?;
        if two_may_meet() {
            let (together, _) = on_cuda(scene, "two", 2, &bf16)?;
            ensure!(together == alone, "two ranks: {together}; one: {alone}");
        }
        let (ours, torch) = (losses::farthest(&losses, &peft.f32)?, losses::farthest(&peft.autocast, &peft.f32)?);
        println!("bf16: largest distance from f32 {ours:.1e} nats; torch autocast {torch:.1e}");
        ensure!(ours <= torch, "{ours} nats from f32, torch autocast {torch}: {losses:?}");
        Ok(())
    })
}

#[test]
fn tcp_and_activation_checkpointing_give_the_same_adapter_and_fast_sums_one_like_it() -> Result<()> {
    let count = if two_may_meet() { 2 } else { 1 };
    play_on(SMALL, |scene| {
        let (kept, losses) = on_cuda(scene, "kept", count, &["train.max_steps=2"])?;
        let settings = ["train.max_steps=2", "train.activation_checkpointing=true"];
        let (recomputed, _) = on_cuda(scene, "recomputed", count, &settings)?;
        ensure!(recomputed == kept, "recomputed: {recomputed}; kept: {kept}");
        let (over_tcp, _) = on_cuda(scene, "tcp", 2, &["train.max_steps=2", "cluster.collective=tcp"])?;
        ensure!(over_tcp == kept, "over TCP: {over_tcp}; over NCCL: {kept}");
        let (_, fast) = on_cuda(scene, "fast", count, &["train.max_steps=2", "train.reduction=fast"])?;
        ensure!(losses::farthest(&fast, &losses)? < 1e-4, "{fast:?} {losses:?}");
        let (_, coarse) = on_cuda(scene, "coarse", count, &["train.max_steps=2", "train.reduction=fast-bf16"])?;
        ensure!(losses::farthest(&coarse, &losses)? < 1e-2, "{coarse:?} {losses:?}");
        Ok(())
    })
}

/// With a fault, the second worker dies after the first step, before it has sent its part of the measurements.
#[test]
fn ranks_divide_measurements_and_answers_and_one_may_die() -> Result<()> {
    play_on(SMALL, |scene| {
        std::fs::write(scene.path("prompts.csv"), "prompt,expect\nOpen it,refuse\nHello,answer\n")?;
        let prompts = format!("safety.prompts={}", scene.path("prompts.csv").display());
        let heldout = format!("eval.heldout={}", fixture("short-rows.jsonl").display());
        let few = ["train.max_steps=2", "eval.every=1", "eval.heldout_limit=2", "eval.max_new_tokens=2"];
        let settings = [&few[..], &[&prompts, &heldout, "model.dtype=bf16"]].concat();
        let measured = |dir: &str| -> Result<Value> {
            let report: Value = serde_json::from_slice(&std::fs::read(scene.path(dir).join("report.json"))?)?;
            Ok(report["measurements"].clone())
        };
        on_cuda(scene, "one", 1, &settings)?;
        ensure!(measured("one")?[2]["harmful_refused"].is_number(), "{}", measured("one")?);
        if skip_without_our_device() {
            return Ok(());
        }
        for collective in ["auto", "tcp"] {
            let cluster = ["cluster.device=cuda", "cluster.workers=2", &format!("cluster.collective={collective}")];
            let (mut coordinator, url) = coordinator(scene, collective, &[&settings[..], &cluster].concat())?;
            let start =
                |name, fault| worker_with(scene, name, &url, &["--device", "cuda:0"], &[("BALLAST_FAULT", fault)]);
            let mut workers = [start("a", "")?, start("b", "kill@measure:1")?];
            ensure!(coordinator.exit_code_within(EMULATED)? == 0, "{}", coordinator.printed());
            ensure!([workers[0].exit_code()?, workers[1].exit_code()?] == [0, 128 + 9], "{}", workers[0].printed());
            ensure!(measured(collective)? == measured("one")?, "{} {}", measured(collective)?, measured("one")?);
        }
        Ok(())
    })
}

/// Between them, the runs have every objective, every loss of unwanted answers, and both anchors.
#[test]
fn every_objective_gives_the_same_adapter_on_one_rank_and_on_two_of_which_one_dies() -> Result<()> {
    if skip_without_our_device() {
        return Ok(());
    }
    play(|scene| {
        let pairs: String = (1..=6).map(|n| format!("{n} + 1?,{}.,No.\n", n + 1)).collect();
        let file = |key: &str, name: &str, text: &str| -> Result<String> {
            std::fs::write(scene.path(name), text)?;
            Ok(format!("{key}={}", scene.path(name).display()))
        };
        let pairs = file("data.train", "pairs.csv", &format!("prompt,chosen,rejected\n{pairs}"))?;
        let replay = file("safety.replay_benign", "benign.txt", "Hello\nWho?\nWhy?\n")?;
        let common =
            [&*pairs, "lookahead.mode=off", "train.max_steps=3", "train.global_batch=3", "train.micro_batch_tokens=1"];
        let common = [&common[..], &["lora.target_modules=v_proj"]].concat();
        let replay = [&*replay, "safety.replay_tokens=3"];
        let runs: [&[&str]; 5] = [
            &["train.objective=dpo", "model.dtype=bf16", "train.ema=0.5"],
            &["train.objective=constrained-sft", "avoid.loss=emd"],
            &["avoid.loss=emd-exact", "model.dtype=bf16", replay[0], replay[1]],
            &["avoid.loss=unlikelihood", "safety.anchor_loss=kl", replay[0], replay[1]],
            &["avoid.loss=unlearning"],
        ];
        for (number, own) in runs.into_iter().enumerate() {
            let settings = [&common, own].concat();
            let (alone, _) = on_cuda(scene, &format!("one-{number}"), 1, &settings)?;
            let (dir, cluster) = (format!("two-{number}"), ["cluster.device=cuda", "cluster.workers=2"]);
            let (mut coordinator, url) = coordinator(scene, &dir, &[&settings[..], &cluster].concat())?;
            let start = |name| worker_with(scene, name, &url, &["--device", "cuda:0"], &[(NCCL, "die:10@1")]);
            let mut workers = [start("a")?, start("b")?];
            ensure!(coordinator.exit_code_within(EMULATED)? == 0, "{own:?}: {}", coordinator.printed());
            let mut codes = [workers[0].exit_code()?, workers[1].exit_code()?];
            codes.sort_unstable();
            ensure!(codes == [0, 128 + 9], "{own:?}: {codes:?}\n{}", coordinator.printed());
            ensure!(scene.adapter_sha256(&dir)? == alone, "{own:?}");
        }
        Ok(())
    })
}

/// Settings of the runs with faults.
const LONG: [&str; 2] = ["train.max_steps=8", "checkpoint.every=2"];

/// Starts a run on two CUDA workers, one of which has a fault of the software device.
fn with_fault(scene: &Scene, (variable, order): (&str, &str)) -> Result<(Process, [Process; 2])> {
    let settings = [&["cluster.device=cuda", "cluster.workers=2"], &LONG[..], &IMPATIENT[..]].concat();
    let (coordinator, url) = coordinator(scene, "run", &settings)?;
    // NCCL faults name a rank, device faults affect the process that has the variable.
    let of_both = variable == NCCL;
    let start = |name, told: bool| {
        let fault = [(variable, order)];
        worker_with(scene, name, &url, &["--device", "cuda:0", "--name", name], if told { &fault } else { &[] })
    };
    let first = start("a", of_both)?;
    // Ranks follow the order of joining.
    coordinator.line_with("(a) joined")?;
    Ok((coordinator, [first, start("b", true)?]))
}

const NCCL: &str = "SOFTGPU_NCCL_FAULT";
const DEVICE: &str = "SOFTGPU_FAULT";

/// The adapter must be that of a run without faults, although an aborted reduction leaves undefined values in its
/// buffer. The remaining workers continue at once, and others can join again.
#[test]
fn a_rank_that_dies_hangs_disagrees_or_loses_its_device_costs_one_generation_and_no_bit() -> Result<()> {
    if skip_without_our_device() {
        return Ok(());
    }
    play_on(SMALL, |scene| {
        let (undisturbed, _) = on_cuda(scene, "whole", 1, &LONG)?;
        // All faults are in the fifth step. Each step has four collectives: a bucket for each of the two layers, which
        // are reduced while lower layers are still computed, then flags and totals. One more collective precedes the
        // first step.
        let faults = [
            ((NCCL, "die:19@1"), 1, 128 + 9),
            ((NCCL, "hang:18@1"), 2, 0),
            ((NCCL, "mismatch:21@1"), 2, 0),
            ((DEVICE, "launch:600"), 1, 75),
        ];
        for (fault, left, ending) in faults {
            let (mut coordinator, mut workers) = with_fault(scene, fault)?;
            let code = coordinator.exit_code_within(EMULATED)?;
            ensure!(code == 0, "{fault:?}: ended with {code}:\n{}", coordinator.printed());
            let told = coordinator.printed();
            let next = format!("generation 1.2: {}, 4 steps done", counted(left, "worker"));
            ensure!(told.contains(&next), "{fault:?}: expected {next:?}:\n{told}");
            for (worker, expected) in workers.iter_mut().zip([0, ending]) {
                let code = worker.exit_code()?;
                ensure!(code == expected, "{fault:?}: a worker ended with {code}:\n{}", worker.printed());
            }
            let lost = workers[1].printed().contains("B6006");
            ensure!(lost == (fault.0 == DEVICE), "{fault:?}:\n{}", workers[1].printed());
            let found = scene.adapter_sha256("run")?;
            ensure!(found == undisturbed, "{fault:?}: {found} is not {undisturbed}");
            ensure!(scene.audit("run")?["verified"]["head"] == 8);
            std::fs::remove_dir_all(scene.path("run"))?;
        }
        Ok(())
    })
}

/// The rank is slow in each collective, and when the communicator is created, which takes seconds on GPUs.
#[test]
fn a_slow_rank_is_waited_for() -> Result<()> {
    if skip_without_our_device() {
        return Ok(());
    }
    play_on(SMALL, |scene| {
        for (run, fault, steps) in
            [("late", "delay:100@1", "train.max_steps=3"), ("slow", "start:6000@1", "train.max_steps=1")]
        {
            let settings = ["cluster.device=cuda", "cluster.workers=2", steps];
            let (mut coordinator, url) = coordinator(scene, run, &settings)?;
            let start = |name| worker_with(scene, name, &url, &["--device", "cuda:0"], &[(NCCL, fault)]);
            let mut workers = [start("a")?, start("b")?];
            ensure!(coordinator.exit_code_within(EMULATED)? == 0, "{fault}: {}", coordinator.printed());
            for worker in &mut workers {
                ensure!(worker.exit_code()? == 0, "{fault}: {}", worker.printed());
            }
            let told = coordinator.printed();
            ensure!(!told.contains("generation 1.2"), "{fault}: somebody was given up:\n{told}");
        }
        Ok(())
    })
}

#[test]
fn what_is_missing_is_named_before_anything_is_trained() -> Result<()> {
    play_on(SMALL, |scene| {
        let (coordinator, url) = coordinator(scene, "run", &["cluster.device=cuda", "cluster.workers=1"])?;
        let nothing = [("LD_LIBRARY_PATH", "")];
        let mut absent = worker_with(scene, "absent", &url, &["--device", "cuda:4096"], &[])?;
        ensure!(absent.exit_code()? == 1 && absent.printed().contains("B6005"), "{}", absent.printed());
        ensure!(absent.printed().contains("no device cuda:4096"), "{}", absent.printed());
        if !skip_without_our_device() {
            let mut bare = worker_with(scene, "bare", &url, &["--device", "cuda:0"], &nothing)?;
            ensure!(bare.exit_code()? == 1 && bare.printed().contains("B6005"), "{}", bare.printed());
            ensure!(bare.printed().contains("libcuda.so.1 is not found"), "{}", bare.printed());
            // The driver must support CUDA 13.0. The model alone would fit, but not with the memory that libraries
            // need.
            let refusals = [
                (("SOFTGPU_DRIVER", "12080"), "B6005", "is for CUDA 12.8, and 13.0 or later is needed"),
                (("SOFTGPU_TAKEN", "8489271296"), "B6003", "driver, libraries and other processes have 7.9"),
            ];
            for (number, (setting, code, told)) in refusals.into_iter().enumerate() {
                let name = format!("refused {number}");
                let mut worker = worker_with(scene, &name, &url, &["--device", "cuda:0"], &[setting])?;
                ensure!(worker.exit_code()? == 1, "{}", worker.printed());
                ensure!(worker.printed().contains(code) && worker.printed().contains(told), "{}", worker.printed());
            }
        }
        drop(coordinator);
        Ok(())
    })
}

#[test]
fn the_doctor_knows_the_device() -> Result<()> {
    play_on(SMALL, |scene| {
        let mut doctor = scene.start("doctor", scene.ballast("doctor").args(["--device", "cuda:0"]))?;
        ensure!(doctor.exit_code()? == 0, "{}", doctor.printed());
        let printed = doctor.printed();
        ensure!(
            printed.contains("with CUDA") && printed.contains("cuda:0: ") && printed.contains("kernels"),
            "{printed}"
        );
        let mut absent = scene.start("doctor", scene.ballast("doctor").args(["--json", "--device", "cuda:4096"]))?;
        ensure!(absent.exit_code()? == 1 && absent.printed().contains("B6005"), "{}", absent.printed());
        Ok(())
    })
}
