//! The gauges of `/metrics`: the node's pods, containers, and volumes, counted on scrape.

use std::sync::Arc;

use coracle_metrics::{Exposition, MetricSet as _, Source, metrics};
use coracle_objects::object::is_finished;
use futures::future::BoxFuture;

use super::claims::ClaimStats;
use crate::config::Config;
use crate::plan::ContainerPhase;
use crate::plan::static_pod::is_static;
use crate::pods::{ObservedPod, PodManager};
use crate::volumes;

metrics! {
    pub(crate) struct StateMetrics {
        /// Always 1. The label joins a scrape target with its Node.
        node_name: Gauge("kubelet_node_name", ["node"]),
        /// Number of the node's pods that have not terminated. `static` is `true` for static pods.
        active_pods: Gauge("kubelet_active_pods", ["static"]),
        /// Number of pods with a running sandbox.
        running_pods: Gauge("kubelet_running_pods", []),
        /// Number of containers in each state.
        containers: Gauge("kubelet_running_containers", ["container_state"]),
        /// Number of volumes that pods need (`desired_state_of_world`) and that are set up (`actual_state_of_world`).
        pod_volumes: Gauge("volume_manager_total_volumes", ["plugin_name", "state"]),
    }
}

/// Provides the metrics of a kubelet's current state.
pub(crate) struct StateSource {
    config: Arc<Config>,
    pods: Arc<PodManager>,
    claims: ClaimStats,
}

impl StateSource {
    pub(crate) fn new(config: Arc<Config>, pods: Arc<PodManager>) -> Self {
        Self { config, pods, claims: ClaimStats::default() }
    }
}

impl Source for StateSource {
    fn collect<'a>(&'a self, exposition: &'a mut Exposition) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let pods: Vec<_> = self.pods.all().iter().map(|entry| entry.observed()).collect();
            exposition.add(&StateMetrics::of(&self.config.node_name, &pods));
            let claims = self.claims.metrics(&self.config, &pods).await;
            exposition.add(&claims);
        })
    }
}

impl StateMetrics {
    fn of(node_name: &str, pods: &[Arc<ObservedPod>]) -> Self {
        let metrics = Self::for_scrape();
        metrics.node_name.with([node_name]).set(1);
        let running = pods.iter().filter(|pod| pod.sandboxes.iter().any(|sandbox| sandbox.ready));
        metrics.running_pods.with([]).set(running.count());
        let [regular_pods, static_pods] = ["", "true"].map(|value| metrics.active_pods.with([value]));
        let [created, running, exited, unknown] =
            ["created", "running", "exited", "unknown"].map(|state| metrics.containers.with([state]));
        for observed in pods {
            let is_active = !is_finished(&observed.pod);
            let active = if is_static(&observed.pod) { &static_pods } else { &regular_pods };
            active.add(is_active);
            for container in &observed.containers {
                let gauge = match container.state {
                    ContainerPhase::Created => &created,
                    ContainerPhase::Running => &running,
                    ContainerPhase::Exited => &exited,
                    ContainerPhase::Unknown => &unknown,
                };
                gauge.add(1);
            }
            for volume in observed.pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()) {
                let plugin = volumes::plugin_name(volume);
                metrics.pod_volumes.with([plugin, "desired_state_of_world"]).add(is_active);
                metrics.pod_volumes.with([plugin, "actual_state_of_world"]).add(observed.has_volumes);
            }
        }
        metrics
    }
}
