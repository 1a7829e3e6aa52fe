//! The component: what it is told, and the way of a request through it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use axum::body::Body;
use coracle_images::ClusterRegistry;
use coracle_store::Kv;
use futures::future::BoxFuture;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use parking_lot::Mutex;

use crate::answer::{HandlerResult, RegistryError, empty};
use crate::blobs::Blobs;
use crate::garbage;
use crate::names::MetadataStore;
use crate::route::{Repository, Route};

/// Where the API is served.
const PREFIX: &str = "/v2";
/// The least time between two looks for garbage.
const GC_INTERVAL_MIN: Duration = Duration::from_secs(600);

/// Who asks, and what they may: told by whoever authenticated them.
pub trait Access: Send + Sync {
    /// Whether the user may `verb` the repository `name` of `namespace`; without a name, all of them.
    fn authorize<'a>(
        &'a self,
        verb: &'static str,
        namespace: Option<&'a str>,
        name: Option<&'a str>,
    ) -> BoxFuture<'a, Result<(), String>>;

    /// Whether nobody in particular asks.
    fn is_anonymous(&self) -> bool;
}

/// The other masters of the cluster.
pub trait Peers: Send + Sync {
    /// How to reach the registry of each of them that serves now.
    fn masters(&self) -> BoxFuture<'_, Vec<ClusterRegistry>>;
}

/// What a registry is told.
#[derive(Clone)]
pub struct Config {
    /// Where blobs are kept; made when first written to.
    pub dir: PathBuf,
    /// Whether what is acknowledged survives a power loss.
    pub durable: bool,
    /// Most bytes of blobs on this master's disk. Beyond it pushing is refused.
    pub quota_bytes: u64,
    /// Where names are kept.
    pub kv: Arc<dyn Kv>,
    /// Who may have what is missing here.
    pub peers: Arc<dyn Peers>,
}

/// A registry; clones are the same.
#[derive(Clone)]
pub struct Service(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) metadata: MetadataStore,
    pub(crate) blobs: Blobs,
    pub(crate) peers: Arc<dyn Peers>,
    /// So that a blob is fetched from another master once.
    pub(crate) fetch_lock: tokio::sync::Mutex<()>,
    last_gc: Mutex<Option<Instant>>,
}

impl std::fmt::Debug for Service {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Service").finish_non_exhaustive()
    }
}

impl Service {
    /// Touches neither disk nor store yet, except to see how much is there.
    #[must_use]
    pub fn new(config: Config) -> Self {
        let Config { dir, durable, quota_bytes, kv, peers } = config;
        Self(Arc::new(Inner {
            metadata: MetadataStore(kv),
            blobs: Blobs::new(dir, durable, quota_bytes),
            peers,
            fetch_lock: tokio::sync::Mutex::default(),
            last_gc: Mutex::default(),
        }))
    }

