//! The console's interface to the API server that hosts it.

use axum::body::Body;
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{Method, Request, Response, header};
use tokio_util::sync::CancellationToken;

use crate::wire;

/// Maximum size of a response from the API or a node.
const RESPONSE_BYTES_MAX: usize = 32 << 20;
/// The `Accept` header for a metadata-only list.
const METADATA_ONLY: &str =
    "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";

/// The API server.
pub trait ApiServer: Send + Sync {
    /// Authenticates a request; 401 without credentials.
    fn authenticate<'a>(&'a self, parts: &'a Parts) -> BoxFuture<'a, Result<Caller, Status>>;

    /// Checks that the user may make this API request; 403 if not.
    fn authorize<'a>(
        &'a self,
        user: &'a UserInfo,
        method: Method,
        path: &'a str,
    ) -> BoxFuture<'a, Result<(), Status>>;

    /// Serves an API request as `user`, with normal authorization and auditing.
    fn call(&self, user: UserInfo, request: Request<Body>) -> BoxFuture<'_, Response<Body>>;

    /// Like [`ApiServer::call`], for a `proxy` subresource that the browser sees at `prefix`. An empty prefix
    /// means that the page has its own origin; otherwise it is sandboxed.
    fn proxy(&self, user: UserInfo, prefix: String, request: Request<Body>) -> BoxFuture<'_, Response<Body>>;

    /// Canceled when the server stops.
    fn stopping(&self) -> CancellationToken;
}

/// An authenticated client.
#[derive(Debug, Clone)]
pub struct Caller {
    /// The effective user, after impersonation.
    pub user: UserInfo,
    /// How the client authenticated.
    pub credential: Credential,
}

/// How a client was authenticated.
#[derive(Clone)]
pub enum Credential {
    /// By this bearer token.
    Token(String),
    /// By a client certificate.
    Certificate {
        /// The certificate's expiry, in Unix seconds.
        not_after_s: i64,
    },
    /// As another user, who impersonates this one.
    Impersonation,
}

impl std::fmt::Debug for Credential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Credential")
    }
}

/// The identity that queries nodes for users who may see the result but may not access nodes directly.
pub(crate) fn console_user() -> UserInfo {
    UserInfo::new("system:console", [UserInfo::MASTERS])
}

/// Reads a path of the API as `user`.
pub(crate) async fn get(api: &dyn ApiServer, user: UserInfo, path: &str) -> Result<Bytes, Status> {
    read(api, user, Request::get(path)).await
}

/// Lists object metadata as the console's own user.
pub(crate) async fn list_metadata(api: &dyn ApiServer, path: &str) -> Result<Bytes, Status> {
    read(api, console_user(), Request::get(path).header(header::ACCEPT, METADATA_ONLY)).await
}

async fn read(api: &dyn ApiServer, user: UserInfo, request: http::request::Builder) -> Result<Bytes, Status> {
    send(api, user, request.body(Body::empty()).map_err(Status::internal)?).await
}

/// Sends a request and returns the body, or a `Status` for a non-2xx response.
pub(crate) async fn send(
    api: &dyn ApiServer,
    user: UserInfo,
    request: Request<Body>,
) -> Result<Bytes, Status> {
    let (parts, body) = api.call(user, request).await.into_parts();
    let body = wire::read_body(body, RESPONSE_BYTES_MAX).await?;
    if parts.status.is_success() {
        return Ok(body);
    }
    // Nodes return errors as plain text, the registry in the OCI distribution format.
    let value: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
    let message = value["message"].as_str().or(value["errors"][0]["message"].as_str());
    let message = message.map_or_else(|| String::from_utf8_lossy(&body).trim().to_owned(), str::to_owned);
    let reason = parts.status.canonical_reason().unwrap_or_default().replace(' ', "");
    Err(Status::failure(parts.status.as_u16(), &reason, message))
}
