//! Kills the child processes of this process when it dies for any reason. A separate shell reads their process groups
//! from a pipe, which closes when this process ends.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{ChildStdin, Command, Stdio};
use std::sync::{Mutex, OnceLock, PoisonError};

/// `+ GROUP` means that a group was started, `- GROUP` that it has ended and its number may be reused.
const SCRIPT: &str = r#"
running=" "
while read -r change group; do
    case $change$running in
        +*) running="$running$group " ;;
        *" $group "*) running="${running%% $group *} ${running#* $group }" ;;
    esac
done
for group in $running; do kill -s KILL -- "-$group"; done
"#;

/// Registers a new process group.
pub(super) fn started(group: u32) {
    tell('+', group);
}

/// Removes a process group that has ended.
pub(super) fn ended(group: u32) {
    tell('-', group);
}

fn tell(change: char, group: u32) {
    static KEEPER: OnceLock<Option<Mutex<ChildStdin>>> = OnceLock::new();
    if let Some(keeper) = KEEPER.get_or_init(start) {
        // Without the shell, processes are only killed when their handles are dropped.
        let _ = writeln!(keeper.lock().unwrap_or_else(PoisonError::into_inner), "{change} {group}");
    }
}

fn start() -> Option<Mutex<ChildStdin>> {
    let mut command = Command::new("sh");
    // In a separate process group, so that it survives when the group of this process is killed.
    command.args(["-c", SCRIPT]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
    command.spawn().ok()?.stdin.take().map(Mutex::new)
}
