//! Keeps an autonomous node on its pods after the cluster was restored from a backup that lacks them (decision 79).
//!
//! During a hold, the node runs its pods as if it were offline, but stays connected and reports a condition.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use coracle_client::Informer;
use coracle_client::events::Type;
use coracle_objects::restore::{ACCEPTED, PATH, Restore};
use coracle_util::backoff::Backoff;
use k8s_openapi::api::core::v1::{Node, Pod};
use tokio::time::timeout;

use crate::events::EventRecorder;
use crate::node_state::NodeState;
use crate::plan::restore::unlisted;

/// The reason of the Node's condition and of the event.
pub(crate) const REASON: &str = "NewerThanBackup";

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Initial and maximum back-off after a failed request.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(30));

/// What the hold of one node depends on.
pub(crate) struct RestoreHold {
    pub(crate) client: kube::Client,
    pub(crate) events: EventRecorder,
    pub(crate) state: Arc<NodeState>,
    /// Has only this node.
    pub(crate) nodes: Informer<Node>,
    pub(crate) node_name: String,
}

impl RestoreHold {
    /// Whether a restore can have lost one of the `known` pods. Waits for a server if that is not clear from `listed`.
    pub(crate) async fn may_apply(&self, known: &[Arc<Pod>], listed: &[Arc<Pod>]) -> bool {
        !unlisted(known, listed).is_empty() && self.find_lost(&self.restores().await, known, listed).is_some()
    }

    /// Waits until the node may replace its `known` pods with those in `pods`, which then has a complete list.
    pub(crate) async fn wait(&self, known: &[Arc<Pod>], pods: &Informer<Pod>) {
        let mut lists = pods.lists();
        let mut pod_changes = pods.revision();
        let mut node_changes = self.nodes.revision();
        // The number of the list after which the restores were fetched, and the restores.
        let mut fetched: Option<(u64, Vec<Restore>)> = None;
        loop {
            // The informer keeps its senders alive.
            let Ok(list) = lists.wait_for(|lists| lists.is_complete).await.map(|lists| *lists) else { break };
            let listed = pods.list();
            if unlisted(known, &listed).is_empty() {
                break;
            }
            let Some((_, restores)) = fetched.as_ref().filter(|(started, _)| *started == list.started) else {
                fetched = Some((list.started, self.restores().await));
                continue;
            };
            let Some(message) = self.find_lost(restores, known, &listed) else { break };

            self.begin(message);
            tokio::select! {
                _ = lists.changed() => {}
                _ = pod_changes.changed() => {}
                _ = node_changes.changed() => {}
            }
        }
        self.state.restore_hold.send_if_modified(|hold| hold.take().is_some());
    }

    fn begin(&self, message: String) {
        // The server no longer lets the node read the ConfigMaps and Secrets of these pods.
        self.state.standalone.store(true, Ordering::Relaxed);
        if self.state.restore_hold.borrow().as_ref() != Some(&message) {
            tracing::warn!("{message}");
            self.events.node_event(Type::Warning, REASON, &message);
            self.state.restore_hold.send_replace(Some(message));
        }
    }

    /// Describes the first pod that was lost in a restore that no administrator has accepted.
    fn find_lost(&self, restores: &[Restore], known: &[Arc<Pod>], listed: &[Arc<Pod>]) -> Option<String> {
        let node = self.nodes.get(None, &self.node_name);
        let unlisted = unlisted(known, listed);
        let is_open = |restore: &&Restore| node.as_ref().is_none_or(|node| !restore.is_accepted_for(node));
        restores.iter().rev().filter(is_open).find_map(|restore| {
            let pod = unlisted.iter().find(|pod| restore.may_have_lost_pod(pod))?;
            Some(format!(
                "The node keeps its current pods, because {}/{} is newer than the restored backup. To run the cluster's \
                pods instead, run `kubectl annotate --overwrite node {} {ACCEPTED}={}`",
                pod.metadata.namespace.as_deref().unwrap_or_default(),
                pod.metadata.name.as_deref().unwrap_or_default(),
                self.node_name,
                restore.restore_time.0,
            ))
        })
    }

    /// Retries until a server responds.
    async fn restores(&self) -> Vec<Restore> {
        let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
        loop {
            let response = async {
                let request = http::Request::get(PATH).body(Vec::new()).map_err(kube::Error::HttpError)?;
                self.client.request::<Vec<Restore>>(request).await
            };
            match timeout(REQUEST_TIMEOUT, response).await {
                Ok(Ok(restores)) => return restores,
                // Other distributions have no such endpoint.
                Ok(Err(kube::Error::Api(status))) if matches!(status.code, 403 | 404) => return Vec::new(),
                Ok(Err(error)) => tracing::debug!(%error, "failed to get the cluster's restores"),
                Err(_) => tracing::debug!("timed out getting the cluster's restores"),
            }
            backoff.sleep().await;
        }
    }
}
