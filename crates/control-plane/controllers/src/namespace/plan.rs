//! Namespace: deletes the content of a terminating namespace, then finalizes it.
//!
//! Objects of every discovered kind are deleted, including custom resources. Conditions report what remains
//! (terminating pods, objects with finalizers). Pods are deleted first, so that the policies that protect or
//! restrict them outlive them (`OrderedNamespaceDeletion`). Known kinds are deleted even while an aggregated
//! API server is unavailable, but the `kubernetes` finalizer is only removed once every group has been listed
//! and is empty.

use std::collections::BTreeMap;
use std::sync::Arc;

use coracle_objects::action::{Action, Plan, Propagation, ResourceType, TargetObject, Write, WrittenPart};
use coracle_objects::object;
use coracle_objects::reason::Reason;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Namespace, NamespaceCondition, NamespaceStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};

/// The finalizer that this controller removes.
pub const FINALIZER: &str = "kubernetes";
/// Requeue delay while content remains. Pod changes trigger a reconcile immediately.
const RECHECK_INTERVAL: SignedDuration = SignedDuration::from_secs(1);
/// Requeue delay when only an unavailable API blocks the deletion, which can last long.
const REDISCOVER_INTERVAL: SignedDuration = SignedDuration::from_secs(5);

/// A kind and its objects.
type Contents = (ResourceType, Vec<ObjectMeta>);

/// What is in a namespace that is being deleted.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// The namespace.
    pub namespace: Arc<Namespace>,
    /// Its objects by kind; kinds without objects may be left out.
    pub contents: Vec<(ResourceType, Vec<ObjectMeta>)>,
    /// The group versions that could not be discovered, each with the reason.
    pub discovery_failures: Vec<String>,
    /// What could not be listed.
    pub list_failures: Vec<String>,
    /// The error of the last failed deletion, by kind.
    pub delete_failures: BTreeMap<String, String>,
}

/// Plans one reconcile of a terminating namespace.
#[must_use]
pub fn plan(snapshot: &Snapshot, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let namespace = &*snapshot.namespace;
    if !object::is_deleting(&namespace.metadata) {
        return plan;
    }
    let finalizers = namespace.spec.as_ref().and_then(|spec| spec.finalizers.as_deref());
    if !finalizers.unwrap_or_default().iter().any(|finalizer| finalizer == FINALIZER) {
        return plan;
    }
    let complete = snapshot.discovery_failures.is_empty() && snapshot.list_failures.is_empty();
    let empty = snapshot.contents.iter().all(|(_, objects)| objects.is_empty());
    if complete && empty {
        plan.add_reason(Reason::NamespaceIsEmpty);
        if has_other_finalizers(namespace) {
            update_status(namespace, status(snapshot, &[], now), &mut plan);
            plan.requeue(now.checked_add(RECHECK_INTERVAL).unwrap_or(Timestamp::MAX));
        }
        if plan.actions.is_empty() {
            plan.write(finalized(namespace));
        }
        return plan;
    }
    let contents = next_to_delete(&snapshot.contents);
    let (retries, fresh): (Vec<Write>, Vec<Write>) = deletions(object::name(&namespace.metadata), contents)
        .into_iter()
        .partition(|write| snapshot.delete_failures.contains_key(&*write.resource().kind));
    if !fresh.is_empty() {
        plan.add_reason(Reason::DeletesContent(fresh.len()));
        plan.actions.push(Action::Batch(fresh));
        // Most objects disappear immediately; the next plan reports the rest in conditions.
        plan.requeue(now);
        return plan;
    }
    let delay = if empty { REDISCOVER_INTERVAL } else { RECHECK_INTERVAL };
    plan.requeue(now.checked_add(delay).unwrap_or(Timestamp::MAX));
    update_status(namespace, status(snapshot, contents, now), &mut plan);
    if !retries.is_empty() {
        // Retry these last, since the first failure ends the plan.
        plan.actions.push(Action::Batch(retries));
    }
    plan
}

