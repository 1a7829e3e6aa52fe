//! The registry service: configuration, authorization and request dispatch.

use std::collections::HashSet;
use std::error::Error;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use axum::body::Body;
use coracle_images::{ClusterRegistry, Reference, delta};
use coracle_store::Kv;
use futures::future::BoxFuture;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use parking_lot::Mutex;

use crate::blobs::{BLOB_AGE_MIN, Blobs};
use crate::deletion::Deletion;
use crate::garbage;
use crate::metadata::{MetadataStore, link_keys};
use crate::quota::Quotas;
use crate::response::{HandlerResult, RegistryError, empty};
use crate::route::{ManifestReference, Repository, Route};
use crate::uploads::parameter;

/// Where the API is served.
const PREFIX: &str = "/v2";
/// Minimum interval between background garbage collections.
const GC_INTERVAL_MIN: Duration = Duration::from_secs(600);
/// Minimum pause between the garbage collections that a full disk causes. Uploads in between are rejected.
const URGENT_GC_INTERVAL_MIN: Duration = Duration::from_secs(30);

/// The caller's identity and permissions, provided by the server that authenticated the request.
pub trait Access: Send + Sync {
    /// Authorizes `verb` on the repository `name` in `namespace`, or on all repositories if there is no name.
    fn authorize<'a>(
        &'a self,
        verb: &'static str,
        namespace: Option<&'a str>,
        name: Option<&'a str>,
    ) -> BoxFuture<'a, Result<(), AccessDenied>>;

    /// Whether the request is unauthenticated.
    fn is_anonymous(&self) -> bool;
}

/// The caller is not authorized for a request.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub struct AccessDenied {
    /// The authorizer's explanation, which is returned to authenticated callers.
    pub reason: String,
}

/// The servers of the cluster.
pub trait Peers: Send + Sync {
    /// The registries of the servers that are currently serving, including this one.
    fn servers(&self) -> BoxFuture<'_, Result<Vec<ClusterRegistry>, coracle_store::Error>>;

    /// How many servers vote in the cluster's store, whether they are running or not. `None` with an external
    /// etcd, where only the running servers are known.
    fn voters(&self) -> Option<usize>;
}

/// The images that garbage collection must keep even without a tag.
pub trait RetainedImages: Send + Sync {
    /// Lists them by digest. After an error, nothing is collected.
    fn list(&self) -> BoxFuture<'_, Result<HashSet<Reference>, Box<dyn Error + Send + Sync>>>;
}

/// The registry's configuration.
#[derive(Clone)]
pub struct Config {
    /// The blob directory, created on the first write.
    pub dir: PathBuf,
    /// Whether blobs are fsynced before they are acknowledged.
    pub durable: bool,
    /// Maximum total size of blobs on this server's disk. Pushes beyond it are rejected.
    pub quota_bytes: u64,
    /// The store for tags, manifests and blob links.
    pub kv: Arc<dyn Kv>,
    /// The servers that blobs are replicated to.
    pub peers: Arc<dyn Peers>,
}

/// An image registry. Clones share the same state.
#[derive(Clone)]
pub struct Service(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) metadata: MetadataStore,
    pub(crate) quotas: Quotas,
    pub(crate) blobs: Blobs,
    pub(crate) deltas: delta::Encoder,
    pub(crate) peers: Arc<dyn Peers>,
    /// Serializes peer fetches, so that each blob is fetched only once.
    pub(crate) fetch_lock: tokio::sync::Mutex<()>,
    /// Shared from the commit of a blob until it is linked, and exclusive while new blobs may be removed.
    pub(crate) commit_lock: tokio::sync::RwLock<()>,
    /// Whether a link may have been deleted since [`Service::reclaim`] last ran.
    have_links_changed: AtomicBool,
    /// Weak, since it calls the API server, which holds the registry.
    retained: OnceLock<Weak<dyn RetainedImages>>,
    last_gc: Mutex<Option<Instant>>,
    /// Locked during a collection that a full disk caused.
    last_urgent_gc: tokio::sync::Mutex<Option<Instant>>,
    /// Locked while unlinked blobs are removed.
    last_sweep: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

impl std::fmt::Debug for Service {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Service").finish_non_exhaustive()
    }
}

