//! Tests of owner and dependent scenarios.

use std::sync::Arc;

use coracle_objects::action::ResourceType;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};

use super::*;
use crate::testing::{at, meta};

fn pods() -> Arc<ResourceType> {
    Arc::new(ResourceType::of::<Pod>())
}

fn owned(name: &str, owners: &[(&str, bool)]) -> ObjectMeta {
    let owners = owners.iter().map(|(owner, block)| OwnerReference {
        api_version: "v1".into(),
        kind: "Pod".into(),
        name: (*owner).into(),
        uid: format!("uid-{owner}"),
        controller: None,
        block_owner_deletion: Some(*block),
    });
    ObjectMeta { owner_references: Some(owners.collect()), ..meta(name) }
}

fn deleting(meta: ObjectMeta, finalizer: &str) -> ObjectMeta {
    ObjectMeta { deletion_timestamp: Some(Time(at(1))), finalizers: Some(vec![finalizer.into()]), ..meta }
}

fn writes(decision: &CollectionPlan) -> Vec<String> {
    let writes = decision.plan.writes();
    writes.map(|write| format!("{} {}", write.verb(), write.name())).collect()
}

fn decide(graph: &Graph, uid: &str, absent: &HashSet<AbsentOwner>) -> CollectionPlan {
    plan(graph, uid, OwnerLookups { absent, present: &HashSet::new() })
}

/// Owner pods known to be absent from the test namespace.
fn gone(names: &[&str]) -> HashSet<AbsentOwner> {
    let references = names.iter().map(|&name| owned("any", &[(name, false)]).owner_references.unwrap());
    references.map(|owners| AbsentOwner::of(&owners[0], Some("ns"))).collect()
}

#[test]
fn deletes_dependents_with_last_owner() {
    let mut graph = Graph::default();
    assert_eq!(graph.observe(&pods(), &meta("a")), Observed::default());
    assert_eq!(graph.observe(&pods(), &meta("b")), Observed::default());
    let child = owned("child", &[("a", false), ("b", false)]);
    assert_eq!(graph.observe(&pods(), &child), Observed::default());
    assert_eq!(graph.forget("uid-a"), ["uid-child"]);
    let first = decide(&graph, "uid-child", &gone(&["a"]));
    assert_eq!(writes(&first), ["patch child"]);
    graph.observe(&pods(), &owned("child", &[("b", false)]));
    assert_eq!(graph.forget("uid-b"), ["uid-child"]);
    let second = decide(&graph, "uid-child", &gone(&["a", "b"]));
    assert_eq!(writes(&second), ["delete child"]);
}

#[test]
fn looks_up_unknown_owner_before_deleting() {
    let mut graph = Graph::default();
    assert_eq!(graph.observe(&pods(), &owned("child", &[("late", false)])).enqueue, ["uid-child"]);
    let unknown = graph.unknown_owners("uid-child", &gone(&[]));
    assert_eq!(unknown.len(), 1);
    assert!(writes(&decide(&graph, "uid-child", &gone(&[]))).is_empty());
    assert!(graph.unknown_owners("uid-child", &gone(&["late"])).is_empty());
    assert_eq!(writes(&decide(&graph, "uid-child", &gone(&["late"]))), ["delete child"]);
}

#[test]
fn orphaning_removes_references_then_finalizer() {
    let mut graph = Graph::default();
    graph.observe(&pods(), &meta("owner"));
    graph.observe(&pods(), &owned("child", &[("owner", true)]));
    let Observed { enqueue, .. } = graph.observe(&pods(), &deleting(meta("owner"), ORPHAN));
    assert!(enqueue.contains(&"uid-owner".to_owned()));
    assert_eq!(writes(&decide(&graph, "uid-owner", &gone(&[]))), ["patch child"]);
    let Observed { enqueue, .. } = graph.observe(&pods(), &meta("child"));
    assert_eq!(enqueue, ["uid-owner"]);
    assert_eq!(writes(&decide(&graph, "uid-owner", &gone(&[]))), ["patch owner"]);
}

#[test]
fn foreground_deletion_waits_for_blocking_dependents() {
    let mut graph = Graph::default();
    graph.observe(&pods(), &meta("owner"));
    graph.observe(&pods(), &owned("child", &[("owner", true)]));
    graph.observe(&pods(), &owned("loose", &[("owner", false)]));
    let Observed { enqueue, .. } = graph.observe(&pods(), &deleting(meta("owner"), FOREGROUND));
    assert_eq!(enqueue, ["uid-child", "uid-loose", "uid-owner"]);
    let waiting = decide(&graph, "uid-owner", &gone(&[]));
    assert!(waiting.plan.actions.is_empty());
    assert_eq!(waiting.enqueue, ["uid-child"]);
    assert_eq!(writes(&decide(&graph, "uid-child", &gone(&[]))), ["delete child"]);
    assert_eq!(graph.forget("uid-child"), ["uid-owner"]);
    assert_eq!(writes(&decide(&graph, "uid-owner", &gone(&[]))), ["patch owner"]);
}

