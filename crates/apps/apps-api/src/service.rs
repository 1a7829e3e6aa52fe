//! The applications API of one server.

use std::sync::{Arc, OnceLock};

use axum::body::Body;
use axum::response::IntoResponse as _;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_hint::Message;
use futures::future::BoxFuture;
use http::{HeaderMap, Method, Request, Response};

use crate::api::{self, Failure};
use crate::backends::{KeyValues, VolumeBackups};
use crate::caller::{ApiServer, Caller};
use crate::shared::Shared;

/// What the applications API needs from its server.
pub struct Config {
    /// Whether the API server serves Apps. If not, requests get 404.
    pub has_apps: bool,
    /// The cluster's key-value stores.
    pub key_values: Arc<dyn KeyValues>,
    /// The backups of volumes.
    pub backups: Arc<dyn VolumeBackups>,
    /// The server's runs, which need its API server and are set before that serves requests.
    pub runs: Arc<OnceLock<coracle_runs::Runs>>,
}

/// The applications API of one server.
pub struct Service {
    /// `None` in a cluster without Apps.
    shared: Option<Arc<Shared>>,
}

impl Service {
    /// Creates the service.
    #[must_use]
    pub fn new(config: Config) -> Self {
        let shared = Shared::new(config.key_values, config.backups, config.runs);
        Self { shared: config.has_apps.then(|| Arc::new(shared)) }
    }

    /// Whether `path` belongs to the applications API.
    #[must_use]
    pub fn serves(path: &str) -> bool {
        let collection = path.strip_prefix("/coracle/v1/namespaces/").and_then(|rest| rest.split('/').nth(1));
        path == api::OPENAPI_PATH || matches!(collection, Some("apps" | "modules" | "runs" | "tokens"))
    }

    /// Whether a request starts a run. It mostly waits, and the service limits the memory for its body.
    #[must_use]
    pub fn starts_run(method: &Method, path: &str) -> bool {
        let segments: Vec<&str> = path.split('/').skip(5).take(4).collect();
        method == Method::POST && matches!(segments[..], ["runs"] | ["apps", _, "runs"])
    }

    /// The response to a request without valid credentials.
    #[must_use]
    pub fn unauthorized() -> Response<Body> {
        Failure(Status::unauthorized()).into_response()
    }

    /// Handles a request whose path [`Service::serves`].
    pub fn handle(
        &self,
        server: Arc<dyn ApiServer>,
        request: Request<Body>,
    ) -> BoxFuture<'_, Response<Body>> {
        Box::pin(async move {
            match self.accept(server, request.headers()) {
                Ok(caller) => api::route(caller, request).await,
                Err(status) => Failure(status).into_response(),
            }
        })
    }

    fn accept(&self, server: Arc<dyn ApiServer>, headers: &HeaderMap) -> Result<Caller, Status> {
        check_client(server.user(), headers)?;
        Ok(Caller::new(server, self.shared.clone().ok_or_else(not_served)?))
    }
}

fn not_served() -> Status {
    let message = Message::new("this cluster replaces kind, k3s or envtest, and does not run applications");
    Status::failure(404, "NotServed", message.hint("start a cluster with `coracle up`").to_string())
}

fn check_client(user: &UserInfo, headers: &HeaderMap) -> Result<(), Status> {
    if user.in_group(UserInfo::UNAUTHENTICATED) {
        return Err(Status::unauthorized());
    }
    // Requests on a node's behalf would be free of the restrictions that are tied to its certificate.
    if user.in_group("system:nodes") {
        return Err(Status::failure(403, "Forbidden", "nodes may not use the applications API"));
    }
    // Browsers attach client certificates regardless of the requesting site.
    if headers.get("sec-fetch-site").is_some_and(|site| site == "cross-site" || site == "same-site") {
        return Err(Status::failure(403, "Forbidden", "cross-origin requests are not allowed"));
    }
    Ok(())
}
