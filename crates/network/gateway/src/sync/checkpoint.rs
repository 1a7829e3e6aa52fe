//! Checkpoints what an autonomous node's gateway serves, so that it serves the same after a start without an
//! API server: the routing table, its backends, and the certificates that the node may read.
//!
//! Other nodes save an empty checkpoint, so that their disks hold no private keys of routes.

use coracle_routing::gateway::table::Table;
use coracle_util::sealed;
use k8s_openapi::api::core::v1::Secret;
use serde::{Deserialize, Serialize};

use super::backend::Backends;

/// The format that this version writes. A checkpoint in another format is ignored.
const FORMAT: u32 = 2;

/// The content of the checkpoint file, a sealed JSON object.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SavedRoutes {
    format: u32,
    pub(super) table: Table,
    pub(super) backends: Backends,
    #[serde(with = "coracle_json::vec")]
    pub(super) certificates: Vec<Secret>,
}

impl SavedRoutes {
    pub(super) fn empty() -> Self {
        Self::new(Table::default(), Backends::new(), Vec::new())
    }

    pub(super) fn new(table: Table, backends: Backends, certificates: Vec<Secret>) -> Self {
        Self { format: FORMAT, table, backends, certificates }
    }

    pub(super) fn encode(&self) -> serde_json::Result<Vec<u8>> {
        Ok(sealed::seal(&serde_json::to_vec(self)?))
    }

    /// `None` if the file is corrupt or has another format.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice::<Self>(sealed::verify(bytes).ok()?)
            .ok()
            .filter(|checkpoint| checkpoint.format == FORMAT)
    }

    pub(super) fn has_routes(&self) -> bool {
        self.table != Table::default()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use coracle_util::checkpoint::Checkpoint;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn failed_save_is_retried_without_another_update() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("routes");
        // A file cannot replace a directory.
        std::fs::create_dir(&path).unwrap();
        let checkpoint = Checkpoint::new(path.clone());
        checkpoint.update(SavedRoutes::empty().encode().unwrap());
        let mut saving = std::pin::pin!(checkpoint.save_loop());
        timeout(Duration::from_secs(1), &mut saving).await.unwrap_err();
        std::fs::remove_dir(&path).unwrap();
        timeout(Duration::from_secs(90), &mut saving).await.unwrap_err();
        assert!(checkpoint.load(SavedRoutes::decode).is_some());
    }
}
