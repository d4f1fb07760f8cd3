//! Authorizes all calls: checks the token's role against the rule of the method, and limits the response time. It
//! decides before reading the call's body.

use super::{
    client_connection::ClientConnection,
    limits::Limits,
    methods::{Access, Rule, rule_of},
    refusals::Refusals,
    untrusted,
};
use crate::security::{Role, Tokens};
use ballast_common::{ErrorCode, Failure};
use std::{
    future::{Future, ready},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};
use tokio::time::timeout;
use tonic::{
    Code, Status,
    body::Body,
    codegen::http::{HeaderMap, Request, Response, header::AUTHORIZATION},
};
use tower::{Layer, Service};

/// The limits, and the receiver of refusals.
pub(crate) struct Policy {
    pub(crate) limits: Limits,
    pub(crate) refusals: Arc<Refusals>,
}

impl Policy {
    /// The rule that allows a call, and its connection.
    fn admit<B>(&self, request: &Request<B>) -> Result<(Rule, Arc<ClientConnection>), Failure> {
        let path = request.uri().path();
        // Every connection has this extension. A call without it is a defect and is refused.
        let Some(client) = request.extensions().get::<Arc<ClientConnection>>() else {
            return Err(Failure::new(ErrorCode::Internal, "a call without a connection"));
        };
        let judged = self.judge(client, path, request.headers());
        match &judged {
            Ok(Rule { access: Access::Anyone, .. }) if client.tokens.is_some() => {}
            Ok(_) => client.admit(),
            Err(failure) => {
                if client.refuse(&self.limits) {
                    tracing::warn!(peer = %client.peer, path, code = %failure.code, "refused: {failure}");
                    self.refusals.tell(client.peer.ip(), failure.code, &failure.message);
                }
            }
        }
        judged.map(|rule| (rule, Arc::clone(client)))
    }

    fn judge(&self, client: &ClientConnection, path: &str, headers: &HeaderMap) -> Result<Rule, Failure> {
        if client.surplus {
            let message = format!("the coordinator has {} connections, as many as it takes", self.limits.connections);
            return Err(Failure::new(ErrorCode::TooManyConnections, message));
        }
        if !client.may_call() {
            let message = format!("more than {} calls a second on one connection", self.limits.calls.a_second);
            return Err(Failure::new(ErrorCode::TooOften, message));
        }
        let rule = rule_of(path).ok_or_else(|| {
            Failure::new(ErrorCode::Forbidden, "the coordinator has no such method: is this its version?")
        })?;
        let (Access::Only(roles), Some(tokens)) = (rule.access, &client.tokens) else { return Ok(rule) };
        let role = caller(tokens, headers)?;
        if roles.contains(&role) {
            return Ok(rule);
        }
        let needed: Vec<String> = roles.iter().map(ToString::to_string).collect();
        let message = format!("the token is of role {role}; this takes a token of role {}", needed.join(" or "));
        Err(Failure::new(ErrorCode::Forbidden, message))
    }
}

/// The role of the token in the headers of a call.
fn caller(tokens: &Tokens, headers: &HeaderMap) -> Result<Role, Failure> {
    let unknown = |message| Failure::new(ErrorCode::Unauthenticated, message);
    let header = headers.get(AUTHORIZATION).ok_or_else(|| {
        unknown("the coordinator asks for a token: give one with --token-file, or in the environment variable BALLAST_TOKEN")
    })?;
    let presented = header.as_bytes().strip_prefix(b"Bearer ");
    let role = presented.and_then(|token| tokens.role_of(token));
    role.ok_or_else(|| unknown("the coordinator does not know this token: it is not in its security.token_file"))
}

/// Adds the authorization to services.
#[derive(Clone)]
pub(crate) struct GuardLayer(pub(crate) Arc<Policy>);

impl<S> Layer<S> for GuardLayer {
    type Service = Guard<S>;

    fn layer(&self, inner: S) -> Guard<S> {
        Guard { inner, policy: Arc::clone(&self.0) }
    }
}

/// A service with authorization.
#[derive(Clone)]
pub(crate) struct Guard<S> {
    pub(crate) inner: S,
    pub(crate) policy: Arc<Policy>,
}

impl<S> Service<Request<Body>> for Guard<S>
where
    S: Service<Request<Body>, Response = Response<Body>> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Send,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let (rule, client) = match self.policy.admit(&request) {
            Ok(admitted) => admitted,
            Err(failure) => return Box::pin(ready(Ok(Status::from(failure).into_http()))),
        };
        // `poll_ready` was called on this service and not on its clone, so this one must handle the call.
        let next = self.inner.clone();
        let mut service = std::mem::replace(&mut self.inner, next);
        Box::pin(async move {
            let response = in_time(rule, service.call(request)).await?;
            tell(&client, rule.path, &response);
            Ok(response)
        })
    }
}

/// Logs an error response of a service. The end of a generation or run is normal and only logged for debugging.
fn tell(client: &ClientConnection, path: &str, response: &Response<Body>) {
    let refused = Status::from_header_map(response.headers()).filter(|status| status.code() != Code::Ok);
    let Some(failure) = refused.map(Failure::from).filter(|_| client.may_log()) else { return };
    let (peer, code, why) = (client.peer, failure.code, untrusted::reason(&failure.message));
    match code {
        ErrorCode::StaleGeneration | ErrorCode::CoordinatorUnreachable => {
            tracing::debug!(%peer, path, %code, "refused: {why}");
        }
        _ => tracing::warn!(%peer, path, %code, "refused: {why}"),
    }
}

/// The response, or an error if it takes longer than the rule allows.
async fn in_time<E>(rule: Rule, answer: impl Future<Output = Result<Response<Body>, E>>) -> Result<Response<Body>, E> {
    let Some(deadline) = rule.deadline else { return answer.await };
    timeout(deadline, answer).await.unwrap_or_else(|_| {
        let message = format!("{} took longer than {} s", rule.path, deadline.as_secs());
        Ok(Status::from(Failure::new(ErrorCode::DeadlineExceeded, message)).into_http())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{convert::Infallible, future::pending, time::Duration};

    #[tokio::test]
    async fn an_answer_that_never_comes_is_given_up() {
        let late = Rule { path: "/late", access: Access::Anyone, deadline: Some(Duration::ZERO) };
        let response = in_time(late, pending::<Result<_, Infallible>>()).await.unwrap();
        let failure = Failure::from(Status::from_header_map(response.headers()).unwrap());
        assert_eq!((failure.code, &*failure.message), (ErrorCode::DeadlineExceeded, "/late took longer than 0 s"));
        let answer = || ready(Ok::<_, Infallible>(Response::new(Body::empty())));
        for deadline in [None, Some(Duration::ZERO)] {
            let response = in_time(Rule { deadline, ..late }, answer()).await.unwrap();
            assert!(Status::from_header_map(response.headers()).is_none());
        }
    }
}
