//! Metrics of containers and init containers, which differ only in their names and one label.

use std::collections::HashMap;

use coracle_metrics::metrics;
use serde_json::Value;

use crate::Describe;
use crate::fields::{Record as _, count, flag, items, resources, text};
use crate::pods::pod_key;

metrics! {
    /// Metrics of regular containers.
    pub(crate) struct ContainerMetrics {
        /// Always 1. The labels give the container's image and ID.
        info: Gauge(
            "kube_pod_container_info",
            ["namespace", "pod", "uid", "container", "image_spec", "image", "image_id", "container_id"],
        ),
        /// Amount of a resource that the container requests.
        requests: Gauge(
            "kube_pod_container_resource_requests",
            ["namespace", "pod", "uid", "container", "node", "resource", "unit"],
        ),
        /// Amount of a resource that the container is limited to.
        limits: Gauge(
            "kube_pod_container_resource_limits",
            ["namespace", "pod", "uid", "container", "node", "resource", "unit"],
        ),
        /// Whether the container is ready.
        ready: Gauge("kube_pod_container_status_ready", ["namespace", "pod", "uid", "container"]),
        /// Number of times that the container has restarted.
        restarts: Counter(
            "kube_pod_container_status_restarts_total",
            ["namespace", "pod", "uid", "container"],
        ),
        /// Whether the container is running.
        running: Gauge("kube_pod_container_status_running", ["namespace", "pod", "uid", "container"]),
        /// Whether the container is waiting to start.
        waiting: Gauge("kube_pod_container_status_waiting", ["namespace", "pod", "uid", "container"]),
        /// 1 for the reason why the container is waiting.
        waiting_reason: Gauge(
            "kube_pod_container_status_waiting_reason",
            ["namespace", "pod", "uid", "container", "reason"],
        ),
        /// Whether the container has terminated.
        terminated: Gauge("kube_pod_container_status_terminated", ["namespace", "pod", "uid", "container"]),
        /// 1 for the reason why the container has terminated.
        terminated_reason: Gauge(
            "kube_pod_container_status_terminated_reason",
            ["namespace", "pod", "uid", "container", "reason"],
        ),
        /// 1 for the reason why the container's previous run ended.
        last_terminated_reason: Gauge(
            "kube_pod_container_status_last_terminated_reason",
            ["namespace", "pod", "uid", "container", "reason"],
        ),
        /// Exit code of the container's previous run.
        last_exit_code: Gauge(
            "kube_pod_container_status_last_terminated_exitcode",
            ["namespace", "pod", "uid", "container"],
        ),
    }
}

metrics! {
    /// Metrics of init containers, including sidecars.
    pub(crate) struct InitContainerMetrics {
        /// Always 1. The labels give the init container's image and ID.
        info: Gauge(
            "kube_pod_init_container_info",
            [
                "namespace", "pod", "uid", "container", "image_spec", "image", "image_id",
                "container_id", "restart_policy",
            ],
        ),
        /// Amount of a resource that the init container requests.
        requests: Gauge(
            "kube_pod_init_container_resource_requests",
            ["namespace", "pod", "uid", "container", "node", "resource", "unit"],
        ),
        /// Amount of a resource that the init container is limited to.
        limits: Gauge(
            "kube_pod_init_container_resource_limits",
            ["namespace", "pod", "uid", "container", "node", "resource", "unit"],
        ),
        /// Whether the init container is ready.
        ready: Gauge("kube_pod_init_container_status_ready", ["namespace", "pod", "uid", "container"]),
        /// Number of times that the init container has restarted.
        restarts: Counter(
            "kube_pod_init_container_status_restarts_total",
            ["namespace", "pod", "uid", "container"],
        ),
        /// Whether the init container is running.
        running: Gauge("kube_pod_init_container_status_running", ["namespace", "pod", "uid", "container"]),
        /// Whether the init container is waiting to start.
        waiting: Gauge("kube_pod_init_container_status_waiting", ["namespace", "pod", "uid", "container"]),
        /// 1 for the reason why the init container is waiting.
        waiting_reason: Gauge(
            "kube_pod_init_container_status_waiting_reason",
            ["namespace", "pod", "uid", "container", "reason"],
        ),
        /// Whether the init container has terminated.
        terminated: Gauge(
            "kube_pod_init_container_status_terminated",
            ["namespace", "pod", "uid", "container"],
        ),
        /// 1 for the reason why the init container has terminated.
        terminated_reason: Gauge(
            "kube_pod_init_container_status_terminated_reason",
            ["namespace", "pod", "uid", "container", "reason"],
        ),
        /// 1 for the reason why the init container's previous run ended.
        last_terminated_reason: Gauge(
            "kube_pod_init_container_status_last_terminated_reason",
            ["namespace", "pod", "uid", "container", "reason"],
        ),
        /// Exit code of the init container's previous run.
        last_exit_code: Gauge(
            "kube_pod_init_container_status_last_terminated_exitcode",
            ["namespace", "pod", "uid", "container"],
        ),
    }
}

/// Implements [`Describe`] for a set with the fields of [`ContainerMetrics`], given the pod's fields that list the
/// containers and their statuses. Further arguments are container fields that become labels of `info`.
macro_rules! describe_containers {
    ($set:ty, $specs:literal, $statuses:literal $(, $info_field:literal)*) => {
        impl Describe for $set {
            fn describe(&self, pod: &Value) {
                let [namespace, name, uid] = pod_key(pod);
                let node = text(&pod["spec"]["nodeName"]);
                let specs = items(&pod["spec"][$specs]).iter().map(|spec| (text(&spec["name"]), spec));
                let specs: HashMap<_, _> = specs.collect();
                for spec in items(&pod["spec"][$specs]) {
                    let container = text(&spec["name"]);
                    for (family, field) in [(&self.requests, "requests"), (&self.limits, "limits")] {
                        for (resource, unit, amount) in resources(&spec["resources"][field]) {
                            family.set([namespace, name, uid, container, node, &resource, unit], amount);
                        }
                    }
                }
                for status in items(&pod["status"][$statuses]) {
                    let container = text(&status["name"]);
                    let key = [namespace, name, uid, container];
                    if let Some(spec) = specs.get(container) {
                        let [image, image_id, id] = ["image", "imageID", "containerID"].map(|field| text(&status[field]));
                        let requested = text(&spec["image"]);
                        let info = [
                            namespace, name, uid, container, requested, image, image_id, id
                            $(, text(&spec[$info_field]))*
                        ];
                        self.info.set(info, 1);
                    }
                    let state = &status["state"];
                    let last_run = &status["lastState"]["terminated"];
                    self.ready.set(key, flag(&status["ready"]));
                    self.restarts.with(key).add(count(&status["restartCount"]));
                    self.running.set(key, state["running"].is_object());
                    self.waiting.set(key, state["waiting"].is_object());
                    self.terminated.set(key, state["terminated"].is_object());
                    self.last_exit_code.set_some(key, last_run["exitCode"].as_i64());
                    let reasons = [
                        (&self.waiting_reason, &state["waiting"]),
                        (&self.terminated_reason, &state["terminated"]),
                        (&self.last_terminated_reason, last_run),
                    ];
                    for (family, state) in reasons.into_iter().filter(|(_, state)| state.is_object()) {
                        family.set([namespace, name, uid, container, text(&state["reason"])], 1);
                    }
                }
            }
        }
    };
}

describe_containers!(ContainerMetrics, "containers", "containerStatuses");
describe_containers!(InitContainerMetrics, "initContainers", "initContainerStatuses", "restartPolicy");
