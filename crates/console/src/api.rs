//! What the console needs of the API server in which it is served.

use axum::body::Body;
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{Method, Request, Response, header};
use tokio_util::sync::CancellationToken;

use crate::wire;

/// Bytes of an answer of the API or of a node that are read; a longer one is an error.
const RESPONSE_BYTES_MAX: usize = 32 << 20;
/// A list is asked for without the objects' contents.
const METADATA_ONLY: &str =
    "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";

/// The API server.
pub trait ApiServer: Send + Sync {
    /// Who makes a request. 401 without credentials.
    fn authenticate<'a>(&'a self, parts: &'a Parts) -> BoxFuture<'a, Result<Caller, Status>>;

    /// Whether the user may make such a request of the API; 403 if not.
    fn authorize<'a>(
        &'a self,
        user: &'a UserInfo,
        method: Method,
        path: &'a str,
    ) -> BoxFuture<'a, Result<(), Status>>;

    /// Answers a request as the user's; it is authorized and audited as any other.
    fn call(&self, user: UserInfo, request: Request<Body>) -> BoxFuture<'_, Response<Body>>;

    /// As [`ApiServer::call`], for a `proxy` subresource whose root the browser sees at `prefix`. An empty one says
    /// that the page has an origin of its own; otherwise it is sandboxed.
    fn proxy(&self, user: UserInfo, prefix: String, request: Request<Body>) -> BoxFuture<'_, Response<Body>>;

    /// Cancelled when the server stops.
    fn stopping(&self) -> CancellationToken;
}

/// An authenticated client.
#[derive(Debug, Clone)]
pub struct Caller {
    /// Who it is, after impersonation.
    pub user: UserInfo,
    /// How it proved that.
    pub credential: Credential,
}

/// How a client was authenticated.
#[derive(Clone)]
pub enum Credential {
    /// By this bearer token.
    Token(String),
    /// By a client certificate.
    Certificate {
        /// When that ends, in Unix seconds.
        not_after_s: i64,
    },
    /// As somebody else, who impersonates the user.
    Impersonation,
}

impl std::fmt::Debug for Credential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Credential")
    }
}

/// Who asks nodes on behalf of users that were authorized for the answer, but may not ask nodes themselves.
pub(crate) fn console_user() -> UserInfo {
    UserInfo::new("system:console", [UserInfo::MASTERS])
}

/// Reads a path of the API as `user`.
pub(crate) async fn get(api: &dyn ApiServer, user: UserInfo, path: &str) -> Result<Bytes, Status> {
    read(api, user, Request::get(path)).await
}

/// Lists objects with nothing but their metadata.
pub(crate) async fn list_metadata(api: &dyn ApiServer, path: &str) -> Result<Bytes, Status> {
    read(api, console_user(), Request::get(path).header(header::ACCEPT, METADATA_ONLY)).await
}

async fn read(api: &dyn ApiServer, user: UserInfo, request: http::request::Builder) -> Result<Bytes, Status> {
    send(api, user, request.body(Body::empty()).map_err(Status::internal)?).await
}

/// The body of a successful answer, or the `Status` of another.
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
    // Nodes answer with a line of text, the registry with the errors of the OCI distribution API.
    let value: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
    let message = value["message"].as_str().or(value["errors"][0]["message"].as_str());
    let message = message.map_or_else(|| String::from_utf8_lossy(&body).trim().to_owned(), str::to_owned);
    let reason = parts.status.canonical_reason().unwrap_or_default().replace(' ', "");
    Err(Status::failure(parts.status.as_u16(), &reason, message))
}
