//! `POST /coracle/v1/backup` streams an unencrypted archive of this server.
//!
//! The archive contains every key of the cluster. The caller needs the permission to `create` `backups` in the API
//! group `backup.coracle.dev`, so that a role that can read everything does not suffice. If the server fails
//! midway, the archive lacks its checksum.

use std::sync::Arc;

use axum::body::Body;
use axum::response::IntoResponse as _;
use coracle_apiserver::config::{Access, Mount};
use coracle_apiserver::request::Verb;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use tokio::sync::Semaphore;
use tokio_util::io::{ReaderStream, SyncIoBridge};

use super::source::BackupSource;

/// The path of the backup API.
pub const PATH: &str = "/coracle/v1/backup";
/// The response header with the archive's approximate size in bytes.
pub const SIZE_HEADER: &str = "coracle-backup-size";
/// The response header that is `false` if the server could not confirm that it has the latest writes.
pub const QUORUM_HEADER: &str = "coracle-backup-quorum";

/// The API group and resource that represent a backup in RBAC rules.
pub(super) const RESOURCE: (&str, &str) = ("backup.coracle.dev", "backups");
/// Maximum number of concurrent downloads, each of which occupies two threads. Further requests get 429.
const DOWNLOADS_MAX: usize = 2;
const BUFFER_BYTES: usize = 256 << 10;

/// Serves backups of this server.
pub struct BackupApi {
    source: BackupSource,
    downloads: Arc<Semaphore>,
}

impl BackupApi {
    /// Serves backups of `source` at [`PATH`].
    pub fn new(source: BackupSource) -> Self {
        Self { source, downloads: Arc::new(Semaphore::new(DOWNLOADS_MAX)) }
    }

    async fn create(&self, access: &dyn Access) -> Result<Response<Body>, (StatusCode, String)> {
        let authorized = access.authorize(Verb::Create, RESOURCE, None, None).await;
        authorized.map_err(|status| (StatusCode::FORBIDDEN, status.message))?;
        let permit = self.downloads.clone().try_acquire_owned();
        let permit =
            permit.map_err(|_| (StatusCode::TOO_MANY_REQUESTS, "too many backups in progress".to_owned()))?;
        // A backup matters most when the cluster has lost its quorum.
        let has_quorum = self.source.catch_up().await.is_ok();
        let checked = if has_quorum { self.source.check_encryption_keys().await } else { Ok(()) };
        let contents = match checked {
            Ok(()) => self.source.contents().await,
            Err(error) => Err(error),
        };
        let contents = contents.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, format!("{error:#}")))?;
        let headers = [(SIZE_HEADER, contents.bytes().to_string()), (QUORUM_HEADER, has_quorum.to_string())];
        let (reader, writer) = tokio::io::duplex(BUFFER_BYTES);
        let user = access.user().name.clone();
        tokio::task::spawn_blocking(move || {
            let _permit = permit;
            match contents.write(SyncIoBridge::new(writer)).map_err(anyhow::Error::from) {
                Ok(_) => tracing::info!(user, "sent backup"),
                Err(error) => tracing::warn!(user, error = format!("{error:#}"), "failed to send backup"),
            }
        });
        Ok((headers, Body::from_stream(ReaderStream::with_capacity(reader, BUFFER_BYTES))).into_response())
    }
}

impl Mount for BackupApi {
    fn serves(&self, path: &str) -> bool {
        path == PATH
    }

    fn handle<'a>(&'a self, access: &'a dyn Access, request: Request<Body>) -> BoxFuture<'a, Response<Body>> {
        match *request.method() {
            Method::POST => self.create(access).map(|result| result.into_response()).boxed(),
            _ => async { StatusCode::METHOD_NOT_ALLOWED.into_response() }.boxed(),
        }
    }

    fn unauthorized(&self) -> Response<Body> {
        StatusCode::UNAUTHORIZED.into_response()
    }
}
