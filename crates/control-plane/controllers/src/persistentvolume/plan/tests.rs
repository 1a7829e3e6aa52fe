//! Tests of reconciling claims and volumes in each state.

use std::sync::Arc;

use coracle_objects::action::Action;
use coracle_objects::storage::local_path;
use coracle_objects::storage::{BIND_COMPLETED, PROVISIONED_BY, SELECTED_NODE};
use coracle_test_support::builders::{MakeNode, claim, volume};
use serde_json::json;

use super::*;
use crate::testing::at;

/// Summarizes a plan: `update PersistentVolume v`, `event Reason`.
fn summarize(plan: &Plan) -> Vec<String> {
    let one = |action: &Action| match action {
        Action::Write(write) => format!("{} {} {}", write.verb(), write.resource().kind, write.name()),
        Action::Event { reason, .. } => format!("event {reason}"),
        Action::Batch(_) => "batch".to_owned(),
    };
    plan.actions.iter().map(one).collect()
}

fn of_claim(view: ClaimView) -> Vec<String> {
    summarize(&plan(&Snapshot::Claim(view), at(1)))
}

fn view(claim: PersistentVolumeClaim, volumes: Vec<PersistentVolume>) -> ClaimView {
    let volumes = volumes.into_iter().map(Arc::new).collect();
    ClaimView { claim: Arc::new(claim), volumes, ..ClaimView::default() }
}

fn annotated(mut claim: PersistentVolumeClaim, key: &str, value: &str) -> PersistentVolumeClaim {
    claim.metadata.annotations.get_or_insert_default().insert(key.into(), value.into());
    claim
}

fn class(provisioner: &str, mode: &str) -> Option<Arc<StorageClass>> {
    let class = json!({"metadata": {"name": "fast"}, "provisioner": provisioner, "volumeBindingMode": mode});
    Some(Arc::new(serde_json::from_value(class).unwrap()))
}

const BINDING: [&str; 3] =
    ["update PersistentVolume v", "update PersistentVolumeClaim c", "patch PersistentVolumeClaim c"];

#[test]
fn claim_binds_to_available_volume() {
    let free = || volume("v", "2Gi", json!({}));
    assert_eq!(of_claim(view(claim("c", json!({})), vec![free()])), BINDING);
    assert_eq!(of_claim(view(claim("c", json!({})), vec![])), ["event FailedBinding"]);
    let named = || claim("c", json!({"volumeName": "v"}));
    assert_eq!(of_claim(view(named(), vec![free()])), BINDING);
    assert!(of_claim(view(named(), vec![])).is_empty(), "the volume may be created later");
    let small = volume("v", "1Mi", json!({}));
    assert_eq!(of_claim(view(named(), vec![small])), ["event VolumeMismatch"]);
    let taken = volume("v", "2Gi", json!({"claimRef": {"namespace": "ns", "name": "other", "uid": "x"}}));
    assert_eq!(of_claim(view(named(), vec![taken])), ["event FailedBinding"]);
    let promised = volume("v", "2Gi", json!({"claimRef": {"namespace": "ns", "name": "c", "uid": "uid-c"}}));
    assert_eq!(of_claim(view(claim("c", json!({})), vec![promised])), BINDING[1..]);
}