/// Whether the namespace has finalizers besides this controller's.
fn has_other_finalizers(namespace: &Namespace) -> bool {
    let own = namespace.spec.as_ref().and_then(|spec| spec.finalizers.as_deref()).unwrap_or_default();
    own.iter().any(|finalizer| finalizer != FINALIZER)
        || namespace.metadata.finalizers.as_ref().is_some_and(|all| !all.is_empty())
}

/// Writes the status if it changed.
fn update_status(namespace: &Namespace, status: NamespaceStatus, plan: &mut Plan) {
    if namespace.status.as_ref() != Some(&status) {
        let mut changed = namespace.clone();
        changed.status = Some(status);
        plan.write(Write::update_status(&changed));
    }
}

fn finalized(namespace: &Namespace) -> Write {
    let mut namespace = namespace.clone();
    if let Some(finalizers) = namespace.spec.as_mut().and_then(|spec| spec.finalizers.as_mut()) {
        finalizers.retain(|finalizer| finalizer != FINALIZER);
    }
    Write::update_part(&namespace, WrittenPart::Finalize)
}

/// The content to delete next: the pods if there are any, otherwise everything.
fn next_to_delete(contents: &[Contents]) -> &[Contents] {
    let is_pods = |(resource, objects): &&Contents| {
        resource.group.is_empty() && resource.plural == "pods" && !objects.is_empty()
    };
    contents.iter().find(is_pods).map_or(contents, std::slice::from_ref)
}

fn deletions(namespace: &str, contents: &[Contents]) -> Vec<Write> {
    let all =
        contents.iter().flat_map(|(resource, objects)| objects.iter().map(move |meta| (resource, meta)));
    all.filter(|(_, meta)| !object::is_deleting(meta))
        .map(|(resource, meta)| Write::Delete {
            target: TargetObject {
                resource: resource.clone(),
                namespace: Some(namespace.to_owned()),
                name: object::name(meta).to_owned(),
            },
            uid: meta.uid.clone(),
            resource_version: None,
            propagation: Some(Propagation::Background),
            grace_s: None,
            outcome_events: None,
        })
        .collect()
}

fn status(snapshot: &Snapshot, contents: &[Contents], now: Timestamp) -> NamespaceStatus {
    let mut status = snapshot.namespace.status.clone().unwrap_or_default();
    status.phase = Some("Terminating".to_owned());
    let conditions = status.conditions.get_or_insert_default();
    let mut set = |kind: &str, found: Option<(&'static str, String)>, fine: (&'static str, &'static str)| {
        let is = if found.is_some() { "True" } else { "False" };
        let (reason, message) = found.unwrap_or_else(|| (fine.0, fine.1.to_owned()));
        let existing = conditions.iter_mut().find(|existing| existing.type_ == kind);
        let next = NamespaceCondition {
            type_: kind.to_owned(),
            status: is.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message),
            last_transition_time: Some(Time(now)),
        };
        match existing {
            None => conditions.push(next),
            Some(existing) => {
                let since =
                    (existing.status == next.status).then(|| existing.last_transition_time.clone()).flatten();
                *existing = next;
                if since.is_some() {
                    existing.last_transition_time = since;
                }
            }
        }
    };
    set(
        "NamespaceDeletionDiscoveryFailure",
        discovery_failure(&snapshot.discovery_failures).map(|why| ("DiscoveryFailed", why)),
        ("ResourcesDiscovered", "All resources successfully discovered"),
    );
    set(
        "NamespaceDeletionGroupVersionParsingFailure",
        None,
        ("ParsedGroupVersions", "All legacy kube types successfully parsed"),
    );
    set(
        "NamespaceDeletionContentFailure",
        deletion_failure(snapshot).map(|why| ("ContentDeletionFailed", why)),
        ("ContentDeleted", "All content successfully deleted, may be waiting on finalization"),
    );
    set(
        "NamespaceContentRemaining",
        remaining(contents).map(|what| ("SomeResourcesRemain", what)),
        ("ContentRemoved", "All content successfully removed"),
    );
    set(
        "NamespaceFinalizersRemaining",
        finalizers(contents).map(|what| ("SomeFinalizersRemain", what)),
        ("ContentHasNoFinalizers", "All content-preserving finalizers finished"),
    );
    status
}

