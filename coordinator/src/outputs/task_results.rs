//! `evaluation.jsonl`: results of evaluation tasks, so that a new coordinator does not ask for them again.

use crate::{evaluation::Queue, plan::blueprint::Blueprint};
use ballast_common::{ErrorCode, Failure, json};
use ballast_proto::v1::TaskResult;
use ballast_storage::{
    disk::{Disk, DiskFile},
    ledger::Ledger,
};
use prost::Message;
use serde::{Deserialize, Serialize};
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

const FILE: &str = "evaluation.jsonl";

/// The first line. Results are only valid for the same tasks and the same state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Heading {
    /// SHA-256 (hex) of all tasks.
    pub(crate) tasks: String,
    /// SHA-256 (hex) of the evaluated state.
    pub(crate) state: String,
    /// Version and source revision of the workers.
    pub(crate) build: String,
}

impl Heading {
    /// The heading for the state after the newest step.
    pub(crate) fn new(queue: &Queue, ledger: &Ledger, blueprint: &Blueprint) -> Self {
        let state = ledger.steps().last().map(|step| step.state_sha256.clone()).unwrap_or_default();
        Self { tasks: queue.sha256().to_owned(), state, build: blueprint.binary.build.clone() }
    }
}

/// A result.
#[derive(Debug, Serialize, Deserialize)]
struct Line {
    task: u64,
    /// The protocol message in hexadecimal.
    result: String,
}

/// The file, opened when the first result arrives.
pub(crate) struct TaskResults {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    file: Option<Box<dyn DiskFile>>,
}

impl TaskResults {
    pub(crate) fn new(disk: Arc<dyn Disk>, run_directory: &Path) -> Self {
        Self { disk, path: run_directory.join(FILE), file: None }
    }

    /// Appends a result. The file begins with `heading`; results of another evaluation are removed.
    pub(crate) fn append(&mut self, heading: &Heading, result: &TaskResult) -> Result<(), Failure> {
        let written = self.try_append(heading, result);
        written.map_err(|e| Failure::new(ErrorCode::StorageFailed, format!("{}: {e}", self.path.display())))
    }

    fn try_append(&mut self, heading: &Heading, result: &TaskResult) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            None => {
                let mut file = self.disk.append(&self.path)?;
                let whole = whole(&*self.disk, &self.path, heading);
                file.truncate(whole as u64)?;
                if whole == 0 {
                    file.write_all((json::line(heading) + "\n").as_bytes())?;
                }
                self.file.insert(file)
            }
        };
        let line = Line { task: result.task_id, result: hex::encode(result.encode_to_vec()) };
        file.write_all((json::line(&line) + "\n").as_bytes())?;
        file.sync()
    }
}

/// Length of the complete lines in bytes; 0 when the file does not begin with this heading.
fn whole(disk: &dyn Disk, path: &Path, heading: &Heading) -> usize {
    let bytes = disk.read(path).unwrap_or_default();
    let first = bytes.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let same = serde_json::from_slice::<Heading>(first).is_ok_and(|found| found == *heading);
    if same { bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1) } else { 0 }
}

/// Restores the results of an earlier coordinator. Unreadable ones are asked for again.
pub(crate) fn restore(disk: &dyn Disk, run_directory: &Path, heading: &Heading, queue: &mut Queue) {
    let path = run_directory.join(FILE);
    let whole = whole(disk, &path, heading);
    let bytes = disk.read(&path).unwrap_or_default();
    let lines = bytes.get(..whole).unwrap_or_default().split(|byte| *byte == b'\n').skip(1);
    for Line { task, result } in lines.filter_map(|line| serde_json::from_slice(line).ok()) {
        let message = hex::decode(result).ok().and_then(|bytes| TaskResult::decode(&*bytes).ok());
        if let Some(result) = message.and_then(|message| message.result) {
            queue.restore(task, result);
        }
    }
}

/// Removes the file when the report has all results.
pub(crate) fn remove(disk: &dyn Disk, run_directory: &Path) {
    match disk.remove_file(&run_directory.join(FILE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            tracing::warn!("{FILE} is no longer needed, but cannot be removed: {error}");
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::evaluation::Task;
    use ballast_proto::v1::{GenerateResult, GenerateTask, task_result::Result as WireResult};
    use ballast_storage::disk::RealDisk;

    fn queue() -> Queue {
        let task = |id| GenerateTask { prompt_ids: vec![id], max_new_tokens: 2, stop_ids: vec![] };
        Queue::new((0..3).map(|id| Task::Generate(String::new(), task(id))).collect())
    }

    fn result(task_id: u64) -> TaskResult {
        let answer = GenerateResult { base_ids: vec![7], tuned_ids: vec![task_id as u32] };
        TaskResult { task_id, result: Some(WireResult::Generate(answer)), ..TaskResult::default() }
    }

    #[test]
    fn results_of_the_same_evaluation_are_restored() {
        let directory = tempfile::tempdir().unwrap();
        let heading =
            |state: &str| Heading { tasks: queue().sha256().to_owned(), state: state.into(), build: "b".into() };
        let results = || TaskResults::new(Arc::new(RealDisk), directory.path());
        let done = |heading: &Heading| {
            let mut queue = queue();
            restore(&RealDisk, directory.path(), heading, &mut queue);
            queue.progress().0
        };
        assert_eq!(done(&heading("a")), 0);
        let mut first = results();
        first.append(&heading("a"), &result(1)).unwrap();
        first.append(&heading("a"), &result(0)).unwrap();
        assert_eq!((done(&heading("a")), done(&heading("b"))), (2, 0));
        // The machine stopped within a line.
        let path = directory.path().join(FILE);
        let bytes = std::fs::read(&path).unwrap();
        std::fs::write(&path, &bytes[..bytes.len() - 5]).unwrap();
        assert_eq!(done(&heading("a")), 1);
        results().append(&heading("a"), &result(2)).unwrap();
        assert_eq!(done(&heading("a")), 2);
        results().append(&heading("b"), &result(2)).unwrap();
        assert_eq!((done(&heading("a")), done(&heading("b"))), (0, 1));
        remove(&RealDisk, directory.path());
        assert!(!path.exists());
    }
}
