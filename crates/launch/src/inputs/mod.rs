//! Prepares everything that a coordinator needs from a run file.

use crate::args::{LogFormat, RunFileArgs};
use crate::bars;
use crate::descriptors;
use crate::downloads;
use crate::failure::coded;
use crate::initial_adapter;
use crate::replay::Replay;
use crate::safety_prompts;
use crate::screen::Screen;
use crate::tasks::Workers;
use crate::version::BUILD;
use ballast_basemodel::{BaseModel, ModelSource};
use ballast_common::{Coded, ErrorCode, Failure, counted};
use ballast_coordinator::security::Security;
use ballast_coordinator::server::{Binary, Limits, ModelInfo, Planned, RunData, StartOptions};
use ballast_data::source::Inputs;
use ballast_data::{DataError, ModelText, PrepareProgress, PreparedSet};
use ballast_hub::Hub;
use ballast_runfile::{self as runfile, Resolved, RunFile};
use serde_json::json;
use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// Loads a run file. `insecure` sets `cluster.insecure`.
pub(crate) fn resolve(args: &RunFileArgs, insecure: bool) -> anyhow::Result<Resolved> {
    let mut overrides = args.set.clone();
    if insecure {
        overrides.push(("cluster.insecure".into(), "true".into()));
    }
    runfile::load(&args.run_file, &overrides, &runfile::environment()).map_err(coded)
}

/// Finds the data files of a run and downloads them if necessary. This comes before the base model, which takes longer.
pub(crate) fn find_rows(resolved: &Resolved, screen: &Screen) -> anyhow::Result<Inputs> {
    let spinner = bars::spinner(screen, "looking for the data");
    let found = Inputs::find(&resolved.run, &|dataset| {
        let (every, tell) = downloads::watch(screen, &spinner);
        dataset.fetch(&Hub::from_env()?.watched(every, tell))
    });
    spinner.finish_and_clear();
    found.map_err(|error| with_setting(resolved, &Inputs::default(), &error))
}

/// Opens the base model and downloads it if necessary.
pub(crate) fn open_model(resolved: &Resolved, screen: &Screen) -> anyhow::Result<BaseModel> {
    let run = &resolved.run;
    let spinner = bars::spinner(screen, format!("opening {}", run.model.source));
    let source = ModelSource::parse(&run.model.source, run.model.revision.as_deref()).map_err(coded)?;
    let (every, tell) = downloads::watch(screen, &spinner);
    let model = source.fetch_watched(every, tell).map_err(coded);
    spinner.finish_and_clear();
    model
}

/// Prepares the data, or loads it from the cache.
pub(crate) fn prepare(
    resolved: &Resolved,
    rows: &Inputs,
    model: &BaseModel,
    screen: &Screen,
) -> anyhow::Result<PreparedSet> {
    let spinner = bars::spinner(screen, "preparing the data");
    let progress = |progress: PrepareProgress| match progress {
        PrepareProgress::Cached => spinner.set_message("reading the prepared set from the cache"),
        PrepareProgress::Rows(rows) => spinner.set_message(format!("preparing the data: {}", counted(rows, "row"))),
    };
    let prepared =
        ModelText::of(model).and_then(|model| ballast_data::prepare_inputs(&resolved.run, rows, &model, &progress));
    spinner.finish_and_clear();
    let prepared = prepared.map_err(|error| with_setting(resolved, rows, &error))?;
    let stats = &prepared.stats;
    match screen.format() {
        LogFormat::Json => screen.json(&json!({"event": "prepared", "sha256": prepared.sha256, "stats": stats})),
        LogFormat::Text => screen.line(&format!(
            "data: {}, {} ({} with loss)",
            counted(stats.samples, "sample"),
            counted(stats.tokens, "token"),
            stats.loss_tokens
        )),
    }
    Ok(prepared)
}

/// Adds the setting that names the file to a data error, because there are several.
fn with_setting(resolved: &Resolved, rows: &Inputs, error: &DataError) -> anyhow::Error {
    let RunFile { data, eval, .. } = &resolved.run;
    // Before files are found, errors contain the names in the run file.
    let named = Inputs {
        train: data.train.as_slice().to_vec(),
        heldout: eval.heldout.clone().map(|source| vec![source]),
        probes: eval.probes.clone().map(|source| vec![source]),
    };
    let key = error.file().and_then(|file| rows.key_of(file).or_else(|| named.key_of(file)));
    let place = key.map_or_else(String::new, |key| format!("`{key}` ({}): ", resolved.origin(key)));
    Failure::new(error.code(), format!("{place}{error}")).into()
}

/// Computes the hashes of binary and base model while the data is prepared.
struct Hashing(JoinHandle<io::Result<Binary>>);

impl Hashing {
    fn start(model: &Arc<BaseModel>) -> Result<Self, Failure> {
        let model = Arc::clone(model);
        let hash = move || {
            // The model keeps the result. If it fails, the next call returns the error.
            let _ = model.sha256();
            Binary::running(BUILD)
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
pub(crate) fn start_options(mut resolved: Resolved, workers: Workers, screen: &Screen) -> anyhow::Result<StartOptions> {
    // Check this first, because the rest takes time.
    let security = Security::load(&resolved.run.security)?;
    let rows = find_rows(&resolved, screen)?;
    let model = Arc::new(open_model(&resolved, screen)?);
    let initial = initial_adapter::adopt(&mut resolved, &model)?;
    let binary = Hashing::start(&model)?;
    let prepared = prepare(&resolved, &rows, &model, screen)?;
    let binary = binary.finish()?;
    let limits = Limits::of(resolved.run.cluster.workers);
    let mut data = RunData::of(&resolved.run, &prepared);
    data.initial_adapter = initial.map(|adapter| adapter.parameters);
    safety_prompts::add(&resolved.run, &model, &mut data)?;
    data.warnings.extend(descriptors::make_room(&limits));
    if let Some(replay) = Replay::read(&resolved.run, &model)? {
        data.set_replay(&replay.samples(workers, screen)?);
    }
    Ok(StartOptions { security, limits, resolved: Arc::new(resolved), model: ModelInfo::of(&model)?, data, binary })
}

/// Plans a run. If this fails, the data's warnings are printed, because they may explain it.
pub(crate) fn plan(options: StartOptions, screen: &Screen) -> anyhow::Result<Planned> {
    let warnings = options.data.warnings.clone();
    let tell = |_: &Failure| warnings.iter().for_each(|warning| screen.note(&format!("warning: {warning}")));
    Ok(Planned::new(options).inspect_err(tell)?)
}

/// How long to wait for blocking threads at the end of the process.
const LEFT_BEHIND: Duration = Duration::from_secs(1);

/// Runs a future to completion. Threads that are blocked by a store without response are not waited for.
///
/// # Errors
/// `Internal` when the async runtime cannot start.
pub(crate) fn block_on<T>(work: impl Future<Output = T>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime =
        runtime.map_err(|e| Failure::new(ErrorCode::Internal, format!("the async runtime cannot start: {e}")))?;
    let done = runtime.block_on(work);
    runtime.shutdown_timeout(LEFT_BEHIND);
    Ok(done)
}
