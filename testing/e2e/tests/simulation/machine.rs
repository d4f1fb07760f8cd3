//! The coordinator's machine. Its disk outlives its processes.

use crate::random::SharedRandom;
use crate::run;
use ballast_common::{Blocking, Failure};
use ballast_coordinator::Site;
use ballast_coordinator::{Coordinator, Listener, Progress, RunOutcome, Started};
use ballast_storage::simulation::{Platter, SimulatedDisk};
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::watch;
use turmoil::net::{TcpListener, TcpStream};

/// Start of the simulated clock, in milliseconds since 1970.
const START_OF_CLOCK: u64 = 1_700_000_000_000;
/// Duration of disk operations, in milliseconds: the usual maximum, how rarely it is exceeded (one in so many), and the maximum then.
const DISK: (usize, usize, usize) = (8, 40, 1500);

/// The machine. Clones refer to the same one.
#[derive(Clone)]
pub(crate) struct Machine {
    random: SharedRandom,
    workers: u32,
    inner: Arc<Mutex<Inner>>,
}

struct Inner {
    disk: SimulatedDisk,
    /// Offset of its clock, in milliseconds.
    clock_offset: u64,
    progress: Option<watch::Receiver<Progress>>,
    /// Asks its process to leave.
    leave: Option<UnboundedSender<()>>,
    ended: Option<Ended>,
}

/// How a coordinator's process ended by itself.
#[derive(Clone, Debug)]
pub(crate) enum Ended {
    /// It ended with an outcome.
    Finished(Box<RunOutcome>),
    /// It failed to start.
    FailedToStart(Failure),
}

impl Machine {
    pub(crate) fn new(workers: u32, random: SharedRandom) -> Self {
        let disk = SimulatedDisk::new(Platter::default());
        let inner = Inner { disk, clock_offset: 0, progress: None, leave: None, ended: None };
        Self { random, workers, inner: Arc::new(Mutex::new(inner)) }
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs one process of the coordinator. Ends only when the simulation kills it.
    pub(crate) async fn run(self) -> turmoil::Result {
        let listener = SimulatedListener(TcpListener::bind(("0.0.0.0", run::PORT)).await?);
        let (disk, machine) = (self.disk(), self.clone());
        let now = move || {
            let elapsed = turmoil::sim_elapsed().unwrap_or_default();
            START_OF_CLOCK + machine.inner().clock_offset + u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
        };
        let random = self.random.clone();
        let site = Site::simulated(disk, Blocking::Simulated(Arc::new(move || disk_time(&random))), now);
        let ended = match Coordinator::start_at(site, listener, run::options(self.workers)).await {
            Ok(Started::Running(coordinator)) => {
                let (leave, mut asked) = unbounded_channel();
                {
                    let mut inner = self.inner();
                    (inner.progress, inner.leave) = (Some(coordinator.progress()), Some(leave));
                }
                let stopper = coordinator.stopper();
                let mut outcome = pin!(coordinator.wait());
                loop {
                    tokio::select! {
                        biased;
                        outcome = &mut outcome => break Ended::Finished(Box::new(outcome)),
                        Some(()) = asked.recv() => stopper.request_leave("SIGTERM").await,
                    }
                }
            }
            Ok(Started::Finished(outcome)) => Ended::Finished(Box::new(outcome)),
            Err(failure) => Ended::FailedToStart(failure),
        };
        self.inner().ended = Some(ended);
        std::future::pending().await
    }

    /// How the process ended by itself, if it did.
    pub(crate) fn ended(&self) -> Option<Ended> {
        self.inner().ended.clone()
    }

    /// Records that the process was killed.
    pub(crate) fn lose_process(&self, power: bool) {
        let mut inner = self.inner();
        let platter = inner.disk.platter();
        let left = if power { platter } else { self.random.with(|random| platter.crash(random)) };
        inner.disk = SimulatedDisk::new(left);
        (inner.ended, inner.progress, inner.leave) = (None, None, None);
        drop(inner);
        // The clock may have been changed in the meantime.
        self.change_clock();
    }

    /// Asks the process to leave, if there is one; its workers are to wait for the next.
    pub(crate) fn terminate(&self) {
        if let Some(leave) = &self.inner().leave {
            let _ = leave.send(());
        }
    }

    /// Changes the clock, forwards or back, also while a process runs.
    pub(crate) fn change_clock(&self) {
        self.inner().clock_offset = 1000 * self.random.below(10_000) as u64;
    }

    /// The newest step that the process has reported as committed.
    pub(crate) fn committed(&self) -> u64 {
        self.inner().progress.as_ref().map_or(0, |progress| progress.borrow().step)
    }

    /// The newest step whose checkpoint it has reported as durable.
    pub(crate) fn checkpoint(&self) -> Option<u64> {
        self.inner().progress.as_ref().and_then(|progress| progress.borrow().checkpoint)
    }

    pub(crate) fn disk(&self) -> SimulatedDisk {
        self.inner().disk.clone()
    }
}

fn disk_time(random: &SharedRandom) -> Duration {
    let (usual, chances, rare) = DISK;
    random.pause(if random.one_in(chances) { rare } else { usual })
}

/// A listener in the simulated network.
struct SimulatedListener(TcpListener);

impl Listener for SimulatedListener {
    type Stream = TcpStream;

    async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        self.0.accept().await
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}
