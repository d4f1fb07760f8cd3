//! Sums the contributions of all ranks by sending them around the ring.

use ballast_engine::collective::{CollectiveError, Peer, RingConfig, RingSetup};
use ballast_proto::v1::Generation;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;
use turmoil::net::{TcpListener, TcpStream};

/// Contribution of a rank to a step.
pub(crate) type Part = [i64; 4];

/// Length of a message: epoch, number, step, rank of the contribution, contribution.
const MESSAGE: usize = 8 * 8;
/// Pause between attempts to reach a rank.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Contributions received from other ranks, of any generation.
#[derive(Clone, Default)]
pub(crate) struct Mailbox {
    inner: Arc<Mutex<Inner>>,
    changed: Arc<Notify>,
}

#[derive(Default)]
struct Inner {
    /// By generation, step and rank.
    parts: BTreeMap<(Generation, u64, usize), Part>,
    /// Generations whose connection from the previous rank was lost.
    broken: BTreeSet<Generation>,
}

impl Mailbox {
    /// Accepts connections as long as the process runs.
    pub(crate) async fn open(port: u16) -> io::Result<Self> {
        let listener = TcpListener::bind(("0.0.0.0", port)).await?;
        let mailbox = Self::default();
        let own = mailbox.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(own.clone().read(stream));
            }
        });
        Ok(mailbox)
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn read(self, mut stream: TcpStream) {
        let mut sender = None;
        let mut message = [0; MESSAGE];
        while stream.read_exact(&mut message).await.is_ok() {
            let (words, _) = message.as_chunks::<8>();
            let word = |at: usize| u64::from_le_bytes(words[at]);
            let (generation, step, rank) = (Generation::new(word(0), word(1)), word(2), word(3) as usize);
            sender = Some(generation);
            let part = [4, 5, 6, 7].map(|at| i64::from_le_bytes(words[at]));
            self.inner().parts.insert((generation, step, rank), part);
            self.changed.notify_waiters();
        }
        if let Some(sender) = sender {
            self.inner().broken.insert(sender);
            self.changed.notify_waiters();
        }
    }
}

/// Connections of a rank to its neighbours in a generation.
pub(crate) struct Ranks {
    setup: RingSetup,
    aborted: CancellationToken,
    mailbox: Mailbox,
    next: TcpStream,
}

impl Ranks {
    /// Connects to the next rank. The previous one connects to this rank's mailbox.
    pub(crate) async fn connect(setup: RingSetup, mailbox: Mailbox) -> Result<Self, CollectiveError> {
        let aborted = CancellationToken::new();
        let token = aborted.clone();
        setup.abort.on_abort(move |_| token.cancel());
        let RingConfig { generation, timeout, .. } = setup.config;
        mailbox.inner().parts.retain(|(of, ..), _| *of >= generation);
        mailbox.inner().broken.retain(|of| *of >= generation);
        let reach = async {
            loop {
                match TcpStream::connect(setup.config.next_address.as_str()).await {
                    Ok(stream) => return stream,
                    Err(_) => sleep(RETRY_PAUSE).await,
                }
            }
        };
        let reached = tokio::select! {
            biased;
            () = aborted.cancelled() => return Err(setup.abort.reason().unwrap_or(CollectiveError::Broken)),
            reached = timeout_at(Instant::now() + timeout, reach) => reached,
        };
        let missed = |_| {
            let last = "nobody is there".into();
            CollectiveError::NotConnected { peer: next(&setup.config), waited: timeout, last }
        };
        let next = reached.map_err(missed)?;
        setup.progress.tick();
        Ok(Self { setup, aborted, mailbox, next })
    }

    /// Sums the contributions of all ranks to a step.
    pub(crate) async fn sum(&mut self, step: u64, own: Part) -> Result<Part, CollectiveError> {
        let aborted = self.aborted.clone();
        tokio::select! {
            biased;
            () = aborted.cancelled() => Err(self.setup.abort.reason().unwrap_or(CollectiveError::Broken)),
            summed = self.exchange(step, own) => summed,
        }
    }

    /// Sends every contribution once around the ring.
    async fn exchange(&mut self, step: u64, own: Part) -> Result<Part, CollectiveError> {
        let RingConfig { generation, rank, world_size, .. } = self.setup.config;
        let (mut sum, mut received) = (own, own);
        for distance in 1..world_size {
            // Rank of this contribution.
            let of = (rank + world_size + 1 - distance) % world_size;
            let mut message = Vec::with_capacity(MESSAGE);
            let address = [generation.epoch, generation.number, step, of as u64];
            address.iter().for_each(|word| message.extend_from_slice(&word.to_le_bytes()));
            received.iter().for_each(|word| message.extend_from_slice(&word.to_le_bytes()));
            let sent = self.next.write_all(&message).await;
            sent.map_err(|source| CollectiveError::Disconnected { peer: next(&self.setup.config), source })?;
            let of = (rank + world_size - distance) % world_size;
            received = self.part((generation, step, of)).await?;
            sum.iter_mut().zip(received).for_each(|(sum, part)| *sum = sum.wrapping_add(part));
            self.setup.progress.tick();
        }
        Ok(sum)
    }

    async fn part(&self, which: (Generation, u64, usize)) -> Result<Part, CollectiveError> {
        let RingConfig { rank, world_size, ref previous_address, .. } = self.setup.config;
        let previous = || Peer { rank: (rank + world_size - 1) % world_size, address: previous_address.clone() };
        loop {
            let changed = self.mailbox.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            {
                let inner = self.mailbox.inner();
                if let Some(part) = inner.parts.get(&which) {
                    return Ok(*part);
                }
                if inner.broken.contains(&which.0) {
                    let source = io::ErrorKind::ConnectionReset.into();
                    return Err(CollectiveError::Disconnected { peer: previous(), source });
                }
            }
            changed.await;
        }
    }
}

fn next(config: &RingConfig) -> Peer {
    Peer { rank: (config.rank + 1) % config.world_size, address: config.next_address.clone() }
}
