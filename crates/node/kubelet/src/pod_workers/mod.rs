//! Pod workers. Each takes one pod's updates, refreshes its runtime state, plans, executes the plan and
//! writes the status, until the pod is in sync.
//!
//! A worker's task then exits; its state is kept for the pod's next task.

mod deferral;
mod execute;
mod image;
mod image_rules;
mod mount;
mod pinned_sources;
mod prefetch;
mod refresh;
mod sandbox;
mod simulation;
mod start;
mod status;
mod stop;
mod timing;
mod triggers;
mod update;
mod worker;

use std::collections::HashMap;
use std::sync::Arc;

use coracle_client::Informer;
use k8s_openapi::api::core::v1::Service;
use kube::Client;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::config::Config;
use crate::cri::Runtime;
use crate::events::EventRecorder;
use crate::node_state::NodeState;
use crate::objects::ObjectFetcher;
use crate::pod_certificates::PodCertificates;
use crate::pods::{PodEntry, PodManager};
use crate::probes::Prober;
use crate::static_pods::MirrorPods;
use status::StatusWrites;
use worker::Worker;

/// Dependencies shared by all pod workers, and each pod's worker state.
pub(crate) struct PodWorkers {
    pub(crate) config: Arc<Config>,
    pub(crate) client: Client,
    pub(crate) runtime: Runtime,
    pub(crate) events: EventRecorder,
    pub(crate) node: Arc<NodeState>,
    pub(crate) pods: Arc<PodManager>,
    pub(crate) prober: Arc<Prober>,
    pub(crate) mirrors: Arc<MirrorPods>,
    pub(crate) objects: ObjectFetcher,
    pub(crate) certificates: PodCertificates,
    pub(crate) services: Informer<Service>,
    pub(crate) shortages: deferral::Shortages,
    pub(crate) status_writes: StatusWrites,
    /// Worker state by pod UID.
    pub(crate) workers: Mutex<HashMap<String, Arc<tokio::sync::Mutex<Worker>>>>,
}

impl PodWorkers {
    /// Spawns a worker task for each queued pod. Dropping this future aborts them.
    pub(crate) async fn run(self: Arc<Self>, mut queue: mpsc::UnboundedReceiver<Arc<PodEntry>>) {
        let mut running = JoinSet::new();
        loop {
            tokio::select! {
                entry = queue.recv() => match entry {
                    Some(entry) => _ = running.spawn(worker::run(Arc::clone(&self), entry)),
                    None => return,
                },
                Some(_) = running.join_next() => {}
            }
        }
    }

    /// The pod's worker state, created on first use.
    fn worker(&self, entry: &PodEntry) -> Arc<tokio::sync::Mutex<Worker>> {
        let mut workers = self.workers.lock();
        let new = || Arc::new(tokio::sync::Mutex::new(Worker::new(entry, &self.config)));
        Arc::clone(workers.entry(entry.id.uid.clone()).or_insert_with(new))
    }

    /// Stops tracking a deleted pod.
    fn forget(&self, uid: &str) {
        self.objects.forget(uid);
        self.certificates.forget(uid);
        // Remove the worker before the entry in `self.pods`, so that a re-added pod starts with fresh state.
        self.workers.lock().remove(uid);
        self.pods.forget(uid);
    }
}

/// Waits for [`Settings::pod_delay`](crate::Settings::pod_delay).
async fn delay(config: &Config) {
    if !config.settings.pod_delay.is_zero() {
        tokio::time::sleep(config.settings.pod_delay).await;
    }
}
