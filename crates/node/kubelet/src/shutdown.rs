//! Graceful node shutdown: terminates all pods, critical ones last.
//!
//! Enabled only if a shutdown grace period is configured. Otherwise a stopping kubelet leaves its pods
//! running, since it may be restarted at once. An autonomous node stops restartable pods without failing them.

use std::sync::Arc;
use std::time::Duration;

use coracle_objects::object::is_finished;

use crate::config::Settings;
use crate::node_state::NodeState;
use crate::plan::eviction::CRITICAL_PRIORITY;
use crate::plan::{ContainerPhase, Eviction, GRACE_DEFAULT_S};
use crate::pods::{PodEntry, PodManager};

const REASON: &str = "Terminated";
const MESSAGE: &str = "Pod was terminated in response to imminent node shutdown.";
/// Poll interval while waiting for pods to terminate.
const PERIOD: Duration = Duration::from_millis(50);
/// Extra time after the grace period for writing statuses.
const MARGIN: Duration = Duration::from_secs(1);

/// Terminates all pods and waits for them, if a shutdown grace period is configured.
pub(crate) async fn drain(settings: &Settings, node: &NodeState, pods: &PodManager) {
    if settings.shutdown_grace.is_zero() {
        return;
    }
    node.shutting_down.send_replace(true);
    let last = settings.shutdown_grace_critical.min(settings.shutdown_grace);
    let is_critical = |entry: &PodEntry| {
        let priority = entry.observed().pod.spec.as_ref().and_then(|spec| spec.priority);
        priority.unwrap_or(0) >= CRITICAL_PRIORITY
    };
    let (critical, others): (Vec<_>, Vec<_>) = pods.all().into_iter().partition(|entry| is_critical(entry));
    terminate(pods, &others, settings.shutdown_grace - last).await;
    terminate(pods, &critical, last).await;
}

async fn terminate(pods: &PodManager, entries: &[Arc<PodEntry>], grace: Duration) {
    // Includes pods waiting for an image or a restart, so that they are replaced elsewhere.
    for entry in entries.iter().filter(|entry| !is_finished(&entry.observed().pod)) {
        let own = entry.observed().pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds);
        let max_s = i64::try_from(grace.as_secs()).unwrap_or(i64::MAX);
        let grace_s = own.unwrap_or(GRACE_DEFAULT_S).min(max_s);
        let eviction = Eviction { reason: REASON, message: MESSAGE.to_owned(), grace_s, is_rejection: false };
        pods.evict(&entry.id.uid, eviction);
    }
    let ended = async {
        while entries.iter().any(|entry| is_running(entry) || !entry.is_idle()) {
            tokio::time::sleep(PERIOD).await;
        }
    };
    if tokio::time::timeout(grace + MARGIN, ended).await.is_err() {
        tracing::warn!("timed out waiting for pods to terminate during node shutdown");
    }
}

fn is_running(entry: &PodEntry) -> bool {
    entry.observed().containers.iter().any(|c| c.state == ContainerPhase::Running)
}
