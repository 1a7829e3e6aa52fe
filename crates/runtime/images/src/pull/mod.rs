//! Pulling: from a name to an image in the store.
//!
//! [`blobs`] fetches what the store lacks; [`assemble`] builds the image. A namespace's concurrent requests
//! for the same image with the same credentials share one pull, which is canceled when all of them are dropped. Different
//! namespaces share only finished images, so that none waits for the registry of another.

pub(crate) mod assemble;
pub(crate) mod blobs;
pub(crate) mod download;
mod error;
mod signatures;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use coracle_util::fair::Turns;
use coracle_util::lru::{self, LruCache};
use futures::FutureExt;
use futures::future::{self, BoxFuture, Shared, WeakShared};
use http::HeaderValue;
use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

use crate::form::{self, Purpose};
use crate::oci::Document;
use crate::registry::hosts::{self, Capability, Endpoint, TlsSettings};
use crate::registry::http::HttpClient;
use crate::registry::{RegistryError, Session};
use crate::store::NewImage;
use crate::weak_map::WeakMap;
use crate::{CLUSTER_REGISTRY, Credentials, Digest, ImageInfo, Reference, Store};
use blobs::Fetcher;
pub use error::PullError;
pub use signatures::SignatureError;

/// Maximum number of rejected images that are remembered. The least recently used is evicted.
const REJECTED_MAX: usize = 1024;
/// Images that are unpacked at a time, each for a different namespace. Others wait.
const UNPACKING_MAX: usize = 3;

/// Configuration for pulls.
#[derive(Clone, Default)]
pub struct PullConfig {
    /// Directories with registries' `hosts.toml` files; the first match wins.
    pub hosts: Vec<PathBuf>,
    /// Candidate paths of the signature policy; the first that exists is used. Without one, every image is
    /// accepted.
    pub policies: Vec<PathBuf>,
}

/// Connection settings for the cluster registry on one server.
#[derive(Clone)]
pub struct ClusterRegistry {
    /// URL of a server, such as `https://10.0.0.1:6443`.
    pub url: String,
    /// The trusted CAs and the client certificate.
    pub tls: rustls::ClientConfig,
}

impl ClusterRegistry {
    /// Downloads a blob into the existing file `to`. `header` is sent with the value `1`, to identify the
    /// kind of caller.
    ///
    /// # Errors
    /// If the server lacks the blob or the transfer fails.
    pub fn download<'a>(
        &'a self,
        repository: &'a str,
        digest: &'a Digest,
        size: u64,
        to: &'a Path,
        header: &'static str,
    ) -> BoxFuture<'a, Result<(), PullError>> {
        Box::pin(async move {
            let mut endpoint = Endpoint::of_cluster(&self.url);
            endpoint.headers.insert(header, HeaderValue::from_static("1"));
            let http = HttpClient::with_tls(self.tls.clone());
            let session = Session::new(endpoint, http, Credentials::default(), repository, false);
            blobs::download_to(&session, download::Blob { digest: *digest, size }, to).await
        })
    }
}

/// The progress of a pull or push.
#[derive(Debug, Default)]
pub struct Progress {
    total: AtomicU64,
    done: AtomicU64,
}

impl Progress {
    /// Returns the completed and total bytes; the total is 0 until known.
    #[must_use]
    pub fn done_and_total_bytes(&self) -> (u64, u64) {
        (self.done.load(Ordering::Relaxed), self.total.load(Ordering::Relaxed))
    }

