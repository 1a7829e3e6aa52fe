//! Copies a volume from its node to this server's destination, unless an existing backup can be copied instead.
//!
//! Tenants see the errors, so those about the destination are only logged in full.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use axum::body::{Body, to_bytes};
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_apiserver::config::Kubelets;
use coracle_backup::volumes::{ClaimId, Kind, Manifest, VolumeBackup, VolumeStore};
use coracle_backup::{Destination, Error, Location};
use coracle_client::{Api, error_chain};
use coracle_objects::storage::claim::volume_of;
use coracle_util::backoff::Backoff;
use coracle_util::fair::Turns;
use futures::TryStreamExt as _;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, PersistentVolumeClaim};
use kube::Client;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use super::claims::{Volume, generation, is_name, unavailable};
use super::peers::Peers;
use crate::config::Config;
use crate::scheduler::cluster_id;

/// Concurrent transfers, each with a thread and up to 16 MiB. Others wait. The limits are staggered so that no
/// volume, node or namespace can hold up the rest.
const TRANSFERS_MAX: usize = 8;
const TRANSFERS_PER_NAMESPACE_MAX: usize = 4;
const TRANSFERS_PER_NODE_MAX: usize = 3;
const TRANSFERS_PER_NAMESPACE_AND_NODE_MAX: usize = 2;
/// How long a node may send nothing, such as while it copies a database, and how long it may take in total.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// How long reading the claim is retried, so that a leader election does not discard a finished transfer.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
/// Chunks buffered for a slow destination.
const CHUNKS_MAX: usize = 8;
/// Other concurrent operations on the destination, each with a thread. Others wait.
const OPERATIONS_MAX: usize = 8;
/// Maximum size of a node's error message or digest. A longer one is omitted.
const TEXT_BYTES_MAX: usize = 1 << 10;
/// The retention of a server without backup flags.
const DEFAULT_RETENTION: usize = 5;

/// This server's volume backups.
pub struct VolumeBackupService {
    pub(super) store: VolumeStore,
    pub(super) peers: Peers,
    /// Weak, since the API server that it calls holds this.
    client: OnceLock<Weak<Client>>,
    by_namespace_and_node: Turns,
    by_node: Turns,
    by_namespace: Turns,
    operations: Arc<Semaphore>,
}

impl VolumeBackupService {
    /// Creates the service. It reaches other servers with the credentials in `kubelets`.
    ///
    /// # Errors
    /// If the default destination is invalid.
    pub fn new(config: &Config, kubelets: &Kubelets) -> Result<Self, Error> {
        let (destination, retention) = match &config.schedule {
            Some(schedule) => (schedule.destination.clone(), schedule.retention.get()),
            None => {
                (Destination::new(Location::default_in(&config.data_dir), Vec::new())?, DEFAULT_RETENTION)
            }
        };
        Ok(Self {
            store: VolumeStore::new(destination, &config.server_name, retention),
            peers: Peers::new(kubelets),
            client: OnceLock::new(),
            by_namespace_and_node: Turns::new(Semaphore::MAX_PERMITS, TRANSFERS_PER_NAMESPACE_AND_NODE_MAX),
            by_node: Turns::new(Semaphore::MAX_PERMITS, TRANSFERS_PER_NODE_MAX),
            by_namespace: Turns::new(TRANSFERS_MAX, TRANSFERS_PER_NAMESPACE_MAX),
            operations: Arc::new(Semaphore::new(OPERATIONS_MAX)),
        })
    }

    pub(super) fn set_client(&self, client: &Arc<Client>) {
        let _ = self.client.set(Arc::downgrade(client));
    }

    pub(super) fn client(&self) -> Result<Client, Status> {
        let client = self.client.get().and_then(Weak::upgrade).map(Arc::unwrap_or_clone);
        client.ok_or_else(|| Status::service_unavailable("this server is starting or stopping"))
    }

    /// Identifies the backups of a claim, which need not exist.
    pub(super) async fn identify(&self, namespace: &str, claim: &str) -> Result<ClaimId, Status> {
        if !is_name(namespace) || !is_name(claim) {
            return Err(Status::bad_request(format!(
                "invalid PersistentVolumeClaim name {namespace}/{claim}"
            )));
        }
        let namespaces = Api::<Namespace>::all(self.client()?);
        let found = namespaces.get_opt(namespace).await.map_err(unavailable)?;
        let uid = found.and_then(|found| found.metadata.uid);
        let namespace_uid = uid.ok_or_else(|| Status::not_found("", "namespaces", namespace))?;
        let cluster = cluster_id(&namespaces).await.map_err(unavailable)?;
        let generation = generation(self.client()?, &namespace_uid, claim).await?;
        Ok(ClaimId {
            cluster,
            namespace: namespace.to_owned(),
            namespace_uid,
            claim: claim.to_owned(),
            generation,
        })
    }

