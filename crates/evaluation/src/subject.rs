//! Names the models in a report.

use ballast_basemodel::BaseModel;
use ballast_common::Failure;
use ballast_launch::Target;
use ballast_safety::subject::Models;

/// The base model and the adapter.
pub(crate) fn of_models(target: &Target, model: &BaseModel) -> Result<Models, Failure> {
    let (adapter_sha256, config_sha256) = target.adapter_sha256()?.map(<(String, String)>::from).unzip();
    Ok(Models {
        base_model: target.model.clone(),
        base_model_sha256: model.sha256()?,
        adapter: target.adapter.as_ref().map(|directory| directory.display().to_string()),
        adapter_sha256,
        config_sha256,
        samples_sha256: None,
    })
}
