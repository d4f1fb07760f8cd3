//! Names the models in a report.

use ballast_basemodel::BaseModel;
use ballast_common::Failure;
use ballast_launch::Target;
use serde_json::{Map, Value};

/// The base model and the adapter.
pub(crate) fn of_models(target: &Target, model: &BaseModel) -> Result<Map<String, Value>, Failure> {
    let mut subject = Map::new();
    let mut say = |what: &str, value: Value| drop(subject.insert(what.to_owned(), value));
    say("base model", target.model.as_str().into());
    say("SHA-256 of the base model", model.sha256()?.into());
    if let Some((adapter, [weights, configuration])) = target.adapter.as_ref().zip(target.adapter_sha256()?) {
        say("adapter", adapter.display().to_string().into());
        say("SHA-256 of the adapter", weights.into());
        say("SHA-256 of its configuration", configuration.into());
    }
    Ok(subject)
}
