//! Determines the coordinator's URL and the security options from the command line.

use crate::args::{ConnectionArgs, TrustArgs};
use crate::unstarted;
use ballast_common::{ErrorCode, Failure};
use ballast_coordinator::server::{COORDINATOR_URL, is_taken};
use ballast_proto::security::{ClientSecurity, Token};
use ballast_storage::ledger::LEDGER;
use std::path::Path;
use std::{env, fs, io};

/// Environment variable with the default of `--coordinator`.
pub(crate) const COORDINATOR: &str = "BALLAST_COORDINATOR";
/// Environment variable with the token. It is not an option of clap, because the help would show its value.
pub(crate) const TOKEN: &str = "BALLAST_TOKEN";

/// URL of the coordinator: from the command line, or from the run directory, which has precedence over the environment.
pub(crate) fn url(args: &ConnectionArgs) -> Result<String, Failure> {
    let Some(run) = &args.run else {
        let neither = || Failure::new(ErrorCode::Usage, "which run? name its directory (RUN), or --coordinator URL");
        return args.coordinator.clone().ok_or_else(neither);
    };
    let shown = run.display();
    if args.coordinator.is_some() && args.coordinator != env::var(COORDINATOR).ok() {
        let message = format!("{shown} and --coordinator both say which coordinator is meant: leave one of them out");
        return Err(Failure::new(ErrorCode::RunFileBadValue, message));
    }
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
pub(crate) fn coordinates(run: &Path, told: &str) -> bool {
    let [run, told] = [run, Path::new(told)].map(fs::canonicalize);
    matches!((run, told), (Ok(run), Ok(told)) if run == told)
}

/// The security options from arguments and environment. A token file has precedence over the environment.
pub(crate) fn security(args: &TrustArgs) -> Result<ClientSecurity, Failure> {
    let token = if args.token_file.is_none() { of_environment()? } else { None };
    Ok(ClientSecurity {
        ca: args.ca.clone(),
        certificate: args.certificate.clone(),
        private_key: args.private_key.clone(),
        server_name: args.server_name.clone(),
        token,
        token_file: args.token_file.clone(),
        insecure: args.insecure,
    })
}

fn of_environment() -> Result<Option<Token>, Failure> {
    let refuse = |why: &str| Failure::new(ErrorCode::SecurityFile, format!("the environment variable {TOKEN}: {why}"));
    match std::env::var(TOKEN) {
        Ok(text) => Token::parse(text.trim()).map(Some).map_err(|why| refuse(&why)),
        Err(std::env::VarError::NotPresent) => Ok(None),
        Err(std::env::VarError::NotUnicode(_)) => Err(refuse("it is not text")),
    }
}
