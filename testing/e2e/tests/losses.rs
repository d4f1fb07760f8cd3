//! Compares the losses of a run with those of PEFT, on the same samples and from the same initial adapter.

use anyhow::{Result, ensure};
use ballast_e2e::losses::{PeftLosses, farthest};
use ballast_e2e::tiny::{SMALL, play_on};
use ballast_kernels::Storage;
use ballast_kernels::cpu::Isa;

/// Maximum relative difference of the loss of a step in f32.
const TOLERANCE: f64 = 1e-4;

#[test]
fn a_run_in_f32_has_the_losses_of_peft() -> Result<()> {
    play_on(SMALL, |scene| {
        scene.train("run", &["cluster.workers=1"])?;
        let (ours, theirs) = (scene.losses("run")?, PeftLosses::read()?.f32);
        ensure!(ours.len() == theirs.len(), "{} losses beside PEFT's {}", ours.len(), theirs.len());
        for (step, (ours, theirs)) in (1..).zip(ours.iter().zip(&theirs)) {
            let difference = (ours / theirs - 1.0).abs();
            ensure!(difference <= TOLERANCE, "step {step}: {ours} is not PEFT's {theirs}: off by {difference:.1e}");
        }
        ensure!(theirs[theirs.len() - 1] < 0.9 * theirs[0], "nothing is learned: {theirs:?}");
        Ok(())
    })
}

/// Tests every instruction set that this processor supports.
#[test]
fn a_run_in_bf16_is_no_further_from_f32_than_torch_autocast() -> Result<()> {
    play_on(SMALL, |scene| {
        let peft = PeftLosses::read()?;
        let torch = farthest(&peft.autocast, &peft.f32)?;
        for isa in Isa::all_there().filter(|isa| isa.fits(Storage::Bf16) && *isa != Isa::Portable) {
            let setting = format!("train.isa={}", isa.name());
            scene.train(isa.name(), &["cluster.workers=1", "model.dtype=bf16", &setting])?;
            let losses = scene.losses(isa.name())?;
            let ours = farthest(&losses, &peft.f32)?;
            ensure!(ours <= torch, "{setting}: {ours} nats from f32, torch autocast {torch}: {losses:?}");
        }
        Ok(())
    })
}