#[test]
fn claim_and_volume_reference_each_other() {
    let view = view(claim("c", json!({})), vec![volume("v", "2Gi", json!({}))]);
    let plan = plan(&Snapshot::Claim(view), at(1));
    let objects: Vec<&Value> = plan
        .writes()
        .map(|write| match write {
            Write::Update { object, .. } => object,
            Write::Patch { patch: Patch::Merge(patch), .. } => patch,
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(objects[0]["spec"]["claimRef"]["uid"], "uid-c");
    assert_eq!(objects[0]["metadata"]["annotations"][BOUND_BY_CONTROLLER_KEY], "yes");
    assert_eq!(objects[1]["spec"]["volumeName"], "v");
    assert_eq!(objects[1]["metadata"]["annotations"][BIND_COMPLETED], "yes");
    assert_eq!(objects[2]["status"]["phase"], "Bound");
    assert_eq!(
        objects[2]["status"]["capacity"]["storage"], "2Gi",
        "reports actual capacity, not the request"
    );
}

const BOUND_BY_CONTROLLER_KEY: &str = coracle_objects::storage::BOUND_BY_CONTROLLER;

#[test]
fn storage_class_selects_provisioner() {
    let with = |class, claim| ClaimView { class, ..view(claim, vec![]) };
    let fast = || claim("c", json!({"storageClassName": "fast"}));
    assert_eq!(of_claim(with(None, fast())), ["event ProvisioningFailed"]);
    let requested = ["update PersistentVolumeClaim c", "event ExternalProvisioning"];
    assert_eq!(of_claim(with(class("a/b", "Immediate"), fast())), requested);
    let waiting = with(class("a/b", "WaitForFirstConsumer"), fast());
    assert_eq!(of_claim(waiting.clone()), ["event WaitForFirstConsumer"]);
    let pod = ClaimView { waiting_pod: Some("web-0".into()), ..waiting };
    assert_eq!(of_claim(pod), ["event WaitForPodScheduled"]);
    let placed = annotated(fast(), SELECTED_NODE, "n");
    assert_eq!(of_claim(with(class("a/b", "WaitForFirstConsumer"), placed)), requested);
    let late = ClaimView { default_class: Some("fast".into()), ..view(claim("c", json!({})), vec![]) };
    assert_eq!(
        of_claim(late),
        ["update PersistentVolumeClaim c"],
        "the default class is assigned retroactively"
    );
    let none = claim("c", json!({"storageClassName": ""}));
    let none = ClaimView { default_class: Some("fast".into()), ..view(none, vec![]) };
    assert_eq!(of_claim(none), ["event FailedBinding"]);
}

#[test]
fn provisions_local_volume_on_selected_node() {
    let mut node = (*MakeNode::new("n").arc()).clone();
    node.metadata.annotations = Some([(local_path::DIRECTORY.to_owned(), "/v".to_owned())].into());
    let capacity = json!({"ephemeral-storage": "10Gi"});
    node.status.as_mut().unwrap().capacity = serde_json::from_value(capacity).unwrap();
    let fast = claim("c", json!({"storageClassName": "fast"}));
    let on = |name: &str| ClaimView {
        class: class(local_path::PROVISIONER, "WaitForFirstConsumer"),
        nodes: vec![Arc::new(node.clone())],
        ..view(annotated(fast.clone(), SELECTED_NODE, name), vec![])
    };
    assert_eq!(
        of_claim(on("n")),
        [
            "create PersistentVolume pvc-uid-c",
            "event ProvisioningSucceeded",
            "update PersistentVolumeClaim c",
            "patch PersistentVolumeClaim c",
        ]
    );
    let elsewhere = of_claim(on("gone"));
    assert_eq!(elsewhere, ["event ProvisioningFailed", "patch PersistentVolumeClaim c"]);
    let at_once = ClaimView {
        class: class(local_path::PROVISIONER, "Immediate"),
        claim: Arc::new(fast.clone()),
        ..on("n")
    };
    assert_eq!(of_claim(at_once)[0], "create PersistentVolume pvc-uid-c");
}

/// A claim that was bound with 1 GiB on a node of 3 GiB, and now requests `size`.
fn growing(size: &str, status: Value) -> ClaimView {
    let mut node = (*MakeNode::new("n").arc()).clone();
    node.status.as_mut().unwrap().capacity =
        serde_json::from_value(json!({"ephemeral-storage": "3Gi"})).unwrap();
    let reference = json!({"namespace": "ns", "name": "c", "uid": "uid-c"});
    let mut volume = volume("v", "1Gi", json!({ "claimRef": reference }));
    volume.metadata.labels = Some([(local_path::NODE.to_owned(), "n".to_owned())].into());
    volume.metadata.annotations =
        Some([(PROVISIONED_BY.to_owned(), local_path::PROVISIONER.to_owned())].into());
    let mut claim = claim("c", json!({"volumeName": "v", "resources": {"requests": {"storage": size}}}));
    let mut all = json!({"phase": "Bound", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}});
    all.as_object_mut().unwrap().extend(status.as_object().unwrap().clone());
    claim.status = serde_json::from_value(all).unwrap();
    let claim = annotated(claim, BIND_COMPLETED, "yes");
    ClaimView { nodes: vec![Arc::new(node)], ..view(claim, vec![volume]) }
}

/// The merge patches of a plan.
fn patches(plan: &Plan) -> Vec<Value> {
    let patch = |write: &Write| match write {
        Write::Patch { patch: Patch::Merge(patch), .. } => patch.clone(),
        other => panic!("{other:?}"),
    };
    plan.writes().map(patch).collect()
}

#[test]
fn a_local_volume_grows_with_its_claim() {
    assert!(of_claim(growing("1Gi", json!({}))).is_empty());
    let plan = plan(&Snapshot::Claim(growing("2Gi", json!({}))), at(1));
    assert_eq!(
        summarize(&plan),
        [
            "patch PersistentVolumeClaim c",
            "event Resizing",
            "patch PersistentVolume v",
            "patch PersistentVolumeClaim c",
            "event VolumeResizeSuccessful",
        ]
    );
    let patches = patches(&plan);
    assert_eq!(patches[0]["status"]["allocatedResourceStatuses"]["storage"], "ControllerResizeInProgress");
    assert_eq!(patches[0]["status"]["conditions"][0]["type"], "Resizing");
    assert_eq!(patches[1]["spec"]["capacity"]["storage"], "2Gi");
    let last = json!({
        "capacity": {"storage": "2Gi"},
        "allocatedResources": {"storage": "2Gi"},
        "allocatedResourceStatuses": null,
        "conditions": [],
    });
    assert_eq!(patches[2]["status"], last);

    let mut begun = growing("2Gi", json!({}));
    let volume = Arc::make_mut(&mut begun.volumes[0]);
    volume.spec.as_mut().unwrap().capacity = serde_json::from_value(json!({"storage": "2Gi"})).unwrap();
    assert_eq!(of_claim(begun), ["patch PersistentVolumeClaim c", "event VolumeResizeSuccessful"]);

    let mut foreign = growing("2Gi", json!({}));
    Arc::make_mut(&mut foreign.volumes[0]).metadata.annotations = None;
    assert!(of_claim(foreign).is_empty(), "other provisioners use external resizers");
}

#[test]
fn claim_recovers_from_infeasible_expansion() {
    let rejected = plan(&Snapshot::Claim(growing("4Gi", json!({}))), at(1));
    assert_eq!(summarize(&rejected), ["patch PersistentVolumeClaim c", "event VolumeResizeFailed"]);
    assert_eq!(rejected.requeue_at, Some(at(61)));
    let status = patches(&rejected)[0]["status"].clone();
    assert_eq!(status["allocatedResourceStatuses"]["storage"], "ControllerResizeInfeasible");
    let message = status["conditions"][0]["message"].as_str().unwrap();
    assert!(message.ends_with("2048Mi available, 3072Mi requested"), "{message}");
    assert!(of_claim(growing("4Gi", status.clone())).is_empty(), "reported once");

    let back = plan(&Snapshot::Claim(growing("1Gi", status.clone())), at(1));
    assert_eq!(patches(&back)[0]["status"]["conditions"], json!([]));
    assert_eq!(patches(&back)[0]["status"]["allocatedResources"]["storage"], "1Gi");
    let less = plan(&Snapshot::Claim(growing("2Gi", status)), at(1));
    assert_eq!(patches(&less)[2]["status"]["capacity"]["storage"], "2Gi");
}

#[test]
fn bound_claim_reports_lost_volume() {
    let settled = || annotated(claim("c", json!({"volumeName": "v"})), BIND_COMPLETED, "yes");
    let lost = ["patch PersistentVolumeClaim c", "event ClaimLost"];
    assert_eq!(of_claim(view(settled(), vec![])), lost);
    let of =
        |uid: &str| volume("v", "1Gi", json!({"claimRef": {"namespace": "ns", "name": "c", "uid": uid}}));
    let misbound = ["patch PersistentVolumeClaim c", "event ClaimMisbound"];
    assert_eq!(of_claim(view(settled(), vec![of("another")])), misbound);
    assert_eq!(of_claim(view(settled(), vec![of("uid-c")])), ["patch PersistentVolumeClaim c"]);
    let mut quiet = settled();
    quiet.status = serde_json::from_value(
        json!({"phase": "Bound", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}}),
    )
    .unwrap();
    assert!(of_claim(view(quiet, vec![of("uid-c")])).is_empty());
}

