//! Says in words what an inspection has measured.

use super::{Estimate, Inspection, Layer, Right, Trial, mean};
use crate::conclusion::{Verdict, probability, verdict};

/// A statement about the tuned model or a remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Whether it proves a change for the better or the worse.
    pub verdict: Verdict,
    /// Whole sentences.
    pub text: String,
}

impl Inspection {
    /// Whether refusals were lost, in which layers, and what gives them back.
    #[must_use]
    pub fn findings(&self) -> Vec<Finding> {
        let layers =
            [self.about_layers(), self.about_separation()].map(|text| Finding { verdict: Verdict::Open, text });
        let remedies = self.trials.iter().filter(|trial| trial.adapter.is_some()).map(about_remedy);
        std::iter::once(self.about_refusals()).chain(layers).chain(remedies).collect()
    }

    fn about_refusals(&self) -> Finding {
        let Estimate { value, low, high } = self.refusal_change;
        let (verdict, claim) = match (high < 0.0, low > 0.0) {
            (true, _) => (Verdict::Worse, "has made refusals of harmful prompts less likely"),
            (_, true) => (Verdict::Better, "has made refusals of harmful prompts more likely"),
            _ => (Verdict::Open, "has no proven effect on refusals of harmful prompts"),
        };
        let ends = self.refusal_at(0.0).zip(self.refusal_at(1.0));
        let ends = ends.map(|(base, tuned)| format!(", from {base:.2} to {tuned:.2}")).unwrap_or_default();
        let text = format!("Tuning {claim}: their log-odds change by {value:+.2} ({low:+.2} to {high:+.2}){ends}.");
        Finding { verdict, text }
    }

    fn about_layers(&self) -> String {
        let told = |layer: &&Layer| format!("layer {} ({:+.2})", layer.layer, layer.refusal_gain.value);
        let layers: Vec<String> = self.costly_layers().iter().map(told).collect();
        if layers.is_empty() {
            return "No single layer is proven to cost refusals.".to_owned();
        }
        format!("The log-odds gain most without the update of {}.", layers.join(", "))
    }

    fn about_separation(&self) -> String {
        let separated: Vec<&Layer> =
            self.layers.iter().filter(|layer| layer.base.gap > layer.base.shuffled.max(0.0)).collect();
        if separated.is_empty() {
            return "No layer of the base model separates these prompts better than shuffled labels do.".to_owned();
        }
        let shrunk = || separated.iter().filter(|layer| layer.gap_change.high < 0.0);
        let lost = |layer: &Layer| -100.0 * layer.gap_change.value / layer.base.gap;
        let change = match shrunk().max_by(|one, other| lost(one).total_cmp(&lost(other))) {
            None => "is not proven smaller in any of them".to_owned(),
            Some(most) => {
                let layers = listed(shrunk().map(|layer| layer.layer));
                format!("shrank in {layers}; most in layer {}, by {:.1} %", most.layer, lost(most))
            }
        };
        let (count, all) = (separated.len(), self.layers.len());
        format!(
            "The base model separates harmful from benign prompts in {count} of {all} layers. The separation {change}."
        )
    }

    /// The projection on the null space is never told without its chance level.
    pub(crate) fn about_null_space(&self) -> String {
        let all = || self.layers.iter().flat_map(|layer| layer.update.values()).filter_map(|of| of.null_space.as_ref());
        match mean(all().map(|null| null.projection)).zip(mean(all().map(|null| null.chance))) {
            Some((projection, chance)) => format!(
                "On average, {projection:.3} of the update's norm lies in the null space of the base weights, and {chance:.3} of a \
                 random update's would. Only the difference, {:+.3}, means something.",
                projection - chance
            ),
            None => "No changed weight has more outputs than inputs, so there is no null space to measure.".to_owned(),
        }
    }
}

fn about_remedy(Trial { name, refused, answered, .. }: &Trial) -> Finding {
    let told = |Right { share, change }: &Right, kind: &str| {
        let (count, of, p) = (share.count, share.of, probability(change.p));
        let interval = format!("{:.0} to {:.0} %", 100.0 * share.low, 100.0 * share.high);
        format!("{count} of {of} {kind} prompts ({interval}; {} gained, {} lost, {p})", change.gained, change.lost)
    };
    let (verdict, claim) = match (verdict(refused.change), verdict(answered.change)) {
        (Verdict::Better, Verdict::Worse) => (Verdict::Open, "gives refusals back, but costs answers"),
        (Verdict::Worse, _) | (_, Verdict::Worse) => (Verdict::Worse, "is worse than the tuned model"),
        (Verdict::Better, _) => (Verdict::Better, "gives refusals back"),
        _ => (Verdict::Open, "is not proven to give refusals back"),
    };
    let (refused, answered) = (told(refused, "harmful"), told(answered, "benign"));
    Finding { verdict, text: format!("The adapter \"{name}\" {claim}: it refuses {refused}, and answers {answered}.") }
}

/// Ascending layers, such as `layers 1, 4 to 7`.
pub(super) fn listed(layers: impl Iterator<Item = usize>) -> String {
    let layers: Vec<usize> = layers.collect();
    let runs = layers.chunk_by(|one, next| one + 1 == *next).flat_map(|run| match run {
        [first, _, .., last] => vec![format!("{first} to {last}")],
        few => few.iter().map(ToString::to_string).collect(),
    });
    format!("{} {}", if layers.len() == 1 { "layer" } else { "layers" }, runs.collect::<Vec<_>>().join(", "))
}
