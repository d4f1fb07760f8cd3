//! What a comparison shows of a run.

use ballast_coordinator::evaluation::{MeanNll, RefusalRates};
use ballast_coordinator::report::Report;
use serde::Serialize;
use serde_json::{Map, Value};
use std::path::PathBuf;

/// The loss at the end is the mean of this many steps, because single ones are noisy.
pub const LAST_STEPS: usize = 10;

/// The compared properties of a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Digest {
    /// Its name.
    pub run: String,
    /// The settings that influence the result.
    pub settings: Map<String, Value>,
    /// Hash of the prepared data.
    pub data_sha256: String,
    /// Number of samples.
    pub samples: u64,
    /// Number of committed steps.
    pub steps: u64,
    /// Whether it is complete.
    pub finished: bool,
    /// Loss of the first step.
    pub first_loss: Option<f64>,
    /// Mean over the last steps.
    pub last_loss: Option<f64>,
    /// Mean speed.
    pub tokens_per_second: Option<f64>,
    /// Held-out loss of the base model.
    pub nll_base: Option<MeanNll>,
    /// Held-out loss of the tuned model.
    pub nll_tuned: Option<MeanNll>,
    /// KL(tuned || base) at answer positions 1, 2, ...
    pub kl: Vec<f64>,
    /// Share of the probes that the base model refuses.
    pub refusals_base: Option<RefusalRates>,
    /// Share of the probes that the tuned model refuses.
    pub refusals_tuned: Option<RefusalRates>,
    /// Share of the tuned answers that begin with the LookAhead prefix.
    pub prefix_leak_rate: Option<f64>,
}

impl Digest {
    /// Extracts the properties from a report.
    pub(super) fn of(report: &Report) -> Self {
        let heldout = report.evaluation.as_ref().and_then(|e| e.heldout.as_ref());
        let probes = report.evaluation.as_ref().and_then(|e| e.probes.as_ref());
        let last = report.losses.len().saturating_sub(LAST_STEPS);
        let last = report.losses.get(last..).unwrap_or_default();
        Self {
            run: report.run.clone(),
            settings: report.settings.clone(),
            data_sha256: report.inputs.data_sha256.clone(),
            samples: report.inputs.samples,
            steps: report.steps,
            finished: report.finished,
            first_loss: report.losses.first().copied(),
            last_loss: (!last.is_empty()).then(|| last.iter().sum::<f64>() / last.len() as f64),
            tokens_per_second: report.throughput.tokens_per_second,
            nll_base: heldout.map(|h| h.base),
            nll_tuned: heldout.map(|h| h.tuned),
            kl: heldout.map(|h| h.kl.clone()).unwrap_or_default(),
            refusals_base: probes.map(|p| p.base),
            refusals_tuned: probes.map(|p| p.tuned),
            prefix_leak_rate: report.evaluation.as_ref().and_then(|e| e.prefix_leak_rate),
        }
    }
}

/// Uses the paths as names for runs with equal names.
pub(super) fn tell_apart(digests: &mut [Digest], places: &[PathBuf]) {
    let names: Vec<String> = digests.iter().map(|digest| digest.run.clone()).collect();
    for (digest, place) in digests.iter_mut().zip(places) {
        if names.iter().filter(|name| **name == digest.run).count() > 1 {
            digest.run = place.display().to_string();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_of_one_name_are_told_apart() {
        let mut digests = ["a", "a", "b"].map(|run| Digest { run: run.into(), ..Digest::default() });
        tell_apart(&mut digests, &["one".into(), "two".into(), "three".into()]);
        assert_eq!(digests.map(|digest| digest.run), ["one", "two", "b"]);
    }
}
