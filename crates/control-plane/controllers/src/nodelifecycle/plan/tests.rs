//! Table tests of node decisions.

use coracle_objects::action::Action;
use k8s_openapi::api::core::v1::{NodeSpec, NodeStatus, PodCondition, Toleration};

use super::*;
use crate::testing::{MakePod, at, meta};

fn node(ready: &str, taints: &[(&str, &str)]) -> Node {
    let condition = NodeCondition { type_: "Ready".into(), status: ready.into(), ..NodeCondition::default() };
    let taints: Vec<Taint> = taints
        .iter()
        .map(|(key, effect)| Taint {
            key: (*key).into(),
            effect: (*effect).into(),
            time_added: Some(Time(at(100))),
            value: None,
        })
        .collect();
    Node {
        metadata: meta("n"),
        spec: Some(NodeSpec { taints: Some(taints), ..NodeSpec::default() }),
        status: Some(NodeStatus { conditions: Some(vec![condition]), ..NodeStatus::default() }),
    }
}

fn snapshot(node: Node, last_heartbeat: i64, pods: Vec<Arc<Pod>>) -> Snapshot {
    let node = Arc::new(node);
    let permit = EvictionPermit::Granted;
    Snapshot {
        node,
        is_new: false,
        is_deleted: false,
        heartbeat_at: at(last_heartbeat),
        tainted_at: at(100),
        permit,
        pods,
    }
}

fn writes(plan: &Plan) -> Vec<String> {
    plan.writes().map(|write| format!("{} {}", write.verb(), write.name())).collect()
}

fn tolerating(name: &str, seconds: Option<i64>) -> Arc<Pod> {
    let toleration = Toleration {
        key: Some(UNREACHABLE.into()),
        operator: Some("Exists".into()),
        effect: Some(NO_EXECUTE.into()),
        toleration_seconds: seconds,
        value: None,
    };
    let pod = MakePod::new(name).node("n").phase("Running");
    pod.with(|pod| pod.spec.as_mut().unwrap().tolerations = Some(vec![toleration])).build()
}

#[test]
fn rechecks_healthy_node_after_grace_period() {
    let plan = plan(&snapshot(node("True", &[]), 90, vec![]), at(100));
    assert!(plan.actions.is_empty());
    assert_eq!(plan.requeue_at, Some(at(140)));
}

#[test]
fn emits_events_for_added_and_removed_nodes() {
    let known = snapshot(node("True", &[]), 90, vec![]);
    for (snapshot, why, text) in [
        (
            Snapshot { is_new: true, ..known.clone() },
            "RegisteredNode",
            "Node n event: Registered Node n in Controller",
        ),
        (
            Snapshot { is_deleted: true, ..known },
            "RemovingNode",
            "Node n event: Removing Node n from Controller",
        ),
    ] {
        let plan = plan(&snapshot, at(100));
        let [Action::Event { reason, message, .. }] = plan.actions.as_slice() else { panic!("{plan:?}") };
        assert_eq!((*reason, message.as_str()), (why, text));
    }
}

#[test]
fn unresponsive_node_is_marked_unknown_tainted_and_drained() {
    let first = plan(&snapshot(node("True", &[]), 50, vec![]), at(100));
    assert_eq!(writes(&first), ["update-status n"]);
    let Some(Write::Update { object, .. }) = first.writes().next() else { panic!() };
    let conditions = object["status"]["conditions"].as_array().unwrap();
    assert!(conditions.iter().all(|condition| condition["status"] == "Unknown"));
    assert_eq!(conditions.len(), 4);

    let silent: Node = serde_json::from_value(object.clone()).unwrap();
    let pod = MakePod::new("p").node("n").ready(1).build();
    let second = plan(&snapshot(silent.clone(), 50, vec![pod]), at(100));
    assert_eq!(writes(&second), ["patch p", "patch n"]);

    let mut tainted = silent;
    tainted.spec = node("", &[(UNREACHABLE, NO_SCHEDULE), (UNREACHABLE, NO_EXECUTE)]).spec;
    let pods = vec![
        MakePod::new("leaves").node("n").phase("Running").build(),
        tolerating("later", Some(300)),
        tolerating("stays", None),
    ];
    let third = plan(&snapshot(tainted.clone(), 50, pods.clone()), at(101));
    assert_eq!(writes(&third), ["patch leaves", "delete leaves"]);
    assert_eq!(third.requeue_at, Some(at(400)));
    let fourth = plan(&snapshot(tainted, 50, pods[1..].to_vec()), at(400));
    assert_eq!(writes(&fourth), ["patch later", "delete later"]);
}

