//! The applications API, mounted in the API server: the same port, the same credentials, the same roles.

use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_apiserver::config::{Access, Mount};
use coracle_apiserver::request::Verb;
use coracle_apps_api::reason::INVALID_MODULE;
use coracle_apps_api::{ApiServer, Handler, Service, VolumeBackups};
use coracle_apps_types::Backup;
use coracle_backup_service::VolumeBackupApi;
use coracle_wasi::inspection::{self, JobError};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{Method, Request, Response};
use tokio_util::sync::CancellationToken;

/// Serves the applications API on the API server's port.
pub(crate) struct AppsMount(pub(crate) Service);

impl Mount for AppsMount {
    fn serves(&self, path: &str) -> bool {
        Service::serves(path)
    }

    fn is_long_running(&self, method: &Method, path: &str) -> bool {
        Service::starts_run(method, path)
    }

    fn handle<'a>(&'a self, access: &'a dyn Access, request: Request<Body>) -> BoxFuture<'a, Response<Body>> {
        self.0.handle(Arc::new(Api(access.share())), request)
    }

    fn unauthorized(&self) -> Response<Body> {
        Service::unauthorized()
    }
}

/// Gives the applications API the volume backups of the backup service.
pub(crate) struct AppsBackups(pub(crate) Arc<VolumeBackupApi>);

impl VolumeBackups for AppsBackups {
    fn list<'a>(&'a self, namespace: &'a str, claim: &'a str) -> BoxFuture<'a, Result<Vec<Backup>, Status>> {
        self.0.list(namespace, claim)
    }

    fn create<'a>(&'a self, namespace: &'a str, claim: &'a str) -> BoxFuture<'a, Result<Backup, Status>> {
        self.0.create(namespace, claim)
    }

    fn open<'a>(
        &'a self,
        namespace: &'a str,
        claim: &'a str,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Body, Status>> {
        self.0.open(namespace, claim, name)
    }
}

struct Api(Arc<dyn Access>);

impl ApiServer for Api {
    fn user(&self) -> &UserInfo {
        self.0.user()
    }

    fn authorize<'a>(
        &'a self,
        verb: &'static str,
        resource: (&'a str, &'a str),
        namespace: &'a str,
        name: Option<&'a str>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        let verbs =
            [Verb::Get, Verb::List, Verb::Watch, Verb::Create, Verb::Update, Verb::Patch, Verb::Delete];
        async move {
            let known = verbs.into_iter().find(|known| known.as_str() == verb);
            let verb = known.ok_or_else(|| Status::internal(format!("unknown verb {verb}")))?;
            self.0.authorize(verb, resource, Some(namespace), name).await
        }
        .boxed()
    }

    fn handler(&self) -> Handler {
        self.0.handler()
    }

    fn authorized_handler(&self) -> Handler {
        self.0.authorized_handler()
    }

    fn validate(&self, module: Bytes) -> BoxFuture<'_, Result<bool, Status>> {
        let to_status = |error| inspection_status("invalid module", error);
        inspection::validate(module).map(move |result| result.map_err(to_status)).boxed()
    }

    fn describe(&self, module: Bytes) -> BoxFuture<'_, Result<serde_json::Value, Status>> {
        let to_status = |error| inspection_status("invalid WebAssembly module", error);
        inspection::describe(module).map(move |result| result.map_err(to_status)).boxed()
    }

    fn stopping(&self) -> CancellationToken {
        self.0.shutdown_token()
    }
}

/// Converts the failure of an inspection. `summary` precedes the problem of a rejected module.
fn inspection_status(summary: &str, error: JobError) -> Status {
    match error {
        JobError::Rejected(problem) => Status::failure(422, INVALID_MODULE, format!("{summary}: {problem}")),
        JobError::Interrupted(cause) => {
            Status::service_unavailable(format!("failed to inspect the module: {cause}"))
        }
    }
}