    /// Whether a path is one of this API.
    #[must_use]
    pub fn serves(path: &str) -> bool {
        path.strip_prefix(PREFIX).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    /// The answer to somebody whose credentials prove nothing.
    #[must_use]
    pub fn unauthorized() -> Response<Body> {
        finish_response(Err(RegistryError::unauthorized()))
    }

    /// Answers a request whose path [`Service::serves`].
    pub async fn handle(&self, access: &dyn Access, request: Request<Body>) -> Response<Body> {
        finish_response(self.route(access, request).await)
    }

    async fn route(&self, access: &dyn Access, request: Request<Body>) -> HandlerResult {
        let (parts, body) = request.into_parts();
        let path = parts.uri.path();
        let route = Route::parse(path.strip_prefix(PREFIX).unwrap_or(path))?;
        let Some((verb, repository)) = route.required_access(&parts.method) else {
            // What tools ask first, to see whether they are to log in.
            if access.is_anonymous() {
                return Err(RegistryError::unauthorized());
            }
            return Ok(empty(StatusCode::OK, &[("content-length", "0".to_owned())]));
        };
        check_access(access, verb, repository).await?;
        let is_read = matches!(parts.method, Method::GET | Method::HEAD);
        match route {
            Route::Catalog if is_read => self.catalog(&parts).await,
            Route::Tags(repository) if is_read => self.list_tags(&repository, &parts).await,
            Route::Manifest(repository, reference) => match parts.method {
                Method::GET | Method::HEAD => self.get_manifest(&repository, &reference, &parts).await,
                Method::PUT => self.put_manifest(&repository, &reference, &parts, body).await,
                Method::DELETE => self.delete_manifest(&repository, &reference).await,
                _ => Err(unsupported()),
            },
            Route::Blob(repository, digest) => match parts.method {
                Method::GET | Method::HEAD => self.get_blob(&repository, &digest, &parts).await,
                Method::DELETE => self.delete_blob(&repository, &digest).await,
                _ => Err(unsupported()),
            },
            Route::Uploads(repository) if parts.method == Method::POST => {
                self.begin_upload(access, &repository, &parts, body).await
            }
            Route::Upload(repository, id) => self.handle_upload(&repository, &id, &parts, body).await,
            _ => Err(unsupported()),
        }
    }

    /// Looks for garbage in a while, unless somebody has just done so.
    pub(crate) fn trigger_gc(&self) {
        let mut last_gc = self.0.last_gc.lock();
        if last_gc.is_some_and(|at| at.elapsed() < GC_INTERVAL_MIN) {
            return;
        }
        *last_gc = Some(Instant::now());
        let service = self.clone();
        tokio::spawn(async move {
            if let Err(error) = service.remove_unreferenced(garbage::UNTAGGED_S).await {
                tracing::warn!(why = error.message, "the registry's garbage is not collected");
            }
        });
    }

    /// Removes what nobody can ask for any more.
    pub(crate) async fn remove_unreferenced(&self, untagged_s: i64) -> Result<(), RegistryError> {
        let all = self.0.metadata.inventory().await?;
        let garbage_keys = garbage::find(&all, untagged_s, now_s());
        if !garbage_keys.is_empty() {
            tracing::info!(count = garbage_keys.len(), "names of unused images are removed");
            self.0.metadata.delete_keys(garbage_keys).await?;
        }
        let linked = self.0.metadata.inventory().await?;
        let needed: std::collections::HashSet<_> =
            linked.links.iter().map(|(_, digest, _)| *digest).collect();
        let inner = self.0.clone();
        let sweeping =
            tokio::task::spawn_blocking(move || inner.blobs.sweep(|digest| needed.contains(digest)));
        sweeping.await.map_err(|error| RegistryError::internal("remove blobs")(error.into()))
    }
}

/// Lets a user pass; one who is nobody is told how to be somebody.
pub(crate) async fn check_access(
    access: &dyn Access,
    verb: &'static str,
    repository: Option<&Repository>,
) -> Result<(), RegistryError> {
    let (namespace, name) = match repository.map(Repository::parts) {
        Some((namespace, name)) => (namespace, Some(name)),
        None => (None, None),
    };
    match access.authorize(verb, namespace, name).await {
        Ok(()) => Ok(()),
        Err(_) if access.is_anonymous() => Err(RegistryError::unauthorized()),
        Err(reason) => Err(RegistryError::new(StatusCode::FORBIDDEN, "DENIED", reason)),
    }
}

fn unsupported() -> RegistryError {
    RegistryError::new(StatusCode::METHOD_NOT_ALLOWED, "UNSUPPORTED", "this cannot be done here")
}

fn finish_response(result: HandlerResult) -> Response<Body> {
    let mut response = result.unwrap_or_else(RegistryError::into_response);
    let version = HeaderValue::from_static("registry/2.0");
    response.headers_mut().insert("docker-distribution-api-version", version);
    response
}

pub(crate) fn now_s() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}
