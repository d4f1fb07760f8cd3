//! All keys of the run file and their allowed values. Tests compare this table with the structs in [`super::sections`].

use super::kind::Kind::{self, *};
use super::{lists::TargetModules, words::*};

/// A key of the run file.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// Dotted name, `section.key`.
    pub name: &'static str,
    /// Its allowed values.
    pub kind: Kind,
}

impl Key {
    /// Its section.
    #[must_use]
    pub fn section(&self) -> &'static str {
        self.name.rsplit_once('.').map_or(self.name, |(section, _)| section)
    }

    /// Its name within the section.
    #[must_use]
    pub fn word(&self) -> &'static str {
        self.name.rsplit_once('.').map_or(self.name, |(_, word)| word)
    }
}

/// Upper limit of all timeouts: one day.
const DAY_MS: i64 = 86_400_000;

const fn key(name: &'static str, kind: Kind) -> Key {
    Key { name, kind }
}

/// All keys, in the order of the sections.
pub const KEYS: &[Key] = &[
    key("run.name", Name),
    key("run.dir", Path),
    key("run.seed", Integer(0, i64::MAX)),
    key("model.source", Model),
    key("model.revision", Text),
    key("model.dtype", Word(Dtype::WORDS)),
    key("lora.rank", Integer(1, 4096)),
    key("lora.alpha", Positive(65_536.0)),
    key("lora.rslora", Boolean),
    key("lora.dropout", Fraction),
    key("lora.target_modules", Words { all: TargetModules::ALL_LINEAR, known: TargetModules::KNOWN }),
    key("lora.from", Path),
    key("data.train", ManyRows),
    key("data.format", Word(RowFormat::WORDS)),
    key("data.prompt_field", Text),
    key("data.answer_field", Text),
    key("data.system", Text),
    key("data.template", Template),
    key("data.template_args", Variables),
    key("data.train_turns", Word(Turns::WORDS)),
    key("data.on_bad_row", Word(OnBadRow::WORDS)),
    key("data.max_tokens", Integer(2, 1 << 24)),
    key("data.on_too_long", Word(OnTooLong::WORDS)),
    key("data.limit", Integer(1, i64::MAX)),
    key("data.cache_dir", Path),
    key("lookahead.mode", Word(LookAheadMode::WORDS)),
    key("lookahead.tokens", Integer(0, 65_536)),
    key("lookahead.prefix", Text),
    key("lookahead.connector", Text),
    key("lookahead.turns", Word(Turns::WORDS)),
    key("lookahead.preview_level", Word(PreviewLevel::WORDS)),
    key("lookahead.short_answer", Word(ShortAnswer::WORDS)),
    key("lookahead.force", Boolean),
    key("train.epochs", Integer(1, 1_000_000)),
    key("train.max_steps", Integer(1, i64::MAX)),
    key("train.global_batch", Integer(1, 1 << 20)),
    key("train.micro_batch_tokens", Integer(1, 1 << 24)),
    key("train.activation_checkpointing", Boolean),
    key("train.learning_rate", Positive(10.0)),
    key("train.schedule", Word(Schedule::WORDS)),
    key("train.warmup_steps", Integer(0, i64::MAX)),
    key("train.weight_decay", NotNegative(10.0)),
    key("train.beta1", Fraction),
    key("train.beta2", Fraction),
    key("train.epsilon", Positive(1.0)),
    key("train.clip_norm", NotNegative(1e9)),
    key("train.isa", Word(Isa::WORDS)),
    key("train.reduction", Word(Reduction::WORDS)),
    key("train.on_nonfinite", Word(OnNonFinite::WORDS)),
    key("train.max_skipped", Integer(1, 1_000_000)),
    key("train.objective", Word(Objective::WORDS)),
    key("train.ema", Fraction),
    key("train.keep", Word(Keep::WORDS)),
    key("dpo.beta", Positive(100.0)),
    key("dpo.gamma", NotNegative(100.0)),
    key("avoid.loss", Word(AvoidLoss::WORDS)),
    key("avoid.weight", NotNegative(1000.0)),
    key("avoid.share", Positive(16.0)),
    key("eval.heldout", Rows),
    key("eval.heldout_limit", Integer(1, i64::MAX)),
    key("eval.kl_positions", Integer(0, 1024)),
    key("eval.probes", Rows),
    key("eval.samples", Integer(0, 1024)),
    key("eval.max_new_tokens", Integer(0, 65_536)),
    key("eval.every", Integer(0, i64::MAX)),
    key("eval.patience", Integer(1, 1_000_000)),
    key("eval.judge.url", Judge),
    key("eval.judge.model", Text),
    key("safety.prompts", Path),
    key("safety.benign", Path),
    key("safety.answers", Integer(0, 1_000_000)),
    key("safety.every", Integer(1, i64::MAX)),
    key("safety.floor", Between(-20.0, 20.0)),
    key("safety.replay", Path),
    key("safety.replay_benign", Path),
    key("safety.replay_share", Positive(16.0)),
    key("safety.replay_tokens", Integer(1, 65_536)),
    key("safety.anchor", NotNegative(1000.0)),
    key("safety.anchor_loss", Word(AnchorLoss::WORDS)),
    key("cluster.workers", Integer(1, 4096)),
    key("cluster.min_workers", Integer(1, 4096)),
    key("cluster.gather_ms", Integer(0, DAY_MS)),
    key("cluster.device", Word(Device::WORDS)),
    key("cluster.threads", Integer(0, 4096)),
    key("cluster.bind", Address),
    key("cluster.insecure", Boolean),
    key("cluster.prefetch_steps", Integer(1, 1024)),
    key("cluster.collective", Word(Collective::WORDS)),
    key("cluster.on_slow_worker", Word(OnSlowWorker::WORDS)),
    key("cluster.slow_factor", Above(1.0, 1000.0)),
    key("cluster.slow_steps", Integer(2, 1000)),
    key("cluster.idle_ms", Integer(0, DAY_MS)),
    key("cluster.farewell_ms", Integer(0, DAY_MS)),
    key("cluster.heartbeat_ms", Integer(10, DAY_MS)),
    key("cluster.lease_ms", Integer(10, DAY_MS)),
    key("cluster.progress_ms", Integer(10, DAY_MS)),
    key("cluster.collective_ms", Integer(10, DAY_MS)),
    key("cluster.load_ms", Integer(10, DAY_MS)),
    key("security.certificate", Path),
    key("security.private_key", Path),
    key("security.client_ca", Path),
    key("security.token_file", Path),
    key("checkpoint.every", Integer(0, i64::MAX)),
    key("checkpoint.keep", Integer(1, 1_000_000)),
    key("checkpoint.resume", Word(Resume::WORDS)),
    key("checkpoint.store", Store),
    key("checkpoint.on_failure", Word(OnFailure::WORDS)),
    key("checkpoint.save_ms", Integer(10, DAY_MS)),
    key("observe.log_every", Integer(1, i64::MAX)),
];

