//! The sync loop: receives what happens to the pods of this node, and hands it to their workers. Pods come from
//! the API server, or from the last run where that does not answer; the PLEG tells of their containers.
//!
//! It also removes what pods have left on disk that were deleted while no kubelet ran.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use coracle_client::{Change, Informer};
use k8s_openapi::api::core::v1::Pod;
use tokio_util::sync::CancellationToken;

use crate::checkpoint;
use crate::config::Config;
use crate::logs::files;
use crate::node_state::NodeState;
use crate::pleg::Pleg;
use crate::pods::{Pods, RuntimePod};
use crate::static_pods::Mirrors;
use crate::volumes;

/// How long a kubelet that starts waits for the API server before it goes by what it remembers.
const API_PATIENCE: Duration = Duration::from_secs(10);
/// The same on an autonomous node, whose pods nobody has replaced meanwhile.
const AUTONOMOUS_PATIENCE: Duration = Duration::from_secs(2);
/// How long pods that were here before wait at most until their node has said that it is ready.
const NODE_PATIENCE: Duration = Duration::from_secs(1);

/// Feeds the pod workers.
pub(crate) struct SyncLoop {
    pub(crate) config: Arc<Config>,
    pub(crate) node: Arc<NodeState>,
    pub(crate) pods: Arc<Pods>,
    pub(crate) mirrors: Arc<Mirrors>,
    pub(crate) pleg: Pleg,
}

impl SyncLoop {
    /// Hands whatever happens to the pods of this node to their workers, until shutdown.
    pub(crate) async fn run(self, pods: Informer<Pod>, shutdown: CancellationToken) {
        let mut changes = pods.subscribe();
        let mut start = tokio::select! {
            () = shutdown.cancelled() => return,
            found = Box::pin(self.pleg.first_list()) => found,
        };
        let early = tokio::select! {
            // At the kubelet's end its informers pretend to have read everything.
            biased;
            () = shutdown.cancelled() => return,
            early = Box::pin(self.wait_for_pods(&pods, &mut start)) => early,
        };
        // Every pod has its entry before the first list may call a sandbox nobody's.
        for pod in pods.list() {
            self.handle_change(&Change::Added(pod), &mut start);
        }
        for pod in early {
            let meta = &pod.metadata;
            let known = pods.get(meta.namespace.as_deref(), meta.name.as_deref().unwrap_or_default());
            if known.is_none_or(|known| known.metadata.uid != meta.uid) {
                self.handle_change(&Change::Deleted(pod), &mut start);
            }
        }
        let feed = async {
            while let Some(change) = changes.next().await {
                self.handle_change(&change, &mut start);
            }
        };
        let follow = async {
            // What was there before, and belongs to nobody, goes as soon as the pods are known.
            if self.config.has_machine() {
                self.mirrors.files_read().await;
                self.remove_leftovers().await;
            }
            self.pleg.follow().await;
        };
        tokio::select! {
            // In this order: where informers have ended, pods that they never read would be taken for gone.
            biased;
            () = shutdown.cancelled() => {}
            () = feed => tracing::error!("the informers have ended before the kubelet, which hears of no pod now"),
            () = follow => {}
        }
    }

    /// Hands a change of the API server's pods to whom it concerns.
    fn handle_change(&self, change: &Change<Pod>, start: &mut HashMap<String, RuntimePod>) {
        if !self.mirrors.changed(change) {
            self.pods.changed(change, start);
        }
    }

    /// Waits for the API server's pods. Where it does not answer, the pods of the last run go on, or
    /// start again; they are returned.
    async fn wait_for_pods(
        &self,
        pods: &Informer<Pod>,
        start: &mut HashMap<String, RuntimePod>,
    ) -> Vec<Arc<Pod>> {
        let patience = if self.config.settings.autonomous { AUTONOMOUS_PATIENCE } else { API_PATIENCE };
        if tokio::time::timeout(patience, pods.synced()).await.is_ok() {
            // Hundreds of pods that start again would keep the node from saying that it is back.
            let mut reported = self.node.reported_ready.subscribe();
            let _ = tokio::time::timeout(NODE_PATIENCE, reported.wait_for(|ready| *ready)).await;
            return Vec::new();
        }
        let config = Arc::clone(&self.config);
        let last = tokio::task::spawn_blocking(move || checkpoint::pods(&config)).await.unwrap_or_default();
        tracing::warn!(pods = last.len(), "no API server: the pods of the last run go on");
        self.node.alone.store(true, Ordering::Relaxed);
        for pod in &last {
            self.pods.changed(&Change::Added(Arc::clone(pod)), start);
        }
        pods.synced().await;
        self.node.alone.store(false, Ordering::Relaxed);
        last
    }

    /// Removes directories of pods that no longer exist.
    async fn remove_leftovers(&self) {
        let known: HashSet<String> = self.pods.all().iter().map(|entry| entry.id.uid.clone()).collect();
        let config = Arc::clone(&self.config);
        let work = tokio::task::spawn_blocking(move || {
            for uid in volumes::left_on_disk(&config) {
                if known.contains(&uid) {
                    continue;
                }
                if let Err(error) = volumes::tear_down(&config, &uid) {
                    tracing::warn!(%uid, %error, "volumes of a pod that is gone cannot be removed");
                }
            }
            if let Err(error) = files::remove_leftovers(&config.log_dir, &known) {
                tracing::warn!(%error, "logs of pods that are gone cannot be removed");
            }
        });
        // Only a panic or the end of the process keeps it from finishing.
        let _ = work.await;
    }
}
