//! Prepares everything that a coordinator needs from a run file.

mod initial_adapter;
mod replay;
mod safety_prompts;

pub use replay::replay_overlap;

use crate::machine::descriptors;
use crate::{Context, Downloads, Event, Reporter, Workers, open_model};
use ballast_basemodel::BaseModel;
use ballast_common::{Coded, ErrorCode, Failure, counted};
use ballast_coordinator::security::Security;
use ballast_coordinator::{Binary, Limits, ModelInfo, RunData, StartOptions};
use ballast_data::source::Inputs;
use ballast_data::{DataError, ModelText, PrepareProgress, PreparedSet};
use ballast_hub::Hub;
use ballast_runfile::{Resolved, RunFile};
use replay::Replay;
use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

/// The base model and the prepared data of a run, after its other inputs have been checked.
///
/// # Errors
/// What the start of the run would find wrong with its data, base model, first adapter or prompts.
pub fn prepare(mut resolved: Resolved, reporter: &dyn Reporter) -> Result<(BaseModel, PreparedSet), Failure> {
    let (rows, model) = open(&resolved, reporter)?;
    initial_adapter::adopt(&mut resolved, &model)?;
    Replay::read(&resolved.run, &model)?;
    let (mut prepared, mut prompts) = (prepare_rows(&resolved, &rows, &model, reporter)?, RunData::default());
    safety_prompts::add(&resolved, &rows, &model, &mut prompts)?;
    prepared.warnings.append(&mut prompts.warnings);
    Ok((model, prepared))
}

/// Model and data for an estimate. No model computes, so replayed answers are as long as they can get.
pub(crate) fn for_estimate(resolved: &mut Resolved, reporter: &dyn Reporter) -> Result<(ModelInfo, RunData), Failure> {
    let (rows, model) = open(resolved, reporter)?;
    let mut data = RunData::of(&resolved.run, &prepare_rows(resolved, &rows, &model, reporter)?);
    data.initial_adapter = initial_adapter::adopt(resolved, &model)?.map(|adapter| adapter.parameters);
    safety_prompts::add(resolved, &rows, &model, &mut data)?;
    if let Some(replay) = Replay::read(&resolved.run, &model)? {
        data.set_replay(&replay.longest_samples());
    }
    Ok((ModelInfo::of(&model)?, data))
}

/// Finds the data files and the base model, and downloads them if necessary. The model comes last, because it takes longer.
fn open(resolved: &Resolved, reporter: &dyn Reporter) -> Result<(Inputs, BaseModel), Failure> {
    let (run, activity) = (&resolved.run, reporter.begin("looking for the data"));
    let found = Inputs::find(run, &|dataset| {
        let Downloads { every, watch } = activity.downloads();
        dataset.fetch(&Hub::from_env()?.watched(every, watch))
    });
    drop(activity);
    let rows = found.map_err(|error| with_setting(resolved, &Inputs::default(), &error))?;
    Ok((rows, open_model(&run.model.source, run.model.revision.as_deref(), reporter)?))
}

/// Prepares the data, or loads it from the cache.
fn prepare_rows(
    resolved: &Resolved,
    rows: &Inputs,
    model: &BaseModel,
    reporter: &dyn Reporter,
) -> Result<PreparedSet, Failure> {
    let activity = reporter.begin("preparing the data");
    let progress = |progress: PrepareProgress| match progress {
        PrepareProgress::Cached => activity.describe("reading the prepared set from the cache"),
        PrepareProgress::Rows(rows) => activity.describe(&format!("preparing the data: {}", counted(rows, "row"))),
    };
    let prepared =
        ModelText::of(model).and_then(|model| ballast_data::prepare_inputs(&resolved.run, rows, &model, &progress));
    drop(activity);
    let prepared = prepared.map_err(|error| with_setting(resolved, rows, &error))?;
    reporter.event(Event::Prepared(&prepared));
    Ok(prepared)
}

/// Adds the setting that names the file to a data error, because there are several.
fn with_setting(resolved: &Resolved, rows: &Inputs, error: &DataError) -> Failure {
    let RunFile { data, eval, .. } = &resolved.run;
    // Before files are found, errors contain the names in the run file.
    let named = Inputs {
        train: data.train.as_slice().to_vec(),
        heldout: eval.heldout.clone().map(|source| vec![source]),
        probes: eval.probes.clone().map(|source| vec![source]),
    };
    let key = error.file().and_then(|file| rows.key_of(file).or_else(|| named.key_of(file)));
    let place = key.map_or_else(String::new, |key| format!("`{key}` ({}): ", resolved.origin(key)));
    Failure::new(error.code(), format!("{place}{error}"))
}

/// Computes the hashes of binary and base model while the data is prepared.
struct Hashing(JoinHandle<io::Result<Binary>>);

impl Hashing {
    fn start(model: &Arc<BaseModel>, build: &'static str) -> Result<Self, Failure> {
        let model = Arc::clone(model);
        let hash = move || {
            // The model keeps the result. If it fails, the next call returns the error.
            let _ = model.sha256();
            Binary::running(build)
        };
        let thread = thread::Builder::new().name("hashes".into()).spawn(hash);
        thread.map(Self).map_err(|e| Failure::new(ErrorCode::Internal, format!("a thread cannot start: {e}")))
    }

    /// The running binary, after the hash of the model is finished.
    fn finish(self) -> Result<Binary, Failure> {
        let hashed = self.0.join().unwrap_or_else(|_| Err(io::Error::other("its hash was never finished")));
        hashed.map_err(|e| Failure::new(ErrorCode::Internal, format!("this binary cannot be read: {e}")))
    }
}

/// Everything for the start of a coordinator: loaded certificates and tokens, base model, prepared data. These `workers`
/// write the answers to replay.
pub(crate) fn start_options(
    mut resolved: Resolved,
    workers: Workers,
    context: Context<'_>,
) -> Result<StartOptions, Failure> {
    // Check this first, because the rest takes time.
    let security = Security::load(&resolved.run.security)?;
    let (rows, model) = open(&resolved, context.reporter)?;
    let model = Arc::new(model);
    let initial = initial_adapter::adopt(&mut resolved, &model)?;
    let binary = Hashing::start(&model, context.build)?;
    let prepared = prepare_rows(&resolved, &rows, &model, context.reporter)?;
    let binary = binary.finish()?;
    let limits = Limits::of(resolved.run.cluster.workers);
    let mut data = RunData::of(&resolved.run, &prepared);
    data.initial_adapter = initial.map(|adapter| adapter.parameters);
    safety_prompts::add(&resolved, &rows, &model, &mut data)?;
    data.warnings.extend(descriptors::make_room(&limits));
    if let Some(replay) = Replay::read(&resolved.run, &model)? {
        data.set_replay(&replay.samples(workers, context)?);
    }
    Ok(StartOptions { security, limits, resolved: Arc::new(resolved), model: ModelInfo::of(&model)?, data, binary })
}