/// The message for discovery failures, in client-go's wording.
fn discovery_failure(failures: &[String]) -> Option<String> {
    let count = failures.len();
    let all = failures.join(", ");
    let text = format!(
        "Discovery failed for some groups, {count} failing: unable to retrieve the complete list of server APIs: {all}"
    );
    (count > 0).then_some(text)
}

/// The message for list and delete failures.
fn deletion_failure(snapshot: &Snapshot) -> Option<String> {
    let remains = |kind: &str| snapshot.contents.iter().any(|(existing, _)| existing.kind == kind);
    let rejections =
        snapshot.delete_failures.iter().filter(|(kind, _)| remains(kind)).map(|(_, message)| message);
    let mut all: Vec<&str> = snapshot.list_failures.iter().chain(rejections).map(String::as_str).collect();
    all.sort_unstable();
    let text = format!("Failed to delete all resource types, {} remaining: {}", all.len(), all.join(", "));
    (!all.is_empty()).then_some(text)
}

fn remaining(contents: &[Contents]) -> Option<String> {
    let counts: Vec<String> = contents
        .iter()
        .filter(|(_, objects)| !objects.is_empty())
        .map(|(resource, objects)| {
            format!("{}.{} has {} resource instances", resource.plural, resource.group, objects.len())
        })
        .collect();
    (!counts.is_empty()).then(|| format!("Some resources are remaining: {}", counts.join(", ")))
}