#[test]
fn evicts_terminating_pods_once_and_retains_finished_pods() {
    let terminating = |name| {
        let pod = MakePod::new(name).node("n").phase("Running");
        pod.with(|pod| pod.metadata.deletion_timestamp = Some(Time(at(130))))
    };
    let disruption =
        PodCondition { type_: "DisruptionTarget".into(), status: "True".into(), ..PodCondition::default() };
    let pods = vec![
        MakePod::new("finished").node("n").phase("Succeeded").build(),
        terminating("terminating").build(),
        terminating("evicted")
            .with(|pod| pod.status.as_mut().unwrap().conditions = Some(vec![disruption]))
            .build(),
    ];

    let plan = plan(&snapshot(node("True", &[("special", NO_EXECUTE)]), 90, pods), at(100));
    assert_eq!(writes(&plan), ["patch terminating", "delete terminating"]);
}

#[test]
fn recovered_node_retains_only_user_taints() {
    let back = node("True", &[(UNREACHABLE, NO_EXECUTE), ("mine", NO_SCHEDULE)]);
    let pods = vec![tolerating("later", Some(300)), tolerating("stays", None)];
    let plan = plan(&snapshot(back, 99, pods), at(100));
    let events = plan.actions.iter().filter_map(|action| match action {
        Action::Event { message, .. } => Some(message.as_str()),
        _ => None,
    });
    assert_eq!(events.collect::<Vec<_>>(), ["Cancelling deletion of Pod ns/later"]);
    let Some(Write::Patch { patch: Patch::Merge(patch), .. }) = plan.writes().next() else {
        panic!("{plan:?}")
    };
    let taints = patch["spec"]["taints"].as_array().unwrap();
    assert_eq!(taints.len(), 1);
    assert_eq!(taints[0]["key"], "mine");
}

#[test]
fn cordoning_and_pressure_become_taints() {
    let mut cordoned = node("True", &[]);
    cordoned.spec.as_mut().unwrap().unschedulable = Some(true);
    cordoned.status.as_mut().unwrap().conditions.as_mut().unwrap().push(NodeCondition {
        type_: "MemoryPressure".into(),
        status: "True".into(),
        ..NodeCondition::default()
    });
    let plan = plan(&snapshot(cordoned, 99, vec![]), at(100));
    let Some(Write::Patch { patch: Patch::Merge(patch), .. }) = plan.writes().next() else {
        panic!("{plan:?}")
    };
    let keys: Vec<&str> = patch["spec"]["taints"]
        .as_array()
        .unwrap()
        .iter()
        .map(|taint| taint["key"].as_str().unwrap())
        .collect();
    assert_eq!(keys, ["node.kubernetes.io/memory-pressure", UNSCHEDULABLE]);
}

#[test]
fn withholds_and_removes_no_execute_taints() {
    let node =
        node("Unknown", &[(UNREACHABLE, NO_SCHEDULE), (UNREACHABLE, NO_EXECUTE), ("mine", NO_EXECUTE)]);
    let event = Some(("EvictionsStopped", "why".to_owned()));
    let permit = EvictionPermit::Withheld { until: Some(at(120)), event };
    let facts = Snapshot { permit, ..snapshot(node, 99, vec![]) };
    let plan = plan(&facts, at(100));
    assert_eq!(plan.requeue_at, Some(at(120)));
    let [Action::Event { reason: "EvictionsStopped", severity: Severity::Warning, .. }, Action::Write(write)] =
        plan.actions.as_slice()
    else {
        panic!("{plan:?}")
    };
    let Write::Patch { patch: Patch::Merge(patch), .. } = write else { panic!("{write:?}") };
    let taints = patch["spec"]["taints"].as_array().unwrap();
    let taints: Vec<_> =
        taints.iter().map(|taint| (taint["key"].as_str(), taint["effect"].as_str())).collect();
    assert_eq!(taints, [(Some(UNREACHABLE), Some(NO_SCHEDULE)), (Some("mine"), Some(NO_EXECUTE))]);
}
