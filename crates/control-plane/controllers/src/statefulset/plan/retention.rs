//! `persistentVolumeClaimRetentionPolicy`. A claim that is to be deleted with the set or with its pod gets
//! that owner reference, and the garbage collector does the rest.

use coracle_objects::action::{Plan, Write};
use coracle_objects::object;
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

use super::{Claims, identity};

/// Sets the owner of every claim of the set's pods according to the policy.
pub(super) fn update_claim_owners(
    set: &StatefulSet,
    spec: &StatefulSetSpec,
    pods: &[&Pod],
    claims: &Claims,
    is_surplus: impl Fn(i32) -> bool,
    plan: &mut Plan,
) {
    for pod in pods {
        let Some(ordinal) = identity::ordinal_of(set, pod) else { continue };
        let desired = desired_owner(set, spec, pod, is_surplus(ordinal));
        for (_, claim) in identity::new_claims(set, spec, ordinal) {
            let stored = claims.get(object::name(&claim.metadata));
            if let Some(stored) = stored.filter(|stored| !object::is_deleting(&stored.metadata))
                && let Some(write) = owner_update(set, pod, stored, desired.as_ref())
            {
                plan.write(write);
            }
        }
    }
}

/// Whether a claim is terminating or owned by an earlier pod of this name. A new pod must not use it.
pub(super) fn is_stale(claim: &PersistentVolumeClaim, pod_name: &str) -> bool {
    let mut owners = claim.metadata.owner_references.iter().flatten();
    object::is_deleting(&claim.metadata) || owners.any(|owner| is_pod(owner, pod_name))
}

/// The owner that the policy gives a pod's claims.
fn desired_owner(
    set: &StatefulSet,
    spec: &StatefulSetSpec,
    pod: &Pod,
    is_surplus: bool,
) -> Option<OwnerReference> {
    let policy = spec.persistent_volume_claim_retention_policy.as_ref();
    let deletes = |when: Option<&String>| when.is_some_and(|what| what == "Delete");
    let when_scaled = deletes(policy.and_then(|policy| policy.when_scaled.as_ref()));
    let when_deleted = deletes(policy.and_then(|policy| policy.when_deleted.as_ref()));
    match (is_surplus, when_scaled, when_deleted) {
        (true, true, _) => Some(object::controller_reference(pod)),
        (_, _, true) => Some(object::controller_reference(set)),
        _ => None,
    }
}

/// The update that sets a claim's owner, if it differs.
fn owner_update(
    set: &StatefulSet,
    pod: &Pod,
    claim: &PersistentVolumeClaim,
    desired: Option<&OwnerReference>,
) -> Option<Write> {
    let existing = claim.metadata.owner_references.clone().unwrap_or_default();
    let is_ours = |owner: &OwnerReference| {
        owner.uid == object::uid(&set.metadata) || is_pod(owner, object::name(&pod.metadata))
    };
    let mut owners: Vec<OwnerReference> = existing.iter().filter(|owner| !is_ours(owner)).cloned().collect();
    if owners.iter().any(|owner| owner.controller == Some(true)) {
        // Another controller manages the claim.
        return None;
    }
    owners.extend(desired.cloned());
    if owners == existing {
        return None;
    }
    let mut changed = claim.clone();
    changed.metadata.owner_references = Some(owners);
    Some(Write::update(&changed))
}

fn is_pod(owner: &OwnerReference, name: &str) -> bool {
    owner.kind == "Pod" && owner.name == name
}
