//! [`Channel`]: a client's connection to a runtime.

use std::fmt;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::task::{Context, Poll};

use tonic::Status;
use tonic::body::Body;
use tonic::codegen::BoxFuture;
use tonic::codegen::http::{Request, Response};
use tonic::service::Routes;
use tonic::transport;
use tower::Service;

/// A gRPC channel to a runtime. Cheap to clone.
///
/// In-process services are called directly: the same messages, without a socket or HTTP/2. As over a socket,
/// dropping a call cancels it, and a panic fails only that call.
#[derive(Clone)]
pub enum Channel {
    /// Over the runtime's socket.
    Socket(transport::Channel),
    /// To the services of this process.
    Direct(Routes),
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Socket(_) => "Socket",
            Self::Direct(_) => "Direct",
        })
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = transport::Error;
    type Future = BoxFuture<Response<Body>, transport::Error>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        match self {
            Self::Socket(channel) => channel.poll_ready(context),
            // Routes are always ready.
            Self::Direct(_) => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        match self {
            Self::Socket(channel) => Box::pin(channel.call(request)),
            Self::Direct(routes) => {
                let mut future = Box::pin(routes.call(request));
                Box::pin(poll_fn(move |context| {
                    match catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(context))) {
                        Ok(Poll::Pending) => Poll::Pending,
                        Ok(Poll::Ready(Ok(response))) => Poll::Ready(Ok(response)),
                        Err(_) => Poll::Ready(Ok(Status::internal("the runtime panicked").into_http())),
                    }
                }))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tonic::{Code, Request, Response};

    use super::*;
    use crate::health::v1::health_client::HealthClient;
    use crate::health::v1::health_server::{Health, HealthServer};
    use crate::health::v1::{HealthCheckRequest, HealthCheckResponse};

    struct PanickingService;

    #[tonic::async_trait]
    impl Health for PanickingService {
        async fn check(
            &self,
            request: Request<HealthCheckRequest>,
        ) -> Result<Response<HealthCheckResponse>, Status> {
            assert!(request.into_inner().service.is_empty(), "simulated panic");
            Ok(Response::new(HealthCheckResponse::default()))
        }
    }

    #[tokio::test]
    async fn panic_fails_only_the_current_call() {
        let channel = Channel::Direct(Routes::new(HealthServer::new(PanickingService)).prepare());
        let mut client = HealthClient::new(channel);
        let failed = client.check(HealthCheckRequest { service: "x".to_owned() }).await;
        assert_eq!(failed.unwrap_err().code(), Code::Internal);
        client.check(HealthCheckRequest::default()).await.unwrap();
    }
}
