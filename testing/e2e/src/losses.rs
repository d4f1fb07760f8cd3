//! Compares the losses of a run with those of PEFT, on the same samples and from the same initial adapter.

use crate::tiny::fixture;
use anyhow::{Context, Result, ensure};
use ballast_coordinator::StepMetrics;
use serde::Deserialize;
use std::fs;
use std::path::Path;

/// Losses of [`crate::tiny::SMALL`] in PEFT, in nats per token for each step (`fixtures/make_losses.py` creates them).
#[derive(Clone, Debug, Deserialize)]
pub struct PeftLosses {
    /// Everything in f32.
    pub f32: Vec<f64>,
    /// Under torch's autocast to bf16 with a base model in f32: products and attention use bf16, the residual stream
    /// f32.
    pub autocast: Vec<f64>,
    /// The same with a base model in bf16: the residual stream is bf16 too.
    pub autocast_bf16_base: Vec<f64>,
}

impl PeftLosses {
    /// Reads the fixture.
    ///
    /// # Errors
    /// When the file is missing or malformed.
    pub fn read() -> Result<Self> {
        let path = fixture("small-losses.json");
        let text = fs::read(&path).with_context(|| path.display().to_string())?;
        let losses: Self = serde_json::from_slice(&text).with_context(|| path.display().to_string())?;
        let steps = [&losses.f32, &losses.autocast, &losses.autocast_bf16_base].map(Vec::len);
        ensure!(steps[0] > 0 && steps.iter().all(|n| *n == steps[0]), "{}: steps {steps:?}", path.display());
        Ok(losses)
    }
}

/// The largest difference of the loss in any step, in nats per token.
///
/// # Errors
/// When the numbers of steps differ, or a loss is NaN.
pub fn farthest(losses: &[f64], from: &[f64]) -> Result<f64> {
    ensure!(losses.len() == from.len(), "losses of {} steps beside {}", losses.len(), from.len());
    ensure!(losses.iter().chain(from).all(|loss| loss.is_finite()), "a loss is no number: {losses:?} {from:?}");
    Ok(losses.iter().zip(from).map(|(a, b)| (a - b).abs()).fold(0.0, f64::max))
}

/// The loss of each step in a run directory, in nats per token.
///
/// # Errors
/// When the metrics cannot be read or lack a step.
pub fn of_run(directory: &Path) -> Result<Vec<f64>> {
    let path = directory.join("metrics").join("steps.jsonl");
    let text = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
    (1..)
        .zip(text.lines())
        .map(|(step, line)| {
            let metrics: StepMetrics = serde_json::from_str(line).with_context(|| path.display().to_string())?;
            ensure!(metrics.step == step, "{}: step {} where {step} is due", path.display(), metrics.step);
            Ok(metrics.loss)
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_farthest_step_counts_and_nothing_is_left_out() {
        assert_eq!(farthest(&[4.0, 2.0, 1.0], &[4.0, 2.5, 0.75]).unwrap(), 0.5);
        assert!(farthest(&[4.0], &[4.0, 2.0]).is_err());
        assert!(farthest(&[f64::NAN], &[4.0]).is_err());
    }
}
