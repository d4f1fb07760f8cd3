//! A simulated network between hosts: a thread that forwards their frames, and can drop, delay, duplicate or block
//! them.

use super::Host;
use super::frame::{self, Receiver};
use anyhow::{Context, Result, anyhow, ensure};
use nix::sched::{CloneFlags, setns};
use rand_chacha::ChaCha8Rng;
use rand_core::{RngCore, SeedableRng};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::fs::File;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Port of the tunnels, as in `hosts.sh`.
const VXLAN_PORT: u16 = 4789;
/// Maximum size of a datagram.
const DATAGRAM: usize = 1 << 16;
/// Polling interval of the thread.
const POLL: Duration = Duration::from_millis(20);

/// Quality of the connection between two hosts.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinkQuality {
    /// Share of frames that are lost.
    pub loss: f64,
    /// Share of frames that are duplicated.
    pub duplicates: f64,
    /// Delay of each frame.
    pub delay: Duration,
    /// Maximum additional random delay of each frame, so that frames can overtake each other.
    pub jitter: Duration,
}

/// Frame counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FrameCounts {
    /// Delivered frames, including duplicates.
    pub delivered: u64,
    /// Frames that were blocked by a cut.
    pub cut: u64,
    /// Frames that were lost at random.
    pub lost: u64,
    /// Frames that were delivered twice.
    pub duplicated: u64,
    /// Frames that arrived before an earlier frame of the same sender and receiver.
    pub reordered: u64,
}

/// The simulated network. Its thread ends when this is dropped.
pub struct Wire {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    over: AtomicBool,
}

#[derive(Default)]
struct State {
    /// Connections that are not listed are perfect.
    quality: BTreeMap<(Host, Host), LinkQuality>,
    /// Blocked directions, as pairs of sender and receiver.
    cut: BTreeSet<(Host, Host)>,
    counts: FrameCounts,
    failure: Option<std::io::Error>,
}

impl Wire {
    /// Starts with perfect connections, in the namespace of the hosts' tunnels.
    ///
    /// # Errors
    /// When the namespace cannot be entered, or the port is in use.
    pub(super) fn within(namespace: &Path, hosts: u8) -> Result<Self> {
        let entered = File::open(namespace).with_context(|| namespace.display().to_string())?;
        // The socket stays in the namespace in which it was created, but this thread does not.
        let open = || -> Result<UdpSocket> {
            setns(&entered, CloneFlags::CLONE_NEWNET)?;
            Ok(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, VXLAN_PORT))?)
        };
        let socket = std::thread::scope(|scope| scope.spawn(open).join());
        let socket = socket.map_err(|_| anyhow!("the wire's end was not opened"))??;
        let shared = Arc::new(Shared::default());
        let mut forwarder = Forwarder::new(socket, hosts, Arc::clone(&shared));
        let thread = std::thread::Builder::new().name("wire".into()).spawn(move || forwarder.run())?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Sets the quality of the connection between two hosts, in both directions.
    pub fn set_quality(&self, one: Host, other: Host, quality: LinkQuality) {
        self.shared.state().quality.extend([((one, other), quality), ((other, one), quality)]);
    }

    /// Blocks all frames from one host to another. The other direction still works.
    pub fn cut(&self, from: Host, to: Host) {
        self.shared.state().cut.insert((from, to));
    }

    /// Blocks all frames between two hosts, in both directions.
    pub fn disconnect(&self, one: Host, other: Host) {
        self.shared.state().cut.extend([(one, other), (other, one)]);
    }

    /// Removes all blocks.
    pub fn reconnect(&self) {
        self.shared.state().cut.clear();
    }

    /// The frame counts so far.
    ///
    /// # Errors
    /// When the network thread has failed.
    pub fn counts(&self) -> Result<FrameCounts> {
        let state = self.shared.state();
        ensure!(state.failure.is_none(), "the wire failed: {:?}", state.failure);
        Ok(state.counts)
    }
}

