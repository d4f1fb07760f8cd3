//! Starts the coordinator of a run: gRPC services around an event loop that owns the membership.
//!
//! ```text
//! session ─┐                          ┌─> sessions (messages to workers)
//! shards  ─┤ Command   ┌───────────┐  ├─> recorder (ledger, metrics, run.json)
//! transfer─┼──────────>│  control  │──┤
//! evaluate─┤           └───────────┘  ├─> view (what the streams follow)
//! admin   ─┘            membership::step └─> display (events and progress)
//! ```

use crate::{
    control::{
        Control,
        display::Display,
        final_stop::{self, StopMarker},
        finish::{Conclusion, RunOutcome},
        settings,
    },
    evaluation::Queue,
    membership::{Event, State, Stop},
    messages::{
        command::Command,
        event_loop::EventLoopHandle,
        progress::{EVENTS, Progress, RunEvent},
        view::View,
    },
    outputs::{
        directory::RunDirectory,
        metrics::{self, MetricsFile},
        recorder::{Outputs, Recorder},
        task_results::{self, TaskResults},
    },
    plan::{
        binary::Binary,
        blueprint::Blueprint,
        inputs::{ModelInfo, RunData},
    },
    port::{
        incoming::Listener,
        limits::Limits,
        listen::{self, COORDINATOR_URL},
    },
    report,
    security::Security,
    services::serve::Services,
    site::Site,
};
use ballast_common::{ErrorCode, Failure, counted, exit};
use ballast_proto::v1::RunSpec;
use ballast_runfile::{Cluster, Reduction, Resolved};
use ballast_storage::checkpoint::{self, Store};
use ballast_storage::ledger::Provenance;
use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};
use tokio::{
    net::TcpListener,
    sync::{broadcast, mpsc, watch},
    task::JoinHandle,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;

/// Capacity of the event loop's queue.
const COMMANDS: usize = 256;

/// Everything that a coordinator needs to start.
#[derive(Clone, Debug)]
pub struct StartOptions {
    /// The resolved run file.
    pub resolved: Arc<Resolved>,
    /// The base model.
    pub model: ModelInfo,
    /// The prepared set.
    pub data: RunData,
    /// The running binary.
    pub binary: Binary,
    /// TLS settings and tokens.
    pub security: Security,
    /// Limits for clients.
    pub limits: Limits,
}

/// The result of a start.
#[derive(Debug)]
pub enum Started {
    /// The coordinator runs.
    Running(Coordinator),
    /// The run in this directory is complete or was stopped permanently.
    Finished(RunOutcome),
}

/// A planned run that has not been started.
pub struct Planned {
    blueprint: Arc<Blueprint>,
    security: Security,
    limits: Limits,
    since: Instant,
    without_proof: bool,
}

impl Planned {
    /// Plans a run.
    ///
    /// # Errors
    /// When the plan contradicts the run file.
    pub fn new(options: StartOptions) -> Result<Self, Failure> {
        let since = Instant::now();
        let StartOptions { resolved, model, data, binary, security, limits } = options;
        let blueprint = Arc::new(Blueprint::new(&resolved, model, data, binary)?);
        Ok(Self { blueprint, security, limits, since, without_proof: false })
    }

    /// Whether to continue from the newest complete checkpoint even if the ledger has lost its records.
    #[must_use]
    pub fn without_proof(self, without_proof: bool) -> Self {
        Self { without_proof, ..self }
    }

    /// The settings that every worker will receive.
    #[must_use]
    pub fn spec(&self) -> RunSpec {
        self.blueprint.spec(0)
    }

    /// Opens the run directory, listens, and starts to admit workers.
    ///
    /// # Errors
    /// When the run directory is in use or belongs to another run, no checkpoint is intact, or the address cannot be
    /// used.
    pub async fn start(self) -> Result<Started, Failure> {
        let listener = listen::listen(&self.blueprint.run.cluster, &self.blueprint.run.security).await?;
        self.start_with(listener).await
    }

    /// The same, but if the default port is in use, it takes a free one on this machine.
    ///
    /// # Errors
    /// As [`Planned::start`].
    pub async fn start_on_any_port(self) -> Result<Started, Failure> {
        let (cluster, security) = (&self.blueprint.run.cluster, &self.blueprint.run.security);
        let listener = match listen::listen(cluster, security).await {
            Err(failure) if failure.code == ErrorCode::BindFailed => {
                let elsewhere = Cluster { bind: "127.0.0.1:0".into(), ..cluster.clone() };
                listen::listen(&elsewhere, security).await?
            }
            listener => listener?,
        };
        self.start_with(listener).await
    }

    async fn start_with(self, listener: TcpListener) -> Result<Started, Failure> {
        let Self { blueprint, security, limits, since, without_proof } = self;
        let endpoint = Endpoint { listener, security, limits };
        Coordinator::open(blueprint, Site::default(), endpoint, since, without_proof).await
    }
}

/// A running coordinator.
#[derive(Debug)]
pub struct Coordinator {
    address: SocketAddr,
    commands: mpsc::Sender<Command>,
    events: broadcast::Receiver<RunEvent>,
    progress: watch::Receiver<Progress>,
    outcome: JoinHandle<RunOutcome>,
}

impl Coordinator {
    /// Plans a run and starts it.
    ///
    /// # Errors
    /// Those of [`Planned`].
    pub async fn start(options: StartOptions) -> Result<Started, Failure> {
        Planned::new(options)?.start().await
    }

    /// The same on a simulated machine with the given listener.
    ///
    /// # Errors
    /// As [`Coordinator::start`].
    #[cfg(feature = "simulation")]
    pub async fn start_at(site: Site, listener: impl Listener, options: StartOptions) -> Result<Started, Failure> {
        let Planned { blueprint, security, limits, since, without_proof } = Planned::new(options)?;
        Self::open(blueprint, site, Endpoint { listener, security, limits }, since, without_proof).await
    }

    async fn open(
        blueprint: Arc<Blueprint>,
        site: Site,
        endpoint: Endpoint<impl Listener>,
        started_at: Instant,
        without_proof: bool,
    ) -> Result<Started, Failure> {
        let opening = (Arc::clone(&blueprint), site.clone());
        match site.blocking.run(move || open(&opening.0, &opening.1, without_proof)).await?? {
            Opened::Finished(outcome) => Ok(Started::Finished(outcome)),
            Opened::Taken { directory, term } => {
                Self::serve(blueprint, site, *directory, term, endpoint, started_at).await.map(Started::Running)
            }
        }
    }

    async fn serve(
        blueprint: Arc<Blueprint>,
        site: Site,
        directory: RunDirectory,
        term: u64,
        endpoint: Endpoint<impl Listener>,
        started_at: Instant,
    ) -> Result<Self, Failure> {
        let Endpoint { listener, security, limits } = endpoint;
        let address = listener
            .local_addr()
            .map_err(|e| Failure::new(ErrorCode::BindFailed, format!("the address that was bound: {e}")))?;
        let mut queue = Queue::new(blueprint.tasks());
        if directory.ledger.head() == directory.total_steps() {
            let heading = task_results::Heading::new(&queue, &directory.ledger, &blueprint);
            task_results::restore(&*site.disk, &directory.path, &heading, &mut queue);
        }
        let state = State::new(settings::settings(&blueprint, &directory, term, queue.progress().1 > 0));
        let (events_sender, events) = broadcast::channel(EVENTS);
        let (progress_sender, progress) = watch::channel(Progress {
            step: state.committed(),
            start_step: state.committed(),
            total_steps: blueprint.total_steps,
            workers_wanted: blueprint.run.cluster.workers as usize,
            checkpoint: state.checkpoint(),
            evaluation: queue.progress(),
            ..Progress::default()
        });
        let display = Display::new(events_sender.clone(), progress_sender);
        display.emit(RunEvent::Listening { address: address.to_string(), tls: security.tls.is_some() });
        blueprint.warnings.iter().chain(&directory.warnings).for_each(|warning| display.warn(warning.clone()));

        let (commands, inbox) = mpsc::channel(COMMANDS);
        let (view, viewer) = watch::channel(View::of(&state));
        let RunDirectory { path, files, store, ledger, record, checkpoint, lock, selection, .. } = directory;
        let metrics::Opened { file: metrics, earlier, warning } =
            MetricsFile::open(Arc::clone(&site.disk), &path, ledger.head())?;
        let hashes = ledger.hashes()?;
        let (place, url) = (Arc::clone(&files), listen::url(address, security.tls.is_some()));
        site.blocking.run(move || place.put(COORDINATOR_URL, url.as_bytes())).await??;
        let newest = checkpoint.as_ref().map(|(step, _)| *step);
        warning.into_iter().for_each(|warning| display.warn(warning));
        let results = TaskResults::new(Arc::clone(&site.disk), &path);
        let outputs = Outputs { ledger, metrics, results, store: Arc::clone(&store) };
        let recorder = Recorder::start(outputs, site.blocking.clone(), commands.clone());
        let control = Control {
            state,
            site: site.clone(),
            blueprint: Arc::clone(&blueprint),
            record,
            recorder,
            queue,
            view,
            display,
            sessions: BTreeMap::new(),
            waiting: Vec::new(),
            hashes,
            selection,
            ends_early: false,
            checkpoint,
            in_flight: BTreeMap::new(),
            metrics: earlier,
            last_step_at: started_at,
            committed_at: started_at,
            started_at,
        };
        let event_loop = EventLoopHandle { commands: commands.clone(), view: viewer };
        let shutdown = CancellationToken::new();
        let services = Services {
            event_loop,
            blueprint: Arc::clone(&blueprint),
            store: Arc::clone(&store),
            blocking: site.blocking.clone(),
            checkpoint: newest,
            term,
            marker: StopMarker { files: Arc::clone(&files), site: site.clone() },
            progress: progress.clone(),
            events: events_sender,
            security,
            limits,
        };
        let server = tokio::spawn(services.serve(listener, shutdown.clone()));
        let outcome = tokio::spawn(async move {
            let grace = Duration::from_millis(blueprint.run.cluster.lease_ms);
            let ended = control.run(inbox).await;
            shutdown.cancel();
            // Open connections must not prevent the run from ending.
            if timeout(grace, server).await.is_err() {
                tracing::warn!("connections were still open at the end");
            }
            let place = Arc::clone(&files);
            if let Ok(Err(error)) = site.blocking.run(move || place.delete(COORDINATOR_URL)).await {
                tracing::warn!("the run directory still names a coordinator: {error}");
            }
            let conclusion = Conclusion {
                blueprint,
                store,
                files,
                run_directory: path,
                total_seconds: started_at.elapsed().as_secs_f64(),
                site,
                ended,
            };
            let outcome = conclusion.write().await;
            drop(lock);
            outcome
        });
        Ok(Self { address, commands, events, progress, outcome })
    }

    /// The address for workers.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// All events since the start, except for the oldest ones if there are too many.
    pub fn events(&mut self) -> broadcast::Receiver<RunEvent> {
        let fresh = self.events.resubscribe();
        std::mem::replace(&mut self.events, fresh)
    }

    /// The progress of the run.
    #[must_use]
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.clone()
    }

    /// A handle for stopping the run while another task waits for it.
    #[must_use]
    pub fn stopper(&self) -> Stopper {
        Stopper { commands: self.commands.clone() }
    }

    /// Waits until the run has ended and adapter and report are written.
    pub async fn wait(self) -> RunOutcome {
        let Self { outcome, commands, .. } = self;
        let outcome = outcome.await;
        drop(commands);
        outcome.unwrap_or_else(|e| failed(Failure::new(ErrorCode::Internal, e.to_string())))
    }
}

