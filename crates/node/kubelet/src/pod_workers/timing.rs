//! Records how long a pod takes to start and to sync.

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use tokio::time::Instant;

use crate::node_state::NodeState;
use crate::pods::PodEntry;

/// Tracks the durations that are recorded only once for each pod.
pub(super) struct SyncTiming {
    has_synced: bool,
    /// Whether the pod has yet to run. This is false for one that an earlier kubelet started.
    is_starting: bool,
}

impl SyncTiming {
    pub(super) fn new(pod: &Pod) -> Self {
        let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
        Self { has_synced: false, is_starting: phase.is_none_or(|phase| phase == "Pending") }
    }

    pub(super) fn has_synced(&self) -> bool {
        self.has_synced
    }

    /// Records a sync that has just ended.
    pub(super) fn record_sync(
        &mut self,
        node: &NodeState,
        entry: &PodEntry,
        operation: &str,
        started_at: Instant,
    ) {
        let is_first = !std::mem::replace(&mut self.has_synced, true);
        let Some(metrics) = &node.metrics else { return };
        metrics.pod_sync.with([operation]).observe(started_at.elapsed());
        if is_first {
            metrics.worker_start.with([]).observe(started_at - entry.since);
        }
    }

    /// Records the pod's start if `status` is the first to show it. A short pod is never seen running.
    pub(super) fn record_status(&mut self, node: &NodeState, entry: &PodEntry, status: Option<&PodStatus>) {
        let phase = status.and_then(|status| status.phase.as_deref());
        if matches!(phase, Some("Running" | "Succeeded"))
            && std::mem::take(&mut self.is_starting)
            && let Some(metrics) = &node.metrics
        {
            metrics.pod_start.with([]).observe(entry.since.elapsed());
        }
    }
}
