//! What a kubelet reports about its pods to the proxy and the gateway of its node.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, PodStatus};

/// A node's unfinished pods by UID, except for static pods.
pub type LocalPods = BTreeMap<String, LocalPod>;

/// A pod as its kubelet observes it.
#[derive(Debug, Clone)]
pub struct LocalPod {
    /// Its stored status may be out of date, and is not used.
    pub(super) object: Arc<Pod>,
    pub(super) address: Option<IpAddr>,
    pub(super) is_ready: bool,
}

impl LocalPod {
    /// A pod with the status that the kubelet has computed; `None` if it has finished. Without a ready sandbox it
    /// has no address, because another pod may use its last one.
    #[must_use]
    pub fn new(object: &Arc<Pod>, status: &PodStatus, has_sandbox: bool) -> Option<Self> {
        (!matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"))).then(|| Self {
            object: Arc::clone(object),
            address: status.pod_ip.as_deref().filter(|_| has_sandbox).and_then(|ip| ip.parse().ok()),
            is_ready: status
                .conditions
                .iter()
                .flatten()
                .any(|condition| condition.type_ == "Ready" && condition.status == "True"),
        })
    }

    /// Whether two observations of one pod result in the same routes. Ports and hostnames are immutable.
    #[must_use]
    pub fn has_same_routes(&self, other: &Self) -> bool {
        let ours = &self.object.metadata;
        let theirs = &other.object.metadata;
        (self.address, self.is_ready) == (other.address, other.is_ready)
            && ours.labels == theirs.labels
            && ours.deletion_timestamp == theirs.deletion_timestamp
    }
}
