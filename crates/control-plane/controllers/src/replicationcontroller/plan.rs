//! ReplicationController: the predecessor of ReplicaSet, reconciled by the same logic.
//!
//! It is converted to a ReplicaSet for planning; the writes refer to the ReplicationController.

use std::collections::HashMap;
use std::sync::Arc;

use coracle_objects::action::{Plan, Write};
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ReplicaSet, ReplicaSetCondition, ReplicaSetSpec, ReplicaSetStatus};
use k8s_openapi::api::core::v1::{
    Pod, ReplicationController, ReplicationControllerCondition, ReplicationControllerStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use crate::pod_creation::NamespacePods;
use crate::replicaset::plan;
use crate::replicaset::plan::ManageFailure;

/// What a ReplicationController's decision depends on.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// The ReplicationController.
    pub controller: Arc<ReplicationController>,
    /// The pods in its namespace that it controls or that are orphans; others are ignored.
    pub pods: Vec<Arc<Pod>>,
    /// Counts of all pods in its namespace.
    pub namespace_pods: NamespacePods,
    /// Why the last plan's creations or deletions failed, if they did.
    pub failure: Option<ManageFailure>,
}

/// Plans one reconcile of a ReplicationController.
#[must_use]
pub fn plan(snapshot: &Snapshot, now: Timestamp) -> Plan {
    let controller = &*snapshot.controller;
    let converted = plan::Snapshot {
        replica_set: Arc::new(to_replica_set(controller)),
        pods: snapshot.pods.clone(),
        namespace_pods: snapshot.namespace_pods,
        related_per_node: per_node(snapshot),
        failure: snapshot.failure.clone(),
        ..plan::Snapshot::default()
    };
    plan::plan_for(controller, &converted, now, |status| {
        let status = Some(status_of(status));
        (controller.status != status)
            .then(|| Write::update_status(&ReplicationController { status, ..controller.clone() }))
    })
}

/// How many of its active pods each node runs.
fn per_node(snapshot: &Snapshot) -> HashMap<String, usize> {
    let uid = object::uid(&snapshot.controller.metadata);
    let mut counts = HashMap::new();
    for pod in &snapshot.pods {
        if object::is_controlled_by(&pod.metadata, uid)
            && object::is_active(pod)
            && let Some(node) = pod.spec.as_ref().and_then(|spec| spec.node_name.clone())
        {
            *counts.entry(node).or_insert(0) += 1;
        }
    }
    counts
}

/// Converts to the equivalent ReplicaSet. Of the status, only the conditions are carried over.
fn to_replica_set(controller: &ReplicationController) -> ReplicaSet {
    let spec = controller.spec.clone().map(|spec| ReplicaSetSpec {
        min_ready_seconds: spec.min_ready_seconds,
        replicas: spec.replicas,
        selector: LabelSelector { match_labels: spec.selector, match_expressions: None },
        template: spec.template,
    });
    let conditions = controller.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let conditions = conditions.cloned().map(|condition| ReplicaSetCondition {
        type_: Some(condition.type_),
        status: Some(condition.status),
        reason: condition.reason,
        message: condition.message,
        last_transition_time: condition.last_transition_time,
    });
    let status = ReplicaSetStatus { conditions: Some(conditions.collect()), ..ReplicaSetStatus::default() };
    ReplicaSet { metadata: controller.metadata.clone(), spec: spec.unwrap_or_default(), status: Some(status) }
}

fn status_of(status: ReplicaSetStatus) -> ReplicationControllerStatus {
    let conditions = status.conditions.map(|conditions| {
        let conditions = conditions.into_iter().map(|condition| ReplicationControllerCondition {
            type_: condition.type_.unwrap_or_default(),
            status: condition.status.unwrap_or_default(),
            reason: condition.reason,
            message: condition.message,
            last_transition_time: condition.last_transition_time,
        });
        conditions.collect()
    });
    ReplicationControllerStatus {
        replicas: status.replicas,
        fully_labeled_replicas: status.fully_labeled_replicas,
        ready_replicas: status.ready_replicas,
        available_replicas: status.available_replicas,
        observed_generation: status.observed_generation,
        conditions,
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ReplicationControllerSpec;

    use super::*;
    use crate::testing::{MakePod, at, labels, meta, template};

    fn controller(replicas: i32) -> ReplicationController {
        ReplicationController {
            metadata: meta("web"),
            spec: Some(ReplicationControllerSpec {
                replicas: Some(replicas),
                selector: Some(labels(&[("app", "web")])),
                template: Some(template(&[("app", "web")], "v1")),
                min_ready_seconds: None,
            }),
            status: None,
        }
    }

    fn snapshot(controller: ReplicationController, pods: Vec<Arc<Pod>>) -> Snapshot {
        Snapshot { controller: Arc::new(controller), pods, ..Snapshot::default() }
    }

    #[test]
    fn owns_its_pods() {
        let plan = plan(&snapshot(controller(2), vec![MakePod::new("orphan").build()]), at(10));
        let writes: Vec<&Write> = plan.writes().collect();
        let [Write::Patch { patch, .. }, Write::Create { object, .. }] = &writes[..] else {
            panic!("expected one adoption and one create: {writes:?}")
        };
        assert!(format!("{patch:?}").contains("ReplicationController"));
        let owner = &object["metadata"]["ownerReferences"][0];
        assert_eq!(owner["apiVersion"], "v1");
        assert_eq!(owner["kind"], "ReplicationController");
    }

    #[test]
    fn updates_status_once() {
        let mut controller = controller(1);
        let pods = vec![MakePod::new("a").owned_by(&controller).ready(0).build()];
        let reported = plan(&snapshot(controller.clone(), pods.clone()), at(10));
        let Some(Write::Update { target, object, .. }) = reported.writes().next() else {
            panic!("expected a status update: {reported:?}")
        };
        assert_eq!(target.resource.plural, "replicationcontrollers");
        assert_eq!(object["status"]["availableReplicas"], 1);
        controller.status = serde_json::from_value(object["status"].clone()).unwrap();
        assert!(plan(&snapshot(controller, pods), at(10)).actions.is_empty());
    }
}