/// Requests a stop.
#[derive(Clone, Debug)]
pub struct Stopper {
    commands: mpsc::Sender<Command>,
}

impl Stopper {
    /// Requests a stop after a checkpoint. A second request stops at once. After the end of the run it has no effect.
    pub async fn request_stop(&self, reason: impl Into<String>) {
        self.request(reason.into(), Stop::Run).await;
    }

    /// Stops only this coordinator. The workers keep their states and wait for the next one.
    pub async fn request_leave(&self, reason: impl Into<String>) {
        self.request(reason.into(), Stop::Coordinator).await;
    }

    async fn request(&self, reason: String, stop: Stop) {
        let _ = self.commands.send(Command::Event(Event::StopRequested { reason, stop })).await;
    }

    /// Ends the run because of a failure outside of the coordinator, such as the death of a worker process.
    pub async fn fail(&self, failure: Failure) {
        let _ = self.commands.send(Command::Event(Event::Failed(failure))).await;
    }
}

fn failed(failure: Failure) -> RunOutcome {
    RunOutcome {
        exit_code: failure.code.exit_code(),
        reason: failure.message.clone(),
        failure: Some(failure),
        adapter: None,
        report: None,
        checkpoint: None,
        missed: 0,
    }
}

/// The listener with its security settings and limits.
struct Endpoint<L> {
    listener: L,
    security: Security,
    limits: Limits,
}

