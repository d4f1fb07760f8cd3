//! Status and stop of a run that another process coordinates, or that has no coordinator at the moment.

use crate::run_directory::unstarted;
use crate::runtime::block_on;
use ballast_common::{ErrorCode, Failure};
use ballast_coordinator::offline_status::OfflineStatus;
use ballast_coordinator::report::Report;
use ballast_coordinator::{COORDINATOR_URL, FinalStop, is_taken};
use ballast_proto::security::{Channel, ClientSecurity, Connector, Token};
use ballast_proto::v1::{StatusRequest, StatusResponse, StopRequest, admin_client::AdminClient};
use ballast_storage::ledger::LEDGER;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};
use tonic::Response;

/// Environment variable with the token. It is no option, because all users of a machine can read command lines.
pub(crate) const TOKEN: &str = "BALLAST_TOKEN";
/// Time limit of a request.
const PATIENCE: Duration = Duration::from_secs(30);

/// How a coordinator is found.
#[derive(Clone, Debug)]
pub enum Address {
    /// Through the directory of its run, on this machine.
    Run(PathBuf),
    /// At this URL.
    Url(String),
}

/// The way to a coordinator.
#[derive(Clone, Debug)]
pub struct Admin {
    /// Where it is.
    pub address: Address,
    /// Certificates and token. Without a file for the token, that of the environment is used.
    pub security: ClientSecurity,
}

/// What is known of a run.
pub enum Status {
    /// Its coordinator has answered.
    Running(StatusResponse),
    /// It has no coordinator, and its directory tells this.
    Offline(OfflineStatus),
}

/// What came of a request to stop.
#[derive(Clone, Copy, Debug)]
pub enum Stop<'a> {
    /// The run stops after a checkpoint.
    Requested,
    /// Somebody has asked before.
    AlreadyStopping,
    /// The run in this directory is complete.
    Complete(&'a Path),
    /// The run in this directory has no coordinator, and later starts do nothing.
    Marked(&'a Path),
}

impl Admin {
    /// Asks the coordinator, or reads the run directory if there is none.
    ///
    /// # Errors
    /// When the coordinator is not reached or refuses, and no directory can answer instead.
    pub fn status(&self) -> Result<Status, Failure> {
        let failure = match self.ask(async |mut admin| admin.status(StatusRequest {}).await) {
            Ok(status) => return Ok(Status::Running(status)),
            Err(failure) => failure,
        };
        match self.run().filter(|run| !is_taken(run)).map(OfflineStatus::of) {
            None | Some(Err(Failure { code: ErrorCode::ReportUnreadable, .. })) => Err(failure),
            Some(status) => status.map(Status::Offline),
        }
    }

    /// Asks the coordinator to stop. A stop `for_good` also works on a run directory without a coordinator.
    ///
    /// # Errors
    /// As [`Self::status`].
    pub fn stop(&self, for_good: bool) -> Result<Stop<'_>, Failure> {
        let nobody_is_there = |code| matches!(code, ErrorCode::ReportUnreadable | ErrorCode::CoordinatorUnreachable);
        match (self.ask(async |mut admin| admin.stop(StopRequest { for_good }).await), self.run()) {
            (Err(failure), Some(run)) if for_good && nobody_is_there(failure.code) => {
                if Report::read(run).is_ok_and(|report| report.finished) {
                    return Ok(Stop::Complete(run));
                }
                FinalStop::write(run)?;
                Ok(Stop::Marked(run))
            }
            (answer, _) => Ok(if answer?.requested { Stop::Requested } else { Stop::AlreadyStopping }),
        }
    }

    fn run(&self) -> Option<&Path> {
        match &self.address {
            Address::Run(run) => Some(run),
            Address::Url(_) => None,
        }
    }

    /// Connects and sends a request. If the coordinator was found through a run directory, this first checks that it still
    /// belongs to this run.
    fn ask<T>(
        &self,
        question: impl AsyncFnOnce(AdminClient<Channel>) -> Result<Response<T>, tonic::Status>,
    ) -> Result<T, Failure> {
        let url = match &self.address {
            Address::Run(run) => url_of(run)?,
            Address::Url(url) => url.clone(),
        };
        let connector = Connector::new(&url, &with_token(self.security.clone())?)?;
        let answer = async {
            let channel = connector.connect().await?;
            let refused = |status| Connector::refusal("this client", status);
            let mut admin = AdminClient::new(channel);
            if let Some(run) = self.run() {
                let there = admin.status(StatusRequest {}).await.map_err(refused)?.into_inner().run_directory;
                if !coordinates(run, &there) {
                    let message = format!("that of {} is gone, and the one there now is of {there:?}", run.display());
                    return Err(Failure::new(ErrorCode::CoordinatorUnreachable, message));
                }
            }
            question(admin).await.map_err(refused)
        };
        let silent = || Failure::new(ErrorCode::CoordinatorUnreachable, "does not answer");
        let told = |failure: Failure| {
            let url = connector.url();
            let message = match failure.code {
                ErrorCode::CoordinatorUnreachable if self.run().is_some() => {
                    format!(
                        "coordinator {url} not reached: {failure}; if it was killed, the command that began the run resumes it"
                    )
                }
                ErrorCode::CoordinatorUnreachable => format!("coordinator {url} not reached: {failure}"),
                _ => format!("coordinator {url} {failure}"),
            };
            Failure::new(failure.code, message)
        };
        let answer = block_on(async { tokio::time::timeout(PATIENCE, answer).await })?;
        Ok(answer.unwrap_or_else(|_| Err(silent())).map_err(told)?.into_inner())
    }
}

