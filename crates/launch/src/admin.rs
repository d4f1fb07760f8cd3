//! Requests to the Admin service, for `ballast status` and `ballast stop`.

use crate::args::ConnectionArgs;
use crate::{connection, setup};
use ballast_common::{ErrorCode, Failure};
use ballast_proto::security::{Channel, Connector};
use ballast_proto::v1::{StatusRequest, admin_client::AdminClient};
use std::time::Duration;
use tonic::{Response, Status};

/// Time limit of a request.
const PATIENCE: Duration = Duration::from_secs(30);

/// Connects and sends a request. If the coordinator was found through a run directory, this first checks that it still
/// belongs to this run.
pub(super) fn ask<T>(
    args: &ConnectionArgs,
    question: impl AsyncFnOnce(AdminClient<Channel>) -> Result<Response<T>, Status>,
) -> anyhow::Result<T> {
    let connector = Connector::new(&connection::url(args)?, &connection::security(&args.trust)?)?;
    let answer = async {
        let channel = connector.connect().await?;
        let refused = |status| Connector::refusal("this client", status);
        let mut admin = AdminClient::new(channel);
        if let Some(run) = &args.run {
            let there = admin.status(StatusRequest {}).await.map_err(refused)?.into_inner().run_directory;
            if !connection::coordinates(run, &there) {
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
            ErrorCode::CoordinatorUnreachable if args.run.is_some() => {
                format!(
                    "coordinator {url} not reached: {failure}; if it was killed, the command that began the run resumes it"
                )
            }
            ErrorCode::CoordinatorUnreachable => format!("coordinator {url} not reached: {failure}"),
            _ => format!("coordinator {url} {failure}"),
        };
        Failure::new(failure.code, message)
    };
    let answer = setup::block_on(async { tokio::time::timeout(PATIENCE, answer).await })?;
    Ok(answer.unwrap_or_else(|_| Err(silent())).map_err(told)?.into_inner())
}
