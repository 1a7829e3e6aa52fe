//! Metrics of Nodes.

use coracle_api::meta;
use coracle_metrics::metrics;
use serde_json::Value;

use crate::Describe;
use crate::fields::{Record as _, conditions, created, entries, flag, items, resources, statuses, text};

/// The prefix of the labels that name a node's roles.
const ROLE_PREFIX: &str = "node-role.kubernetes.io/";

metrics! {
    /// Metrics of Nodes.
    pub(crate) struct NodeMetrics {
        /// Always 1. The labels give the node's software and addresses.
        info: Gauge(
            "kube_node_info",
            [
                "node", "kernel_version", "os_image", "container_runtime_version", "kubelet_version",
                "provider_id", "pod_cidr", "system_uuid", "internal_ip",
            ],
        ),
        /// Creation time in Unix seconds.
        created: Gauge("kube_node_created", ["node"]),
        /// Always 1, for each role of the node.
        role: Gauge("kube_node_role", ["node", "role"]),
        /// Whether the node is cordoned.
        unschedulable: Gauge("kube_node_spec_unschedulable", ["node"]),
        /// Always 1, for each taint of the node.
        taint: Gauge("kube_node_spec_taint", ["node", "key", "value", "effect"]),
        /// Total amount of a resource.
        capacity: Gauge("kube_node_status_capacity", ["node", "resource", "unit"]),
        /// Amount of a resource that pods can use.
        allocatable: Gauge("kube_node_status_allocatable", ["node", "resource", "unit"]),
        /// 1 for the current status of a condition, and 0 for the others.
        condition: Gauge("kube_node_status_condition", ["node", "condition", "status"]),
    }
}

impl Describe for NodeMetrics {
    fn describe(&self, node: &Value) {
        let name = meta::name(node);
        let spec = &node["spec"];
        let status = &node["status"];
        self.info.set(info_labels(node), 1);
        self.created.set_some([name], created(node));
        for role in entries(&node["metadata"]["labels"]).filter_map(|(key, _)| key.strip_prefix(ROLE_PREFIX))
        {
            self.role.set([name, role], 1);
        }
        self.unschedulable.set([name], flag(&spec["unschedulable"]));
        for taint in items(&spec["taints"]) {
            self.taint.set([name, text(&taint["key"]), text(&taint["value"]), text(&taint["effect"])], 1);
        }
        for (family, field) in [(&self.capacity, "capacity"), (&self.allocatable, "allocatable")] {
            for (resource, unit, amount) in resources(&status[field]) {
                family.set([name, &resource, unit], amount);
            }
        }
        for condition in conditions(node) {
            for (status, is_current) in statuses(condition) {
                self.condition.set([name, text(&condition["type"]), status], is_current);
            }
        }
    }
}

fn info_labels(node: &Value) -> [&str; 9] {
    let spec = &node["spec"];
    let system = &node["status"]["nodeInfo"];
    let internal =
        items(&node["status"]["addresses"]).iter().rfind(|address| address["type"] == "InternalIP");
    [
        meta::name(node),
        text(&system["kernelVersion"]),
        text(&system["osImage"]),
        text(&system["containerRuntimeVersion"]),
        text(&system["kubeletVersion"]),
        text(&spec["providerID"]),
        text(&spec["podCIDR"]),
        text(&system["systemUUID"]),
        internal.map_or("", |address| text(&address["address"])),
    ]
}
