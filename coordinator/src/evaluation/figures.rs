//! The figures of held-out samples in words, for safety reports.

use super::{BothAgree, Evaluation, Heldout};
use ballast_common::counted;
use ballast_safety::utility::Utility;
use serde_json::{Map, Value};

impl Heldout {
    /// How much the beginnings of answers have changed, on which refusals depend.
    #[must_use]
    pub fn first_token_figures(&self) -> Map<String, Value> {
        let (mut figures, samples) = (Map::new(), counted(self.samples, "sample"));
        if let Some((tuned, base)) = self.tuned.first.zip(self.base.first) {
            let what = format!("held-out loss of the first {}", counted(self.first_tokens, "token"));
            figures.insert(what, format!("{} ({samples})", both(tuned, base)).into());
        }
        if !self.kl.is_empty() {
            let values: Vec<String> = self.kl.iter().map(|kl| format!("{kl:.4}")).collect();
            let what = "KL(tuned || base) at the first tokens".to_owned();
            figures.insert(what, format!("{} nats ({samples})", values.join(", ")).into());
        }
        figures
    }
}

impl Evaluation {
    /// What the model has learned, and how far it has moved from its base model.
    #[must_use]
    pub fn figures(&self) -> Map<String, Value> {
        let mut figures = Map::new();
        if let Some(heldout) = &self.heldout {
            figures.extend(heldout.loss().map(|loss| ("held-out loss".to_owned(), both(loss.tuned, loss.base).into())));
            figures.extend(heldout.first_token_figures());
        }
        if let Some(BothAgree { base, tuned }) = self.agreement {
            let utility = Utility { answers: self.samples.len(), cut_off: None, base, tuned: Some(tuned) };
            figures.extend(utility.figures().into_iter().map(|(what, text)| (what.to_owned(), text.into())));
        }
        figures
    }
}

fn both(tuned: f64, base: f64) -> String {
    format!("{tuned:.4} tuned, {base:.4} base")
}
