//! All-reduce over a ring of ranks, each connected to its two neighbours by TCP.

use super::element::{Element, combine, decode, encode};
use super::frame::{HEADER_LEN, Header, Kind, MAX_PAYLOAD, run_hash, verify};
use super::handshake::{self, Neighbours};
use super::schedule::Schedule;
use super::socket::{self, ReadError};
use super::writer::FrameWriter;
use super::{AbortHandle, Collective, CollectiveError, Peer};
use crate::progress::Progress;
use ballast_proto::v1::Generation;
use std::io::ErrorKind;
use std::net::{TcpListener, TcpStream};
use std::ops::Range;
use std::time::Duration;

/// Elements of one frame: large enough to make headers and system calls cheap, small enough to keep the ring busy.
const CHUNK: usize = 1 << 15;
const _: () = assert!(CHUNK * size_of::<i64>() <= MAX_PAYLOAD);

/// Position of one rank in the ring of a generation, and its time limits.
#[derive(Clone, Debug)]
pub struct RingConfig {
    /// The run's id: workers of other runs are refused.
    pub run_id: String,
    /// The generation: workers of other generations are refused.
    pub generation: Generation,
    /// This process's position.
    pub rank: usize,
    /// Ranks in the ring, at least two.
    pub world_size: usize,
    /// Ring address (`host:port`) of the rank after this one.
    pub next_address: String,
    /// Of the one before it.
    pub previous_address: String,
    /// Time limit of the handshake. Reductions have none: they wait for slow ranks, and the coordinator notices ranks that hang.
    pub timeout: Duration,
    /// How long a neighbour's machine may be unreachable. The next rank has three times as long to answer the handshake.
    pub lease: Duration,
}

/// What one rank needs to connect to its neighbours.
#[derive(Clone, Debug)]
pub struct RingSetup {
    /// Position and time limits.
    pub config: RingConfig,
    /// Aborts the handshake and the reductions.
    pub abort: AbortHandle,
    /// Ticked with every frame.
    pub progress: Progress,
}

/// All-reduce over a ring of TCP connections.
pub struct TcpRing {
    position: RingPosition,
    incoming: TcpStream,
    writer: FrameWriter,
    chunk: usize,
    abort: AbortHandle,
    progress: Progress,
    /// Reductions finished.
    sequence: u64,
    broken: bool,
}

impl TcpRing {
    /// Connects to both neighbours. `listener` accepts connections at this rank's address; later generations can use it again.
    ///
    /// # Errors
    /// When the position is invalid, a neighbour does not connect in time, or the generation is aborted.
    pub fn connect(
        listener: &TcpListener,
        config: RingConfig,
        abort: &AbortHandle,
        progress: Progress,
    ) -> Result<Self, CollectiveError> {
        Self::with_chunk(listener, config, abort, progress, CHUNK)
    }

    pub(super) fn with_chunk(
        listener: &TcpListener,
        config: RingConfig,
        abort: &AbortHandle,
        progress: Progress,
        chunk: usize,
    ) -> Result<Self, CollectiveError> {
        let (timeout, lease) = (config.timeout, config.lease);
        let position = RingPosition::new(config)?;
        let Neighbours { incoming, outgoing } = handshake::connect(&position, listener, timeout, lease, abort)?;
        let started = || {
            socket::probe(&incoming, lease)?;
            socket::probe(&outgoing, lease)?;
            abort.watch(&incoming)?;
            abort.watch(&outgoing)?;
            FrameWriter::spawn(outgoing, abort.clone())
        };
        let writer = started().map_err(|e| CollectiveError::Setup(e.to_string()))?;
        Ok(Self { position, incoming, writer, chunk, abort: abort.clone(), progress, sequence: 0, broken: false })
    }

    /// Runs one reduction. A failure breaks the ring, and closes its connections so that the neighbours notice.
    fn reduce<E: Element>(
        &mut self,
        kind: Kind,
        values: &mut [E],
        op: impl Fn(E, E) -> E + Copy,
    ) -> Result<(), CollectiveError> {
        if self.broken {
            return Err(CollectiveError::Broken);
        }
        self.exchange(kind, values, op).map_err(|error| {
            self.broken = true;
            // Read these before closing the sockets, which makes the writer fail as well.
            let (aborted, unsent) = (self.abort.check(), self.writer.failure());
            self.abort.close_sockets();
            match (aborted, unsent) {
                (Err(aborted), _) => aborted,
                (Ok(()), Some(source)) => CollectiveError::Disconnected { peer: self.position.next(), source },
                (Ok(()), None) => error,
            }
        })
    }