    pub(crate) fn add_total(&self, bytes: u64) {
        self.total.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn add_done(&self, bytes: u64) {
        self.done.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Rolls back progress for bytes that must be downloaded again.
    pub(crate) fn subtract_done(&self, bytes: u64) {
        self.done.fetch_sub(bytes, Ordering::Relaxed);
    }
}

type Outcome = Result<ImageInfo, Arc<PullError>>;
type PullFuture = Shared<BoxFuture<'static, Outcome>>;

/// A pull that others may share.
pub struct Pull {
    running: PullFuture,
    /// The pull's progress.
    pub progress: Arc<Progress>,
}

impl Pull {
    /// Waits for the result. The pull is canceled when all waiters are dropped.
    ///
    /// # Errors
    /// See [`PullError`].
    pub async fn wait(self) -> Outcome {
        self.running.await
    }
}

/// A weak handle to a running pull, and its progress.
type SharedPull = (WeakShared<BoxFuture<'static, Outcome>>, Arc<Progress>);

/// Callers with the same key share one pull.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Key {
    namespace: String,
    name: String,
    credentials: Credentials,
    purpose: Purpose,
}

/// Pulls images into a store. Clones share their work.
#[derive(Clone)]
pub struct Puller {
    inner: Arc<Inner>,
}

/// URLs of the cluster's servers, in the order to try them.
type ServerUrls = Box<dyn Fn() -> Vec<String> + Send + Sync>;

pub(crate) struct Inner {
    pub(crate) store: Store,
    pub(crate) config: PullConfig,
    cluster: OnceLock<(ServerUrls, HttpClient)>,
    uses_deltas: AtomicBool,
    pulls_loaded_images: AtomicBool,
    /// The shared client for servers with default TLS settings.
    default_http: OnceLock<HttpClient>,
    pulls: Mutex<HashMap<Key, SharedPull>>,
    /// The images that can never be unpacked, and why.
    rejected: Mutex<LruCache<(Digest, Purpose), String>>,
    /// Held while a file is downloaded.
    pub(crate) download_locks: WeakMap<PathBuf, tokio::sync::Mutex<()>>,
    pub(crate) unpacking: Turns,
}

impl std::fmt::Debug for Puller {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Puller").field("store", &self.inner.store).finish_non_exhaustive()
    }
}

impl From<Store> for Puller {
    fn from(store: Store) -> Self {
        Self::new(store, PullConfig::default())
    }
}

impl Puller {
    /// Pulls into `store`.
    #[must_use]
    pub fn new(store: Store, config: PullConfig) -> Self {
        let (cluster, uses_deltas, pulls_loaded_images, default_http, pulls, download_locks) =
            Default::default();
        let rejected = Mutex::new(lru::new(REJECTED_MAX));
        let inner = Inner {
            store,
            config,
            cluster,
            uses_deltas,
            pulls_loaded_images,
            default_http,
            pulls,
            rejected,
            download_locks,
            unpacking: Turns::new(UNPACKING_MAX, 1),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Configures how [`CLUSTER_REGISTRY`] is reached: `servers` returns their URLs in the order to try. Only
    /// the first call has an effect, since the nodes of a process share their pulls.
    pub fn set_cluster_registry(
        &self,
        dialer: coracle_dialer::Dialer,
        tls: rustls::ClientConfig,
        servers: impl Fn() -> Vec<String> + Send + Sync + 'static,
    ) {
        let _ = self.inner.cluster.set((Box::new(servers), HttpClient::with_dialer(dialer, tls)));
    }

    /// Makes a pull contact the registry even if an image of that name was loaded, as containerd does.
    pub fn pull_loaded_images(&self) {
        self.inner.pulls_loaded_images.store(true, Ordering::Relaxed);
    }

    /// Requests [deltas](crate::delta) from [`CLUSTER_REGISTRY`], which saves bytes and costs the server CPU time.
    #[must_use]
    pub fn with_deltas(self) -> Self {
        self.inner.uses_deltas.store(true, Ordering::Relaxed);
        self
    }

    /// The store that images are pulled into.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.inner.store
    }

    pub(crate) fn inner(&self) -> &Inner {
        &self.inner
    }

    /// Starts a pull, or joins one in progress. Locally loaded and built-in images are returned without
    /// contacting a registry. Must be called inside a tokio runtime.
    #[must_use]
    pub fn start(&self, name: &str, credentials: &Credentials) -> Pull {
        self.start_for("", name, credentials, Purpose::Run)
    }

    fn start_for(&self, namespace: &str, name: &str, credentials: &Credentials, purpose: Purpose) -> Pull {
        if let Some(image) = self.inner.store.resolve_local(name)
            && (image.builtin || !self.inner.pulls_loaded_images.load(Ordering::Relaxed))
        {
            let running = future::ready(Ok(image)).boxed().shared();
            return Pull { running, progress: Arc::default() };
        }
        let key = Key {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            credentials: credentials.clone(),
            purpose,
        };
        let mut pulls = self.inner.pulls.lock();
        if let Some((running, progress)) = pulls.get(&key)
            && let Some(running) = running.upgrade()
        {
            return Pull { running, progress: progress.clone() };
        }
        pulls.retain(|_, (running, _)| running.upgrade().is_some());
        let progress = Arc::new(Progress::default());
        let pull = run_pull(self.inner.clone(), key.clone(), progress.clone());
        let task = AbortOnDropHandle::new(tokio::spawn(pull));
        let running = async move {
            match task.await {
                Ok(outcome) => outcome.map_err(Arc::new),
                Err(error) => Err(Arc::new(PullError::Aborted(error.to_string()))),
            }
        };
        let running = running.boxed().shared();
        if let Some(weak) = running.downgrade() {
            pulls.insert(key, (weak, progress.clone()));
        }
        Pull { running, progress }
    }

    /// Like [`Puller::start`], but waits for the result.
    ///
    /// # Errors
    /// See [`PullError`].
    pub async fn pull(&self, name: &str, credentials: &Credentials) -> Outcome {
        self.pull_for("", name, credentials, Purpose::Run).await
    }

    /// Like [`Puller::pull`], for the given `purpose`, and within the share of the disk that `namespace` has.
    ///
    /// # Errors
    /// See [`PullError`].
    pub async fn pull_for(
        &self,
        namespace: &str,
        name: &str,
        credentials: &Credentials,
        purpose: Purpose,
    ) -> Outcome {
        self.start_for(namespace, name, credentials, purpose).wait().await
    }
}

impl Inner {
    /// Returns a session for each server that has `capability`, in the order to try.
    pub(crate) fn sessions(
        &self,
        name: &Reference,
        credentials: &Credentials,
        capability: Capability,
    ) -> Result<Vec<Session>, PullError> {
        let pushes = capability == Capability::Push;
        if name.domain() == CLUSTER_REGISTRY
            && let Some((servers, http)) = self.cluster.get()
        {
            let session = |url: &String| {
                let endpoint = Endpoint::of_cluster(url);
                Session::new(endpoint, http.clone(), credentials.clone(), name.path(), pushes)
            };
            return Ok(servers().iter().map(session).collect());
        }
        let mut sessions = Vec::new();
        for endpoint in hosts::endpoints(&self.config.hosts, name.domain())? {
            if !endpoint.supports(capability) {
                continue;
            }
            let http = self.http(&endpoint.tls);
            let http =
                http.map_err(|problem| RegistryError::Invalid { host: endpoint.base.clone(), problem })?;
            // The credentials are for the registry; a mirror's are in its configured headers.
            let credentials =
                if endpoint.mirror_of.is_some() { Credentials::default() } else { credentials.clone() };
            sessions.push(Session::new(endpoint, http, credentials, name.path(), pushes));
        }
        if sessions.is_empty() { Err(PullError::NoServer(name.domain().to_owned())) } else { Ok(sessions) }
    }
}

impl Inner {
    /// Returns an HTTP client for these TLS settings. The default one is shared.
    fn http(&self, tls: &TlsSettings) -> Result<HttpClient, String> {
        if *tls != TlsSettings::default() {
            return HttpClient::new(tls);
        }
        match self.default_http.get() {
            Some(http) => Ok(http.clone()),
            None => HttpClient::new(tls).map(|http| self.default_http.get_or_init(|| http).clone()),
        }
    }
}

async fn run_pull(
    inner: Arc<Inner>,
    Key { namespace, name, credentials, purpose }: Key,
    progress: Arc<Progress>,
) -> Result<ImageInfo, PullError> {
    let reference: Reference = name.parse()?;
    let capability = if reference.digest().is_some() { Capability::Pull } else { Capability::Resolve };
    let sessions = inner.sessions(&reference, &credentials, capability)?;
    let last = sessions.len() - 1;
    for (index, session) in sessions.iter().enumerate() {
        match pull_from(&inner, session, &namespace, &reference, purpose, &progress).await {
            // On a registry error or corrupt data, try the next server.
            Err(error @ (PullError::Registry(_) | PullError::Corrupt { .. })) if index < last => {
                tracing::info!(%name, %error, "failed to pull image from mirror");
            }
            outcome => return outcome,
        }
    }
    Err(PullError::NoServer(reference.domain().to_owned()))
}

async fn pull_from(
    inner: &Inner,
    session: &Session,
    namespace: &str,
    name: &Reference,
    purpose: Purpose,
    progress: &Progress,
) -> Result<ImageInfo, PullError> {
    let store = &inner.store;
    let requested = name.digest().map(|digest| digest.to_string());
    let requested = requested.as_deref().or(name.tag()).unwrap_or("latest");
    // A HEAD request is cheap, and does not count against registries' pull rate limits.
    if name.digest().is_none()
        && let Some(existing) = store.resolve(&name.to_string())
        && let Some(digest) = session.manifest_digest(requested).await?
        && store.resolve(&name.with_digest(digest).to_string()).is_some_and(|image| image.id == existing.id)
    {
        signatures::check(inner, session, name, digest).await?;
        return Ok(existing);
    }
    let (mut body, top_digest) = session.manifest(requested).await?;
    signatures::check(inner, session, name, top_digest).await?;
    let mut id = top_digest;
    if let Document::Index(index) = Document::parse(&body)? {
        let chosen = form::select_manifest(&index)?;
        (body, id) = session.manifest(chosen.digest().as_ref()).await?;
    }
    let names = references_to_store(name, top_digest, id);
    if let Some(existing) = store.resolve(&id.to_string())
        && store.may_reuse_image(name, &id)
        && let Some(record) = store.record(&id)
    {
        let staged = Vec::new();
        let size = existing.size;
        let image = NewImage { id, record, size, names, is_local: false, staged, root: None };
        return Ok(store.commit(image)?);
    }
    if let Some(reason) = inner.rejected.lock().get(&(id, purpose)) {
        return Err(PullError::Rejected(reason.clone()));
    }
    let is_private = name.owner().is_some() || session.has_credentials();
    let scope = Some(if is_private { name.repository() } else { name.domain().to_owned() });
    let uses_deltas = name.domain() == CLUSTER_REGISTRY && inner.uses_deltas.load(Ordering::Relaxed);
    let earlier = uses_deltas.then(|| store.recent_manifests(name));
    let fetcher = Fetcher {
        inner,
        account: store.account(namespace)?,
        session: Some(session),
        progress,
        purpose,
        name: Some(name.clone()),
        scope,
        earlier,
    };
    let assembled = assemble::assemble(&fetcher, body.clone(), id, names).await;
    if let Err(PullError::Rejected(reason)) = &assembled {
        inner.rejected.lock().insert((id, purpose), reason.clone());
    }
    // No later pull will use these downloads, or the running pods need their space.
    if assembled
        .as_ref()
        .is_err_and(|error| matches!(error, PullError::Rejected(_)) || error.is_out_of_space())
    {
        let blobs = Document::parse(&body)?.references()?;
        let account = Arc::clone(&fetcher.account);
        let cleanup = move || account.remove_abandoned_downloads(Some(&blobs));
        // It fails only at shutdown.
        let _ = tokio::task::spawn_blocking(cleanup).await;
    }
    assembled
}

/// The references to store an image under: its tag, and its manifest and index digests.
pub(crate) fn references_to_store(name: &Reference, top_digest: Digest, id: Digest) -> Vec<Reference> {
    let mut names = vec![name.with_digest(id), name.with_digest(top_digest)];
    names.dedup();
    if name.digest().is_none() {
        names.push(name.clone());
    }
    names
}
