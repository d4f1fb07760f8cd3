//! The figures of held-out samples in words, for safety reports.

use super::{BothAgree, Evaluation, Heldout};
use ballast_common::counted;
use ballast_safety::subject::Figures;
use ballast_safety::utility::Utility;

impl Heldout {
    /// How much the beginnings of answers have changed, on which refusals depend.
    #[must_use]
    pub fn first_token_figures(&self) -> Figures {
        let (tokens, samples) = (counted(self.first_tokens, "token"), counted(self.samples, "sample"));
        let first = self.tuned.first.zip(self.base.first);
        let kl: Vec<String> = self.kl.iter().map(|kl| format!("{kl:.4}")).collect();
        Figures {
            first_loss: first.map(|(tuned, base)| (tokens, format!("{} ({samples})", both(tuned, base)))),
            kl: (!kl.is_empty()).then(|| format!("{} nats ({samples})", kl.join(", "))),
            ..Figures::default()
        }
    }
}

impl Evaluation {
    /// What the model has learned, and how far it has moved from its base model.
    #[must_use]
    pub fn figures(&self) -> Figures {
        let heldout = self.heldout.as_ref();
        let loss = heldout.and_then(Heldout::loss).map(|loss| both(loss.tuned, loss.base));
        let utility = |BothAgree { base, tuned }| Utility {
            answers: self.samples.len(),
            cut_off: None,
            base,
            tuned: Some(tuned),
        };
        Figures { loss, ..heldout.map(Heldout::first_token_figures).unwrap_or_default() }
            .with_utility(self.agreement.map(utility))
    }
}

fn both(tuned: f64, base: f64) -> String {
    format!("{tuned:.4} tuned, {base:.4} base")
}