/// An opened run directory.
enum Opened {
    Taken { directory: Box<RunDirectory>, term: u64 },
    Finished(RunOutcome),
}

fn open(blueprint: &Blueprint, site: &Site, without_proof: bool) -> Result<Opened, Failure> {
    let mut directory = RunDirectory::open(site, blueprint, without_proof)?;
    if let Some(finished) = directory.finished() {
        let adapter = finished.adapter.map(|a| directory.path.join(a.path));
        let (run, path, steps) = (&finished.run, directory.path.display(), counted(finished.steps, "step"));
        let complete = format!("run {run:?} in {path} is already complete after {steps}: choose another run.dir");
        let result = directory.ledger.result();
        // Only a run that ended with its last step can go on.
        let more = if result.is_none() { ", or raise what ends it, train.epochs or train.max_steps" } else { "" };
        let reason = complete + more;
        let is_unsafe = result.is_some_and(|result| result.code.is_some());
        let failure =
            is_unsafe.then(|| Failure::new(ErrorCode::SafetyFloor, format!("{}; {reason}", finished.outcome)));
        return Ok(Opened::Finished(RunOutcome {
            exit_code: failure.as_ref().map_or(exit::DONE, |failure| failure.code.exit_code()),
            reason,
            failure,
            adapter,
            report: Some(directory.path.join(report::REPORT)),
            checkpoint: directory.checkpoint.map(|(_, checkpoint)| checkpoint::locate(&*directory.store, &checkpoint)),
            missed: blueprint.run.cluster.workers as usize,
        }));
    }
    if let Some(stopped) = final_stop::read(&directory.files)? {
        return Ok(Opened::Finished(stopped.outcome(&blueprint.run)));
    }
    directory.refuse_if_unsafe()?;
    let exact = blueprint.run.train.reduction == Reduction::Exact;
    let recipe = if exact { directory.record.recipe(blueprint.steps_matter()) } else { String::new() };
    let provenance = Provenance { recipe, build: blueprint.binary.build.clone() };
    let term = directory.take(&provenance, blueprint.data.samples.len() as u64, site.now_ms())?;
    directory.conclude_if_ended(site.now_ms())?;
    Ok(Opened::Taken { directory: Box::new(directory), term })
}

#[cfg(test)]
mod tests;
