//! Passes each call to the service that its path names.
//!
//! tonic's router does the same with the web framework axum, which nothing else in a build needs.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::BoxFuture;
use tonic::codegen::http::{Request, Response};
use tonic::server::NamedService;
use tower::util::BoxCloneSyncService;
use tower::{Service, ServiceExt};

type AnyService = BoxCloneSyncService<Request<Body>, Response<Body>, Infallible>;

/// The gRPC services of a server. A call to any other service ends with the status `UNIMPLEMENTED`.
#[derive(Clone, Debug, Default)]
pub struct Routes(Arc<BTreeMap<&'static str, AnyService>>);

impl Routes {
    /// Adds a service under its name.
    #[must_use]
    pub fn with<S>(mut self, service: S) -> Self
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send>,
        S: NamedService + Clone + Send + Sync + 'static,
    {
        Arc::make_mut(&mut self.0).insert(S::NAME, AnyService::new(service));
        self
    }

    /// The service for a path of the form `/service/method`.
    fn service(&self, path: &str) -> Option<&AnyService> {
        let (service, _method) = path.strip_prefix('/')?.split_once('/')?;
        self.0.get(service)
    }
}

impl Service<Request<Body>> for Routes {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        match self.service(request.uri().path()) {
            Some(service) => Box::pin(service.clone().oneshot(request)),
            None => Box::pin(std::future::ready(Ok(Status::unimplemented("").into_http()))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::Code;

    /// A service that ends every call with a status of its own.
    #[derive(Clone)]
    struct Ends<const CODE: i32>;

    impl NamedService for Ends<5> {
        const NAME: &'static str = "test.Data";
    }

    impl NamedService for Ends<6> {
        const NAME: &'static str = "test.Database";
    }

    impl<const CODE: i32> Service<Request<Body>> for Ends<CODE> {
        type Response = Response<Body>;
        type Error = Infallible;
        type Future = std::future::Ready<Result<Self::Response, Infallible>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, _: Request<Body>) -> Self::Future {
            std::future::ready(Ok(Status::new(CODE.into(), "").into_http()))
        }
    }

    #[tokio::test]
    async fn a_call_reaches_only_the_service_of_exactly_its_name() {
        let routes = Routes::default().with(Ends::<5>).with(Ends::<6>);
        for (path, expected) in [
            ("/test.Data/Get", Code::NotFound),
            ("/test.Database/Get", Code::AlreadyExists),
            ("/test.Dat/Get", Code::Unimplemented),
            ("/test.data/Get", Code::Unimplemented),
            ("/test.Data", Code::Unimplemented),
            ("//test.Data/Get", Code::Unimplemented),
            ("/", Code::Unimplemented),
        ] {
            let request = Request::post(path).body(Body::empty()).unwrap();
            let response = routes.clone().oneshot(request).await.unwrap();
            assert_eq!(Status::from_header_map(response.headers()).unwrap().code(), expected, "{path}");
        }
    }
}
