//! Pod GC: force-deletes pods whose node is deleted or out of service, since no kubelet can terminate them.

use std::sync::Arc;

use coracle_objects::action::{Patch, Plan, TargetObject, Write, WrittenPart};
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use serde_json::json;

/// How long a node may be missing, in seconds: it may come back under its name.
const QUARANTINE_S: i64 = 40;
/// The taint by which an administrator asserts that nothing runs on a node any more.
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// What is known of a node.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// The node; `None` where there is none of that name.
    pub node: Option<Arc<Node>>,
    /// Since when it has been missing, by this process' clock.
    pub missing_since: Timestamp,
    /// The pods bound to it.
    pub pods: Vec<Arc<Pod>>,
}

/// Whether a node has the out-of-service taint and is not ready.
#[must_use]
pub fn is_out_of_service(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    taints.any(|taint| taint.key == OUT_OF_SERVICE)
        && !conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// Plans the deletion of one node's stranded pods.
#[must_use]
pub fn plan(snapshot: &Snapshot, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    match &snapshot.node {
        Some(node) if is_out_of_service(node) => {
            for pod in snapshot.pods.iter().filter(|pod| object::is_deleting(&pod.metadata)) {
                force_delete(pod, None, now, &mut plan);
            }
        }
        Some(_) => {}
        None if snapshot.pods.is_empty() => {}
        None => {
            let due = object::after(snapshot.missing_since, QUARANTINE_S);
            if due > now {
                plan.requeue(due);
                return plan;
            }
            for pod in &snapshot.pods {
                force_delete(pod, Some("PodGC: node no longer exists"), now, &mut plan);
            }
        }
    }
    plan
}

/// Deletes a pod with no grace period. An unfinished one is first marked `Failed` for its owner.
fn force_delete(pod: &Pod, disruption: Option<&str>, now: Timestamp, plan: &mut Plan) {
    if !object::is_finished(pod) {
        let condition = disruption.map(|message| object::disruption_target("DeletionByPodGC", message, now));
        let conditions: Vec<_> = condition.into_iter().collect();
        let patch = json!({
            "metadata": { "uid": pod.metadata.uid },
            "status": { "phase": "Failed", "conditions": conditions },
        });
        let target = TargetObject::of(pod);
        let patch = Patch::Strategic(patch);
        plan.write(Write::Patch { target, part: WrittenPart::Status, patch });
    }
    plan.write(Write::Delete {
        target: TargetObject::of(pod),
        uid: pod.metadata.uid.clone(),
        resource_version: None,
        propagation: None,
        grace_s: Some(0),
        outcome_events: None,
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{MakePod, at};

    fn node(taint: &str, ready: &str) -> Option<Arc<Node>> {
        let node = json!({
            "metadata": {"name": "n"},
            "spec": {"taints": [{"key": taint, "effect": "NoExecute"}]},
            "status": {"conditions": [{"type": "Ready", "status": ready}]},
        });
        Some(Arc::new(serde_json::from_value(node).unwrap()))
    }

    fn verbs(node: Option<Arc<Node>>, pods: Vec<Arc<Pod>>, now: i64) -> (Vec<&'static str>, bool) {
        let plan = plan(&Snapshot { node, missing_since: at(0), pods }, at(now));
        (plan.writes().map(Write::verb).collect(), plan.requeue_at.is_some())
    }

    #[test]
    fn deletes_pods_of_deleted_node() {
        let running = MakePod::new("a").node("n").phase("Running").build();
        let done = MakePod::new("b").node("n").phase("Succeeded").build();
        let pods = vec![running, done];
        assert_eq!(verbs(None, pods.clone(), 39), (vec![], true), "the node may recover");
        assert_eq!(verbs(None, pods.clone(), 40), (vec!["patch", "delete", "delete"], false));
        assert_eq!(verbs(node("k", "Unknown"), pods, 99), (vec![], false));
    }

    #[test]
    fn force_deletes_terminating_pods_on_out_of_service_node() {
        let ending = MakePod::new("a").node("n").phase("Running").deleting().build();
        let pods = vec![ending, MakePod::new("b").node("n").phase("Running").build()];
        assert_eq!(verbs(node(OUT_OF_SERVICE, "Unknown"), pods.clone(), 9), (vec!["patch", "delete"], false));
        assert_eq!(verbs(node(OUT_OF_SERVICE, "True"), pods, 9), (vec![], false));
    }
}