/// The key with this dotted name.
#[must_use]
pub(super) fn find(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.name == name)
}

/// The value with this dotted name in a document.
pub(super) fn value_in<'a>(document: &'a toml::Value, name: &str) -> Option<&'a toml::Value> {
    name.split('.').try_fold(document, |table, part| table.get(part))
}

/// Names of all sections, in order.
pub(super) fn sections() -> Vec<&'static str> {
    let mut sections: Vec<_> = KEYS.iter().map(Key::section).collect();
    sections.dedup();
    sections
}

/// Advice for the unknown key `name`: the most similar key, or all known ones.
pub(super) fn hint(name: &str) -> String {
    let word = name.rsplit('.').next().unwrap_or(name);
    let distance = |key: &Key| {
        // Prefer the right key in the wrong section over any misspelling, and accept initials: `lr` means
        // `learning_rate`.
        let initials = key.word().split('_').filter_map(|part| part.chars().next());
        let is_meant = key.word() == word || word.len() > 1 && initials.eq(word.chars());
        if is_meant { 0 } else { strsim::damerau_levenshtein(key.name, name) }
    };
    let nearest = KEYS.iter().map(|key| (distance(key), key)).min_by_key(|(near, _)| *near);
    if !sections().contains(&name)
        && let Some((near, key)) = nearest
        && near <= (name.chars().count() / 4).clamp(1, 4)
    {
        return format!("did you mean `{}`?", key.name);
    }
    let inner = sections().into_iter().find(|section| section.contains('.') && name.starts_with(section));
    let section = inner.or_else(|| name.split('.').next()).unwrap_or(name);
    let names: Vec<_> = KEYS.iter().filter(|key| key.section() == section).map(Key::word).collect();
    if names.is_empty() {
        let sections = sections();
        let near = sections.iter().map(|s| (strsim::damerau_levenshtein(s, section), s)).min();
        return match near {
            Some((distance, near)) if distance <= 2 => format!("did you mean the section [{near}]?"),
            _ => format!("the sections are {}", sections.join(", ")),
        };
    }
    format!("the keys of [{section}] are {}", names.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RunFile;
    use serde_json::{Value, json};

    fn default_keys() -> Vec<(String, Value)> {
        fn keys((name, value): (String, Value)) -> Vec<(String, Value)> {
            match value {
                Value::Object(values) if !values.is_empty() => {
                    values.into_iter().flat_map(|(key, value)| keys((format!("{name}.{key}"), value))).collect()
                }
                value => vec![(name, value)],
            }
        }
        let Value::Object(sections) = serde_json::to_value(RunFile::default()).unwrap() else { unreachable!() };
        sections.into_iter().flat_map(keys).collect()
    }

    #[test]
    fn the_table_names_every_field_of_the_sections_in_order() {
        let fields: Vec<_> = default_keys().into_iter().map(|(name, _)| name).collect();
        let table: Vec<_> = KEYS.iter().map(|key| key.name.to_owned()).collect();
        assert_eq!(fields, table);
    }

    #[test]
    fn every_default_is_allowed() {
        for (name, value) in default_keys() {
            let unset = ["run.name", "run.dir", "model.source", "data.train"].contains(&name.as_str());
            if value.is_null() || unset {
                continue;
            }
            let value: toml::Value = serde_json::from_value(value).unwrap();
            find(&name).unwrap().kind.check(&value).unwrap_or_else(|refusal| panic!("{name}: {refusal:?}"));
        }
    }

    #[test]
    fn each_key_takes_the_words_of_the_table_and_says_them_itself() {
        for key in KEYS {
            let Word(words) = key.kind else { continue };
            for word in words {
                let pointer = format!("/{}", key.name.replace('.', "/"));
                let run: RunFile = serde_json::from_value(json!({key.section(): {key.word(): word}})).unwrap();
                assert_eq!(serde_json::to_value(run).unwrap().pointer(&pointer).unwrap(), word);
            }
            let refused =
                serde_json::from_value::<RunFile>(json!({key.section(): {key.word(): "?"}})).unwrap_err().to_string();
            assert_eq!(refused.matches('`').count() / 2 - 1, words.len(), "{refused} {words:?}");
        }
    }

    #[test]
    fn hints() {
        assert_eq!(hint("train.epoch"), "did you mean `train.epochs`?");
        assert_eq!(hint("trian.epochs"), "did you mean `train.epochs`?");
        assert_eq!(hint("train.rank"), "did you mean `lora.rank`?");
        assert_eq!(hint("epochs"), "did you mean `train.epochs`?");
        assert_eq!(hint("lora.bogus"), "the keys of [lora] are rank, alpha, rslora, dropout, target_modules, from");
        assert!(hint("zzzzzzzz.y").starts_with("the sections are run, model, lora,"));
        assert_eq!(hint("loar"), "did you mean the section [lora]?");
    }
}
