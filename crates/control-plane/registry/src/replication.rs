//! Copies blobs between servers.
//!
//! A server fetches a blob that it lacks whenever a client reads it. To replicate a blob, the server that received
//! it therefore reads one byte of it from every server, and waits until a majority have responded. Servers that
//! were down, or joined later, fetch what they lack in the background.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use coracle_images::{ClusterRegistry, Digest};
use coracle_store::{EventKind, KeyValue, WatchMessage, WatchRequest};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use http::StatusCode;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::blobs::{BLOB_AGE_MIN, RemoveOnDrop};
use crate::metadata::{Inventory, link_keys};
use crate::response::RegistryError;
use crate::service::Service;

/// Marks a request from another server, which must not trigger a further peer fetch.
pub(crate) const FROM_SERVER: &str = "x-coracle-server";
/// How long a server may take to report whether it has a blob.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a push waits for a majority to fetch a blob: enough for the largest one at 30 Mbit/s.
const REPLICATE_TIMEOUT: Duration = Duration::from_secs(600);
/// For how long a push is retried if too few servers respond, since some may be starting.
const RETRY_WINDOW: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Delay between a change and the background pass, so that one pass covers a whole push.
const SETTLE_DELAY: Duration = Duration::from_secs(1);
/// Delay before the next background pass if blobs are still missing.
const CATCH_UP_RETRY: Duration = Duration::from_secs(10);
/// A pass checks only the new links, unless the last check of all links is this old. That finds lost files.
const RECHECK_AGE: Duration = Duration::from_secs(300);

impl Service {
    /// Fetches the blobs that this server lacks, at startup and after every push, until `shutdown`.
    ///
    /// # Errors
    /// None: failures are retried.
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, Result<(), Infallible>> {
        Box::pin(self.run_inner(shutdown))
    }

    async fn run_inner(self, shutdown: CancellationToken) -> Result<(), Infallible> {
        let catching_up = async {
            loop {
                if let Err(error) = self.follow_links().await {
                    tracing::debug!(why = error.message, "failed to fetch all image blobs");
                    sleep(CATCH_UP_RETRY).await;
                }
            }
        };
        shutdown.run_until_cancelled(catching_up).await;
        Ok(())
    }

    /// Fetches the blobs of all links, and then those of each new link. Returns when all links must be checked again.
    async fn follow_links(&self) -> Result<(), RegistryError> {
        let changes = self.0.metadata.0.watch(WatchRequest::new(link_keys())).await;
        self.note_link_change();
        self.catch_up().await?;
        let checked_at = Instant::now();

        let mut changes = changes?;
        loop {
            let first = changes.recv().await;
            self.note_link_change();
            sleep(SETTLE_DELAY).await;
            let Some(first) = first else { return Ok(()) };
            if checked_at.elapsed() >= RECHECK_AGE {
                return Ok(());
            }

            let mut messages = vec![first];
            let queued = changes.len();
            changes.recv_many(&mut messages, queued).await;
            self.note_link_change();
            let Some(links) = written_links(messages) else { return Ok(()) };
            self.fetch_missing(Inventory::of(&links)?).await?;
        }
    }

