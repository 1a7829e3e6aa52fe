//! Garbage collector: deletes what lost its last owner, and carries out orphaning and foreground
//! deletion.
//!
//! The [`Graph`] tracks the existence of every object, and details of those with owners or a GC finalizer. An
//! owner missing from the graph may just not have been observed yet: [`Graph::unknown_owners`] lists those to
//! look up, and only those that the API server does not find count as absent. The lookup is in the
//! dependent's namespace, since cross-namespace owners are invalid. A cluster-scoped object with an owner of
//! a namespaced kind cannot be resolved and is never collected. Deletions carry the observed uid as a
//! precondition.

mod graph;
#[cfg(test)]
mod tests;

use std::collections::HashSet;

use coracle_objects::action::{Patch, Plan, Propagation, TargetObject, Write, WrittenPart};
use coracle_objects::reason::Reason;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use serde_json::{Value, json};

pub use self::graph::{Graph, Object, Observed};

/// The finalizer of an object whose dependents are to be orphaned.
pub const ORPHAN: &str = "orphan";
/// The finalizer of an object that waits for its dependents' deletion.
pub const FOREGROUND: &str = "foregroundDeletion";

/// A referenced owner that is known not to exist.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AbsentOwner {
    /// Its `apiVersion`.
    pub api_version: String,
    /// Its kind.
    pub kind: String,
    /// Its name.
    pub name: String,
    /// Its uid.
    pub uid: String,
    /// The namespace it was looked up in; `None` for cluster-scoped kinds.
    pub namespace: Option<String>,
}

impl AbsentOwner {
    /// The key for an owner reference looked up in `namespace`.
    #[must_use]
    pub fn of(owner: &OwnerReference, namespace: Option<&str>) -> Self {
        Self {
            api_version: owner.api_version.clone(),
            kind: owner.kind.clone(),
            name: owner.name.clone(),
            uid: owner.uid.clone(),
            namespace: namespace.map(str::to_owned),
        }
    }
}

/// The plan for one object, and the other objects to enqueue.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CollectionPlan {
    /// What to do.
    pub plan: Plan,
    /// The uids of other objects to enqueue.
    pub enqueue: Vec<String>,
}

/// An object's owner references, classified by the owner's state.
struct Owners<'a> {
    /// The owner exists and is not in foreground deletion.
    solid: Vec<&'a OwnerReference>,
    /// The owner is waiting for its dependents to be deleted.
    waiting: Vec<&'a OwnerReference>,
    /// The owner does not exist.
    dangling: Vec<&'a OwnerReference>,
}

/// The results of API lookups for owners that are not in the graph.
#[derive(Clone, Copy, Debug)]
pub struct OwnerLookups<'a> {
    /// The owners known not to exist.
    pub absent: &'a HashSet<AbsentOwner>,
    /// The uids of the owners that exist.
    pub present: &'a HashSet<String>,
}

/// Plans for the object with this uid. It is not collected while one of its owners is unknown.
#[must_use]
pub fn plan(graph: &Graph, uid: &str, lookups: OwnerLookups<'_>) -> CollectionPlan {
    let mut decision = CollectionPlan::default();
    let Some(object) = graph.object(uid) else { return decision };
    if object.deleting && object.orphan {
        orphan_dependents(graph, object, &mut decision.plan);
        return decision;
    }
    if object.deleting && object.foreground {
        wait_for_dependents(graph, object, &mut decision);
        return decision;
    }
    if object.deleting || object.owners.is_empty() {
        return decision;
    }
    let Some(owners) = classify(graph, object, lookups) else {
        decision.plan.add_reason(Reason::WaitsForOwners);
        return decision;
    };
    if !owners.solid.is_empty() {
        if !owners.waiting.is_empty() || !owners.dangling.is_empty() {
            let solid: HashSet<&str> = owners.solid.iter().map(|owner| owner.uid.as_str()).collect();
            let write = keep_owners(object, |owner| solid.contains(owner.uid.as_str()));
            decision.plan.add_reason(Reason::OwnersDeleted);
            decision.plan.write(write);
        }
        return decision;
    }
    let with_dependents = !owners.waiting.is_empty() && graph.has_dependents(uid);
    let propagation = if with_dependents || object.foreground {
        Propagation::Foreground
    } else if object.orphan {
        Propagation::Orphan
    } else {
        Propagation::Background
    };
    if with_dependents {
        unblock_cycle(graph, object, &mut decision.plan);
    }
    decision.plan.add_reason(Reason::HasNoOwner);
    decision.plan.write(delete(object, propagation));
    decision
}

