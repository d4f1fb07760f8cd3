//! Has tasks computed by other processes.

use crate::machine::descriptors;
use crate::workers::local::{self, LocalWorkers, Next};
use crate::{Event, Reporter, Workers, runtime};
use ballast_common::Failure;
use ballast_coordinator::tasks::{Settings, TaskEvent, TaskServer};
use ballast_coordinator::{Limits, RunEvent};
use ballast_proto::v1::{InferenceResult, InferenceTask};
use std::net::SocketAddr;
use tokio::runtime::Runtime;

/// A server with its workers. When it is dropped, local workers are killed and the others try to join again.
pub(super) struct Cluster {
    server: TaskServer,
    local: LocalWorkers,
    runtime: Runtime,
}

impl Cluster {
    pub(super) fn start(mut settings: Settings, workers: Workers, reporter: &dyn Reporter) -> Result<Self, Failure> {
        let runtime = runtime::start(1)?;
        let run = settings.run.clone();
        if let Some(message) = descriptors::make_room(&Limits::of(run.cluster.workers)) {
            reporter.warn(&message);
        }
        let (server, local) = runtime.block_on(async {
            if workers == Workers::Remote {
                return Ok((TaskServer::start(settings).await?, LocalWorkers::none()));
            }
            let ((ip, access), logs) = (local::access(&run)?, run.run.dir.join("logs"));
            settings.run.cluster.bind = SocketAddr::new(ip, 0).to_string();
            // Nobody else will come if all of them hang.
            settings.run.cluster.idle_ms = run.cluster.load_ms;
            let server = TaskServer::start(settings).await?;
            let local = LocalWorkers::spawn(&run.cluster, server.local_addr(), &access, &logs)?;
            Ok::<_, Failure>((server, local))
        })?;
        Ok(Self { server, local, runtime })
    }

    pub(super) fn submit(&self, id: usize, task: InferenceTask) {
        self.server.submit(id, task);
    }

    /// Waits for the next result, and replaces lost local workers meanwhile.
    pub(super) fn next_result(&mut self, reporter: &dyn Reporter) -> Result<(usize, InferenceResult), Failure> {
        let Self { server, local, runtime } = self;
        let next = runtime.block_on(async {
            loop {
                tokio::select! {
                    event = server.next() => match event? {
                        TaskEvent::Result(id, result) => return Ok((id, result)),
                        TaskEvent::Notice(notice @ RunEvent::Warning { .. }) => reporter.event(Event::Workers(&notice)),
                        TaskEvent::Notice(notice) if local.is_empty() => reporter.event(Event::Workers(&notice)),
                        // Nobody needs the address or the names of local workers.
                        TaskEvent::Notice(_) => {}
                    },
                    mut ended = local.next_ended() => match local.replace(&mut ended) {
                        Next::Finished => {}
                        Next::Replaced(message) => reporter.warn(&message),
                        Next::Failed(failure) => return Err(failure),
                    },
                }
            }
        });
        if next.is_err() {
            // An operator who has asked for the stop still waits for the response.
            runtime.block_on(async {
                local.kill().await;
                server.stop().await;
            });
        }
        next
    }

    /// Ends the workers. With `await_successor`, remote ones join again at the same address.
    pub(super) fn close(self, await_successor: bool) {
        let Self { server, mut local, runtime } = self;
        runtime.block_on(async {
            // They have nothing to save, and one that is still starting would miss the server.
            local.kill().await;
            server.close(await_successor).await;
        });
    }
}