    /// Runs a short, blocking operation on the destination.
    pub(super) async fn with_store<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&VolumeStore) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Status> {
        let permit = self.operations.clone().acquire_owned().await;
        let store = self.store.clone();
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            operation(&store)
        });
        task.await.map_err(Status::internal)?.map_err(storage_error)
    }

    /// Describes this server's latest backup of a claim.
    pub(super) async fn manifest(&self, id: &ClaimId) -> Result<Option<Manifest>, Status> {
        let id = id.clone();
        self.with_store(move |store| store.manifest(&id)).await
    }

    /// Reads one of this server's backups. `name` must come from a list of them, or from a manifest.
    pub(super) async fn open(&self, id: &ClaimId, name: &str) -> Result<Body, Status> {
        let file = id.directory_in(self.store.location()).join(name);
        file.stream().await.map(Body::from_stream).map_err(storage_error)
    }

    /// Creates a scheduled backup, preferably by copying one of another server whose time `is_recent`. Returns `None`
    /// if another server is creating one.
    pub(super) async fn back_up_once(
        &self,
        id: &ClaimId,
        is_recent: &(dyn Fn(Timestamp) -> bool + Sync),
    ) -> Result<Option<VolumeBackup>, Status> {
        let _announcement = self.peers.announce(id);
        let mut is_busy = false;
        for (address, progress) in self.peers.progress(id).await {
            is_busy |= progress.is_busy;
            let Some(original) = progress.latest else { continue };
            let Some(time) = original.time() else { continue };
            if !is_recent(time) || !self.store.can_copy(&original) {
                continue;
            }
            match self.copy_from(address, id, time, original).await {
                Ok(backup) => return Ok(Some(backup)),
                Err(error) => {
                    tracing::warn!(%address, %error, "failed to copy a volume backup from another server")
                }
            }
        }
        if is_busy {
            return Ok(None);
        }
        self.back_up(id, Kind::Scheduled).await.map(Some)
    }

    async fn copy_from(
        &self,
        server: SocketAddr,
        id: &ClaimId,
        time: Timestamp,
        original: Manifest,
    ) -> Result<VolumeBackup, Status> {
        let turn = self.by_namespace.wait(&id.namespace).await;
        let file =
            self.peers.query(server, &format!("{}/{}/{}", id.namespace, id.claim, original.name)).await?;
        let writer = self.start_writer(id, Kind::Scheduled, time, Some(original), turn);
        writer.receive(file).await.map_err(Status::internal)?;
        writer.commit().await
    }

    /// Backs up a claim's volume. If it has not changed, the latest backup is copied under the current time, so that
    /// schedules, retention and restores need no special case. Dropping the future discards an incomplete backup.
    pub(super) async fn back_up(&self, id: &ClaimId, kind: Kind) -> Result<VolumeBackup, Status> {
        let client = self.client()?;
        let volume = Volume::of(&client, &id.namespace, &id.claim).await?;
        let turns = Arc::new([
            self.by_namespace_and_node.wait(&format!("{}/{}", id.namespace, volume.node)).await,
            self.by_node.wait(&volume.node).await,
            self.by_namespace.wait(&id.namespace).await,
        ]);
        // The node may have gone offline during the wait.
        if Volume::of(&client, &id.namespace, &id.claim).await? != volume {
            return Err(replaced());
        }
        let failed = |error: anyhow::Error| {
            Status::service_unavailable(format!(
                "failed to read the volume from node {}: {error:#}",
                volume.node
            ))
        };
        let time = Timestamp::now();
        if let Some(original) = self.unchanged_backup(&client, id, &volume).await {
            let copying = async {
                let file = self.open(id, &original.name).await?;
                let writer = self.start_writer(id, kind, time, Some(original), Arc::clone(&turns));
                writer.receive(file).await.map_err(Status::internal)?;
                check_current(&client, id, &volume).await?;
                writer.commit().await
            };
            match copying.await {
                Ok(backup) => return Ok(backup),
                Err(error) => tracing::warn!(%error, "failed to copy the backup of an unchanged volume"),
            }
        }

        let archive = request_volume(&client, &volume, "").await.map_err(failed)?;
        let writer = self.start_writer(id, kind, time, None, turns);
        writer.receive(archive).await.map_err(failed)?;
        check_current(&client, id, &volume).await?;
        writer.commit().await
    }

    /// This server's latest backup, if the volume is known to have the same content. The transfer that follows
    /// otherwise reports any lasting error.
    async fn unchanged_backup(&self, client: &Client, id: &ClaimId, volume: &Volume) -> Option<Manifest> {
        let latest = self.manifest(id).await.ok()??;
        if !self.store.can_copy(&latest) {
            return None;
        }
        // The node reads the whole volume before it responds. If that takes too long, the volume is transferred.
        let body = request_volume(client, volume, "/digest").await.ok()?;
        let digest = timeout(STALL_TIMEOUT, to_bytes(body, TEXT_BYTES_MAX)).await.ok()?.ok()?;
        if digest == latest.content_digest { Some(latest) } else { None }
    }

    /// Starts the thread that stores a backup. It holds `turns` until it exits.
    fn start_writer(
        &self,
        id: &ClaimId,
        kind: Kind,
        time: Timestamp,
        original: Option<Manifest>,
        turns: impl Send + 'static,
    ) -> Writer {
        let (sender, mut chunks) = mpsc::channel::<Option<Bytes>>(CHUNKS_MAX);
        let store = self.store.clone();
        let claim = id.clone();
        let thread = tokio::task::spawn_blocking(move || {
            let _turns = turns;
            let mut backup = store.create(&claim, kind, time, original)?;
            let interrupted = || Error::Corrupt("the transfer was interrupted".to_owned());
            while let Some(chunk) = chunks.blocking_recv().ok_or_else(interrupted)? {
                backup.append(&chunk)?;
            }
            backup.commit()
        });
        Writer { sender, thread }
    }
}

