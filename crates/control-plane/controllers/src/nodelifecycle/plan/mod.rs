//! Node lifecycle: detects missing heartbeats, taints nodes and evicts their pods.
//!
//! A kubelet renews its Lease; one that has not for [`GRACE_S`] seconds (by this process' own
//! clock) has its node's conditions set to `Unknown` and its pods to not ready. Conditions become
//! taints: the scheduler honors `NoSchedule`, and pods that do not tolerate a `NoExecute` taint
//! are deleted, at once or after their tolerationSeconds. How soon a node that is not ready gets the latter
//! depends on how the others are: see [`zones`]. An [autonomous](coracle_objects::autonomy) node never gets it.

mod eviction;
#[cfg(test)]
mod tests;
pub mod zones;

use std::sync::Arc;

use coracle_objects::action::{Patch, Plan, Severity, TargetObject, Write, WrittenPart};
use coracle_objects::reason::Reason;
use coracle_objects::{autonomy, object};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, NodeCondition, Pod, PodCondition, Taint};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::json;

pub use self::zones::{EvictionPermit, Zones};

/// How long a node may miss heartbeats, in seconds (kube-controller-manager's `--node-monitor-grace-period`).
pub const GRACE_S: i64 = 50;
/// The same for a node that has never posted its status (`--node-startup-grace-period`).
pub const STARTUP_GRACE_S: i64 = 60;

const NOT_READY: &str = "node.kubernetes.io/not-ready";
const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";
const NO_SCHEDULE: &str = "NoSchedule";
const NO_EXECUTE: &str = "NoExecute";

/// Conditions that become `NoSchedule` taints while they are true.
const PRESSURES: [(&str, &str); 4] = [
    ("MemoryPressure", "node.kubernetes.io/memory-pressure"),
    ("DiskPressure", "node.kubernetes.io/disk-pressure"),
    ("PIDPressure", "node.kubernetes.io/pid-pressure"),
    ("NetworkUnavailable", "node.kubernetes.io/network-unavailable"),
];

/// What is known of a node.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// The node.
    pub node: Arc<Node>,
    /// Whether this controller sees it for the first time.
    pub is_new: bool,
    /// Whether it was deleted.
    pub is_deleted: bool,
    /// When its Lease, or its own status, was last seen to change, by this process' clock.
    pub heartbeat_at: Timestamp,
    /// When its current `NoExecute` taints were first seen; used for those without `timeAdded`.
    pub tainted_at: Timestamp,
    /// Whether its pods may be evicted if it is not ready.
    pub permit: EvictionPermit,
    /// The pods bound to it.
    pub pods: Vec<Arc<Pod>>,
}

/// Plans one reconcile of a node.
#[must_use]
pub fn plan(snapshot: &Snapshot, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let node = &*snapshot.node;
    let name = object::name(&node.metadata);
    if snapshot.is_deleted {
        let message = format!("Node {name} event: Removing Node {name} from Controller");
        plan.event(object::reference(node), Severity::Normal, "RemovingNode", message);
        return plan;
    }
    if object::is_deleting(&node.metadata) {
        return plan;
    }
    if snapshot.is_new {
        let message = format!("Node {name} event: Registered Node {name} in Controller");
        plan.event(object::reference(node), Severity::Normal, "RegisteredNode", message);
    }
    let grace_s = if condition(node, "Ready").is_some() { GRACE_S } else { STARTUP_GRACE_S };
    let deadline = object::after(snapshot.heartbeat_at, grace_s);
    if deadline <= now {
        if let Some(changed) = with_unknown_conditions(node, now) {
            plan.add_reason(Reason::NodeUnresponsive {
                node: name.to_string(),
                since: snapshot.heartbeat_at,
            });
            plan.write(Write::update_status(&changed));
            let message = format!("Node {name} status is now: NodeNotReady");
            plan.event(object::reference(node), Severity::Normal, "NodeNotReady", message);
            // The next plan updates the taints, on the resourceVersion that this write produces.
            return plan;
        }
    } else {
        plan.requeue(deadline);
    }
    let ready = condition(node, "Ready").map_or("", |ready| ready.status.as_str());
    if autonomy::is_node_away(node) {
        let unmarked =
            snapshot.pods.iter().filter(|pod| !object::is_finished(pod) && !autonomy::is_pod_away(pod));
        unmarked.for_each(|pod| plan.write(not_ready(pod, autonomy::AWAY, now)));
    } else if ready != "True" {
        for pod in snapshot.pods.iter().filter(|pod| object::is_ready(pod) || autonomy::is_pod_away(pod)) {
            plan.write(not_ready(pod, "NodeNotReady", now));
        }
    }
    if let EvictionPermit::Withheld { until, event } = &snapshot.permit {
        if let Some((reason, message)) = event {
            plan.event(object::reference(node), Severity::Warning, reason, message.clone());
        }
        until.iter().for_each(|until| plan.requeue(*until));
    }
    let evicts = snapshot.permit == EvictionPermit::Granted && !autonomy::is_autonomous(node);
    if let Some(patch) = taint_patch(node, ready, evicts, now) {
        let taints = patch["spec"]["taints"].as_array();
        if !taints.is_some_and(|taints| taints.iter().any(|taint| taint["effect"] == NO_EXECUTE)) {
            eviction::record_cancellations(snapshot, &mut plan);
        }
        plan.write(Write::merge(node, patch));
    } else {
        eviction::evict(snapshot, now, &mut plan);
    }
    plan
}

