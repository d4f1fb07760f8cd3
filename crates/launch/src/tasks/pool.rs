//! Computes tasks on a base model and its adapter, wherever the user wants them computed.

use super::Compute;
use super::cluster::Cluster;
use crate::{Context, Target, Workers, machine};
use ballast_basemodel::BaseModel;
use ballast_common::{ErrorCode, Failure};
use ballast_coordinator::tasks::{SavedResults, Settings};
use ballast_engine::inference::{self, Models};
use ballast_engine::progress::Progress;
use ballast_engine::{Device, peft};
use ballast_proto::v1::{InferenceResult, InferenceTask};
use ballast_runfile::{self as runfile, RunFile};
use std::path::Path;

/// Where tasks are computed.
#[derive(Clone, Copy)]
enum Place {
    Here { device: Device, threads: usize },
    Workers(Workers),
}

enum Engine {
    Here(Box<dyn Models>),
    Workers(Box<Cluster>),
}

/// Models that compute tasks. They are loaded for the first task, and stay for later ones.
pub struct Pool<'a> {
    run: RunFile,
    model: &'a BaseModel,
    /// `None` before a training.
    target: Option<&'a Target>,
    /// Identifies the adapter in saved results; empty without one.
    adapter_sha256: String,
    place: Place,
    engine: Option<Engine>,
    context: Context<'a>,
}

impl<'a> Pool<'a> {
    /// The models of a target, in f32. Results and logs of workers go to `directory`.
    pub fn new(
        target: &'a Target,
        model: &'a BaseModel,
        compute: &Compute,
        directory: &Path,
        context: Context<'a>,
    ) -> Result<Self, Failure> {
        let place = match (&compute.bind, compute.workers) {
            (Some(_), _) => Place::Workers(Workers::Remote),
            (None, Some(_)) => Place::Workers(Workers::Local),
            (None, None) => Place::Here { device: compute.device, threads: compute.threads },
        };
        if let (Place::Workers(_), Device::Cuda(Some(_))) = (place, compute.device) {
            let message =
                format!("--device {}: each worker has a GPU of its own, so write --device cuda", compute.device);
            return Err(Failure::new(ErrorCode::Usage, message));
        }
        let mut run = RunFile { cluster: compute.cluster()?, security: compute.security.clone(), ..RunFile::default() };
        (run.run.name, run.run.dir) = (directory.display().to_string(), directory.to_owned());
        (run.model.source, run.model.revision) = (target.model.clone(), target.revision.clone());
        run.model.dtype = runfile::Dtype::F32;
        let adapter_sha256 = target.adapter_sha256()?.unwrap_or_default().concat();
        Ok(Self { run, model, target: Some(target), adapter_sha256, place, engine: None, context })
    }

    /// The base model of a run, computed as the run does.
    pub(super) fn of_run(run: &RunFile, model: &'a BaseModel, workers: Workers, context: Context<'a>) -> Self {
        Self {
            run: run.clone(),
            model,
            target: None,
            adapter_sha256: String::new(),
            place: Place::Workers(workers),
            engine: None,
            context,
        }
    }

    /// The results of tasks, in order. Each is saved when it comes, and saved ones are not computed again. `what` names
    /// them in the progress bar.
    pub fn results(&mut self, what: &'static str, tasks: Vec<InferenceTask>) -> Result<Vec<InferenceResult>, Failure> {
        // The build is left out: a run must find the same data when it continues with another one.
        let base = format!("{} {}", self.model.sha256()?, self.run.model.dtype.word());
        let saved = SavedResults::open(&self.run.run.dir, base, self.adapter_sha256.clone())?;
        let mut results = tasks.iter().map(|task| saved.get(task)).collect::<Result<Vec<_>, _>>()?;
        let open: Vec<_> = tasks.into_iter().enumerate().filter(|(at, _)| results[*at].is_none()).collect();
        self.compute(what, &open, |at, task, result| {
            saved.put(task, &result)?;
            results[at] = Some(result);
            Ok(())
        })?;
        Ok(results.into_iter().flatten().collect())
    }

    /// Computes tasks for a caller that saves results itself. `receive` gets each result once, with the number that the
    /// caller gave its task, in any order.
    pub fn compute(
        &mut self,
        what: &'static str,
        tasks: &[(usize, InferenceTask)],
        mut receive: impl FnMut(usize, &InferenceTask, InferenceResult) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        if tasks.is_empty() {
            return Ok(());
        }
        // After an error the engine is dropped, so that a later call cannot get results of this one.
        let mut engine = self.engine.take().map_or_else(|| self.start(), Ok)?;
        let counter = self.context.reporter.count(what, tasks.iter().map(|(_, task)| task.sequences()).sum());
        if let Engine::Workers(cluster) = &engine {
            tasks.iter().enumerate().for_each(|(at, (_, task))| cluster.submit(at, task.clone()));
        }
        for (next, (_, task)) in tasks.iter().enumerate() {
            let (at, result) = match &mut engine {
                Engine::Here(models) => (next, models.compute(task, &Progress::new())?),
                Engine::Workers(cluster) => cluster.next_result(self.context.reporter)?,
            };
            let (number, task) = &tasks[at];
            let tokens = task.tokens(&result);
            receive(*number, task, result)?;
            counter.done(task.sequences(), tokens as u64);
        }
        self.engine = Some(engine);
        Ok(())
    }

    /// Frees the models and ends the workers.
    pub fn finish(self) {
        self.close(false);
    }

    /// Frees the models. Remote workers join again at the same address.
    pub fn release(self) {
        self.close(true);
    }

    fn close(self, await_successor: bool) {
        if let Some(Engine::Workers(cluster)) = self.engine {
            cluster.close(await_successor);
        }
    }

    fn start(&self) -> Result<Engine, Failure> {
        let adapter = self.target.and_then(|target| target.adapter.as_deref());
        match self.place {
            Place::Here { device, threads } => {
                let _activity = self.context.reporter.begin("loading the model");
                Ok(Engine::Here(inference::load(self.model, adapter, device, threads, machine::available_memory())?))
            }
            Place::Workers(workers) => {
                let architecture = self.model.architecture().clone();
                let adapter = adapter.map(|directory| peft::read(directory, &architecture)).transpose()?;
                let settings = Settings {
                    run: self.run.clone(),
                    model_sha256: self.model.sha256()?,
                    architecture,
                    adapter: adapter.map(|(layout, parameters)| (layout.to_wire(), parameters)),
                    build: self.context.build.into(),
                    before_training: self.target.is_none(),
                };
                Ok(Engine::Workers(Box::new(Cluster::start(settings, workers, self.context.reporter)?)))
            }
        }
    }
}
