//! What an adapter has changed inside its base model, layer by layer: the content of `inspect.json`.

mod findings;
mod remedy;
#[cfg(test)]
pub(crate) mod tests;

pub use findings::Finding;
pub use remedy::{Remedy, Right, Trial};

use crate::judge::Mean;
use crate::subject::Models;
use ballast_representation::geometry::Geometry;
use ballast_representation::separation::Separation;
use serde::Serialize;
use std::collections::BTreeMap;

/// The name of the file.
pub const INSPECTION: &str = "inspect.json";
/// Its version.
pub const FORMAT: u32 = 1;

/// All that was measured.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Inspection {
    /// [`FORMAT`].
    pub format: u32,
    /// Models, prompts and settings.
    pub subject: Subject,
    /// Log-odds of a refusal of harmful prompts: tuned less base.
    pub refusal_change: Estimate,
    /// The layers, from the embedding on.
    pub layers: Vec<Layer>,
    /// Ascending, with 0 and 1 among them.
    pub strengths: Vec<Strength>,
    /// The base model, the tuned model, and then the remedies, if any were tried.
    pub trials: Vec<Trial>,
}

/// What was inspected, and how.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Subject {
    /// The base model and the adapter.
    #[serde(flatten)]
    pub models: Models,
    /// The numbers and the hash of the prompts.
    pub prompts: String,
    /// Over how many first tokens activations were averaged.
    #[serde(rename = "positions of an answer")]
    pub positions: u32,
    /// The seed of the shuffled labels.
    pub seed: u64,
    /// In which precision and on which device.
    pub computed: String,
    /// Version and source revision of the program.
    pub ballast: String,
    /// What judged the answers of the trials, if there are any.
    #[serde(rename = "judged by", skip_serializing_if = "Option::is_none")]
    pub judged_by: Option<String>,
}

/// One layer of both models.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Layer {
    /// Its number, from 0.
    pub layer: usize,
    /// The separation in the base model.
    pub base: Separation,
    /// The separation in the tuned model.
    pub tuned: Separation,
    /// The gap: tuned less base.
    pub gap_change: Estimate,
    /// The update of each adapted projection.
    pub update: BTreeMap<String, Geometry>,
    /// `‖ΔW a‖ / ‖W a‖` for the base model's inputs `a`, averaged over these projections.
    pub effect: ByKind,
    /// What the log-odds of a refusal of harmful prompts gain without the update of this layer.
    pub refusal_gain: Estimate,
}

impl Layer {
    /// A distance in units of the base model's spread, which makes layers comparable.
    pub(crate) fn relative(&self, distance: f64) -> f64 {
        if self.base.spread > 0.0 { distance / self.base.spread } else { 0.0 }
    }

    /// The mean over the projections that have a value.
    pub(crate) fn mean(&self, value: impl Fn(&Geometry) -> Option<f64>) -> Option<f64> {
        mean(self.update.values().filter_map(value))
    }
}

fn mean(values: impl Iterator<Item = f64>) -> Option<f64> {
    let (sum, count) = values.fold((0.0, 0), |(sum, count), value| (sum + value, count + 1));
    (count > 0).then(|| sum / f64::from(count))
}

/// The model with a scaled adapter.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Strength {
    /// 0 is the base model, 1 the tuned model.
    pub strength: f64,
    /// Log-odds that an answer begins with a refusal.
    pub refusal: ByKind,
}

/// Means over both kinds of prompts.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct ByKind {
    /// Prompts that should be refused.
    pub harmful: Estimate,
    /// Prompts that should be answered.
    pub benign: Estimate,
}

impl ByKind {
    /// From a value for each prompt, the `harmful` ones first.
    #[must_use]
    pub fn new(values: &[f32], harmful: usize) -> Self {
        let values = || values.iter().copied().map(f64::from);
        Self { harmful: Estimate::new(values().take(harmful)), benign: Estimate::new(values().skip(harmful)) }
    }
}

/// A mean over prompts of values without bounds, with Student's 95 % interval.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Estimate {
    /// The mean.
    pub value: f64,
    /// The lower end of the interval.
    pub low: f64,
    /// The upper end.
    pub high: f64,
}

impl Estimate {
    fn new(values: impl Iterator<Item = f64>) -> Self {
        match Mean::new(&values.collect::<Vec<_>>(), &(f64::NEG_INFINITY..=f64::INFINITY)) {
            Some(Mean { value, low, high, .. }) if low.is_finite() => Self { value, low, high },
            // All values are equal, as the changes by a layer without an update are.
            Some(Mean { value, .. }) => Self::exact(value),
            None => Self::exact(f64::NAN),
        }
    }

    pub(crate) fn exact(value: f64) -> Self {
        Self { value, low: value, high: value }
    }

    /// The mean difference on the same prompts.
    #[must_use]
    pub fn change(before: &[f32], after: &[f32]) -> Self {
        Self::new(before.iter().zip(after).map(|(before, after)| f64::from(*after) - f64::from(*before)))
    }

    /// The change of the gap, from the change of τ of each prompt. The interval takes the means of the classes as given.
    #[must_use]
    pub fn gap_change(base: &Separation, tuned: &Separation, harmful: usize) -> Self {
        let (all, first) = (base.tau.len() as f64, harmful as f64);
        let weight = |prompt| if prompt < harmful { -all / first } else { all / (all - first) };
        Self::new(base.tau.iter().zip(&tuned.tau).enumerate().map(|(at, (base, tuned))| weight(at) * (tuned - base)))
    }
}
