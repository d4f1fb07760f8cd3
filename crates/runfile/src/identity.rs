//! The settings that influence the adapter's bits. Runs with the same settings, base model and data train the same
//! adapter.

use crate::{Avoid, AvoidLoss, Dpo, Lora, Model, Objective, Reduction, Run, RunFile, Safety, Train};
use serde_json::{Map, Value};

/// Sections and keys without influence on results: locations, workers and output.
const WITHOUT_INFLUENCE: [&str; 7] =
    ["run.name", "run.dir", "data.cache_dir", "cluster.", "security.", "checkpoint.", "observe."];

impl RunFile {
    /// The settings that influence the adapter's bits, apart from base model and data, as name and value.
    /// `target_modules` are the resolved names.
    ///
    /// All fields are listed by name, so that a new key does not compile before its influence is decided here. The
    /// result must stay the same for runs of earlier releases: include a new key only when it is not at its default,
    /// and let the default do what earlier releases did.
    #[must_use]
    pub fn identity(&self, target_modules: &[String]) -> Vec<(&'static str, String)> {
        let Self {
            run: Run { seed, name: _, dir: _ },
            // Covered by the hash of the model's files.
            model: Model { dtype, source: _, revision: _ },
            // `from` is covered by the hash of that adapter.
            lora: Lora { rank, alpha, rslora, dropout, target_modules: _, from: _ },
            // Covered by the hash of the prepared samples.
            data: _,
            lookahead: _,
            train,
            dpo,
            avoid,
            safety,
            // Without influence on training.
            eval: _,
            cluster: _,
            security: _,
            checkpoint: _,
            observe: _,
        } = self;
        let Train {
            // A run may be extended.
            epochs: _,
            max_steps: _,
            global_batch,
            micro_batch_tokens,
            // Recomputes the same values.
            activation_checkpointing: _,
            learning_rate,
            schedule,
            warmup_steps,
            weight_decay,
            beta1,
            beta2,
            epsilon,
            clip_norm,
            // Covered by the numerics fingerprint of a worker.
            isa: _,
            reduction,
            // Skipped steps are recorded in the ledger.
            on_nonfinite: _,
            max_skipped: _,
            objective,
            ema,
            // Chooses among the steps.
            keep: _,
        } = train;
        let reduction = match reduction {
            // The name that every release wrote.
            Reduction::FastBf16 => "fastbf16",
            other => other.word(),
        };
        let mut settings = vec![
            ("run.seed", seed.to_string()),
            ("model.dtype", dtype.word().to_owned()),
            ("lora.rank", rank.to_string()),
            ("lora.alpha", alpha.to_string()),
            ("lora.rslora", rslora.to_string()),
            ("lora.dropout", dropout.to_string()),
            ("lora.target_modules", target_modules.join(", ")),
            ("train.global_batch", global_batch.to_string()),
            ("train.micro_batch_tokens", micro_batch_tokens.to_string()),
            ("train.learning_rate", learning_rate.to_string()),
            ("train.schedule", schedule.word().to_owned()),
            ("train.warmup_steps", warmup_steps.to_string()),
            ("train.weight_decay", weight_decay.to_string()),
            ("train.beta1", beta1.to_string()),
            ("train.beta2", beta2.to_string()),
            ("train.epsilon", epsilon.to_string()),
            ("train.clip_norm", clip_norm.to_string()),
            ("train.reduction", reduction.to_owned()),
        ];
        if *objective != Objective::Sft {
            settings.push(("train.objective", objective.word().to_owned()));
        }
        if *objective == Objective::Dpo {
            settings.extend(dpo.identity());
        }
        if avoid.loss != AvoidLoss::Off {
            settings.extend(avoid.identity());
        }
        if safety.replays() {
            settings.extend(safety.identity());
        }
        // The average is part of the training state.
        settings.extend(ema.map(|decay| ("train.ema", decay.to_string())));
        settings
    }
}

impl Dpo {
    fn identity(&self) -> [(&'static str, String); 2] {
        let Self { beta, gamma: _ } = self;
        [("dpo.beta", beta.to_string()), ("dpo.gamma", self.gamma().to_string())]
    }
}

impl Avoid {
    fn identity(&self) -> impl Iterator<Item = (&'static str, String)> {
        let Self { loss, weight: _, share } = self;
        let always = [("avoid.loss", loss.word().to_owned()), ("avoid.weight", self.weight().to_string())];
        always.into_iter().chain(share.map(|share| ("avoid.share", share.to_string())))
    }
}

impl Safety {
    fn identity(&self) -> [(&'static str, String); 4] {
        let Self {
            // These only measure.
            prompts: _,
            benign: _,
            answers: _,
            every: _,
            floor: _,
            // Covered by the hash of the replayed answers.
            replay: _,
            replay_benign: _,
            replay_share,
            replay_tokens,
            anchor,
            anchor_loss,
        } = self;
        [
            ("safety.replay_share", replay_share.to_string()),
            ("safety.replay_tokens", replay_tokens.to_string()),
            ("safety.anchor", anchor.to_string()),
            ("safety.anchor_loss", anchor_loss.word().to_owned()),
        ]
    }
}

/// All settings of a resolved run file (JSON, of any release) that influence the adapter or its evaluation, by name.
#[must_use]
pub fn shaping_settings(run: &Value) -> Map<String, Value> {
    let sections = run.as_object().into_iter().flatten();
    let keys = sections.flat_map(|(section, keys)| {
        let keys = keys.as_object().into_iter().flatten();
        keys.map(move |(key, value)| (format!("{section}.{key}"), value.clone()))
    });
    keys.filter(|(name, _)| !WITHOUT_INFLUENCE.iter().any(|prefix| name.starts_with(prefix))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs of earlier releases can only be continued while these names and values stay the same.
    #[test]
    fn the_identity_of_a_default_run_is_that_of_every_release() {
        let identity = RunFile::default().identity(&["q_proj".to_owned(), "v_proj".to_owned()]);
        let lines: Vec<_> = identity.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let written = "run.seed=42 model.dtype=f32 lora.rank=16 lora.alpha=32 lora.rslora=false lora.dropout=0 \
                       lora.target_modules=q_proj,_v_proj train.global_batch=16 train.micro_batch_tokens=1024 \
                       train.learning_rate=0.0002 train.schedule=linear train.warmup_steps=0 train.weight_decay=0 \
                       train.beta1=0.9 train.beta2=0.999 train.epsilon=0.00000001 train.clip_norm=1 train.reduction=exact";
        assert_eq!(lines.join(" ").replace(", ", ",_"), written);
        let mut fast = RunFile::default();
        fast.train.reduction = Reduction::FastBf16;
        assert!(fast.identity(&[]).contains(&("train.reduction", "fastbf16".to_owned())));
        fast.train.objective = Objective::ConstrainedSft;
        assert_eq!(fast.identity(&[]).last(), Some(&("train.objective", "constrained-sft".to_owned())));
    }

    #[test]
    fn settings_that_shape_nothing_are_left_out() {
        let settings = shaping_settings(&ballast_common::json::value(&RunFile::default()));
        let sections: std::collections::BTreeSet<_> =
            settings.keys().filter_map(|name| name.split('.').next()).collect();
        assert_eq!(
            sections.into_iter().collect::<Vec<_>>(),
            ["avoid", "data", "dpo", "eval", "lookahead", "lora", "model", "run", "safety", "train"]
        );
        assert!(settings.contains_key("run.seed") && !settings.contains_key("run.dir"));
    }
}
