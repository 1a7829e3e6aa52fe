//! The applications API of one server: accepts requests and runs the background tasks.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use futures::future::BoxFuture;
use http::header::EXPECT;
use http::request::Parts;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Limited};
use tokio_util::sync::CancellationToken;

use crate::backups::VolumeBackups;
use crate::caller::{ApiServer, Caller, Client, Handler};
use crate::journal::{Journal, JournalStore};
use crate::keyvalue::KeyValues;
use crate::response::failure;
use crate::routes::{PREFIX, Routes};
use crate::{logs, restore, runner};

const OPENAPI_PATH: &str = "/coracle/v1/openapi.json";
/// How much of a rejected body is discarded, and for how long. A client that is still sending when the
/// connection closes would miss the response.
const DISCARDED_BYTES_MAX: usize = 1 << 30;
const DISCARD_TIMEOUT: Duration = Duration::from_secs(30);

/// What the applications API needs from its server.
pub struct Config {
    /// Holds the deployments in progress.
    pub journal: Arc<dyn JournalStore>,
    /// The cluster's key-value stores.
    pub key_values: Arc<dyn KeyValues>,
    /// The backups of volumes.
    pub backups: Arc<dyn VolumeBackups>,
}

/// The applications API of one server.
pub struct Service {
    routes: Routes,
}

impl Service {
    /// Creates the service. Deployments make progress only while some server [runs](Service::run) it.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self { routes: Routes::new(Journal::new(config.journal), config.key_values, config.backups) }
    }

    /// Continues deployments and restores, collects images and tracks the nodes that have logs, until `shutdown` is canceled.
    pub fn run(&self, handler: Handler, shutdown: CancellationToken) -> BoxFuture<'static, ()> {
        let system = Client::system(handler);
        let Routes { journal, collector, .. } = &self.routes;
        let tasks = futures::future::join4(
            runner::run(system.clone(), journal.clone(), collector.clone()),
            collector.clone().run(system.clone(), journal.clone()),
            restore::resume_interrupted(system.clone(), journal.clone()),
            logs::record_nodes(system),
        );
        Box::pin(async move {
            shutdown.run_until_cancelled(tasks).await;
        })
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
        let result = match check_client(server.user(), &parts) {
            Ok(()) => self.routes.route(&Caller::new(server), &parts, &mut body).await,
            Err(status) => Err(status),
        };
        // A client that sent `Expect` may not have started sending.
        if !body.is_end_stream() && !parts.headers.contains_key(EXPECT) {
            let _ = tokio::time::timeout(DISCARD_TIMEOUT, discard(body)).await;
        }
        result.unwrap_or_else(|status| failure(&status))
    }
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