fn finalizers(contents: &[Contents]) -> Option<String> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for meta in contents.iter().flat_map(|(_, objects)| objects) {
        for finalizer in meta.finalizers.iter().flatten() {
            *counts.entry(finalizer).or_default() += 1;
        }
    }
    let counts: Vec<String> = counts
        .into_iter()
        .map(|(finalizer, count)| format!("{finalizer} in {count} resource instances"))
        .collect();
    let text = "Some content in the namespace has finalizers remaining: ";
    (!counts.is_empty()).then(|| format!("{text}{}", counts.join(", ")))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::{ConfigMap, NamespaceSpec, Pod, Secret};

    use super::*;
    use crate::testing::{at, meta};

    fn snapshot(contents: Vec<(ResourceType, Vec<ObjectMeta>)>) -> Snapshot {
        let mut namespace = Namespace { metadata: meta("team"), ..Namespace::default() };
        namespace.metadata.deletion_timestamp = Some(Time(at(1)));
        namespace.spec = Some(NamespaceSpec { finalizers: Some(vec![FINALIZER.into()]) });
        Snapshot { namespace: Arc::new(namespace), contents, ..Snapshot::default() }
    }

    #[test]
    fn deletes_pods_before_other_resources() {
        let secrets = || (ResourceType::of::<Secret>(), vec![meta("s")]);
        let first = plan(&snapshot(vec![(ResourceType::of::<Pod>(), vec![meta("p")]), secrets()]), at(10));
        assert_eq!(first.writes().map(Write::name).collect::<Vec<_>>(), ["p"]);
        assert_eq!(first.requeue_at, Some(at(10)));

        let mut going = meta("p");
        going.deletion_timestamp = Some(Time(at(2)));
        going.finalizers = Some(vec!["example.com/hold".into()]);
        let second = plan(&snapshot(vec![(ResourceType::of::<Pod>(), vec![going]), secrets()]), at(10));
        let Some(Write::Update { part: WrittenPart::Status, object, .. }) = second.writes().next() else {
            panic!("{second:?}")
        };
        let messages = object["status"]["conditions"].to_string();
        assert!(messages.contains("remaining: pods. has 1 resource instances\""), "{messages}");
        assert!(messages.contains("example.com/hold in 1 resource instances"), "{messages}");
        assert_eq!(second.requeue_at, Some(at(11)));

        let third = plan(&snapshot(vec![(ResourceType::of::<Pod>(), vec![]), secrets()]), at(10));
        assert_eq!(third.writes().map(Write::name).collect::<Vec<_>>(), ["s"]);
    }

    #[test]
    fn finalizes_empty_namespace_unless_discovery_fails() {
        let mut facts = snapshot(vec![]);
        let Some(Write::Update { part: WrittenPart::Finalize, object, .. }) =
            plan(&facts, at(10)).writes().next().cloned()
        else {
            panic!("not finalized")
        };
        assert_eq!(object["spec"]["finalizers"], serde_json::json!([]));
        facts.list_failures.push("widgets: forbidden".into());
        let waits = plan(&facts, at(10));
        assert!(waits.writes().all(|write| write.verb() == "update-status"));
    }

    fn conditions(plan: &Plan) -> BTreeMap<String, (String, String)> {
        let write = plan.writes().find(|write| write.verb() == "update-status").unwrap();
        let Write::Update { object, .. } = write else { unreachable!() };
        let conditions = object["status"]["conditions"].as_array().unwrap().iter();
        let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
        conditions.map(|one| (text(&one["type"]), (text(&one["status"]), text(&one["message"])))).collect()
    }

    #[test]
    fn unavailable_extension_server_blocks_finalization() {
        let mut facts = snapshot(vec![(ResourceType::of::<Secret>(), vec![meta("s")])]);
        facts.discovery_failures.push("tides.example.com/v1beta1: unavailable".into());
        assert_eq!(plan(&facts, at(10)).writes().map(Write::name).collect::<Vec<_>>(), ["s"]);
        facts.contents.clear();
        let waits = plan(&facts, at(10));
        assert!(waits.writes().all(|write| write.verb() == "update-status"), "{waits:?}");
        assert_eq!(waits.requeue_at, Some(at(15)));
        let (status, message) = &conditions(&waits)["NamespaceDeletionDiscoveryFailure"];
        assert_eq!(status, "True");
        assert_eq!(
            message,
            "Discovery failed for some groups, 1 failing: unable to retrieve the complete list of \
             server APIs: tides.example.com/v1beta1: unavailable"
        );
    }

    #[test]
    fn deletion_failure_does_not_block_other_resources() {
        let contents = vec![
            (ResourceType::of::<ConfigMap>(), vec![meta("kept")]),
            (ResourceType::of::<Secret>(), vec![meta("s")]),
        ];
        let mut facts = snapshot(contents);
        facts.delete_failures.insert("ConfigMap".into(), "a webhook denied the request".into());
        assert_eq!(plan(&facts, at(10)).writes().map(Write::name).collect::<Vec<_>>(), ["s"]);
        facts.contents.pop();
        let retries = plan(&facts, at(10));
        assert_eq!(retries.writes().map(Write::name).collect::<Vec<_>>(), ["team", "kept"]);
        let (status, message) = &conditions(&retries)["NamespaceDeletionContentFailure"];
        assert_eq!(status, "True");
        assert_eq!(message, "Failed to delete all resource types, 1 remaining: a webhook denied the request");
    }

    #[test]
    fn updates_conditions_of_empty_namespace_with_other_finalizers() {
        let mut facts = snapshot(vec![]);
        let mut namespace = (*facts.namespace).clone();
        namespace.metadata.finalizers = Some(vec!["example.com/hold".into()]);
        facts.namespace = Arc::new(namespace.clone());
        let reported = plan(&facts, at(10));
        assert_eq!(conditions(&reported)["NamespaceContentRemaining"].0, "False");
        namespace.status = Some(status(&facts, &[], at(10)));
        facts.namespace = Arc::new(namespace);
        let Some(Write::Update { part: WrittenPart::Finalize, .. }) =
            plan(&facts, at(11)).writes().next().cloned()
        else {
            panic!("not finalized")
        };
    }
}
