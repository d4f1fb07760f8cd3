//! Connects a rank to both neighbours: it connects to the next rank and accepts the connection of the previous one, at the same time.
//!
//! All other connections (of strangers, or of workers of another run or generation) are refused, and do not disturb the handshake: it
//! continues until the right neighbours are connected or the time limit has passed.

use super::frame::{FrameError, HEADER_LEN, Header, Kind};
use super::ring::RingPosition;
use super::socket::{self, ReadError};
use super::{AbortHandle, CollectiveError, Peer};
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream, ToSocketAddrs};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Pause between polls of the listener, and first pause between attempts to connect.
const POLL: Duration = Duration::from_millis(2);
/// Longest pause between attempts to connect.
const RETRY: Duration = Duration::from_millis(250);
/// Time limit of a single attempt to connect, so that an unreachable host is tried again.
const ATTEMPT: Duration = Duration::from_secs(2);
/// Accepted connections must send their greeting within this time.
const GREETING_LIMIT: Duration = Duration::from_secs(5);
/// Accepted connections whose greeting is incomplete, at most; beyond that the oldest is closed.
const MAX_CANDIDATES: usize = 64;

/// The connections from the previous rank and to the next one.
pub(super) struct Neighbours {
    pub(super) incoming: TcpStream,
    pub(super) outgoing: TcpStream,
}

/// A time limit.
#[derive(Clone, Copy)]
struct Limit {
    waited: Duration,
    deadline: Instant,
}

/// The next rank must answer within this number of leases. It is listening, and has its state, so no answer means that its address is wrong or
/// cannot be reached from here. The coordinator then finds out which workers can continue.
const ANSWER_LEASES: u32 = 3;

/// Connects this place of the ring with both neighbours.
pub(super) fn connect(
    position: &RingPosition,
    listener: &TcpListener,
    timeout: Duration,
    lease: Duration,
    abort: &AbortHandle,
) -> Result<Neighbours, CollectiveError> {
    let limit = Limit::new(timeout);
    listener.set_nonblocking(true).map_err(|e| CollectiveError::Setup(format!("ring listener: {e}")))?;
    let failed = AtomicBool::new(false);
    let next_limit = Limit::new(timeout.min(ANSWER_LEASES * lease));
    std::thread::scope(|scope| {
        let connect_next =
            || connect_to_next(position, next_limit, abort).inspect_err(|_| failed.store(true, Ordering::Relaxed));
        let outgoing = scope.spawn(connect_next);
        let incoming = accept_previous(position, listener, limit, &failed, abort);
        let outgoing =
            outgoing.join().unwrap_or_else(|_| Err(CollectiveError::Setup("the connecting thread panicked".into())));
        Ok(Neighbours { outgoing: outgoing?, incoming: incoming? })
    })
}

impl Limit {
    fn new(waited: Duration) -> Self {
        Self { waited, deadline: Instant::now() + waited }
    }

    fn passed(&self) -> bool {
        Instant::now() >= self.deadline
    }

    fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    fn not_connected(&self, peer: Peer, last: String) -> CollectiveError {
        CollectiveError::NotConnected { peer, waited: self.waited, last }
    }
}

// ---- to the next rank ------------------------------------------------------------------------------------------------

fn connect_to_next(position: &RingPosition, limit: Limit, abort: &AbortHandle) -> Result<TcpStream, CollectiveError> {
    let (mut pause, mut last) = (POLL, None);
    loop {
        abort.check()?;
        match greet(position, limit, abort)? {
            Attempt::Welcome(socket) => return Ok(socket),
            Attempt::Failed(reason) if limit.passed() => return Err(limit.not_connected(position.next(), reason)),
            Attempt::Failed(reason) => last = Some(reason),
            Attempt::Unanswered => {
                let before = last.map_or_else(String::new, |last| format!("; before that: {last}"));
                let silence = format!("it accepts the connection but does not answer{before}");
                return Err(limit.not_connected(position.next(), silence));
            }
        }
        std::thread::sleep(pause.min(limit.remaining()));
        pause = (2 * pause).min(RETRY);
    }
}

/// Result of an attempt to connect to the next rank.
enum Attempt {
    Welcome(TcpStream),
    Failed(String),
    /// Connected, but no answer within the time limit.
    Unanswered,
}

fn greet(position: &RingPosition, limit: Limit, abort: &AbortHandle) -> Result<Attempt, CollectiveError> {
    let attempt = || -> std::io::Result<TcpStream> {
        let mut socket = open(&position.next().address, limit.remaining().clamp(POLL, ATTEMPT))?;
        socket::prepare(&socket)?;
        socket.write_all(&position.greeting(Kind::Hello, position.rank).sealed())?;
        Ok(socket)
    };
    let socket = match attempt() {
        Ok(socket) => socket,
        Err(e) => return Ok(Attempt::Failed(e.to_string())),
    };
    let mut reply = [0; HEADER_LEN];
    match socket::read_exact(&socket, &mut reply, Some(limit.deadline), abort) {
        Ok(()) => Ok(check_reply(position, &reply).map_or_else(Attempt::Failed, |()| Attempt::Welcome(socket))),
        Err(ReadError::Aborted(error)) => Err(error),
        Err(ReadError::TimedOut) => abort.check().map(|()| Attempt::Unanswered),
        Err(ReadError::Io(e)) => Ok(Attempt::Failed(e.to_string())),
    }
}

