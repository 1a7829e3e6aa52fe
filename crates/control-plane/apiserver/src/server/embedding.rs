//! The server operations available to the embedding application's handlers. Implemented by the router.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{Method, Request, Response};
use tokio_util::sync::CancellationToken;

use crate::request::Verb;

/// The API as a function of the request.
pub type Handler =
    Arc<dyn Fn(Request<Body>) -> BoxFuture<'static, Result<Response<Body>, Infallible>> + Send + Sync>;

/// The authenticated user of a request to a [`crate::config::Mount`], with the means to authorize them.
pub trait Access: Send + Sync {
    /// The user.
    fn user(&self) -> &UserInfo;

    /// Whether the user is a node with a bound pod whose image `is_match` accepts. With a `namespace`, only its
    /// pods count.
    fn runs_image(&self, namespace: Option<&str>, is_match: &dyn Fn(&str) -> bool) -> bool;

    /// Authorizes `verb` on a resource, which need not exist in the API. No namespace means cluster scope,
    /// and no name means any object. The plural can include a subresource, as in `pods/log`.
    ///
    /// # Errors
    /// 403, worded as for every resource.
    fn authorize<'a>(
        &'a self,
        verb: Verb,
        group_and_plural: (&'a str, &'a str),
        namespace: Option<&'a str>,
        name: Option<&'a str>,
    ) -> BoxFuture<'a, Result<(), Status>>;

    /// Returns a handler that serves the API. A request with a [`UserInfo`] extension is treated as
    /// authenticated as that user. The handler keeps the server alive, so a mount must not store it.
    fn handler(&self) -> Handler;

    /// Like [`Access::handler`], for requests that the mount has authorized by its own rules. Admission and auditing
    /// still apply.
    fn authorized_handler(&self) -> Handler;

    /// Returns a copy that can outlive the call to the mount.
    fn share(&self) -> Arc<dyn Access>;

    /// Canceled when the server stops.
    fn shutdown_token(&self) -> CancellationToken;
}

/// The server, as its [`crate::config::Frontend`] sees it.
pub trait Backend: Send + Sync {
    /// Authenticates a request and starts auditing it.
    ///
    /// # Errors
    /// 401 without credentials; 403 for a node or a cross-origin upgrade.
    fn identify<'a>(
        &'a self,
        parts: &'a Parts,
    ) -> BoxFuture<'a, Result<(UserInfo, AuthenticationMethod), Status>>;

    /// Whether the user may make such a request.
    ///
    /// # Errors
    /// 403, worded as for the request itself.
    fn authorize<'a>(
        &'a self,
        user: &'a UserInfo,
        method: &'a Method,
        path: &'a str,
    ) -> BoxFuture<'a, Result<(), Status>>;

    /// Handles a request as `user`.
    fn call(&self, user: UserInfo, request: Request<Body>) -> BoxFuture<'_, Response<Body>>;

    /// Like [`Backend::call`], for a `proxy` subresource whose root the browser sees at `prefix`. An empty
    /// prefix means that the page has its own host, and so needs no sandbox.
    fn proxy(&self, user: UserInfo, prefix: String, request: Request<Body>) -> BoxFuture<'_, Response<Body>>;

    /// Canceled when the server stops.
    fn shutdown_token(&self) -> CancellationToken;
}

/// How a client was authenticated.
pub enum AuthenticationMethod {
    /// By this bearer token.
    Token(String),
    /// By a client certificate with this expiry, in Unix seconds.
    Certificate(i64),
    /// Through impersonation by another user.
    Impersonation,
}