    fn exchange<E: Element>(
        &mut self,
        kind: Kind,
        values: &mut [E],
        op: impl Fn(E, E) -> E + Copy,
    ) -> Result<(), CollectiveError> {
        let schedule = Schedule::new(values.len(), self.position.world_size, self.position.rank, self.chunk);
        let total = values.len();
        let header = |round, part: &Range<usize>| {
            let bytes = E::BYTES * part.len();
            self.position.header(kind, self.sequence, round, total, part.start, bytes)
        };
        for part in schedule.first_sent() {
            let mut frame = self.writer.frame(HEADER_LEN + E::BYTES * part.len());
            encode(&values[part.clone()], &mut frame[HEADER_LEN..]);
            header(0, &part).seal(&mut frame);
            self.writer.send(frame);
        }
        for round in 0..schedule.rounds() {
            for part in schedule.received(round) {
                let mut frame = self.receive(&header(round, &part))?;
                if schedule.reduces(round) {
                    combine(&mut values[part.clone()], &mut frame[HEADER_LEN..], op);
                } else {
                    decode(&mut values[part.clone()], &frame[HEADER_LEN..]);
                }
                if round + 1 < schedule.rounds() {
                    header(round + 1, &part).seal(&mut frame);
                    self.writer.send(frame);
                }
                self.progress.tick();
            }
        }
        self.sequence += 1;
        Ok(())
    }

    /// Receives the frame with the expected header.
    fn receive(&self, expected: &Header) -> Result<Vec<u8>, CollectiveError> {
        let peer = || self.position.previous();
        let failed = |error| match error {
            ReadError::Aborted(error) => error,
            ReadError::Io(source) => CollectiveError::Disconnected { peer: peer(), source },
            ReadError::TimedOut => CollectiveError::Disconnected { peer: peer(), source: ErrorKind::TimedOut.into() },
        };
        let malformed = |source| CollectiveError::BadFrame { peer: peer(), source };
        let mut raw = [0; HEADER_LEN];
        socket::read_exact(&self.incoming, &mut raw, None, &self.abort).map_err(failed)?;
        let (header, checksum) = Header::decode(&raw).map_err(malformed)?;
        header.expect(expected).map_err(malformed)?;
        let mut frame = self.writer.frame(HEADER_LEN + expected.length as usize);
        frame[..HEADER_LEN].copy_from_slice(&raw);
        socket::read_exact(&self.incoming, &mut frame[HEADER_LEN..], None, &self.abort).map_err(failed)?;
        verify(&frame, checksum).map_err(malformed)?;
        Ok(frame)
    }
}

impl Collective for TcpRing {
    fn rank(&self) -> usize {
        self.position.rank
    }

    fn world_size(&self) -> usize {
        self.position.world_size
    }

    fn all_reduce_sum(&mut self, values: &mut [i64]) -> Result<(), CollectiveError> {
        self.reduce(Kind::Sum, values, i64::wrapping_add)
    }

    fn all_reduce_max(&mut self, values: &mut [i64]) -> Result<(), CollectiveError> {
        self.reduce(Kind::Max, values, i64::max)
    }

    fn all_reduce_sum_reals(&mut self, values: &mut [f32]) -> Result<(), CollectiveError> {
        self.reduce(Kind::SumReals, values, |here, there| here + there)
    }

    fn check_aborted(&self) -> Result<(), CollectiveError> {
        self.abort.check()
    }
}

/// A rank, its neighbours, and the fields that all frames between them share.
#[derive(Debug)]
pub(super) struct RingPosition {
    run: u64,
    generation: Generation,
    pub(super) rank: usize,
    world_size: usize,
    next: Peer,
    previous: Peer,
}

impl RingPosition {
    fn new(config: RingConfig) -> Result<Self, CollectiveError> {
        let RingConfig { run_id, generation, rank, world_size, next_address, previous_address, .. } = config;
        if world_size < 2 || rank >= world_size {
            return Err(CollectiveError::Setup(format!("rank {rank} in a world of {world_size}")));
        }
        let next = Peer { rank: (rank + 1) % world_size, address: next_address };
        let previous = Peer { rank: (rank + world_size - 1) % world_size, address: previous_address };
        Ok(Self { run: run_hash(&run_id), generation, rank, world_size, next, previous })
    }

    /// The neighbour that this rank sends to.
    pub(super) fn next(&self) -> Peer {
        self.next.clone()
    }

    /// The neighbour that this rank receives from.
    pub(super) fn previous(&self) -> Peer {
        self.previous.clone()
    }

    /// A frame of the handshake, as `rank` sends it.
    pub(super) fn greeting(&self, kind: Kind, rank: usize) -> Header {
        self.header(kind, 0, 0, self.world_size, rank, 0)
    }

    fn header(&self, kind: Kind, sequence: u64, round: usize, total: usize, offset: usize, bytes: usize) -> Header {
        Header {
            kind,
            round: round as u32,
            length: bytes as u32,
            run: self.run,
            term: self.generation.epoch,
            number: self.generation.number,
            sequence,
            total: total as u64,
            offset: offset as u64,
        }
    }
}
