//! Reads the adapter that a run starts from (`lora.from`).

use crate::run_directory::{TrainedWith, adapter_directory};
use ballast_basemodel::BaseModel;
use ballast_common::{ErrorCode, Failure};
use ballast_engine::initial::InitialAdapter;
use ballast_runfile::{Lora, Origin, Resolved, TargetModules};
use ballast_storage::checkpoint::RUN_FILE;

/// Reads the adapter, if the run has one, and gives the run its rank, scaling and target modules.
pub(super) fn adopt(resolved: &mut Resolved, model: &BaseModel) -> Result<Option<InitialAdapter>, Failure> {
    let Some(from) = &resolved.run.lora.from else { return Ok(None) };
    let unusable = |why: String| {
        Failure::new(ErrorCode::AdapterUnusable, format!("`lora.from` ({}): {why}", resolved.origin("lora.from")))
    };
    let directory = adapter_directory(from).map_err(|error| unusable(error.to_string()))?;
    if from.join(RUN_FILE).is_file() && !directory.ends_with("adapter") {
        // Its newest checkpoint would be another one when this run is resumed.
        return Err(unusable(format!("{} is not complete: finish it, or name a checkpoint", from.display())));
    }
    if let Some(settings) = TrainedWith::find(&directory)?
        && settings.is_of_other_model(&model.sha256()?)
    {
        let (source, file) = (&settings.model, TrainedWith::FILE);
        return Err(unusable(format!(
            "it was trained on other model files, {source:?}: name these in model.source; if both are the same model, copy the \
             adapter out of its run directory, without {file}"
        )));
    }
    let adapter =
        InitialAdapter::read(&directory, model.architecture()).map_err(|failure| unusable(failure.message))?;
    let lora = &resolved.run.lora;
    let theirs = Lora {
        rank: adapter.rank,
        alpha: adapter.alpha,
        rslora: adapter.rslora,
        target_modules: TargetModules::Names(adapter.target_modules.clone()),
        ..lora.clone()
    };
    // Adapters are saved with the factor of rsLoRA in their alpha.
    let scaled_alike = lora.rank == theirs.rank && lora.scaling() as f32 == theirs.scaling() as f32;
    let settings = [
        ("lora.rank", lora.rank == theirs.rank, theirs.rank.to_string()),
        ("lora.alpha", scaled_alike || lora.alpha == theirs.alpha, theirs.alpha.to_string()),
        ("lora.rslora", scaled_alike || lora.rslora == theirs.rslora, theirs.rslora.to_string()),
        (
            "lora.target_modules",
            lora.target_modules.names(model.architecture()) == adapter.target_modules,
            adapter.target_modules.join(", "),
        ),
    ];
    if let Some((key, _, value)) =
        settings.iter().find(|(key, same, _)| !same && *resolved.origin(key) != Origin::Default)
    {
        return Err(unusable(format!(
            "the adapter needs {value} for `{key}` ({}): leave that key out",
            resolved.origin(key)
        )));
    }
    resolved.run.lora = theirs;
    Ok(Some(adapter))
}
