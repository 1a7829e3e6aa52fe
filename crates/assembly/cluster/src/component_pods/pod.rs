//! The mirror pod of a built-in component, with the name and labels that kind gives it, and its status.

use std::sync::Arc;

use coracle_api::time::format_seconds;
use coracle_kubelet::COMPONENT_ANNOTATION;
use coracle_objects::action::{Patch, Plan, ResourceType, TargetObject, Write, WrittenPart};
use coracle_objects::object::{annotation, controller_reference, is_deleting, name, pod_condition};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use serde_json::{Value, json};

/// The namespace of the pods.
pub(super) const NAMESPACE: &str = "kube-system";

/// A part of Coracle that other distributions run as a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Component {
    pub(super) name: &'static str,
    /// For a component of each node, its `k8s-app` label; `None` for one of the control plane.
    pub(super) node_app: Option<&'static str>,
}

pub(super) const ETCD: Component = Component { name: "etcd", node_app: None };
pub(super) const API_SERVER: Component = Component { name: "kube-apiserver", node_app: None };
pub(super) const CONTROLLER_MANAGER: Component =
    Component { name: "kube-controller-manager", node_app: None };
pub(super) const SCHEDULER: Component = Component { name: "kube-scheduler", node_app: None };
/// The API server collects the metrics, so this has its health. k3s has such a pod; kind does not.
pub(super) const METRICS: Component = Component { name: "metrics-server", node_app: None };
const PROXY: Component = Component { name: "kube-proxy", node_app: Some("kube-proxy") };
const DNS: Component = Component { name: "coredns", node_app: Some("kube-dns") };
/// The pod network. e2e-framework waits for this pod.
pub(super) const NETWORK: Component = Component { name: "kindnet", node_app: Some("kindnet") };
pub(super) const COMPONENTS: [Component; 8] =
    [ETCD, API_SERVER, CONTROLLER_MANAGER, SCHEDULER, METRICS, PROXY, DNS, NETWORK];

/// What the decision about one pod depends on.
pub(crate) struct Snapshot {
    pub(super) component: Component,
    pub(super) node: Arc<Node>,
    pub(super) pod: Option<Arc<Pod>>,
    /// Why the component is unhealthy, if it is.
    pub(super) problem: Option<String>,
}

/// Creates the pod, completes its deletion, or updates its status.
pub(super) fn plan(snapshot: &Snapshot, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let write = match &snapshot.pod {
        None if is_deleting(&snapshot.node.metadata) => None,
        None => Some(create(snapshot.component, &snapshot.node)),
        Some(pod) if annotation(&pod.metadata, COMPONENT_ANNOTATION).is_none() => None,
        Some(pod) if is_deleting(&pod.metadata) => delete_now(pod),
        // The node lifecycle controller reports the pods of a node that is down.
        Some(_) if !is_node_ready(&snapshot.node) => None,
        Some(pod) => update_status(snapshot, pod, now),
    };
    write.into_iter().for_each(|write| plan.write(write));
    plan
}

pub(super) fn pod_name(component: Component, node: &str) -> String {
    format!("{}-{node}", component.name)
}

fn create(component: Component, node: &Node) -> Write {
    let labels = match component.node_app {
        Some(app) => json!({ "k8s-app": app }),
        None if component == METRICS => json!({ "component": component.name }),
        None => json!({ "component": component.name, "tier": "control-plane" }),
    };
    let object = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {
            "name": pod_name(component, name(&node.metadata)),
            "labels": labels,
            "annotations": { COMPONENT_ANNOTATION: component.name, "kubernetes.io/config.mirror": component.name },
            "ownerReferences": [controller_reference(node)],
        },
        "spec": {
            "nodeName": node.metadata.name,
            "hostNetwork": true,
            "priorityClassName": "system-node-critical",
            "tolerations": [{ "operator": "Exists", "effect": "NoExecute" }],
            "containers": [{ "name": component.name, "image": image(component), "imagePullPolicy": "Never" }],
        },
    });
    let resource = ResourceType::of::<Pod>();
    let namespace = Some(NAMESPACE.to_owned());
    Write::Create { resource, namespace, object, outcome_events: None }
}

/// Ends the grace period, since there is nothing to stop. Finalizers may still hold the pod.
fn delete_now(pod: &Pod) -> Option<Write> {
    (pod.metadata.deletion_grace_period_seconds != Some(0)).then(|| Write::Delete {
        target: TargetObject::of(pod),
        uid: pod.metadata.uid.clone(),
        resource_version: None,
        propagation: None,
        grace_s: Some(0),
        outcome_events: None,
    })
}

fn update_status(
    Snapshot { component, node, problem, .. }: &Snapshot,
    pod: &Pod,
    now: Timestamp,
) -> Option<Write> {
    let ready = if problem.is_none() { "True" } else { "False" };
    let mut addresses = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    let ip = addresses.find(|address| address.type_ == "InternalIP").map(|address| &address.address)?;
    if pod_condition(pod, "Ready")
        .is_some_and(|condition| condition.status == ready && condition.message == *problem)
        && pod.status.as_ref().and_then(|status| status.pod_ip.as_ref()) == Some(ip)
    {
        return None;
    }
    let started = &pod.metadata.creation_timestamp;
    let lasting = ["PodScheduled", "PodReadyToStartContainers", "Initialized"]
        .map(|kind| json!({ "type": kind, "status": "True", "lastTransitionTime": started }));
    let reason = problem.as_ref().map(|_| "ComponentUnhealthy");
    let readiness = ["ContainersReady", "Ready"].map(|kind| {
        json!({
            "type": kind, "status": ready, "reason": reason, "message": problem,
            "lastTransitionTime": format_seconds(now),
        })
    });
    let conditions: Vec<Value> = lasting.into_iter().chain(readiness).collect();
    let patch = json!({
        "metadata": { "resourceVersion": pod.metadata.resource_version },
        "status": {
            "phase": "Running", "startTime": started, "conditions": conditions,
            "hostIP": ip, "hostIPs": [{ "ip": ip }], "podIP": ip, "podIPs": [{ "ip": ip }],
            "containerStatuses": [{
                "name": component.name, "image": image(*component), "imageID": "", "restartCount": 0,
                "started": true, "ready": problem.is_none(), "state": { "running": { "startedAt": started } },
            }],
        },
    });
    Some(Write::Patch {
        target: TargetObject::of(pod),
        part: WrittenPart::Status,
        patch: Patch::Merge(patch),
    })
}

fn image(component: Component) -> String {
    format!("coracle.local/components/{}:latest", component.name)
}

fn is_node_ready(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}
