//! Simulated rollouts on autonomous nodes.

use coracle_device_rollout::status::RolloutStatus;
use coracle_device_rollout::{CONFIRMED, CRASHED, NodeUpdate, classify};
use coracle_objects::autonomy;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::{Value, json};

use super::*;

fn device(name: &str, ready: &str) -> Node {
    let metadata = json!({"name": name, "labels": {(autonomy::LABEL): "true"}});
    let status = json!({"conditions": [{"type": "Ready", "status": ready}]});
    serde_json::from_value(json!({"metadata": metadata, "status": status})).unwrap()
}

/// Three devices, of which `a` has been given a replacement.
fn updating() -> Fixture {
    let mut fixture = Fixture::new(&[], |_| {});
    fixture.nodes = ["a", "b", "c"].map(|name| device(name, "True")).into();
    fixture.settle();
    fixture.image("v2");
    assert_eq!(fixture.step(), ["create a"]);
    fixture
}

/// Sets the status of the replacement, and classifies its node.
fn report(fixture: &mut Fixture, status: Value) -> NodeUpdate {
    let pods = &mut fixture.world.pods;
    pods[3].status = serde_json::from_value(status).unwrap();
    classify(&[&pods[0], &pods[3]], hash_of(&pods[3]).unwrap())
}

#[test]
fn old_pod_is_deleted_only_after_confirmation() {
    let mut fixture = updating();
    assert!(fixture.settle().is_empty(), "readiness is not enough");
    let conditions = ["Ready", CONFIRMED].map(|kind| json!({"type": kind, "status": "True"}));
    assert_eq!(report(&mut fixture, json!({"conditions": conditions})), NodeUpdate::Updated);
    assert_eq!(fixture.settle(), ["delete a", "create b"]);
}

#[test]
fn stalled_rollout_does_not_spread() {
    let mut fixture = updating();
    fixture.nodes[0] = device("a", "Unknown");
    fixture.taint(0, "node.kubernetes.io/unreachable", "NoSchedule");
    let away = json!({"conditions": [{"type": "Ready", "status": "False", "reason": "NodeAway"}]});
    assert_eq!(report(&mut fixture, away), NodeUpdate::Offline);
    assert!(fixture.step().is_empty(), "an offline device still uses the budget");
    assert_eq!(fixture.status().desired_number_scheduled, 3);

    fixture.nodes[0] = device("a", "True");
    let failed = json!({"phase": "Failed", "message": "crashed"});
    assert_eq!(report(&mut fixture, failed), NodeUpdate::Failed("crashed".to_owned()));
    fixture.world.pods[1].status = None;
    assert!(fixture.step().is_empty(), "an unready device is not updated");
    fixture.nodes.push(device("d", "True"));
    assert_eq!(fixture.step(), ["create d"]);
    assert_eq!(hash_of(&fixture.world.pods[4]), hash_of(&fixture.world.pods[0]));
    assert!(fixture.step().is_empty());

    fixture.image("v3");
    assert_eq!(fixture.step(), ["delete a"]);
    assert_eq!(fixture.step(), ["create b"]);
}

#[test]
fn device_without_disk_space_does_not_use_the_budget() {
    let mut fixture = updating();
    fixture.world.pods[3].metadata.creation_timestamp = Some(Time(Timestamp::MAX));
    let deferred = json!({"phase": "Failed", "reason": "UpdateDeferred", "message": "full"});
    assert_eq!(report(&mut fixture, deferred), NodeUpdate::Deferred("full".to_owned()));
    assert_eq!(fixture.step(), ["create b"]);

    fixture.world.pods[3].metadata.creation_timestamp = None;
    assert_eq!(fixture.step(), ["delete a"]);
    assert!(fixture.step().is_empty(), "its next attempt needs the budget again");
}

#[test]
fn device_that_accepts_a_restore_skips_the_earlier_revision() {
    let mut fixture = updating();
    let mut released = device("d", "True");
    released.metadata.annotations =
        Some([(coracle_objects::restore::ACCEPTED.to_owned(), "now".to_owned())].into());
    fixture.nodes.push(released);
    assert_eq!(fixture.step(), ["create d"]);
    assert_eq!(hash_of(&fixture.world.pods[4]), hash_of(&fixture.world.pods[3]));
}

/// The status of a confirmed pod that has crashed and is ready again.
fn restarted() -> Value {
    let conditions = ["Ready", CONFIRMED, CRASHED]
        .map(|kind| json!({"type": kind, "status": "True", "message": "crashed"}));
    json!({"phase": "Running", "conditions": conditions})
}

#[test]
fn crash_after_confirmation_stops_the_rollout() {
    let mut fixture = updating();
    fixture.set.spec.update_strategy = Some(rolling("0", "2"));
    report(&mut fixture, restarted());
    assert_eq!(fixture.step(), ["delete a"]);
    assert!(fixture.step().is_empty(), "the remaining budget is not used");
    for pod in &mut fixture.world.pods {
        pod.spec.get_or_insert_default().node_name = node::target_node(pod).map(str::to_owned);
    }
    let revisions: Vec<_> = fixture.world.revisions.iter().collect();
    let pods: Vec<_> = fixture.world.pods.iter().collect();
    let status = RolloutStatus::new(&fixture.set, &revisions, &pods);
    assert_eq!((status.failed, status.nodes[0].message.as_str()), (1, "crashed"));

    fixture.nodes.push(device("d", "True"));
    assert_eq!(fixture.step(), ["create d"]);
    assert_eq!(hash_of(&fixture.world.pods[3]), hash_of(&fixture.world.pods[0]));

    fixture.image("v3");
    assert_eq!(fixture.step().len(), 2);
}

#[test]
fn crash_before_the_rollout_does_not_stop_an_undo() {
    let mut fixture = updating();
    report(&mut fixture, restarted());
    fixture.world.pods[1].status = serde_json::from_value(restarted()).unwrap();
    assert_eq!(fixture.step(), ["delete a"]);
    fixture.image("v1");
    assert_eq!(fixture.step(), ["create a"]);
}

#[test]
fn undo_deletes_only_the_replacement() {
    let mut fixture = updating();
    let old = fixture.world.pods[..3].to_vec();
    fixture.image("v1");
    assert_eq!(fixture.settle(), ["delete a"]);
    assert_eq!(fixture.world.pods, old);
}

#[test]
fn unconfirmed_version_never_becomes_the_fallback() {
    let mut fixture = updating();
    let good = fixture.world.pods.remove(0);
    fixture.image("v3");
    assert_eq!(fixture.step(), ["create a"]);
    assert_eq!(super::super::devices::fallback_hash(&fixture.world.pods[3]), hash_of(&good));
}

#[test]
fn offline_device_without_a_pod_is_not_pending() {
    let mut fixture = Fixture::new(&[], |_| {});
    fixture.nodes = vec![device("a", "Unknown")];
    fixture.settle();
    let status = RolloutStatus::new(&fixture.set, &[], &[]);
    assert_eq!((status.pending, status.offline), (0, 1));

    fixture.nodes[0] = device("a", "True");
    assert_eq!(fixture.settle(), ["create a"]);
    assert_eq!(offline_count(&fixture.set), 0);
}
