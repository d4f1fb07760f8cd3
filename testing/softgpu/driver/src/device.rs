//! The state of the software device.

use std::{
    alloc::Layout,
    cell::OnceCell,
    collections::BTreeMap,
    env,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
};

use ballast_softgpu::{AllocationError, AllocationTable, Settings};

use crate::{
    abi::{Error, Handle},
    counters::{self, Ledger},
    event::Event,
    kernel::Function,
    module::LoadedModule,
    queue::Stream,
    work::Work,
};

/// Device memory without `SOFTGPU_MEMORY`: 8 GiB.
const DEFAULT_MEMORY: u64 = 8 << 30;
/// The newest CUDA version that the driver supports, without `SOFTGPU_DRIVER`: 13.0.
const DEFAULT_DRIVER: i32 = 13_000;
/// Maximum value of `SOFTGPU_DEVICES`.
const MOST_DEVICES: i32 = 16;

/// When queued work runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Schedule {
    /// Only when the program waits for it or polls it. If the program forgets to wait, it reads old data.
    Lazy,
    /// As soon as all earlier work of its stream is done.
    Eager,
}

/// State of the driver. There is one per process; several devices share it (see `properties`).
pub(crate) struct Device {
    pub(crate) count: i32,
    pub(crate) table: AllocationTable,
    pub(crate) settings: Settings,
    pub(crate) schedule: Schedule,
    pub(crate) ledger: Option<Ledger>,
    /// Number of launches until the one that must fail (`SOFTGPU_FAULT`); 0 for none.
    launches_left: AtomicU64,
    pub(crate) streams: Registry<Stream>,
    pub(crate) events: Registry<Event>,
    pub(crate) modules: Registry<LoadedModule>,
    pub(crate) functions: Registry<Function>,
    /// Page-locked memory allocated by this library, by address.
    pub(crate) pinned: Mutex<BTreeMap<u64, Layout>>,
    /// Destroyed streams with unfinished work.
    pub(crate) draining: Mutex<Vec<Arc<Stream>>>,
    pub(crate) legacy: Arc<Stream>,
    fault: OnceLock<Error>,
}

impl Device {
    /// Reads the `SOFTGPU_*` variables. The error names the invalid one.
    pub(crate) fn from_env() -> Result<Self, String> {
        let schedule = match env::var("SOFTGPU_SCHED").as_deref() {
            Err(_) | Ok("lazy") => Schedule::Lazy,
            Ok("eager") => Schedule::Eager,
            Ok(other) => return Err(format!("SOFTGPU_SCHED={other:?} is not understood: lazy or eager")),
        };
        let count = number("SOFTGPU_DEVICES", 1)?;
        if !(0..=MOST_DEVICES).contains(&count) {
            return Err(format!("SOFTGPU_DEVICES={count} is not understood: 0 to {MOST_DEVICES}"));
        }
        driver_version()?;
        let table = AllocationTable::new(number("SOFTGPU_MEMORY", DEFAULT_MEMORY)?);
        table.withhold(number("SOFTGPU_TAKEN", 0)?).map_err(|error| format!("SOFTGPU_TAKEN: {error}"))?;
        Ok(Self {
            count,
            table,
            settings: Settings::from_env().map_err(|error| error.to_string())?,
            schedule,
            ledger: counters::from_env(),
            launches_left: AtomicU64::new(launch_to_fail()?),
            streams: Registry::default(),
            events: Registry::default(),
            modules: Registry::default(),
            functions: Registry::default(),
            pinned: Mutex::default(),
            draining: Mutex::default(),
            legacy: Arc::new(Stream::new(true, 0)),
            fault: OnceLock::new(),
        })
    }

    /// Fails after a fault: as on a GPU, the context is lost, and only a new process can continue.
    pub(crate) fn healthy(&self) -> Result<(), Error> {
        self.fault.get().map_or(Ok(()), |&error| Err(error))
    }

