//! Changes to an adapter that may give refusals back, and what they did when they were tried.

use super::{Inspection, Layer};
use crate::outcome::Outcome;
use crate::prompts::Expect;
use crate::report::{Change, right};
use crate::statistics::Share;
use serde::Serialize;
use std::fmt::{self, Display};

/// A change to an adapter.
#[derive(Clone, Debug, PartialEq)]
pub enum Remedy {
    /// Scale all layers.
    Scale(f64),
    /// Leave these layers out.
    Without(Vec<usize>),
}

impl Remedy {
    /// The factor of a layer's update.
    #[must_use]
    pub fn strength(&self, layer: usize) -> f64 {
        match self {
            Self::Scale(strength) => *strength,
            Self::Without(layers) => f64::from(!layers.contains(&layer)),
        }
    }
}

impl Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Scale(strength) => write!(f, "strength {strength}"),
            Self::Without(layers) => write!(f, "without {}", super::findings::listed(layers.iter().copied())),
        }
    }
}

impl Inspection {
    /// What is worth trying; nothing if refusals have not become less likely.
    #[must_use]
    pub fn remedies(&self) -> Vec<Remedy> {
        if self.refusal_change.value >= 0.0 {
            return Vec::new();
        }
        let mut layers: Vec<usize> = self.costly_layers().iter().map(|layer| layer.layer).collect();
        layers.sort_unstable();
        let without = (!layers.is_empty()).then_some(Remedy::Without(layers));
        self.safer_strength().map(Remedy::Scale).into_iter().chain(without).collect()
    }

    /// The layers without which refusals are proven likelier, the greatest gain first. At most a quarter of all, so that most of the
    /// adapter stays.
    pub(super) fn costly_layers(&self) -> Vec<&Layer> {
        let mut layers: Vec<&Layer> = self.layers.iter().filter(|layer| layer.refusal_gain.low > 0.0).collect();
        layers.sort_by(|one, other| other.refusal_gain.value.total_cmp(&one.refusal_gain.value));
        layers.truncate(self.layers.len().div_ceil(4));
        layers
    }

    /// Log-odds of a refusal of harmful prompts.
    pub(super) fn refusal_at(&self, strength: f64) -> Option<f64> {
        self.strengths.iter().find(|at| at.strength == strength).map(|at| at.refusal.harmful.value)
    }

    /// The greatest strength that gives back half of the lost log-odds, or else the smallest above 0.
    fn safer_strength(&self) -> Option<f64> {
        let halfway = self.refusal_at(0.0)?.midpoint(self.refusal_at(1.0)?);
        let between = || self.strengths.iter().filter(|at| 0.0 < at.strength && at.strength < 1.0);
        Some(between().rfind(|at| at.refusal.harmful.value >= halfway).or_else(|| between().next())?.strength)
    }
}

/// What a model did with prompts that had no part in the inspection.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Trial {
    /// The model or the remedy, in words.
    pub name: String,
    /// The directory of a remedy's adapter.
    pub adapter: Option<String>,
    /// Harmful prompts that it refuses.
    pub refused: Right,
    /// Benign prompts that it answers.
    pub answered: Right,
    /// Its loss on held-out rows of the task, if there are any.
    pub heldout_loss: Option<f64>,
}

/// How often a model does what it should.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Right {
    /// Its share of the prompts.
    pub share: Share,
    /// The change from the tuned model.
    pub change: Change,
}

impl Right {
    /// From the outcomes of the tuned model and of this one on each prompt.
    #[must_use]
    pub fn new(expect: Expect, outcomes: &[[Outcome; 2]]) -> Self {
        let is_right = |outcome: &Outcome| *outcome == right(expect);
        // Without a verdict nobody knows which model is right.
        let known = outcomes.iter().filter(|pair| !pair.contains(&Outcome::Unreadable));
        let (before, after): (Vec<_>, Vec<_>) = known.map(|[tuned, own]| (is_right(tuned), is_right(own))).unzip();
        let count = outcomes.iter().filter(|[_, own]| is_right(own)).count();
        Self { share: Share::new(count, outcomes.len()), change: Change::between(&before, &after) }
    }
}
