//! Uses the values measured during training: shows them, ends training early, and chooses the result.

use super::Control;
use crate::{
    membership::Event,
    messages::progress::RunEvent,
    outputs::recorder::Entry,
    selection::{EarlyEnd, run_result},
};
use ballast_common::{ErrorCode, Failure};
use ballast_storage::ledger::Measured;

impl Control {
    /// Values of a durable step have arrived.
    pub(super) fn measured(&mut self, measured: &[Measured]) {
        if measured.is_empty() {
            return;
        }
        self.selection.measure(measured.iter().copied());
        for &Measured { step, heldout_loss, refusal, answers } in measured {
            self.display.emit(RunEvent::Measured { step, heldout_loss, refusal, answers });
        }
        if let Some(end) = self.selection.early_end().filter(|_| !self.ends_early) {
            self.ends_early = true;
            self.display.emit(RunEvent::Stopping { reason: end.reason.clone() });
            self.feed(Event::TrainingEnded { reason: end.reason });
        }
    }

    /// Chooses the state that becomes the result.
    pub(super) fn choose_result(&mut self) {
        let end = self.selection.early_end();
        let failure = end.and_then(|end| end.failure);
        let chosen = self.selection.result().map(|(step, directory)| (step, directory.to_owned()));
        let Some((step, directory)) = chosen else {
            let failure = failure.unwrap_or_else(|| {
                let message = "no checkpoint has a measured held-out loss, so none can be the best (train.keep)";
                Failure::new(ErrorCode::CheckpointCorrupt, message)
            });
            let message = format!("{}; there is no earlier checkpoint, so there is no result", failure.message);
            self.feed(Event::Failed(Failure::new(failure.code, message)));
            return;
        };
        self.checkpoint = Some((step, directory));
        self.feed(Event::ResultChosen { step, failure });
    }

    /// Records the result in the ledger.
    pub(super) fn conclude(&mut self, step: u64) {
        let reason = || format!("the held-out loss was lowest after step {step}");
        let end = self.selection.early_end().unwrap_or_else(|| EarlyEnd { reason: reason(), failure: None });
        self.forget_after(step);
        self.selection.conclude(step);
        let directory = self.checkpoint.as_ref().map(|(_, directory)| directory.clone()).unwrap_or_default();
        self.recorder.write(Entry::Result { result: run_result(step, &end, self.site.now_ms()), directory });
    }
}