/// The URL that the coordinator of a run has written into its directory.
fn url_of(run: &Path) -> Result<String, Failure> {
    let shown = run.display();
    let written = fs::read_to_string(run.join(COORDINATOR_URL));
    written.map(|url| url.trim_end().to_owned()).map_err(|error| {
        let message = match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::NotADirectory if is_taken(run) => {
                let message = format!("{shown}: its coordinator does not listen yet, or does not listen any more");
                return Failure::new(ErrorCode::CoordinatorUnreachable, message);
            }
            io::ErrorKind::NotFound | io::ErrorKind::NotADirectory if run.join(LEDGER).is_file() => {
                format!("{shown}: no coordinator is running for it; `ballast status {shown}` tells what became of it")
            }
            io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => unstarted::explain(run).unwrap_or_else(|| {
                format!("{shown} is not the directory of a run: name that of a run under way, or --coordinator URL")
            }),
            _ => format!("{shown}: {COORDINATOR_URL} cannot be read: {error}"),
        };
        // Not `CoordinatorUnreachable`, because scripts that retry on it would wait forever.
        Failure::new(ErrorCode::ReportUnreadable, message)
    })
}

/// Whether a coordinator that reports the directory `told` works on `run`. After a coordinator was killed, its URL file
/// remains and another coordinator may use the address. On a shared disk, the URL may be meant for another machine.
fn coordinates(run: &Path, told: &str) -> bool {
    let [run, told] = [run, Path::new(told)].map(fs::canonicalize);
    matches!((run, told), (Ok(run), Ok(told)) if run == told)
}

/// Adds the token of the environment, unless a file is named for it.
///
/// # Errors
/// `SecurityFile` when the variable holds no token.
pub fn with_token(security: ClientSecurity) -> Result<ClientSecurity, Failure> {
    let token = if security.token_file.is_none() { of_environment()? } else { None };
    Ok(ClientSecurity { token, ..security })
}

fn of_environment() -> Result<Option<Token>, Failure> {
    let refuse = |why: &str| Failure::new(ErrorCode::SecurityFile, format!("the environment variable {TOKEN}: {why}"));
    match std::env::var(TOKEN) {
        Ok(text) => Token::parse(text.trim()).map(Some).map_err(|why| refuse(&why)),
        Err(std::env::VarError::NotPresent) => Ok(None),
        Err(std::env::VarError::NotUnicode(_)) => Err(refuse("it is not text")),
    }
}
