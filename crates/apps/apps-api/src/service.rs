//! The applications API of one server.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_hint::Message;
use futures::future::BoxFuture;
use http::header::EXPECT;
use http::request::Parts;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Limited};

use crate::caller::{ApiServer, Caller};
use crate::data::backups::VolumeBackups;
use crate::data::keyvalue::KeyValues;
use crate::response::failure;
use crate::routes::{PREFIX, Routes};

const OPENAPI_PATH: &str = "/coracle/v1/openapi.json";
/// How much of a rejected body is discarded, and for how long. A client that is still sending when the
/// connection closes would miss the response.
const DISCARDED_BYTES_MAX: usize = 1 << 30;
const DISCARD_TIMEOUT: Duration = Duration::from_secs(30);

/// What the applications API needs from its server.
pub struct Config {
    /// Whether the API server serves Apps. If not, requests get 404.
    pub has_apps: bool,
    /// The cluster's key-value stores.
    pub key_values: Arc<dyn KeyValues>,
    /// The backups of volumes.
    pub backups: Arc<dyn VolumeBackups>,
}

/// The applications API of one server.
pub struct Service {
    /// `None` in a cluster without Apps.
    routes: Option<Routes>,
}

impl Service {
    /// Creates the service.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self { routes: config.has_apps.then(|| Routes::new(config.key_values, config.backups)) }
    }

    /// Whether `path` belongs to the applications API.
    #[must_use]
    pub fn serves(path: &str) -> bool {
        path == OPENAPI_PATH
            || path
                .strip_prefix(PREFIX)
                .is_some_and(|rest| matches!(rest.split('/').nth(1), Some("apps" | "modules")))
    }

    /// The response to a request without valid credentials.
    #[must_use]
    pub fn unauthorized() -> Response<Body> {
        failure(&Status::unauthorized())
    }

    /// Handles a request whose path [`Service::serves`].
    pub fn handle<'a>(
        &'a self,
        server: &'a dyn ApiServer,
        request: Request<Body>,
    ) -> BoxFuture<'a, Response<Body>> {
        Box::pin(self.handle_inner(server, request))
    }

    async fn handle_inner(&self, server: &dyn ApiServer, request: Request<Body>) -> Response<Body> {
        if server.user().in_group(UserInfo::UNAUTHENTICATED) {
            return Self::unauthorized();
        }
        let (parts, mut body) = request.into_parts();
        let result = match (check_client(server.user(), &parts), &self.routes) {
            (Ok(()), Some(routes)) => routes.route(&Caller::new(server), &parts, &mut body).await,
            (Ok(()), None) => Err(not_served()),
            (Err(status), _) => Err(status),
        };
        // A client that sent `Expect` may not have started sending.
        if !body.is_end_stream() && !parts.headers.contains_key(EXPECT) {
            let _ = tokio::time::timeout(DISCARD_TIMEOUT, discard(body)).await;
        }
        result.unwrap_or_else(|status| failure(&status))
    }
}

fn not_served() -> Status {
    let message = Message::new("this cluster replaces kind, k3s or envtest, and does not run applications");
    Status::failure(404, "NotServed", message.hint("start a cluster with `coracle up`").to_string())
}

fn check_client(user: &UserInfo, parts: &Parts) -> Result<(), Status> {
    // Requests on a node's behalf would be free of the restrictions that are tied to its certificate.
    if user.in_group("system:nodes") {
        return Err(Status::failure(403, "Forbidden", "nodes may not use the applications API"));
    }
    // Browsers attach client certificates regardless of the requesting site.
    if parts.headers.get("sec-fetch-site").is_some_and(|site| site == "cross-site" || site == "same-site") {
        return Err(Status::failure(403, "Forbidden", "cross-origin requests are not allowed"));
    }
    Ok(())
}

async fn discard(body: Body) {
    let mut body = Limited::new(body, DISCARDED_BYTES_MAX);
    while let Some(Ok(_)) = body.frame().await {}
}
