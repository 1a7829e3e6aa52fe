//! Detects that this server is cut off from the store's quorum, and that its caches may therefore be outdated.
//!
//! The store's watch cannot show that: it is as silent in a partition as in an idle cluster. Only a linearizable
//! read proves that this server still receives changes, with the embedded store and with an external etcd.

use std::pin::pin;
use std::time::Duration;

use coracle_store::Kv;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::storage::cache::feed::revision_of;

/// The pause after a successful read.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a failed read.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How long reads may fail before the quorum counts as lost. It outlasts an election or an etcd failover.
const LOSS_TIMEOUT: Duration = Duration::from_secs(10);

/// Tracks whether the store's quorum is reachable.
#[derive(Default)]
pub(super) struct QuorumMonitor {
    /// Canceled when the quorum is lost, and replaced when it returns.
    lost: Mutex<CancellationToken>,
}

impl QuorumMonitor {
    /// Returns a token that is canceled when the quorum is lost, or already canceled if it is lost now.
    pub(super) fn lost(&self) -> CancellationToken {
        // A child has a separate lock, so that watches do not contend when they poll it.
        self.lost.lock().child_token()
    }

    /// Probes the store; never returns.
    pub(super) async fn run(&self, kv: &dyn Kv) {
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;
            let mut reached = pin!(wait_for_quorum(kv));
            if tokio::time::timeout(LOSS_TIMEOUT, &mut reached).await.is_ok() {
                continue;
            }
            tracing::warn!("store quorum is unreachable; closing watches");
            self.lost.lock().cancel();
            reached.await;
            tracing::info!("store quorum is reachable again; accepting watches");
            *self.lost.lock() = CancellationToken::new();
        }
    }
}

async fn wait_for_quorum(kv: &dyn Kv) {
    while let Err(error) = revision_of(kv).await {
        tracing::debug!(%error, "failed to reach the store quorum");
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