impl Drop for Wire {
    fn drop(&mut self) {
        self.shared.over.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A frame in transit: arrival time, sequence number, receiver, and datagram.
type Frame = (Instant, u64, Host, Vec<u8>);

/// State of the network thread.
struct Forwarder {
    socket: UdpSocket,
    hosts: u8,
    shared: Arc<Shared>,
    random: ChaCha8Rng,
    /// Frames in transit, by arrival time and sequence number.
    in_transit: BinaryHeap<Reverse<Frame>>,
    sent: u64,
    /// Arrival time of the last frame in each direction.
    latest: BTreeMap<(Host, Host), Instant>,
}

impl Forwarder {
    fn new(socket: UdpSocket, hosts: u8, shared: Arc<Shared>) -> Self {
        // The seed does not matter, because the timing of frames is random anyway.
        let random = ChaCha8Rng::seed_from_u64(1);
        Self { socket, hosts, shared, random, in_transit: BinaryHeap::new(), sent: 0, latest: BTreeMap::new() }
    }

    fn run(&mut self) {
        let mut datagram = vec![0; DATAGRAM];
        while !self.shared.over.load(Ordering::Relaxed) {
            if let Err(error) = self.deliver().and_then(|()| self.receive(&mut datagram)) {
                self.shared.state().failure = Some(error);
                return;
            }
        }
    }

    /// Waits for a frame, at most until the next frame in transit arrives.
    fn receive(&mut self, datagram: &mut [u8]) -> std::io::Result<()> {
        let due = self.in_transit.peek().map(|Reverse((due, ..))| due.saturating_duration_since(Instant::now()));
        // A timeout of zero would mean no timeout.
        let patience = due.unwrap_or(POLL).clamp(Duration::from_millis(1), POLL);
        self.socket.set_read_timeout(Some(patience))?;
        match self.socket.recv_from(datagram) {
            Ok((length, _)) => self.take(&mut datagram[..length]),
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted) => {}
            Err(e) => return Err(e),
        }
        Ok(())
    }

    /// Accepts a frame for all its receivers.
    fn take(&mut self, datagram: &mut [u8]) {
        let Some((from, receiver)) = frame::ends(datagram) else { return };
        frame::complete_checksum(datagram);
        for to in 1..=self.hosts {
            if to != from && (receiver == Receiver::One(to) || receiver == Receiver::All) {
                self.send(from, to, datagram);
            }
        }
    }

    fn send(&mut self, from: Host, to: Host, datagram: &[u8]) {
        let shared = Arc::clone(&self.shared);
        let mut state = shared.state();
        let quality = state.quality.get(&(from, to)).copied().unwrap_or_default();
        if state.cut.contains(&(from, to)) {
            state.counts.cut += 1;
            return;
        }
        if self.happens(quality.loss) {
            state.counts.lost += 1;
            return;
        }
        let twice = self.happens(quality.duplicates);
        state.counts.duplicated += u64::from(twice);
        for _ in 0..=u8::from(twice) {
            let due = Instant::now() + quality.delay + quality.jitter.mul_f64(self.chance());
            let latest = self.latest.entry((from, to)).or_insert(due);
            state.counts.reordered += u64::from(due < *latest);
            *latest = due.max(*latest);
            self.sent += 1;
            self.in_transit.push(Reverse((due, self.sent, to, datagram.to_vec())));
        }
    }

    /// Delivers the frames whose time has come.
    fn deliver(&mut self) -> std::io::Result<()> {
        while self.in_transit.peek().is_some_and(|Reverse((due, ..))| *due <= Instant::now()) {
            let Some(Reverse((_, _, to, datagram))) = self.in_transit.pop() else { break };
            match self.socket.send_to(&datagram, (Ipv4Addr::new(10, 97, 7, to), VXLAN_PORT)) {
                Ok(_) => self.shared.state().counts.delivered += 1,
                // A host that is being removed cannot be reached.
                Err(_) if self.shared.over.load(Ordering::Relaxed) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn happens(&mut self, share: f64) -> bool {
        self.chance() < share
    }

    /// A random number between 0 and 1.
    fn chance(&mut self) -> f64 {
        f64::from(self.random.next_u32()) / (f64::from(u32::MAX) + 1.0)
    }
}
