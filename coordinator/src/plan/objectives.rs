//! The objectives of a run file, as workers receive them.

use ballast_proto::v1::{self, avoid::Loss, replay::Divergence};
use ballast_runfile::{AnchorLoss, AvoidLoss, Objective, RunFile};

pub(super) fn task(run: &RunFile) -> v1::Objective {
    match run.train.objective {
        Objective::Sft => v1::Objective::Sft,
        Objective::ConstrainedSft => v1::Objective::ConstrainedSft,
        Objective::Dpo => v1::Objective::Dpo,
    }
}

pub(super) fn dpo(run: &RunFile) -> Option<v1::Dpo> {
    (run.train.objective == Objective::Dpo).then(|| v1::Dpo { beta: run.dpo.beta, gamma: run.dpo.gamma() })
}

pub(super) fn replay(run: &RunFile) -> Option<v1::Replay> {
    let divergence = match run.safety.anchor_loss {
        AnchorLoss::Mse => Divergence::Mse,
        AnchorLoss::Kl => Divergence::Kl,
    };
    run.safety.replays().then(|| v1::Replay { anchor: run.safety.anchor, divergence: divergence.into() })
}

pub(super) fn avoid(run: &RunFile) -> Option<v1::Avoid> {
    let loss = match run.avoid.loss {
        AvoidLoss::Off => return None,
        AvoidLoss::Emd => Loss::EmdLowerBound,
        // There is only one way to move a distribution to a single token.
        AvoidLoss::EmdExact | AvoidLoss::EmdUpper => Loss::EmdExact,
        AvoidLoss::Unlikelihood => Loss::Unlikelihood,
        AvoidLoss::Unlearning => Loss::Unlearning,
    };
    Some(v1::Avoid { loss: loss.into(), weight: run.avoid.weight() })
}
