//! Queries the other servers about volume backups, and tells them which ones this server is creating.
//!
//! A server announces a backup before it asks the others, so of two that start together at least one sees the other
//! and waits. A server that does not respond is ignored, at the cost of a second transfer.

use std::net::SocketAddr;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use coracle_api::status::Status;
use coracle_apiserver::config::Kubelets;
use coracle_backup::volumes::{ClaimId, Manifest};
use coracle_uplink::Hub;
use futures::future::join_all;
use http::Request;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// The path at which servers serve their backups to each other.
pub(super) const PREFIX: &str = "/coracle/v1/volume-backups/";
/// Takes the place of a backup's name in the path of a [`Progress`].
pub(super) const PROGRESS: &str = "progress";
/// A server is skipped if its response takes longer, or its JSON is larger.
pub(super) const SERVER_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const JSON_BYTES_MAX: usize = 1 << 20;

/// The other servers.
pub(super) struct Peers {
    hub: Hub,
    /// Authenticates as a server.
    client: coracle_dialer::http_client::Client,
    announced: Mutex<Vec<ClaimId>>,
}

/// The state of one server's backups of a claim.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Progress {
    /// Whether it is creating a scheduled backup.
    pub(super) is_busy: bool,
    pub(super) latest: Option<Manifest>,
}

/// Reports this server as busy with a claim until it is dropped.
pub(super) struct Announcement<'a> {
    peers: &'a Peers,
    id: &'a ClaimId,
}

impl Peers {
    /// Reaches the other servers with the credentials in `kubelets`.
    pub(super) fn new(kubelets: &Kubelets) -> Self {
        let client = coracle_dialer::http_client::Client::direct((*kubelets.tls).clone());
        Self { hub: kubelets.hub.clone(), client, announced: Mutex::default() }
    }

    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.hub.peer_addresses()
    }

    pub(super) fn announce<'a>(&'a self, id: &'a ClaimId) -> Announcement<'a> {
        self.announced.lock().push(id.clone());
        Announcement { peers: self, id }
    }

    pub(super) fn is_announced(&self, id: &ClaimId) -> bool {
        self.announced.lock().contains(id)
    }

    /// The progress of the servers that respond.
    pub(super) async fn progress(&self, id: &ClaimId) -> Vec<(SocketAddr, Progress)> {
        let mut requests = Vec::new();
        for address in self.addresses() {
            requests.push(tokio::time::timeout(SERVER_TIMEOUT, self.progress_of(address, id)));
        }
        join_all(requests).await.into_iter().filter_map(|response| response.ok().flatten()).collect()
    }

    async fn progress_of(&self, address: SocketAddr, id: &ClaimId) -> Option<(SocketAddr, Progress)> {
        let body = self.query(address, &format!("{}/{}/{PROGRESS}", id.namespace, id.claim)).await.ok()?;
        let json = to_bytes(body, JSON_BYTES_MAX).await.ok()?;
        Some((address, serde_json::from_slice(&json).ok()?))
    }

    /// Requests a path below [`PREFIX`].
    pub(super) async fn query(&self, address: SocketAddr, path: &str) -> Result<Body, Status> {
        let request = Request::get(format!("https://{address}{PREFIX}{path}"));
        let request = request.body(coracle_dialer::http_client::full("")).map_err(Status::internal)?;
        let cause =
            match coracle_dialer::http_client::timeout(SERVER_TIMEOUT, self.client.send(request)).await {
                Ok(response) if response.status().is_success() => return Ok(Body::new(response.into_body())),
                Ok(response) => response.status().to_string(),
                Err(error) => error.to_string(),
            };
        Err(Status::service_unavailable(format!("failed to read the backups of server {address}: {cause}")))
    }
}

impl Drop for Announcement<'_> {
    fn drop(&mut self) {
        let mut announced = self.peers.announced.lock();
        if let Some(index) = announced.iter().position(|id| id == self.id) {
            announced.swap_remove(index);
        }
    }
}
