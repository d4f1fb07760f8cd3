//! A worker's machine, which runs one process after the other.

use crate::engine::{HashEngine, fingerprint};
use crate::invariants::Invariants;
use crate::random::SharedRandom;
use crate::ring::Mailbox;
use crate::run;
use ballast_common::{Blocking, Failure};
use ballast_engine::training::Loader;
use ballast_proto::security::simulated::Dial;
use ballast_proto::security::{ClientSecurity, Connector};
use ballast_worker::simulation::{AddressCheck, WorkerEndpoint, work};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio_stream::wrappers::UnboundedReceiverStream;
use turmoil::net::TcpStream;

/// Port of its ring.
const RING: u16 = 9000;
/// How long it retries joining, at the start and later.
const PATIENCE: Duration = Duration::from_secs(300);

/// The machine. Clones refer to the same one.
#[derive(Clone)]
pub(crate) struct Worker {
    pub(crate) name: String,
    random: SharedRandom,
    invariants: Invariants,
    hung: Arc<AtomicBool>,
    process: Arc<Mutex<Process>>,
}

#[derive(Default)]
struct Process {
    signals: Option<UnboundedSender<&'static str>>,
    ended: Option<Result<u8, Failure>>,
    /// Number of the current process.
    number: u64,
}

impl Worker {
    pub(crate) fn new(name: String, random: SharedRandom, invariants: Invariants) -> Self {
        Self { name, random, invariants, hung: Arc::default(), process: Arc::default() }
    }

    /// Runs one process. Ends only when the simulation kills it.
    pub(crate) async fn run(self) -> turmoil::Result {
        let (signals, received) = unbounded_channel();
        let number = {
            let mut process = self.process.lock().unwrap_or_else(PoisonError::into_inner);
            process.signals = Some(signals);
            process.number += 1;
            process.number
        };
        let ended = self.work(number, received).await?;
        self.process.lock().unwrap_or_else(PoisonError::into_inner).ended = Some(ended);
        std::future::pending().await
    }

    async fn work(
        &self,
        number: u64,
        signals: UnboundedReceiver<&'static str>,
    ) -> turmoil::Result<Result<u8, Failure>> {
        let mailbox = Mailbox::open(RING).await?;
        let url = format!("http://coordinator:{}", run::PORT);
        let dial = Dial::new(|| TcpStream::connect(("coordinator", run::PORT)));
        let endpoint = WorkerEndpoint {
            connector: Connector::new(&url, &ClientSecurity::default())?.over(dial),
            build: run::BUILD.into(),
            name: self.name.clone(),
            ring_address: format!("{}:{RING}", self.name),
            address_check: AddressCheck::new(
                |address| async move { TcpStream::connect(address.as_str()).await.map(drop) },
            ),
            connect_timeout: PATIENCE,
            rejoin_timeout: PATIENCE,
        };
        let mut engine = HashEngine {
            worker: format!("{}, process {number}", self.name),
            mailbox,
            invariants: self.invariants.clone(),
            random: self.random.clone(),
            progress: Default::default(),
            hung: Arc::clone(&self.hung),
            fingerprint: fingerprint(),
            step: 0,
            state: [0; 32],
            ranks: None,
        };
        let load: Loader = Box::new(move |_, progress| {
            engine.progress = progress.clone();
            Ok(Box::new(engine))
        });
        let random = self.random.clone();
        let blocking = Blocking::Simulated(Arc::new(move || random.pause(5)));
        Ok(work(endpoint, load, blocking, UnboundedReceiverStream::new(signals)).await)
    }

    /// How the process ended by itself, if it did.
    pub(crate) fn ended(&self) -> Option<Result<u8, Failure>> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner).ended.clone()
    }

    /// Records that the process was killed.
    pub(crate) fn lose_process(&self) {
        let mut process = self.process.lock().unwrap_or_else(PoisonError::into_inner);
        (process.signals, process.ended) = (None, None);
        self.hung.store(false, Ordering::Relaxed);
    }

    /// Asks the process to stop, if there is one.
    pub(crate) fn terminate(&self) {
        if let Some(signals) = &self.process.lock().unwrap_or_else(PoisonError::into_inner).signals {
            let _ = signals.send("SIGTERM");
        }
    }

    /// Makes its computation hang, or continue.
    pub(crate) fn hang(&self, hung: bool) {
        self.hung.store(hung, Ordering::Relaxed);
    }
}