/// A backup that a thread is storing. Dropping it discards the backup.
struct Writer {
    /// `None` commits the backup.
    sender: mpsc::Sender<Option<Bytes>>,
    thread: JoinHandle<Result<VolumeBackup, Error>>,
}

impl Writer {
    async fn receive(&self, input: Body) -> anyhow::Result<()> {
        timeout(TRANSFER_TIMEOUT, forward(input, &self.sender)).await?
    }

    async fn commit(self) -> Result<VolumeBackup, Status> {
        // If the thread has stopped, it reports why.
        let _ = self.sender.send(None).await;
        self.thread.await.map_err(Status::internal)?.map_err(storage_error)
    }
}

/// Fails if a restore has replaced the volume, whose stale contents must not become the newest backup.
async fn check_current(client: &Client, id: &ClaimId, volume: &Volume) -> Result<(), Status> {
    let claims = Api::<PersistentVolumeClaim>::namespaced(client.clone(), &id.namespace);
    let deadline = Instant::now() + CHECK_TIMEOUT;
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
    loop {
        match claims.get_opt(&id.claim).await {
            Ok(Some(claim)) if volume_of(&claim) == volume.name => return Ok(()),
            Ok(_) => return Err(replaced()),
            Err(error) if Instant::now() >= deadline => return Err(unavailable(error)),
            Err(_) => {}
        }
        backoff.sleep().await;
    }
}

fn replaced() -> Status {
    Status::failure(409, "Conflict", "the volume was replaced during the backup")
}

/// Requests a volume's archive, or the resource at `suffix`.
async fn request_volume(client: &Client, volume: &Volume, suffix: &str) -> anyhow::Result<Body> {
    let path = format!("/api/v1/nodes/{}/proxy/volumes/{}{suffix}", volume.node, volume.name);
    let request = http::Request::get(path).body(kube::client::Body::from(Vec::new()))?;
    let response = timeout(STALL_TIMEOUT, client.send(request)).await??;
    let code = response.status();
    let body = Body::new(response.into_body());
    if code.is_success() {
        return Ok(body);
    }
    let text = timeout(STALL_TIMEOUT, to_bytes(body, TEXT_BYTES_MAX)).await?.unwrap_or_default();
    match serde_json::from_slice::<Status>(&text) {
        Ok(status) => Err(status.into()),
        Err(_) => Err(anyhow::anyhow!("{code}: {}", String::from_utf8_lossy(&text).trim())),
    }
}

/// Passes an archive on until it ends or the writer stops.
async fn forward(archive: Body, writer: &mpsc::Sender<Option<Bytes>>) -> anyhow::Result<()> {
    let mut chunks = archive.into_data_stream();
    while let Some(chunk) = timeout(STALL_TIMEOUT, chunks.try_next()).await?? {
        if writer.send(Some(chunk)).await.is_err() {
            break;
        }
    }
    Ok(())
}

fn storage_error(error: Error) -> Status {
    tracing::warn!(error = error_chain(&error), "failed to access volume backups");
    match error {
        Error::NoSpace { .. } => {
            Status::failure(507, "InsufficientStorage", "not enough free space for this namespace's backups")
        }
        Error::Corrupt(_) => Status::service_unavailable(format!("failed to read the volume: {error}")),
        _ => Status::service_unavailable("failed to access the backup destination; see the server's log"),
    }
}
