//! Checkpoints the routing, so that a node that starts without an API server has its Services, DNS names and
//! NetworkPolicies. Pods keep their addresses across a restart, so it stays valid.
//!
//! The file is one `SyncRequest` in protobuf, replaced as a whole. It is written only when it would differ, and at a
//! bounded rate: devices have flash that wears out.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use coracle_cri::network::v1::SyncRequest;
use coracle_util::durable;
use prost::Message as _;
use tokio::sync::watch;

/// Average write rate: each write is followed by a delay proportional to its size. In a large, busy cluster
/// the file lags by minutes.
const WRITE_BYTES_PER_S: u64 = 1024;
/// Changes within this time are written together.
const DEBOUNCE: Duration = Duration::from_millis(200);
/// The generation of a checkpoint: lower than any other, so that it never replaces a network's live state.
const RESTORED_GENERATION: u64 = 1;

/// The checkpoint file and its latest desired content.
pub(crate) struct Checkpoint {
    path: PathBuf,
    /// Empty until the first update.
    latest: watch::Sender<Vec<u8>>,
}

impl Checkpoint {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self { path, latest: watch::Sender::default() }
    }

    /// Loads the checkpoint; `None` if the file is missing or corrupt.
    pub(crate) fn load(&self) -> Option<SyncRequest> {
        let request = SyncRequest::decode(&*fs::read(&self.path).ok()?).ok()?;
        (request.generation == RESTORED_GENERATION).then_some(request)
    }

    /// Queues a routing for saving. One without policies is skipped: it would leave all pods unisolated after
    /// a restart.
    pub(crate) fn update(&self, request: &SyncRequest) {
        if request.policies.is_some() {
            self.latest.send_replace(
                SyncRequest { generation: RESTORED_GENERATION, ..request.clone() }.encode_to_vec(),
            );
        }
    }

    /// Saves updates at a limited rate; never returns.
    pub(crate) async fn save_loop(&self) {
        let mut changes = self.latest.subscribe();
        changes.mark_changed();
        while changes.changed().await.is_ok() {
            tokio::time::sleep(DEBOUNCE).await;
            changes.mark_unchanged();
            let written_bytes = self.save().await;
            tokio::time::sleep(Duration::from_millis(written_bytes * 1000 / WRITE_BYTES_PER_S)).await;
        }
    }

    /// Saves the latest routing if it changed. Returns the size of the write in bytes.
    pub(crate) async fn save(&self) -> u64 {
        let (path, bytes) = (self.path.clone(), self.latest.borrow().clone());
        let task = tokio::task::spawn_blocking(move || {
            if bytes.is_empty() || fs::read(&path).is_ok_and(|saved| saved == bytes) {
                return 0;
            }
            if let Err(error) = durable::write(&path, &bytes) {
                tracing::warn!(path = %path.display(), %error, "failed to save routing checkpoint");
            }
            bytes.len() as u64
        });
        task.await.unwrap_or(0)
    }
}