fn open(address: &str, timeout: Duration) -> std::io::Result<TcpStream> {
    let mut last = std::io::Error::new(ErrorKind::NotFound, "the name has no address");
    for address in address.to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, timeout) {
            Ok(socket) => return Ok(socket),
            Err(e) => last = e,
        }
    }
    Err(last)
}

/// Checks that the answer to a greeting is the next rank's welcome.
fn check_reply(position: &RingPosition, reply: &[u8; HEADER_LEN]) -> Result<(), String> {
    let header = checked(reply).map_err(|e| e.to_string())?;
    if header.kind == Kind::Refused {
        return Err(format!(
            "refused by rank {} of {} in generation {}.{}",
            header.offset, header.total, header.term, header.number
        ));
    }
    header.expect(&position.greeting(Kind::Welcome, position.next().rank)).map_err(|e| e.to_string())
}

// ---- from the previous rank ------------------------------------------------------------------------------------------

/// An accepted connection whose greeting is being read.
struct Candidate {
    socket: TcpStream,
    greeting: [u8; HEADER_LEN],
    filled: usize,
    since: Instant,
}

enum GreetingState {
    Unfinished,
    Failed(String),
    Complete,
}

fn accept_previous(
    position: &RingPosition,
    listener: &TcpListener,
    limit: Limit,
    failed: &AtomicBool,
    abort: &AbortHandle,
) -> Result<TcpStream, CollectiveError> {
    let mut candidates: Vec<Candidate> = Vec::new();
    let mut last = String::from("nobody connected");
    loop {
        abort.check()?;
        match listener.accept() {
            Ok((socket, _)) => {
                if candidates.len() >= MAX_CANDIDATES {
                    candidates.remove(0);
                }
                candidates.extend(Candidate::new(socket));
            }
            Err(e) if e.kind() == ErrorKind::WouldBlock => std::thread::sleep(POLL),
            Err(e) => {
                last = e.to_string();
                std::thread::sleep(POLL);
            }
        }
        if let Some(socket) = find_previous(position, &mut candidates, &mut last) {
            return Ok(socket);
        }
        if limit.passed() || failed.load(Ordering::Relaxed) {
            return Err(CollectiveError::NoConnectionFrom { peer: position.previous(), waited: limit.waited, last });
        }
    }
}

/// Reads the greetings of all candidates. Refuses the wrong ones, and returns the connection of the previous rank when it is among them.
fn find_previous(position: &RingPosition, candidates: &mut Vec<Candidate>, last: &mut String) -> Option<TcpStream> {
    let mut i = 0;
    while let Some(candidate) = candidates.get_mut(i) {
        let checked = match candidate.read_greeting() {
            GreetingState::Unfinished => {
                i += 1;
                continue;
            }
            GreetingState::Failed(reason) => Err(reason),
            GreetingState::Complete => check_greeting(position, &candidate.greeting).map_err(|e| e.to_string()),
        };
        let candidate = candidates.swap_remove(i);
        match checked.and_then(|()| welcome(position, candidate.socket.try_clone())) {
            Ok(socket) => return Some(socket),
            Err(reason) => {
                refuse(position, candidate.socket);
                *last = reason;
            }
        }
    }
    None
}

impl Candidate {
    fn new(socket: TcpStream) -> Option<Self> {
        socket.set_nonblocking(true).ok()?;
        Some(Self { socket, greeting: [0; HEADER_LEN], filled: 0, since: Instant::now() })
    }

    fn read_greeting(&mut self) -> GreetingState {
        match self.socket.read(&mut self.greeting[self.filled..]) {
            Ok(0) => GreetingState::Failed("the connection was closed".into()),
            Ok(read) => {
                self.filled += read;
                if self.filled == HEADER_LEN { GreetingState::Complete } else { GreetingState::Unfinished }
            }
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                if self.since.elapsed() < GREETING_LIMIT {
                    GreetingState::Unfinished
                } else {
                    GreetingState::Failed("a connection did not introduce itself".into())
                }
            }
            Err(e) => GreetingState::Failed(e.to_string()),
        }
    }
}

/// Checks that a greeting is of the previous rank, in this run and generation.
fn check_greeting(position: &RingPosition, greeting: &[u8; HEADER_LEN]) -> Result<(), FrameError> {
    checked(greeting)?.expect(&position.greeting(Kind::Hello, position.previous().rank))
}

fn welcome(position: &RingPosition, socket: std::io::Result<TcpStream>) -> Result<TcpStream, String> {
    let send = |mut socket: TcpStream| {
        socket::prepare(&socket)?;
        socket.write_all(&position.greeting(Kind::Welcome, position.rank).sealed())?;
        Ok(socket)
    };
    socket.and_then(send).map_err(|e: std::io::Error| e.to_string())
}

/// Tells a wrong candidate which rank it has reached.
fn refuse(position: &RingPosition, mut socket: TcpStream) {
    let _ = socket.write_all(&position.greeting(Kind::Refused, position.rank).sealed());
}

fn checked(frame: &[u8; HEADER_LEN]) -> Result<Header, FrameError> {
    let (header, checksum) = Header::decode(frame)?;
    super::frame::verify(frame, checksum)?;
    Ok(header)
}