    /// Checks every blob against its digest, and spends up to `fetch_timeout` on fetching those that are corrupt or
    /// missing. Returns whether this server now has all of them.
    pub fn repair_blobs(&self, fetch_timeout: Duration) -> BoxFuture<'_, bool> {
        Box::pin(self.repair_blobs_inner(fetch_timeout))
    }

    async fn repair_blobs_inner(&self, fetch_timeout: Duration) -> bool {
        let repair = async {
            let links = self.0.metadata.inventory_of(link_keys()).await?.links;
            for digest in links.iter().map(|(_, digest, _)| digest).collect::<BTreeSet<_>>() {
                self.0.blobs.verify(digest).await?;
            }
            timeout(fetch_timeout, self.catch_up()).await.ok().transpose()
        };
        let repaired: Result<_, RegistryError> = repair.await;
        repaired
            .inspect_err(|error| tracing::debug!(why = error.message, "failed to fetch all image blobs"))
            .is_ok_and(|done| done.is_some())
    }

    async fn catch_up(&self) -> Result<(), RegistryError> {
        self.fetch_missing(self.0.metadata.inventory_of(link_keys()).await?).await
    }

    async fn fetch_missing(&self, inventory: Inventory) -> Result<(), RegistryError> {
        let mut result = Ok(());
        for (repository, digest, link) in inventory.links {
            if self.0.blobs.find(&digest, link.size).is_some() {
                continue;
            }
            // A server that receives no pushes would otherwise never delete a blob.
            if self.is_sweep_due() {
                self.remove_unlinked_blobs(Some(BLOB_AGE_MIN)).await?;
            }
            self.reclaim(None, link.size).await?;
            result = result.and(match self.0.blobs.check_room(None, link.size) {
                Ok(()) => self.fetch_from_peers(&repository, &digest, link.size).await,
                full => full,
            });
        }
        result
    }

    /// Waits until a majority of the servers have a linked blob on disk.
    pub(crate) async fn replicate(
        &self,
        repository: &str,
        digest: &Digest,
        size: u64,
    ) -> Result<(), RegistryError> {
        self.fetch_from_peers(repository, digest, size).await?;
        let started_at = Instant::now();
        loop {
            let servers = self.0.peers.servers().await?;
            let needed = self.0.peers.voters().unwrap_or(servers.len()) / 2 + 1;
            if needed == 1 {
                return Ok(());
            }
            let reads: FuturesUnordered<_> =
                servers.iter().map(|server| read_first_byte(server, repository, digest, false)).collect();
            let copies = reads.filter(|has_blob| std::future::ready(*has_blob)).take(needed).count();
            let copies = timeout_at(started_at + REPLICATE_TIMEOUT, copies).await;
            if copies == Ok(needed) {
                return Ok(());
            }
            if started_at.elapsed() >= RETRY_WINDOW {
                let message = format!(
                    "failed to store blob {digest} on {needed} servers; check that they are running and have free \
                     disk space"
                );
                return Err(RegistryError::new(StatusCode::SERVICE_UNAVAILABLE, "UNAVAILABLE", message));
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Whether a running server has the blob.
    pub(crate) async fn is_on_any_server(
        &self,
        repository: &str,
        digest: &Digest,
    ) -> Result<bool, RegistryError> {
        let servers = self.0.peers.servers().await?;
        let mut lookups: FuturesUnordered<_> =
            servers.iter().map(|server| look_up(server, repository, digest)).collect();
        while let Some(found) = lookups.next().await {
            if found.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Gets a blob from a server that has it, unless this one does.
    pub(crate) async fn fetch_from_peers(
        &self,
        repository: &str,
        digest: &Digest,
        size: u64,
    ) -> Result<(), RegistryError> {
        if self.0.blobs.find(digest, size).is_some() {
            return Ok(());
        }
        self.reclaim(None, size).await?;
        let servers = self.0.peers.servers().await?;
        // Concurrently, so that a server that is down does not delay the others.
        let mut lookups: FuturesUnordered<_> =
            servers.iter().map(|server| look_up(server, repository, digest)).collect();
        while let Some(found) = lookups.next().await {
            let Some(server) = found else { continue };
            let _guard = self.0.fetch_lock.lock().await;
            if self.0.blobs.find(digest, size).is_some() {
                return Ok(());
            }
            let namespace = repository.split_once('/').map(|(namespace, _)| namespace);
            let upload =
                self.0.blobs.create_replica(namespace, &format!("{:032x}", rand::random::<u128>()))?;
            // The caller may be canceled in the middle of the download.
            let mut partial = RemoveOnDrop(&self.0.blobs, Some(&upload));
            match server.download(repository, digest, size, &upload.path, FROM_SERVER).await {
                Ok(()) => {
                    let _commit = self.0.commit_lock.read().await;
                    // The commit continues if the caller is canceled, so it needs the file.
                    partial.1 = None;
                    return self.0.blobs.commit_replica(&upload, *digest, size).await;
                }
                Err(error) => {
                    tracing::debug!(%digest, server = server.url, %error, "failed to fetch blob from peer server");
                }
            }
        }
        let message =
            format!("blob {digest} not found on any reachable server; retry when all servers are running");
        Err(RegistryError::new(StatusCode::SERVICE_UNAVAILABLE, "BLOB_UNKNOWN", message))
    }
}

/// The links that these changes leave behind; `None` if the watch has failed.
fn written_links(messages: Vec<Result<WatchMessage, coracle_store::Error>>) -> Option<Vec<KeyValue>> {
    let mut links = BTreeMap::new();
    for message in messages {
        let WatchMessage::Events { events, .. } = message.ok()? else { continue };
        for event in events {
            match event.kind {
                EventKind::Put => links.insert(event.kv.key.clone(), event.kv),
                EventKind::Delete => links.remove(&event.kv.key),
            };
        }
    }
    Some(links.into_values().collect())
}

/// Returns `server` if it already has the blob.
async fn look_up<'a>(
    server: &'a ClusterRegistry,
    repository: &str,
    digest: &Digest,
) -> Option<&'a ClusterRegistry> {
    let has_blob = timeout(LOOKUP_TIMEOUT, read_first_byte(server, repository, digest, true)).await;
    has_blob.unwrap_or(false).then_some(server)
}

/// Returns whether `server` has the blob on disk. Unless `only_local`, that makes it fetch the blob first.
async fn read_first_byte(
    server: &ClusterRegistry,
    repository: &str,
    digest: &Digest,
    only_local: bool,
) -> bool {
    let mut request = http::Request::get(format!("{}/v2/{repository}/blobs/{digest}", server.url))
        .header("range", "bytes=0-0");
    if only_local {
        request = request.header(FROM_SERVER, "1");
    }
    let Ok(request) = request.body(coracle_dialer::http_client::full("")) else { return false };
    let response = coracle_dialer::http_client::Client::direct(server.tls.clone()).send(request).await;
    // An empty blob has no first byte.
    response.is_ok_and(|response| {
        matches!(response.status(), StatusCode::PARTIAL_CONTENT | StatusCode::RANGE_NOT_SATISFIABLE)
    })
}
