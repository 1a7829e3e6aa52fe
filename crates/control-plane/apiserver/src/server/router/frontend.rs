//! The server's interface for the web console, which browsers reach without credentials. The console uses it
//! to authenticate and authorize users and to make requests for them.

use std::sync::Arc;

use axum::body::Body;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_authorization::node_access::node_of;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{Method, Request, Response};
use tokio_util::sync::CancellationToken;
use tower::Service as _;

use super::proxy::PagePrefix;
use super::{HandlerChain, Router, Routes, check_origin};
use crate::audit::AuditContext;
use crate::authentication::bearer_token;
use crate::request::{Peer, RequestInfo};
use crate::server::config::Frontend;
use crate::server::embedding::{AuthenticationMethod, Backend};

/// Passes a request to the frontend.
pub(super) fn serve<'a>(
    chain: &Arc<HandlerChain>,
    frontend: &'a dyn Frontend,
    parts: &Parts,
    body: Body,
) -> BoxFuture<'a, Response<Body>> {
    frontend.handle(Arc::new(ChainBackend(chain.clone())), Request::from_parts(parts.clone(), body))
}

struct ChainBackend(Arc<HandlerChain>);

impl Backend for ChainBackend {
    fn identify<'a>(
        &'a self,
        parts: &'a Parts,
    ) -> BoxFuture<'a, Result<(UserInfo, AuthenticationMethod), Status>> {
        Box::pin(async move {
            check_origin(parts)?;
            let user = self.0.identify(parts).await?;
            let peer = parts.extensions.get::<Peer>().filter(|peer| peer.certificate.is_some());
            // A session would outlive the node's revocation, and be free of the limits of its certificate.
            let cert_user = peer.and_then(|peer| peer.certificate.as_deref());
            if cert_user.is_some_and(|own| node_of(&own.name, &own.groups).is_some()) {
                return Err(Status::failure(403, "Forbidden", "nodes may not use the console"));
            }
            let method = match (peer, bearer_token(parts)) {
                _ if parts.headers.contains_key("impersonate-user") => AuthenticationMethod::Impersonation,
                (Some(peer), _) => AuthenticationMethod::Certificate(peer.not_after_s),
                (None, Some(token)) => AuthenticationMethod::Token(token.to_owned()),
                (None, None) => return Err(Status::unauthorized()),
            };
            if let Some(audit) = AuditContext::from_parts(parts) {
                let info = RequestInfo::parse(&parts.method, parts.uri.path(), parts.uri.query());
                audit.log_received(parts, &info, &user).await;
            }
            Ok((user, method))
        })
    }

    fn authorize<'a>(
        &'a self,
        user: &'a UserInfo,
        method: &'a Method,
        path: &'a str,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move { self.0.authorize(user, &RequestInfo::parse(method, path, None)).await })
    }

    fn call(&self, user: UserInfo, mut request: Request<Body>) -> BoxFuture<'_, Response<Body>> {
        Box::pin(async move {
            request.extensions_mut().insert(user);
            let Ok(response) = Router(self.0.clone(), Routes::All).call(request).await;
            response
        })
    }

    fn proxy(
        &self,
        user: UserInfo,
        prefix: String,
        mut request: Request<Body>,
    ) -> BoxFuture<'_, Response<Body>> {
        Box::pin(async move {
            request.extensions_mut().insert(PagePrefix(prefix));
            self.call(user, request).await
        })
    }

    fn shutdown_token(&self) -> CancellationToken {
        self.0.stopping.clone()
    }
}
