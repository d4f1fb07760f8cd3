//! Raises the limit of open files: a coordinator needs one per connection, and the default is too low for many workers.

use ballast_coordinator::Limits;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// Files other than connections: the ledger, checkpoints, the runtime.
const OWN: u64 = 128;

/// Raises the limit as far as allowed. Returns a warning if it stays too low for `limits`.
pub(crate) fn make_room(limits: &Limits) -> Option<String> {
    let needed = (limits.connections + limits.unauthenticated) as u64 + OWN;
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).ok()?;
    if soft < needed && soft < hard {
        // If this fails, the limit stays the same, and the warning shows it.
        let _ = setrlimit(Resource::RLIMIT_NOFILE, needed.min(hard), hard);
    }
    let (allowed, _) = getrlimit(Resource::RLIMIT_NOFILE).ok()?;
    short_of(needed, allowed)
}

fn short_of(needed: u64, allowed: u64) -> Option<String> {
    (allowed < needed).then(|| {
        format!(
            "this process may open {allowed} files, and its connections may take up to {needed}: raise the limit (`ulimit -Hn`, \
             LimitNOFILE= of a systemd unit) or lower cluster.workers"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_missing_is_said() {
        assert_eq!(short_of(1024, 1024), None);
        let said = short_of(12_000, 4096).unwrap();
        assert!(said.contains("may open 4096 files") && said.contains("up to 12000"), "{said}");
    }

    #[test]
    fn a_small_run_has_room() {
        assert_eq!(make_room(&Limits::of(2)), None);
    }
}
