//! Recognizes the directory of a run that has not begun to train.

use ballast_storage::checkpoint::RUN_FILE;
use std::path::Path;

/// What `ballast prepare` and the tasks before training write.
const EARLY: [&str; 3] = ["prepared", "tasks", "replay"];

/// What to tell the user, if this is such a directory.
pub(crate) fn explain(directory: &Path) -> Option<String> {
    let holds = |name: &str| directory.join(name).exists();
    let is_run_or_model = holds(RUN_FILE) || holds("config.json");
    (!is_run_or_model && EARLY.into_iter().any(holds)).then(|| {
        format!("{}: training has not begun; `ballast train` starts it, or says why it cannot", directory.display())
    })
}