#[test]
fn volumes_follow_their_claims() {
    let of = |policy: &str, provisioner: Option<&str>| {
        let reference = json!({"namespace": "ns", "name": "c", "uid": "uid-c"});
        let spec = json!({"claimRef": reference, "persistentVolumeReclaimPolicy": policy});
        let mut volume = volume("v", "1Gi", spec);
        volume.status.as_mut().unwrap().phase = Some("Bound".into());
        let annotations = volume.metadata.annotations.get_or_insert_default();
        annotations.extend(provisioner.map(|by| (PROVISIONED_BY.to_owned(), by.to_owned())));
        Arc::new(volume)
    };
    let run = |volume: Arc<PersistentVolume>, claim: Option<PersistentVolumeClaim>| {
        summarize(&plan(&Snapshot::Volume(volume, claim.map(Arc::new)), at(1)))
    };
    let patch = "patch PersistentVolume v";
    let local = Some(local_path::PROVISIONER);
    assert_eq!(run(of("Delete", local), None), [patch, "delete PersistentVolume v"]);
    assert_eq!(run(of("Retain", local), None), [patch]);
    assert_eq!(run(of("Delete", Some("a/b")), None), [patch], "its provisioner deletes it");
    assert_eq!(run(of("Delete", None), None), [patch, "event VolumeFailedDelete"]);
    assert_eq!(run(of("Recycle", None), None), [patch, "event VolumeFailedRecycle"]);
    let mine = claim("c", json!({"volumeName": "v"}));
    assert!(run(of("Delete", None), Some(mine)).is_empty());
    let other = claim("c", json!({"volumeName": "w"}));
    assert_eq!(run(of("Retain", None), Some(other)), ["update PersistentVolume v"]);
    let mut new = volume("v", "1Gi", json!({}));
    new.status.as_mut().unwrap().phase = Some("Pending".into());
    assert_eq!(run(Arc::new(new), None), [patch]);
}
