//! Tests of replica counts over time and of Service annotations.

use std::sync::Arc;
use std::time::Duration;

use coracle_objects::action::{Action, Patch, ResourceType, Severity};
use coracle_objects::well_known::ACTIVATION;
use coracle_routing::services::activation::Activation;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::{Node, PodSpec, Service};
use serde_json::{Value, json};

use super::*;
use crate::testing::{at, meta};

/// A Deployment that is idle after 300 s and wants 10 requests for each of at most 5 pods, unless `settings` differ.
fn deployment(replicas: i32, settings: &[(&str, &str)], conditions: Value) -> Value {
    let mut object = json!({
        "metadata": meta("web"),
        "spec": {"replicas": replicas, "selector": {}, "template": {"metadata": {"labels": {"app": "web"}}}},
        "status": {"conditions": conditions},
    });
    for (name, value) in
        [("idle-time", "5m"), ("target-concurrency", "10"), ("max-replicas", "5")].iter().chain(settings)
    {
        object["metadata"]["annotations"][format!("scale.coracle.dev/{name}")] = (*value).into();
    }
    object
}

fn workload(replicas: i32, settings: &[(&str, &str)], conditions: Value) -> Workload {
    let deployment: Deployment = serde_json::from_value(deployment(replicas, settings, conditions)).unwrap();
    Workload::from_deployment(&deployment).unwrap()
}

fn snapshot(workload: Workload) -> WorkloadSnapshot {
    WorkloadSnapshot {
        workload,
        concurrency: Some(0),
        autoscaler_min: None,
        is_on_autonomous_node: false,
        history: None,
    }
}

fn patch(plan: &Plan) -> Option<&Value> {
    plan.writes().find_map(|write| match write {
        Write::Patch { patch: Patch::Merge(patch), .. } => Some(patch),
        _ => None,
    })
}

fn warnings(plan: &Plan) -> Vec<String> {
    let warnings = plan.actions.iter().filter_map(|action| match action {
        Action::Event { severity: Severity::Warning, message, .. } => Some(message.clone()),
        _ => None,
    });
    warnings.collect()
}

/// Plans as the driver does: on each load change, after a write and on requeue. Returns the time and replica
/// count of each rescale.
fn run(snapshot: &mut WorkloadSnapshot, loads: &[(i64, u64)]) -> Vec<(i64, i32)> {
    let mut sizes = Vec::new();
    let mut next = Some(0);
    while let Some(now) = next {
        snapshot.concurrency = loads.iter().rfind(|(since, _)| *since <= now).map(|(_, load)| *load);
        let WorkloadPlan { plan, history } = plan_workload(snapshot, at(now));
        snapshot.history = history;
        if let Some(patch) = patch(&plan) {
            snapshot.workload.replicas = serde_json::from_value(patch["spec"]["replicas"].clone()).unwrap();
            sizes.push((now, snapshot.workload.replicas));
            continue;
        }
        let change = loads.iter().map(|(since, _)| *since).find(|since| *since > now);
        next = change.into_iter().chain(plan.requeue_at.map(|at| at.as_second())).min();
    }
    sizes
}

#[test]
fn replicas_follow_load() {
    for (name, replicas, autoscaler_min, loads, expected) in [
        ("at rest", 0, None, vec![(0, 0)], vec![]),
        ("one request", 0, None, vec![(0, 0), (7, 1), (9, 0)], vec![(7, 1), (309, 0)]),
        ("a burst", 0, None, vec![(0, 31), (10, 0)], vec![(0, 4), (70, 1), (310, 0)]),
        ("the maximum", 1, None, vec![(0, 1000)], vec![(0, 5)]),
        ("a dip", 0, None, vec![(0, 40), (10, 1), (69, 40)], vec![(0, 4)]),
        (
            "the window's peak",
            0,
            None,
            vec![(0, 50), (10, 1), (20, 30), (30, 1)],
            vec![(0, 5), (70, 3), (130, 1)],
        ),
        ("idle time starts again", 1, None, vec![(0, 0), (299, 1), (300, 0)], vec![(600, 0)]),
        ("a new leader waits", 3, None, vec![(0, 0)], vec![(60, 1), (300, 0)]),
        ("an autoscaler's minimum", 0, Some(2), vec![(0, 1000), (10, 0)], vec![(0, 2), (310, 0)]),
        ("an autoscaler's size", 9, Some(2), vec![(0, 1)], vec![]),
    ] {
        let mut snapshot =
            WorkloadSnapshot { autoscaler_min, ..snapshot(workload(replicas, &[], json!([]))) };
        assert_eq!(run(&mut snapshot, &loads), expected, "{name}");
        assert_eq!(snapshot.history.is_none(), snapshot.workload.replicas == 0, "{name}");
    }
}

#[test]
fn workloads_on_autonomous_nodes_keep_a_replica() {
    for (replicas, autoscaler_min, expected) in [(0, None, (0, 1)), (3, None, (60, 1)), (0, Some(2), (0, 2))]
    {
        let idle = snapshot(workload(replicas, &[], json!([])));
        let mut snapshot = WorkloadSnapshot { autoscaler_min, is_on_autonomous_node: true, ..idle };
        assert_eq!(run(&mut snapshot, &[(0, 0)]), [expected]);
    }
}

