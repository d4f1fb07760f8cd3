//! Weighted sums of adapters.

use super::{read, write::write};
use ballast_adapter::{Delta, OutDirectory, Saved};
use ballast_common::{ErrorCode, Failure};
use ballast_launch::Reporter;
use ballast_launch::run_directory::TrainedWith;
use std::path::{Path, PathBuf};

/// Writes the weighted sum of adapters to `out`, and returns its rank. `model` is their base model, if they name it differently.
///
/// # Errors
/// When an adapter cannot be used, they are of different models, or `out` is not empty.
pub fn sum(
    parts: &[(PathBuf, f64)],
    model: Option<&str>,
    out: &Path,
    reporter: &dyn Reporter,
) -> Result<usize, Failure> {
    let directory = OutDirectory::create(out)?;
    let (saved, sources): (Vec<_>, Vec<_>) =
        parts.iter().map(|(path, _)| read(path, reporter)).collect::<Result<_, _>>()?;
    let mut settings = common_settings(&sources, reporter)?;
    let (base, revision) = match model {
        Some(named) => {
            settings = settings.map(|settings| TrainedWith {
                model: named.to_owned(),
                revision: None,
                model_sha256: None,
                ..settings
            });
            (Some(named.to_owned()), None)
        }
        None => common_base(&saved)?,
    };
    let weighted: Vec<(f64, &Delta)> =
        parts.iter().zip(&saved).map(|((_, weight), saved)| (*weight, &saved.delta)).collect();
    let delta = Delta::sum(&out.display().to_string(), &weighted)?;
    write(&Saved { delta, base_model: base, revision }, settings, directory)
}

/// The settings of the first adapter that has any.
fn common_settings(adapters: &[PathBuf], reporter: &dyn Reporter) -> Result<Option<TrainedWith>, Failure> {
    let mut known = Vec::new();
    for adapter in adapters {
        known.extend(TrainedWith::find(adapter)?.map(|settings| (adapter.display(), settings)));
    }
    let Some((first, settings)) = known.first() else { return Ok(None) };
    if let Some((other, _)) = known.iter().find(|(_, other)| !other.renders_as(settings)) {
        reporter.note(&format!(
            "warning: {other} was trained with another system prompt or chat template than {first}, whose settings the result gets"
        ));
    }
    Ok(Some(settings.clone()))
}

/// The base model that all adapters name, with its revision.
fn common_base(saved: &[Saved]) -> Result<(Option<String>, Option<String>), Failure> {
    let mut named = saved.iter().filter_map(|saved| Some((saved, saved.base_model.as_ref()?)));
    let Some((first, base)) = named.next() else { return Ok((None, None)) };
    match named.find(|(other, name)| *name != base || other.revision != first.revision) {
        None => Ok((Some(base.clone()), first.revision.clone())),
        Some((other, name)) => {
            let revision = |saved: &Saved| saved.revision.as_ref().map(|of| format!(" ({of})")).unwrap_or_default();
            let message = format!(
                "{} was trained on {base}{}, {} on {name}{}: adapters of different models cannot be added; if it is the same model, name it \
                 with --model",
                first.delta.name,
                revision(first),
                other.delta.name,
                revision(other)
            );
            Err(Failure::new(ErrorCode::AdapterUnusable, message))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn saved(base: Option<&str>, revision: Option<&str>) -> Saved {
        let delta = Delta { name: "adapter".into(), layers: BTreeMap::new() };
        Saved { delta, base_model: base.map(Into::into), revision: revision.map(Into::into) }
    }

    #[test]
    fn adapters_must_name_one_base_model() {
        let common = |saved: &[Saved]| common_base(saved).map_err(|failure| failure.message);
        let (a, none) = (saved(Some("a"), None), saved(None, None));
        assert_eq!(common(&[none.clone(), a.clone(), a.clone()]), Ok((Some("a".into()), None)));
        assert_eq!(common(&[none]), Ok((None, None)));
        assert!(common(&[a.clone(), saved(Some("b"), None)]).unwrap_err().contains("trained on a, adapter on b: "));
        assert!(common(&[a, saved(Some("a"), Some("v2"))]).unwrap_err().contains("on a (v2): "));
    }
}
