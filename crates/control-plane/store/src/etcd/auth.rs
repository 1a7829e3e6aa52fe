//! The `Auth` service. Every call is rejected: access is controlled by client certificates.

use std::{
    convert::Infallible,
    task::{Context, Poll},
};

use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::{BodyExt, Limited};
use tonic::{Status, body::Body, server::NamedService};
use tower::Service;

use super::pb::etcdserverpb::auth_server::SERVICE_NAME;
use crate::kv::REQUEST_BYTES_MAX;

/// The error message of every call.
const UNSUPPORTED: &str = "users and roles are not supported; use client certificates to authenticate";

/// Rejects all methods in one place; the generated server would need a stub for each.
#[derive(Clone)]
pub(super) struct AuthService;

impl NamedService for AuthService {
    const NAME: &'static str = SERVICE_NAME;
}

impl Service<Request<Body>> for AuthService {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let mut body = Limited::new(request.into_body(), REQUEST_BYTES_MAX);
        Box::pin(async move {
            // Responding before the request is complete would reset its stream.
            while let Some(Ok(_)) = body.frame().await {}
            Ok(Status::unimplemented(UNSUPPORTED).into_http())
        })
    }
}