#[test]
fn detects_workloads_that_fit_only_autonomous_nodes() {
    let labels = json!({"coracle.dev/autonomous": "true"});
    let offline = json!({"taints": [{"key": "node.kubernetes.io/unreachable", "effect": "NoSchedule"}]});
    let nodes = [
        json!({"metadata": {"name": "device", "labels": labels}, "spec": offline}),
        json!({"metadata": {"name": "cloud"}}),
    ];
    let nodes = nodes.map(|node| Arc::new(serde_json::from_value::<Node>(node).unwrap()));
    for (spec, expected) in [
        (json!({}), false),
        (json!({"nodeSelector": labels}), true),
        (json!({"nodeName": "device"}), true),
        (json!({"nodeName": "absent"}), false),
    ] {
        let spec: PodSpec = serde_json::from_value(spec).unwrap();
        assert_eq!(fits_only_autonomous_nodes("a", Some(&spec), &[], &nodes), expected, "{spec:?}");
    }
    assert!(fits_only_autonomous_nodes("a", None, &[], &nodes[..1]));

    for (node, expected) in [("device", true), ("cloud", false)] {
        let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
        let volume = json!({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}});
        let volumes = [Arc::new(serde_json::from_value(volume).unwrap())];
        assert_eq!(fits_only_autonomous_nodes("a", None, &volumes, &nodes), expected, "{node}");
    }
}

#[test]
fn a_device_that_excludes_the_workload_is_no_candidate() {
    let labels = json!({"coracle.dev/autonomous": "true", "coracle.dev/device": "true"});
    let node = json!({"metadata": {"labels": labels, "annotations": {"coracle.dev/namespaces": "a"}}});
    let nodes = [Arc::new(serde_json::from_value::<Node>(node).unwrap())];
    assert!(fits_only_autonomous_nodes("a", None, &[], &nodes));
    assert!(!fits_only_autonomous_nodes("b", None, &[], &nodes));
}

#[test]
fn a_rollout_is_not_scaled_down() {
    for (status, reason, expected) in [
        ("True", "ReplicaSetUpdated", vec![]),
        ("True", "NewReplicaSetAvailable", vec![(60, 1), (300, 0)]),
        ("False", "ProgressDeadlineExceeded", vec![(60, 1), (300, 0)]),
    ] {
        let conditions = json!([{"type": "Progressing", "status": status, "reason": reason}]);
        assert_eq!(run(&mut snapshot(workload(2, &[], conditions)), &[(0, 0)]), expected, "{reason}");
    }
}

#[test]
fn does_not_scale_down_workload_without_service() {
    let mut snapshot = WorkloadSnapshot { concurrency: None, ..snapshot(workload(1, &[], json!([]))) };
    for (now, reported) in [(0, 0), (300, 1), (301, 0)] {
        let WorkloadPlan { plan, history } = plan_workload(&snapshot, at(now));
        assert_eq!((patch(&plan), warnings(&plan).len()), (None, reported), "{now}");
        snapshot.history = history;
    }
}

#[test]
fn reports_invalid_setting_and_still_scales_up() {
    for (name, value, problem) in [
        ("idle-time", "soon", "invalid duration \"soon\": expected a value such as 30s or 5m"),
        ("activation-timeout", "1h", "\"1h\" is not between 1s and 600s"),
        ("target-concurrency", "0", "\"0\" is not a positive number"),
        ("ignored-paths", "/a, b", "invalid path \"b\": expected a leading slash"),
        ("paused", "yes", "invalid value \"yes\": expected true or false"),
        ("min-replicas", "1", "unknown setting"),
    ] {
        let snapshot =
            WorkloadSnapshot { concurrency: Some(1), ..snapshot(workload(0, &[(name, value)], json!([]))) };
        let plan = plan_workload(&snapshot, at(0)).plan;
        assert_eq!(warnings(&plan), [format!("scale.coracle.dev/{name}: {problem}")]);
        assert_eq!(patch(&plan).unwrap()["spec"]["replicas"], 1);
    }
}

#[test]
fn paused_workload_is_never_scaled() {
    for (replicas, load) in [(0, 1), (1, 1000), (3, 0)] {
        let mut snapshot = snapshot(workload(replicas, &[("paused", "true")], json!([])));
        assert_eq!(run(&mut snapshot, &[(0, load), (1000, load)]), [], "{replicas} {load}");
    }
}

#[test]
fn scale_up_fails_if_the_workload_has_changed() {
    let workload = Workload { resource_version: Some("7".to_owned()), ..workload(0, &[], json!([])) };
    let plan = plan_workload(&WorkloadSnapshot { concurrency: Some(1), ..snapshot(workload) }, at(0)).plan;
    assert_eq!(patch(&plan), Some(&json!({"metadata": {"resourceVersion": "7"}, "spec": {"replicas": 1}})));
}

