//! The sync loop: dispatches pod and container changes to the pod workers. It starts with the newest pods
//! available, from the API server or from checkpoints, and then applies updates from the API server and the PLEG.
//!
//! It also removes the directories of pods that were deleted while no kubelet ran.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use coracle_client::informer::Subscription;
use coracle_client::{Delta, Informer};
use coracle_device_rollout as rollout;
use coracle_objects::object;
use k8s_openapi::api::core::v1::Pod;
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::logs::files;
use crate::node_state::NodeState;
use crate::pleg::Pleg;
use crate::pods::{PodManager, RuntimePod};
use crate::restore_hold::RestoreHold;
use crate::static_pods::MirrorPods;
use crate::{checkpoint, volumes};

/// How long a starting kubelet waits for the API server before falling back to its checkpoints.
const API_SYNC_TIMEOUT: Duration = Duration::from_secs(10);
/// The sync timeout on an autonomous node, whose pods are not replaced while it is offline.
const AUTONOMOUS_SYNC_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time that existing pods are held back until the node has reported Ready.
const NODE_READY_TIMEOUT: Duration = Duration::from_secs(1);

/// The pod manager, once it has the pods that existed at startup.
pub(crate) type LoadedPods = OnceLock<Weak<PodManager>>;

/// The pods that were last dispatched, by UID.
type Known = HashMap<String, Arc<Pod>>;

/// Feeds the pod workers.
pub(crate) struct SyncLoop {
    pub(crate) config: Arc<Config>,
    pub(crate) node: Arc<NodeState>,
    pub(crate) pods: Arc<PodManager>,
    pub(crate) mirrors: Arc<MirrorPods>,
    pub(crate) pleg: Pleg,
    /// Set on an autonomous node.
    pub(crate) hold: Option<Box<RestoreHold>>,
}

impl SyncLoop {
    /// Dispatches changes to the pod workers until shutdown.
    pub(crate) async fn run(self, pods: Informer<Pod>, loaded: &LoadedPods, shutdown: CancellationToken) {
        let work = async {
            let mut initial_list = Box::pin(self.pleg.first_list()).await;
            let mut known = Box::pin(self.initial_pods(&pods)).await;
            // A replacement that does not find its predecessor would assume that it cannot roll back.
            known.sort_by_key(|pod| rollout::is_unconfirmed(pod));
            for pod in &known {
                self.handle_change(&Delta::Added(Arc::clone(pod)), &mut initial_list);
            }
            loaded.get_or_init(|| Arc::downgrade(&self.pods));
            tokio::select! {
                biased;
                () = self.follow_server(&pods, known, initial_list) => {}
                () = self.pleg.run() => {}
            }
        };
        tokio::select! {
            // Check shutdown first: pods that stopped informers never listed would count as deleted.
            biased;
            () = shutdown.cancelled() => {}
            () = Box::pin(work) => tracing::error!("informers stopped; the kubelet no longer receives pod updates"),
        }
    }

    /// Reconciles the `known` pods with the API server, and then applies its changes until the informer stops.
    async fn follow_server(
        &self,
        pods: &Informer<Pod>,
        known: Vec<Arc<Pod>>,
        mut initial_list: HashMap<String, RuntimePod>,
    ) {
        pods.synced().await;
        let mut known: Known =
            known.into_iter().map(|pod| (object::uid(&pod.metadata).to_owned(), pod)).collect();
        let (mut changes, mut list) = Box::pin(self.reconcile(pods, &mut known, &mut initial_list)).await;
        let feed = async {
            while let Some(change) = changes.next().await {
                // A list delivers its deletions last, so the hold must see all of it before any pod starts.
                if self.hold.is_some() && pods.lists().borrow().started != list {
                    (changes, list) = Box::pin(self.reconcile(pods, &mut known, &mut initial_list)).await;
                    continue;
                }
                self.track(&mut known, &change);
                self.handle_change(&change, &mut initial_list);
            }
        };
        let clean_up = async {
            if self.config.is_real_node() {
                self.mirrors.wait_for_static_pods().await;
                self.remove_orphaned_dirs().await;
            }
            self.pleg.enable_orphan_removal();
        };
        tokio::join!(feed, clean_up);
    }