/// The object's owners; `None` while one is unknown.
fn classify<'a>(graph: &Graph, object: &'a Object, lookups: OwnerLookups<'_>) -> Option<Owners<'a>> {
    let mut owners = Owners { solid: Vec::new(), waiting: Vec::new(), dangling: Vec::new() };
    for owner in &object.owners {
        let known = graph.object(&owner.uid);
        if graph.resolves_owner(object, owner) {
            let waits = known.is_some_and(|known| known.deleting && known.foreground);
            if waits { owners.waiting.push(owner) } else { owners.solid.push(owner) }
        } else if object.is_owner_absent(owner, lookups.absent) {
            owners.dangling.push(owner);
        } else if lookups.present.contains(&owner.uid) {
            owners.solid.push(owner);
        } else {
            return None;
        }
    }
    Some(owners)
}

/// The message of the `OwnerRefInvalidNamespace` event: the reference is invalid because the owner is in
/// another namespace.
#[must_use]
pub fn invalid_namespace_message(dependent: &ObjectReference, owner: &OwnerReference) -> String {
    let namespace = dependent.namespace.as_deref().unwrap_or_default();
    let OwnerReference { api_version, kind, name, uid, .. } = owner;
    let who = format!("[{api_version}/{kind}, namespace: {namespace}, name: {name}, uid: {uid}]");
    format!("ownerRef {who} does not exist in namespace {namespace:?}")
}

/// Removes the owner reference from every dependent, then the `orphan` finalizer.
fn orphan_dependents(graph: &Graph, object: &Object, plan: &mut Plan) {
    let mut left = false;
    for dependent in graph.dependents(&object.uid) {
        left = true;
        plan.write(keep_owners(dependent, |owner| owner.uid != object.uid));
    }
    if left {
        // The finalizer is removed once the graph shows no more dependents.
        plan.add_reason(Reason::ReleasesDependents);
    } else {
        plan.write(without_finalizer(object, ORPHAN));
    }
}

/// Removes the `foregroundDeletion` finalizer once no dependent blocks the deletion.
fn wait_for_dependents(graph: &Graph, object: &Object, decision: &mut CollectionPlan) {
    let mut blocked = false;
    for dependent in graph.dependents(&object.uid) {
        let reference = dependent.owners.iter().find(|owner| owner.uid == object.uid);
        if reference.is_some_and(|owner| owner.block_owner_deletion == Some(true)) {
            blocked = true;
            if !dependent.deleting {
                decision.enqueue.push(dependent.uid.clone());
            }
        }
    }
    if blocked {
        decision.plan.add_reason(Reason::WaitsForDependents);
    } else {
        decision.plan.write(without_finalizer(object, FOREGROUND));
    }
}

/// A dependent in foreground deletion could be waiting for this object. Clears `blockOwnerDeletion` to break
/// such a cycle.
fn unblock_cycle(graph: &Graph, object: &Object, plan: &mut Plan) {
    let circular = graph.dependents(&object.uid).any(|other| other.deleting && other.foreground);
    if circular {
        let owners: Vec<OwnerReference> = object
            .owners
            .iter()
            .cloned()
            .map(|owner| OwnerReference { block_owner_deletion: Some(false), ..owner })
            .collect();
        plan.write(patch_metadata(object, json!({ "ownerReferences": owners })));
    }
}

fn keep_owners(object: &Object, keep: impl Fn(&OwnerReference) -> bool) -> Write {
    let owners: Vec<&OwnerReference> = object.owners.iter().filter(|owner| keep(owner)).collect();
    patch_metadata(object, json!({ "ownerReferences": owners, "resourceVersion": object.resource_version }))
}

fn without_finalizer(object: &Object, finalizer: &str) -> Write {
    let rest: Vec<&String> = object.finalizers.iter().filter(|one| *one != finalizer).collect();
    patch_metadata(object, json!({ "finalizers": rest, "resourceVersion": object.resource_version }))
}

/// Patches metadata with a JSON merge patch, which custom resources support too.
fn patch_metadata(object: &Object, mut metadata: Value) -> Write {
    metadata["uid"] = object.uid.clone().into();
    Write::Patch {
        target: object.target(),
        part: WrittenPart::Main,
        patch: Patch::Merge(json!({ "metadata": metadata })),
    }
}

fn delete(object: &Object, propagation: Propagation) -> Write {
    Write::Delete {
        target: object.target(),
        uid: Some(object.uid.clone()),
        resource_version: None,
        propagation: Some(propagation),
        grace_s: None,
        outcome_events: None,
    }
}

impl Object {
    fn reference(&self) -> ObjectReference {
        ObjectReference {
            api_version: Some(self.resource.api_version()),
            kind: Some(self.resource.kind.to_string()),
            name: Some(self.name.clone()),
            namespace: self.namespace.clone(),
            uid: Some(self.uid.clone()),
            ..ObjectReference::default()
        }
    }

    fn target(&self) -> TargetObject {
        TargetObject {
            resource: (*self.resource).clone(),
            namespace: self.namespace.clone(),
            name: self.name.clone(),
        }
    }
}