#[test]
fn ignores_replica_sets_owned_by_deployment() {
    let mut set = deployment(1, &[], json!([]));
    let of =
        |set: &Value| Workload::from_replica_set(&serde_json::from_value::<ReplicaSet>(set.clone()).unwrap());
    assert!(of(&set).is_some());
    set["metadata"]["ownerReferences"] =
        json!([{"kind": "Deployment", "name": "web", "uid": "1", "controller": true}]);
    assert!(of(&set).is_none());
}

#[test]
fn a_custom_resource_is_read_by_its_paths() {
    let paths = json!({"specReplicasPath": ".spec.size", "labelSelectorPath": ".status.selector"});
    let meta = serde_json::from_value(deployment(0, &[], json!([]))["metadata"].clone()).unwrap();
    let fields = json!({"spec": {"size": 2}, "status": {"selector": "a=1,b==2,c!=3,d in (4)"}});
    let resource = ResourceType::of::<Deployment>();
    let found =
        Workload::from_custom(&resource, &serde_json::from_value(paths).unwrap(), &meta, &fields).unwrap();
    assert_eq!((found.replicas, json!(found.pod_labels)), (2, json!({"a": "1", "b": "2"})));
}

/// A Service's activation after one plan, which must converge.
fn activation(
    service: &mut Service,
    workload: Option<Workload>,
    pods: &[Value],
) -> (Option<Activation>, Vec<String>) {
    let pods: Vec<_> = pods
        .iter()
        .map(|status| Arc::new(serde_json::from_value(json!({"status": status})).unwrap()))
        .collect();
    let workloads: Vec<_> = workload.into_iter().map(|workload| (workload, pods.clone())).collect();
    let plan =
        plan_service(&ServiceSnapshot { service: Arc::new(service.clone()), workloads: workloads.clone() });
    if let Some(patch) = patch(&plan) {
        let text = patch["metadata"]["annotations"][ACTIVATION].as_str();
        service.metadata.annotations = text.map(|text| [(ACTIVATION.to_owned(), text.to_owned())].into());
    }
    assert_eq!(plan_service(&ServiceSnapshot { service: Arc::new(service.clone()), workloads }).actions, []);
    (Activation::of(service), warnings(&plan))
}

fn service(cluster_ip: &str) -> Service {
    serde_json::from_value(
        json!({"metadata": meta("web"), "spec": {"clusterIP": cluster_ip, "ports": [{"port": 80}]}}),
    )
    .unwrap()
}

#[test]
fn a_service_is_marked_while_it_has_a_workload() {
    let workload = workload(0, &[("activation-timeout", "5s"), ("ignored-paths", "/metrics")], json!([]));
    assert_eq!(activation(&mut service("None"), Some(workload.clone()), &[]).0, None);
    let mut service = service("10.0.0.9");
    let marked = activation(&mut service, Some(workload), &[]).0.unwrap();
    assert!(marked.timeout == Duration::from_secs(5) && marked.ignores("/metrics", ""));
    assert_eq!(activation(&mut service, None, &[]).0, None);
}

#[test]
fn service_reports_why_pods_cannot_start() {
    let waiting = |reason: &str| json!({"containerStatuses": [{"state": {"waiting": {"reason": reason}}}]});
    let ready = json!({"conditions": [{"type": "Ready", "status": "True"}]});
    let pending =
        json!({"conditions": [{"type": "PodScheduled", "status": "False", "message": "0/1 nodes"}]});
    let quota = json!([{"type": "ReplicaFailure", "status": "True", "message": "pods \"a\" is forbidden: exceeded quota"}]);
    for (replicas, conditions, pods, expected) in [
        (1, json!([]), vec![waiting("ContainerCreating")], None),
        (1, json!([]), vec![waiting("ImagePullBackOff")], Some("ImagePullBackOff")),
        (2, json!([]), vec![waiting("ImagePullBackOff"), ready], None),
        (
            1,
            json!([]),
            vec![waiting("CrashLoopBackOff")],
            Some("CrashLoopBackOff: the container keeps exiting"),
        ),
        (1, json!([]), vec![pending], Some("Unschedulable: 0/1 nodes")),
        (1, quota.clone(), vec![], Some("FailedCreate: exceeded quota")),
        (0, quota, vec![], None),
    ] {
        let (marked, warnings) =
            activation(&mut service("10.0.0.9"), Some(workload(replicas, &[], conditions)), &pods);
        assert_eq!(marked.unwrap().reason.as_deref(), expected);
        assert_eq!(warnings, expected.as_slice());
    }
}

#[test]
fn load_report_expires() {
    let report = Lease { metadata: meta("load"), spec: None };
    let early = plan_report_expiry(&report, at(0), at(29));
    assert_eq!((early.writes().count(), early.requeue_at), (0, Some(at(30))));
    let late = plan_report_expiry(&report, at(0), at(30));
    assert!(matches!(late.writes().next(), Some(Write::Delete { resource_version: Some(_), .. })));
}