    /// Whether `SOFTGPU_FAULT` makes this launch fail.
    pub(crate) fn is_to_fail(&self) -> bool {
        let count_down = |left: u64| left.checked_sub(1);
        self.launches_left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, count_down) == Ok(1)
    }

    /// Records a fault of running work, and prints details to stderr that the API cannot report.
    pub(crate) fn raise(&self, error: Error, message: &str) {
        if self.fault.set(error).is_ok() {
            eprintln!("softgpu: {message}");
        }
    }

    /// Queues work on a stream, with the dependencies of the legacy default stream: it waits for all blocking streams, and they wait for
    /// it.
    pub(crate) fn enqueue(&'static self, stream: &Arc<Stream>, work: Work) -> Result<u64, Error> {
        let before = match (Arc::ptr_eq(stream, &self.legacy), stream.is_blocking()) {
            (true, _) => self.streams.all().into_iter().filter(|other| other.is_blocking()).collect(),
            (false, true) => vec![Arc::clone(&self.legacy)],
            (false, false) => Vec::new(),
        };
        for other in before {
            let upto = other.queued();
            if !other.is_done(upto) {
                stream.push(self, Work::Wait { stream: other, upto })?;
            }
        }
        stream.push(self, work)
    }

    /// Runs all queued work. Streams run one after the other, the newest first (the oldest first with an odd `SOFTGPU_SEED`), so that a
    /// missing wait between streams is noticed in one of the two orders.
    pub(crate) fn synchronize(&self) -> Result<(), Error> {
        let mut streams = vec![Arc::clone(&self.legacy)];
        streams.extend(self.streams.all());
        let drained = std::mem::take(&mut *lock(&self.draining));
        streams.extend(drained);
        if self.settings.seed.is_multiple_of(2) {
            streams.reverse();
        }
        for stream in streams {
            stream.wait(stream.queued());
        }
        self.healthy()
    }

    /// The stream of a handle. 0 and 1 are the legacy default stream, 2 is that of the thread.
    pub(crate) fn stream(&self, handle: Handle) -> Result<Arc<Stream>, Error> {
        thread_local! {
            static PER_THREAD: OnceCell<Handle> = const { OnceCell::new() };
        }
        match handle {
            0 | 1 => Ok(Arc::clone(&self.legacy)),
            2 => {
                let own = PER_THREAD.with(|own| *own.get_or_init(|| self.streams.insert(Stream::new(true, 0))));
                self.streams.get(own)
            }
            _ => self.streams.get(handle),
        }
    }

    /// Allocates device memory. Memory that queued work will free still counts as used, so run that work if there is too little.
    pub(crate) fn allocate(&self, bytes: usize) -> Result<u64, Error> {
        if bytes == 0 {
            return Err(Error::InvalidValue);
        }
        if let Ok(address) = self.table.allocate(bytes as u64) {
            return Ok(address);
        }
        self.synchronize()?;
        self.table.allocate(bytes as u64).map_err(|_| Error::OutOfMemory)
    }

    /// Frees device memory; an overwritten guard zone is a fault.
    pub(crate) fn free(&self, address: u64) -> Result<(), Error> {
        match self.table.free(address) {
            Ok(()) => Ok(()),
            Err(error @ AllocationError::GuardOverwritten { .. }) => {
                self.raise(Error::IllegalAddress, &format!("free: {error}"));
                Err(Error::IllegalAddress)
            }
            Err(_) => Err(Error::InvalidValue),
        }
    }
}

/// `SOFTGPU_FAULT=launch:N`; 0 without it.
fn launch_to_fail() -> Result<u64, String> {
    let Ok(value) = env::var("SOFTGPU_FAULT") else { return Ok(0) };
    let number = value.strip_prefix("launch:").and_then(|number| number.parse().ok());
    number.filter(|&number| number > 0).ok_or_else(|| format!("SOFTGPU_FAULT={value:?} is not understood: launch:N"))
}

/// The result of `cuDriverGetVersion`, which may be called before `cuInit`.
pub(crate) fn driver_version() -> Result<i32, String> {
    number("SOFTGPU_DRIVER", DEFAULT_DRIVER)
}

fn number<T: std::str::FromStr>(variable: &str, default: T) -> Result<T, String> {
    match env::var(variable) {
        Err(_) => Ok(default),
        Ok(value) => value.parse().map_err(|_| format!("{variable}={value:?} is not understood: a number")),
    }
}

/// Ignores poisoning: every change under these locks is a single step.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Objects that the program refers to by handle. An invalid handle gives an error, not a crash.
pub(crate) struct Registry<T>(Mutex<BTreeMap<Handle, Arc<T>>>);

impl<T> Default for Registry<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Registry<T> {
    pub(crate) fn insert(&self, value: T) -> Handle {
        // All kinds of objects share one counter, so an event's handle is never valid for a stream. The API reserves small numbers.
        static NEXT: AtomicUsize = AtomicUsize::new(0x1000);
        let handle = NEXT.fetch_add(16, Ordering::Relaxed);
        lock(&self.0).insert(handle, Arc::new(value));
        handle
    }

    pub(crate) fn get(&self, handle: Handle) -> Result<Arc<T>, Error> {
        lock(&self.0).get(&handle).cloned().ok_or(Error::InvalidHandle)
    }

    pub(crate) fn remove(&self, handle: Handle) -> Result<Arc<T>, Error> {
        lock(&self.0).remove(&handle).ok_or(Error::InvalidHandle)
    }

    /// All objects, the oldest first.
    pub(crate) fn all(&self) -> Vec<Arc<T>> {
        lock(&self.0).values().cloned().collect()
    }
}
