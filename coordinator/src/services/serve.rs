//! Runs all gRPC services on one port.

use super::{
    admin::AdminService, evaluate::EvaluationService, relay::Relay, session::MembershipService, shards::DataService,
    transfer::CheckpointService,
};
use crate::{
    control::final_stop::StopMarker,
    messages::{
        event_loop::EventLoopHandle,
        progress::{Progress, RunEvent},
    },
    outputs::saving::Saver,
    plan::blueprint::Blueprint,
    port::{
        guard::{GuardLayer, Policy},
        incoming::{ConnectionAcceptor, Listener},
        limits::{self, Limits},
        refusals::Refusals,
    },
    security::{ReloadedSecurity, Security},
};
use ballast_common::Blocking;
use ballast_proto::v1::{
    admin_server::AdminServer, checkpoint_server::CheckpointServer, data_server::DataServer,
    evaluation_server::EvaluationServer, membership_server::MembershipServer,
};
use ballast_storage::checkpoint::Store;
use std::path::absolute;
use std::sync::Arc;
use tokio::sync::{broadcast, watch};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::Server;
use tower::layer::util::{Identity, Stack};

/// A server that authorizes every call.
pub(crate) fn guarded(policy: Policy) -> Server<Stack<GuardLayer, Identity>> {
    Server::builder()
        .http2_keepalive_interval(Some(limits::KEEPALIVE))
        .http2_keepalive_timeout(Some(limits::KEEPALIVE))
        .http2_max_header_list_size(limits::HEADERS)
        .max_concurrent_streams(limits::CALLS)
        .concurrency_limit_per_connection(limits::CALLS as usize)
        .layer(GuardLayer(Arc::new(policy)))
}

/// The authorization and the acceptor of a port, with a common report of refusals.
pub(crate) fn policy_and_acceptor(
    security: Security,
    limits: Limits,
    events: broadcast::Sender<RunEvent>,
) -> (Policy, ConnectionAcceptor) {
    let refusals = Arc::new(Refusals::new(events));
    let policy = Policy { limits, refusals: Arc::clone(&refusals) };
    (policy, ConnectionAcceptor { security: ReloadedSecurity::new(security), limits, refusals })
}

/// Warns before the certificate expires. Existing connections stay open, so otherwise it would only be noticed when a
/// worker reconnects.
async fn watch_certificate(security: ReloadedSecurity, events: broadcast::Sender<RunEvent>) {
    loop {
        if let Some(message) = security.expiring().await {
            // There may be no receiver.
            let _ = events.send(RunEvent::Warning { message });
        }
        sleep(limits::CERTIFICATE).await;
    }
}

/// Data shared by the services.
pub(crate) struct Services {
    pub(crate) event_loop: EventLoopHandle,
    pub(crate) blueprint: Arc<Blueprint>,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) blocking: Blocking,
    /// Step of the newest checkpoint.
    pub(crate) checkpoint: Option<u64>,
    pub(crate) term: u64,
    pub(crate) marker: StopMarker,
    pub(crate) progress: watch::Receiver<Progress>,
    pub(crate) events: broadcast::Sender<RunEvent>,
    pub(crate) security: Security,
    pub(crate) limits: Limits,
}

impl Services {
    pub(crate) async fn serve(self, listener: impl Listener, shutdown: CancellationToken) {
        let Self {
            event_loop,
            blueprint,
            store,
            blocking,
            checkpoint: newest,
            term,
            marker,
            progress,
            events,
            security,
            limits,
        } = self;
        let admin = AdminServer::new(AdminService {
            run_name: blueprint.run.run.name.clone(),
            run_directory: absolute(&blueprint.run.run.dir).unwrap_or_else(|_| blueprint.run.run.dir.clone()),
            event_loop: event_loop.clone(),
            progress,
            stopped: false.into(),
            for_good: false.into(),
            marker,
        });
        let membership = MembershipServer::new(MembershipService {
            event_loop: event_loop.clone(),
            spec: blueprint.spec(term),
            messages: limits.messages,
            blueprint: Arc::clone(&blueprint),
        });
        let data = DataServer::new(DataService { event_loop: event_loop.clone(), blueprint: Arc::clone(&blueprint) });
        let saver =
            Saver::new(event_loop.clone(), Arc::clone(&blueprint), Arc::clone(&store), blocking.clone(), newest);
        let (saver, relay) = (Arc::new(saver), Relay::new());
        let checkpoint = CheckpointServer::new(CheckpointService {
            event_loop: event_loop.clone(),
            blueprint,
            store,
            blocking,
            saver,
            relay,
        });
        let evaluation = EvaluationServer::new(EvaluationService { event_loop });
        let (health, health_service) = tonic_health::server::health_reporter();
        health.set_serving::<MembershipServer<MembershipService>>().await;

        let (policy, acceptor) = policy_and_acceptor(security, limits, events.clone());
        let watched = shutdown.clone().run_until_cancelled_owned(watch_certificate(acceptor.security.clone(), events));
        tokio::spawn(watched);
        let routes = Routes::default()
            .add_service(health_service)
            .add_service(admin.max_decoding_message_size(limits::MESSAGE))
            .add_service(membership.max_decoding_message_size(limits::MESSAGE))
            .add_service(data.max_decoding_message_size(limits::MESSAGE))
            .add_service(checkpoint.max_decoding_message_size(limits::MESSAGE))
            .add_service(evaluation.max_decoding_message_size(limits::MESSAGE));
        let served = guarded(policy).serve_with_incoming_shutdown(
            routes,
            acceptor.open(listener, shutdown.clone()),
            shutdown.cancelled(),
        );
        if let Err(error) = served.await {
            tracing::error!("the gRPC server ended: {error}");
        }
    }
}