fn condition<'a>(node: &'a Node, kind: &str) -> Option<&'a NodeCondition> {
    node.status.as_ref()?.conditions.iter().flatten().find(|existing| existing.type_ == kind)
}

/// Returns the node with the kubelet's conditions set to `Unknown`; `None` if they already are.
fn with_unknown_conditions(node: &Node, now: Timestamp) -> Option<Node> {
    let mut node = node.clone();
    let status = node.status.get_or_insert_default();
    let conditions = status.conditions.get_or_insert_default();
    let mut changed = false;
    for kind in ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"] {
        let existing = conditions.iter_mut().find(|existing| existing.type_ == kind);
        let (existing, reason, message) = match existing {
            Some(existing) if existing.status == "Unknown" => continue,
            Some(existing) => (existing, "NodeStatusUnknown", "Kubelet stopped posting node status."),
            None => {
                conditions.push(NodeCondition { type_: kind.to_owned(), ..Default::default() });
                let Some(fresh) = conditions.last_mut() else { continue };
                (fresh, "NodeStatusNeverUpdated", "Kubelet never posted node status.")
            }
        };
        existing.status = "Unknown".to_owned();
        existing.reason = Some(reason.to_owned());
        existing.message = Some(message.to_owned());
        existing.last_transition_time = Some(Time(now));
        changed = true;
    }
    changed.then_some(node)
}

/// The patch that sets a pod's `Ready` condition to `False`.
fn not_ready(pod: &Pod, reason: &str, now: Timestamp) -> Write {
    let condition = PodCondition {
        type_: "Ready".to_owned(),
        status: "False".to_owned(),
        reason: Some(reason.to_owned()),
        last_transition_time: Some(Time(now)),
        ..PodCondition::default()
    };
    let patch = json!({
        "metadata": { "uid": pod.metadata.uid },
        "status": { "conditions": [condition] },
    });
    Write::Patch { target: TargetObject::of(pod), part: WrittenPart::Status, patch: Patch::Strategic(patch) }
}

/// The patch that syncs the node's taints with its conditions, if needed. `NoExecute` taints are only set if
/// `evicts`.
fn taint_patch(node: &Node, ready: &str, evicts: bool, now: Timestamp) -> Option<serde_json::Value> {
    let spec = node.spec.clone().unwrap_or_default();
    let present = spec.taints.unwrap_or_default();
    let mut desired = desired_taints(node, ready, spec.unschedulable == Some(true));
    desired.retain(|(_, effect)| evicts || *effect != NO_EXECUTE);
    let is_ours = |taint: &Taint| {
        let key = taint.key.as_str();
        (matches!(key, NOT_READY | UNREACHABLE) && matches!(taint.effect.as_str(), NO_SCHEDULE | NO_EXECUTE))
            || (taint.effect == NO_SCHEDULE
                && (key == UNSCHEDULABLE || PRESSURES.iter().any(|(_, existing)| *existing == key)))
    };
    let is_desired =
        |taint: &Taint| desired.iter().any(|(key, effect)| taint.key == *key && taint.effect == *effect);
    let mut next: Vec<Taint> =
        present.iter().filter(|taint| !is_ours(taint) || is_desired(taint)).cloned().collect();
    for (key, effect) in &desired {
        if !next.iter().any(|taint| taint.key == *key && taint.effect == *effect) {
            next.push(Taint {
                key: (*key).to_owned(),
                effect: (*effect).to_owned(),
                time_added: Some(Time(now)),
                value: None,
            });
        }
    }
    let taints = if next.is_empty() { json!(null) } else { json!(next) };
    (next != present).then(|| {
        json!({
            "metadata": { "resourceVersion": node.metadata.resource_version },
            "spec": { "taints": taints },
        })
    })
}

fn desired_taints(node: &Node, ready: &str, unschedulable: bool) -> Vec<(&'static str, &'static str)> {
    let mut desired = Vec::new();
    match ready {
        "True" => {}
        "False" => desired.extend([(NOT_READY, NO_SCHEDULE), (NOT_READY, NO_EXECUTE)]),
        "Unknown" => desired.extend([(UNREACHABLE, NO_SCHEDULE), (UNREACHABLE, NO_EXECUTE)]),
        // No status posted yet: schedule nothing there, but evict nothing.
        _ => desired.push((NOT_READY, NO_SCHEDULE)),
    }
    for (kind, key) in PRESSURES {
        if condition(node, kind).is_some_and(|existing| existing.status == "True") {
            desired.push((key, NO_SCHEDULE));
        }
    }
    if unschedulable {
        desired.push((UNSCHEDULABLE, NO_SCHEDULE));
    }
    desired
}
