//! The services' access to the event loop.

use super::{command::Command, view::View};
use crate::membership::RankInfo;
use ballast_common::{ErrorCode, Failure};
use ballast_proto::v1::Generation;
use tokio::sync::{mpsc, oneshot, watch};

/// Sends commands to the event loop and observes its state.
#[derive(Clone)]
pub(crate) struct EventLoopHandle {
    pub(crate) commands: mpsc::Sender<Command>,
    pub(crate) view: watch::Receiver<View>,
}

impl EventLoopHandle {
    /// Sends a command and waits for the response.
    pub(crate) async fn ask<T>(&self, command: impl FnOnce(oneshot::Sender<T>) -> Command) -> Result<T, Failure> {
        let (reply, answer) = oneshot::channel();
        self.tell(command(reply)).await?;
        answer.await.map_err(|_| over())
    }

    pub(crate) async fn tell(&self, command: Command) -> Result<(), Failure> {
        self.commands.send(command).await.map_err(|_| over())
    }

    /// A worker's rank in the generation of its message.
    pub(crate) async fn rank_info(
        &self,
        worker: u64,
        generation: Option<Generation>,
    ) -> Result<(Generation, RankInfo), Failure> {
        let rank_info = self.ask(|reply| Command::RankInfo { worker, generation, reply }).await??;
        // A rank only exists in a generation that was given.
        generation
            .map(|g| (g, rank_info))
            .ok_or_else(|| Failure::new(ErrorCode::StaleGeneration, "no generation was named"))
    }
}

fn over() -> Failure {
    Failure::new(ErrorCode::CoordinatorUnreachable, "the run is over and the coordinator is closing")
}

/// The error that ends a stream together with its generation.
pub(crate) fn ended(generation: Generation) -> Failure {
    Failure::new(ErrorCode::StaleGeneration, format!("generation {generation} is over"))
}