    /// Replaces the `known` pods with the informer's. Returns its further changes, and the number of its current list.
    async fn reconcile(
        &self,
        pods: &Informer<Pod>,
        known: &mut Known,
        initial_list: &mut HashMap<String, RuntimePod>,
    ) -> (Subscription<Pod>, u64) {
        if let Some(hold) = &self.hold {
            hold.wait(&known.values().cloned().collect::<Vec<_>>(), pods).await;
        }
        self.node.standalone.store(false, Ordering::Relaxed);

        let list = pods.lists().borrow().started;
        let mut changes = pods.subscribe();
        let mut vanished = std::mem::take(known);
        let mut listed = Vec::new();
        while let Some(change) = changes.try_next() {
            listed.push(match (vanished.remove(object::uid(&change.object().metadata)), change) {
                (Some(old), Delta::Added(new)) => Delta::Updated { old, new },
                (_, change) => change,
            });
        }
        // Deletions come first, so that their resources and host ports are free when new pods are admitted.
        for change in vanished.into_values().map(Delta::Deleted).chain(listed) {
            self.track(known, &change);
            self.handle_change(&change, initial_list);
        }
        (changes, list)
    }

    /// Only a node with a hold reconciles again, so others need not know their pods here.
    fn track(&self, known: &mut Known, change: &Delta<Pod>) {
        match change {
            _ if self.hold.is_none() => {}
            Delta::Added(pod) | Delta::Updated { new: pod, .. } => {
                drop(known.insert(object::uid(&pod.metadata).to_owned(), Arc::clone(pod)))
            }
            Delta::Deleted(pod) => drop(known.remove(object::uid(&pod.metadata))),
        }
    }

    /// Dispatches a change to the mirror pods or the pod manager.
    fn handle_change(&self, change: &Delta<Pod>, initial_list: &mut HashMap<String, RuntimePod>) {
        if !self.mirrors.handle_change(change) {
            // Offline, Services and NetworkPolicies select pods by their checkpointed labels.
            if let Delta::Updated { old, new } = change
                && self.config.outlives_servers
                && old.metadata.labels != new.metadata.labels
            {
                checkpoint::update_pod(&self.config, new);
            }
            self.pods.handle_change(change, initial_list);
        }
    }

    /// The pods to start with. A reachable API server takes precedence over the checkpoints, so that pods that were
    /// deleted meanwhile do not restart.
    async fn initial_pods(&self, pods: &Informer<Pod>) -> Vec<Arc<Pod>> {
        let timeout =
            if self.config.settings.autonomous { AUTONOMOUS_SYNC_TIMEOUT } else { API_SYNC_TIMEOUT };
        if tokio::time::timeout(timeout, pods.synced()).await.is_ok() {
            // Hundreds of restarting pods would delay the node's Ready report.
            let mut reported = self.node.reported_ready.subscribe();
            let _ = tokio::time::timeout(NODE_READY_TIMEOUT, reported.wait_for(|ready| *ready)).await;
            let listed = pods.list();
            let Some(hold) = &self.hold else { return listed };

            let last = self.checkpointed_pods().await;
            if tokio::time::timeout(timeout, hold.may_apply(&last, &listed)).await == Ok(false) {
                return listed;
            }
            self.node.standalone.store(true, Ordering::Relaxed);
            return last;
        }
        let last = self.checkpointed_pods().await;
        tracing::warn!(pods = last.len(), "API server is unavailable; resuming pods from checkpoint");
        self.node.standalone.store(true, Ordering::Relaxed);
        last
    }

    async fn checkpointed_pods(&self) -> Vec<Arc<Pod>> {
        let config = Arc::clone(&self.config);
        tokio::task::spawn_blocking(move || checkpoint::load_pods(&config)).await.unwrap_or_default()
    }

    /// Removes directories of pods that no longer exist.
    async fn remove_orphaned_dirs(&self) {
        let known: HashSet<String> = self.pods.all().iter().map(|entry| entry.id.uid.clone()).collect();
        let config = Arc::clone(&self.config);
        let task = tokio::task::spawn_blocking(move || {
            for uid in volumes::pod_uids_on_disk(&config) {
                if known.contains(&uid) {
                    continue;
                }
                if let Err(error) = volumes::tear_down(&config, &uid) {
                    tracing::warn!(%uid, %error, "failed to remove orphaned pod volumes");
                }
            }
            if let Err(error) = files::remove_orphaned(&config.log_dir, &known) {
                tracing::warn!(%error, "failed to remove orphaned pod logs");
            }
        });
        // Fails only on a panic or at shutdown.
        let _ = task.await;
    }
}