impl Service {
    /// Creates a registry without touching the disk or the store.
    #[must_use]
    pub fn new(config: Config) -> Self {
        let Config { dir, durable, quota_bytes, kv, peers } = config;
        Self(Arc::new(Inner {
            metadata: MetadataStore(kv),
            quotas: Quotas::default(),
            blobs: Blobs::new(dir, durable, quota_bytes),
            deltas: delta::Encoder::default(),
            peers,
            fetch_lock: tokio::sync::Mutex::default(),
            commit_lock: tokio::sync::RwLock::default(),
            have_links_changed: AtomicBool::new(false),
            retained: OnceLock::new(),
            last_gc: Mutex::default(),
            last_urgent_gc: tokio::sync::Mutex::default(),
            last_sweep: Arc::default(),
        }))
    }

    /// Exempts images from garbage collection, which stops once `images` is dropped. Call it once, before serving.
    pub fn set_retained(&self, images: &Arc<dyn RetainedImages>) {
        let _ = self.0.retained.set(Arc::downgrade(images));
    }

    /// Whether `path` belongs to the registry API.
    #[must_use]
    pub fn serves(path: &str) -> bool {
        path.strip_prefix(PREFIX).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    /// The 401 response for a request with invalid credentials.
    #[must_use]
    pub fn unauthorized() -> Response<Body> {
        finish_response(Err(RegistryError::unauthorized()))
    }

    /// Handles a request whose path [`Service::serves`].
    pub fn handle<'a>(
        &'a self,
        access: &'a dyn Access,
        request: Request<Body>,
    ) -> BoxFuture<'a, Response<Body>> {
        Box::pin(async move { finish_response(self.route(access, request).await) })
    }

    async fn route(&self, access: &dyn Access, request: Request<Body>) -> HandlerResult {
        let (parts, body) = request.into_parts();
        let path = parts.uri.path();
        let route = Route::parse(path.strip_prefix(PREFIX).unwrap_or(path))?;
        let Some((verb, repository)) = route.required_access(&parts.method) else {
            // Clients send this first, to find out whether they must log in.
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
            Route::Manifest(repository, ManifestReference::Tag(tag))
                if parts.method == Method::DELETE
                    && parameter(&parts, "prune").as_deref() == Some("true") =>
            {
                self.prune(&repository, &tag, &parts, body).await
            }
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

    /// Starts a background garbage collection, unless one started recently.
    pub(crate) fn trigger_gc(&self) {
        let mut last_gc = self.0.last_gc.lock();
        if last_gc.is_some_and(|at| at.elapsed() < GC_INTERVAL_MIN) {
            return;
        }
        *last_gc = Some(Instant::now());
        let service = self.clone();
        tokio::spawn(async move {
            if let Err(error) = service.remove_unreferenced(garbage::UNTAGGED_S).await {
                tracing::warn!(why = error.message, "registry garbage collection failed");
            }
        });
    }

    /// Collects garbage to make room for an upload, unless that was done recently. Waits for such a collection
    /// if one is running.
    pub(crate) async fn make_room(&self) -> Result<(), RegistryError> {
        let mut last = self.0.last_urgent_gc.lock().await;
        if last.is_some_and(|at| at.elapsed() < URGENT_GC_INTERVAL_MIN) {
            return Ok(());
        }
        // Also set beforehand, because the client can cancel the request.
        *last = Some(Instant::now());
        let result = self.remove_unreferenced(garbage::UNTAGGED_SHORT_S).await;
        *last = Some(Instant::now());
        result
    }

    /// Collects garbage: first metadata, then blobs that are no longer linked.
    pub(crate) async fn remove_unreferenced(&self, untagged_s: i64) -> Result<(), RegistryError> {
        let all = self.0.metadata.inventory().await?;
        let now = now_s();
        let any_expired =
            all.manifests.iter().any(|(_, _, stored)| now.saturating_sub(stored.at) >= untagged_s);
        let retained = match self.0.retained.get().filter(|_| any_expired).map(Weak::upgrade) {
            Some(Some(images)) => {
                images.list().await.map_err(RegistryError::internal("list retained images"))?
            }
            Some(None) => return Ok(()),
            None => HashSet::new(),
        };
        let finding = tokio::task::spawn_blocking(move || {
            Deletion::new(&all, garbage::find(&all, &retained, untagged_s, now))
        });
        let deletion =
            finding.await.map_err(|error| RegistryError::internal("find unused images")(error.into()))?;
        let count = deletion.execute(&self.0.metadata).await?.len();
        if count > 0 {
            tracing::info!(count, "removed metadata of unused images");
        }
        self.remove_unlinked_blobs(Some(BLOB_AGE_MIN)).await
    }

    pub(crate) fn note_link_change(&self) {
        self.0.have_links_changed.store(true, Ordering::Relaxed);
    }

    /// Deletes unlinked blobs of any age, and the idle uploads of `namespace`, if `bytes` more do not fit.
    pub(crate) async fn reclaim(&self, namespace: Option<&str>, bytes: u64) -> Result<(), RegistryError> {
        if self.0.blobs.check_room(namespace, bytes).is_ok() {
            return Ok(());
        }
        if let Some(namespace) = namespace {
            self.0.blobs.remove_idle_uploads(namespace);
        }
        // A concurrent upload must wait for the space. The task finishes even if the request is canceled.
        let service = self.clone();
        let task = tokio::spawn(async move {
            let _collecting = service.0.last_urgent_gc.lock().await;
            if !service.0.have_links_changed.swap(false, Ordering::Relaxed) {
                return Ok(());
            }
            let _commits = service.0.commit_lock.write().await;
            service.remove_unlinked_blobs(None).await.inspect_err(|_| service.note_link_change())
        });
        task.await.map_err(|error| RegistryError::internal("remove blobs")(error.into()))?
    }

    /// Whether no removal of unlinked blobs is running, or has started recently.
    pub(crate) fn is_sweep_due(&self) -> bool {
        self.0.last_sweep.try_lock().is_ok_and(|last| last.is_none_or(|at| at.elapsed() >= GC_INTERVAL_MIN))
    }

    /// Deletes this server's blobs that no repository links to.
    pub(crate) async fn remove_unlinked_blobs(&self, age_min: Option<Duration>) -> Result<(), RegistryError> {
        let mut last_sweep = Arc::clone(&self.0.last_sweep).lock_owned().await;
        *last_sweep = Some(Instant::now());
        self.0.blobs.begin_sweep();

        let linked = self.0.metadata.inventory_of(link_keys()).await?;
        let needed: HashSet<_> = linked.links.iter().map(|(_, digest, _)| *digest).collect();
        let inner = self.0.clone();
        let sweeping = tokio::task::spawn_blocking(move || {
            inner.blobs.sweep(age_min, |digest| needed.contains(digest));
            // The sweep continues if the caller is canceled.
            drop(last_sweep);
        });
        sweeping.await.map_err(|error| RegistryError::internal("remove blobs")(error.into()))
    }
}

/// Authorizes a request. A denial is a 401 challenge for anonymous callers, and 403 otherwise.
pub(crate) async fn check_access(
    access: &dyn Access,
    verb: &'static str,
    repository: Option<&Repository>,
) -> Result<(), RegistryError> {
    let (namespace, name) = match repository.map(Repository::namespace_and_name) {
        Some((namespace, name)) => (namespace, Some(name)),
        None => (None, None),
    };
    match access.authorize(verb, namespace, name).await {
        Ok(()) => Ok(()),
        Err(_) if access.is_anonymous() => Err(RegistryError::unauthorized()),
        Err(denied) => Err(RegistryError::new(StatusCode::FORBIDDEN, "DENIED", denied.reason)),
    }
}

fn unsupported() -> RegistryError {
    RegistryError::new(StatusCode::METHOD_NOT_ALLOWED, "UNSUPPORTED", "method not allowed")
}

fn finish_response(result: HandlerResult) -> Response<Body> {
    let mut response = result.unwrap_or_else(RegistryError::into_response);
    for (name, value) in [
        ("docker-distribution-api-version", "registry/2.0"),
        // The registry shares its origin with the console, so browsers must not run what tenants have pushed.
        ("content-security-policy", "sandbox; default-src 'none'"),
        ("x-content-type-options", "nosniff"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

pub(crate) fn now_s() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}