#[test]
fn foreground_deletion_cascades() {
    let mut graph = Graph::default();
    graph.observe(&pods(), &deleting(meta("top"), FOREGROUND));
    graph.observe(&pods(), &owned("middle", &[("top", true)]));
    graph.observe(&pods(), &owned("leaf", &[("middle", true)]));
    let decision = decide(&graph, "uid-middle", &gone(&[]));
    let Some(Write::Delete { propagation, .. }) = decision.plan.writes().next() else { panic!() };
    assert_eq!(*propagation, Some(Propagation::Foreground));
}

fn elsewhere(meta: ObjectMeta) -> ObjectMeta {
    ObjectMeta { namespace: Some("elsewhere".into()), ..meta }
}

fn of_cluster(meta: ObjectMeta) -> ObjectMeta {
    ObjectMeta { namespace: None, ..meta }
}

fn messages(observed: &Observed) -> Vec<String> {
    observed
        .cross_namespace
        .iter()
        .map(|(dependent, owner)| invalid_namespace_message(dependent, owner))
        .collect()
}

#[test]
fn cross_namespace_owner_is_treated_as_absent() {
    let reported =
        "ownerRef [v1/Pod, namespace: ns, name: owner, uid: uid-owner] does not exist in namespace \"ns\"";
    let child = owned("child", &[("owner", false)]);
    let mut graph = Graph::default();
    graph.observe(&pods(), &elsewhere(meta("owner")));
    let observed = graph.observe(&pods(), &child);
    assert_eq!(
        (observed.enqueue.as_slice(), messages(&observed)),
        (&["uid-child".to_owned()][..], vec![reported.into()])
    );
    assert!(messages(&graph.observe(&pods(), &child)).is_empty(), "reported once");
    assert_eq!(graph.unknown_owners("uid-child", &gone(&[])).len(), 1);
    assert!(writes(&decide(&graph, "uid-child", &gone(&[]))).is_empty());
    assert_eq!(writes(&decide(&graph, "uid-child", &gone(&["owner"]))), ["delete child"]);

    let mut graph = Graph::default();
    graph.observe(&pods(), &child);
    let observed = graph.observe(&pods(), &elsewhere(meta("owner")));
    assert_eq!(messages(&observed), [reported], "also when the owner is seen later");

    let mut graph = Graph::default();
    graph.observe(&pods(), &of_cluster(meta("owner")));
    assert_eq!(
        graph.observe(&pods(), &child),
        Observed::default(),
        "a cluster-scoped object has no namespace"
    );
}

#[test]
fn cluster_scoped_object_outlives_namespaced_owner() {
    for block in [false, true] {
        let mut graph = Graph::default();
        graph.observe(&pods(), &meta("owner"));
        let observed = graph.observe(&pods(), &of_cluster(owned("child", &[("owner", block)])));
        assert_eq!(
            messages(&observed),
            ["ownerRef [v1/Pod, namespace: , name: owner, uid: uid-owner] does not exist in namespace \"\""]
        );
        graph.observe(&pods(), &deleting(meta("owner"), FOREGROUND));
        assert!(writes(&decide(&graph, "uid-child", &gone(&["owner"]))).is_empty());
        graph.observe(&pods(), &deleting(meta("owner"), ORPHAN));
        assert_eq!(writes(&decide(&graph, "uid-owner", &gone(&[]))), ["patch child"]);
        graph.forget("uid-owner");
        assert!(writes(&decide(&graph, "uid-child", &gone(&["owner"]))).is_empty());
    }
}

#[test]
fn looks_up_owner_on_name_or_kind_mismatch() {
    for (kind_name, name) in [("Pod", "other"), ("Widget", "owner")] {
        let mut child = owned("child", &[("owner", false)]);
        let reference = &mut child.owner_references.as_mut().unwrap()[0];
        reference.kind = kind_name.into();
        reference.name = name.into();
        let absent = HashSet::from([AbsentOwner::of(reference, Some("ns"))]);
        for owner_first in [true, false] {
            let mut graph = Graph::default();
            let (first, second) =
                if owner_first { (meta("owner"), child.clone()) } else { (child.clone(), meta("owner")) };
            graph.observe(&pods(), &first);
            assert_eq!(graph.observe(&pods(), &second).enqueue, ["uid-child"]);
            assert_eq!(graph.unknown_owners("uid-child", &gone(&[])).len(), 1);
            assert_eq!(writes(&decide(&graph, "uid-child", &absent)), ["delete child"]);
        }
    }
}

#[test]
fn removes_references_only_after_resolving_all_owners() {
    let mut graph = Graph::default();
    graph.observe(&pods(), &owned("child", &[("gone", false), ("unseen", false)]));
    assert!(writes(&decide(&graph, "uid-child", &gone(&["gone"]))).is_empty());
    let absent = gone(&["gone"]);
    let present = HashSet::from(["uid-unseen".to_owned()]);
    let responses = OwnerLookups { absent: &absent, present: &present };
    assert_eq!(writes(&plan(&graph, "uid-child", responses)), ["patch child"]);
}

#[test]
fn looks_up_different_owner_with_deleted_uid() {
    let mut graph = Graph::default();
    let mut child = owned("child", &[("late", false)]);
    child.owner_references.as_mut().unwrap()[0].kind = "Widget".into();
    graph.observe(&pods(), &child);
    assert_eq!(graph.unknown_owners("uid-child", &gone(&["late"])).len(), 1);
    assert!(writes(&decide(&graph, "uid-child", &gone(&["late"]))).is_empty());
}
