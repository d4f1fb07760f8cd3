//! SIGHUP for the processes that are started here, also where this one ignores it, as under `nohup`: whoever is started inherits that, but no handler.

use std::sync::Once;
use std::{fs, thread};
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};

/// Has SIGHUP reach processes that are started from here on. This one goes on as before.
pub(super) fn reaches_others() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        if is_ignored() {
            // On a thread of its own, for whoever starts a process may be within a runtime.
            let _ = thread::spawn(handle).join();
        }
    });
}

/// The handler stays when nobody listens to it any more.
fn handle() -> std::io::Result<()> {
    let runtime = Builder::new_current_thread().enable_io().build()?;
    let _entered = runtime.enter();
    signal(SignalKind::hangup()).map(drop)
}

fn is_ignored() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    // A bit for each signal, the first of which is SIGHUP.
    ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask & 1 != 0)
}
