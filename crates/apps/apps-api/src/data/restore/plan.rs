//! The decisions of a restore: which node gets the data, and which volumes are deleted.

use std::cmp::Reverse;
use std::sync::Arc;

use coracle_api::quantity::Quantity;
use coracle_apps_types::names::restore::{DISCARDED, FILLING, REPLACED, REPLACED_AT, STATE, SWITCHING};
use coracle_objects::autonomy::is_autonomous;
use coracle_objects::object;
use coracle_objects::storage::claim::{capacity_bytes, pod_claim_names, requested_bytes, volume_of};
use coracle_objects::storage::local_path;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    Node, ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod, ResourceQuota,
};

/// Time to transfer an archive, in seconds. The restore fails after that.
pub(super) const FILL_TIMEOUT_S: i64 = 3600;
/// Replaced volumes per claim, which no ResourceQuota counts. Further restores delete one each.
const REPLACED_MAX: usize = 3;
/// Use beyond this many seconds does not protect a replaced volume further, or old ones would displace recent data.
const USE_MAX_S: i64 = 24 * 3600;
/// Allowance for tar headers in the archive of a small claim, in bytes.
const ARCHIVE_OVERHEAD_BYTES: i128 = 16 << 20;

pub(super) fn state(volume: &PersistentVolume) -> Option<&str> {
    object::label(&volume.metadata, STATE)
}

pub(super) fn claim_ref(volume: &PersistentVolume) -> Option<&ObjectReference> {
    volume.spec.as_ref()?.claim_ref.as_ref()
}

/// The namespace and name of the claim that a volume is, was or will be bound to.
pub(super) fn owner(volume: &PersistentVolume) -> (&str, &str) {
    claim_ref(volume)
        .and_then(|claim| claim.namespace.as_deref().zip(claim.name.as_deref()))
        .unwrap_or_default()
}

/// A claim's namespace and name.
pub(super) fn key(claim: &PersistentVolumeClaim) -> (&str, &str) {
    (claim.metadata.namespace.as_deref().unwrap_or_default(), object::name(&claim.metadata))
}

pub(super) fn reclaim_policy(volume: &PersistentVolume) -> &str {
    volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref()).unwrap_or("Retain")
}

pub(super) fn mounts(pod: &Pod, claim: &str) -> bool {
    pod_claim_names(pod).any(|name| name == claim)
}

/// The size to which an uploaded archive may decompress.
pub(super) fn upload_bytes_max(claim: &PersistentVolumeClaim) -> u64 {
    let bytes = requested_bytes(claim).saturating_mul(2).saturating_add(ARCHIVE_OVERHEAD_BYTES);
    u64::try_from(bytes).unwrap_or(u64::MAX)
}

/// Whether a quota counts claims or their sizes.
pub(super) fn limits_claims(quota: &ResourceQuota) -> bool {
    let mut resources = quota.spec.iter().flat_map(|spec| spec.hard.iter().flatten());
    resources.any(|(name, _)| name.ends_with("persistentvolumeclaims") || name.ends_with("requests.storage"))
}

/// A resource that is above its limit, so that the quota rejects even the replacement of a claim of `class`.
pub(super) fn exceeded_resource<'a>(quota: &'a ResourceQuota, class: &str) -> Option<&'a str> {
    let status = quota.status.as_ref()?;
    let prefix = format!("{class}.storageclass.storage.k8s.io/");
    status.hard.as_ref()?.iter().find_map(|(name, hard)| {
        let resource = name.trim_start_matches(prefix.as_str()).trim_start_matches("count/");
        let used: Quantity = status.used.as_ref()?.get(name)?.0.parse().ok()?;
        let hard: Quantity = hard.0.parse().ok()?;
        (matches!(resource, "persistentvolumeclaims" | "requests.storage") && used > hard)
            .then_some(name.as_str())
    })
}

/// Sorts nodes by preference: the current one, then those that are not autonomous, then by unreserved space.
pub(super) fn rank(nodes: &mut [Arc<Node>], current: Option<&str>, volumes: &[Arc<PersistentVolume>]) {
    nodes.sort_by_cached_key(|node| {
        let free = local_path::free_bytes(node, volumes.iter().map(Arc::as_ref));
        (Some(object::name(&node.metadata)) != current, is_autonomous(node), Reverse(free))
    });
}

/// Why the application's pods, which are in `namespace`, cannot run on a node.
pub(super) fn node_problem(node: &Node, namespace: &str) -> Option<&'static str> {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    if !conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True") {
        Some("is not ready")
    } else if node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true)) {
        Some("is cordoned")
    } else if taints.any(|taint| taint.effect != "PreferNoSchedule") {
        Some("has a taint that the application does not tolerate")
    } else if coracle_objects::device::exclusion(node, namespace, false).is_some() {
        Some("is a device that does not serve the application")
    } else {
        None
    }
}

/// Which of a namespace's `volumes` to delete before and after restoring `claim` on `node`: those of abandoned restores,
/// those of deleted claims, and this claim's beyond [`REPLACED_MAX`].
pub(super) fn surplus<'a>(
    volumes: &'a [Arc<PersistentVolume>],
    claim: &PersistentVolumeClaim,
    node: &str,
    now: Timestamp,
) -> Vec<&'a PersistentVolume> {
    let all = || volumes.iter().map(Arc::as_ref).filter(|volume| !object::is_deleting(&volume.metadata));
    let is_bound = |volume: &PersistentVolume| {
        volume.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound")
    };
    let created =
        |volume: &PersistentVolume| volume.metadata.creation_timestamp.as_ref().map_or(now, |time| time.0);
    // A smaller claim with the same name must not keep large copies alive.
    let has_successor = |old: &PersistentVolume| {
        let mut live =
            all().filter(|volume| is_bound(volume) || matches!(state(volume), None | Some(SWITCHING)));
        live.any(|volume| owner(volume) == owner(old) && capacity_bytes(volume) >= capacity_bytes(old))
    };
    let mut surplus = Vec::new();
    let mut replaced = Vec::new();
    for volume in all() {
        let is_own = owner(volume) == key(claim);
        match state(volume) {
            Some(FILLING) if is_own || object::after(created(volume), FILL_TIMEOUT_S) < now => {
                surplus.push(volume)
            }
            Some(REPLACED) if is_own => replaced.push(volume),
            Some(REPLACED) if !has_successor(volume) => surplus.push(volume),
            Some(DISCARDED) => surplus.push(volume),
            _ => {}
        }
    }
    let excess = replaced.len().saturating_sub(REPLACED_MAX);
    replaced.retain(|volume| object::name(&volume.metadata) != volume_of(claim));
    // Trying one backup after another must not displace the original data, which has the latest writes.
    replaced.sort_by_key(|volume| {
        let until =
            object::annotation(&volume.metadata, REPLACED_AT).and_then(|time| time.parse::<Timestamp>().ok());
        let used_s = until.unwrap_or(now).as_second() - created(volume).as_second();
        (used_s.min(USE_MAX_S), local_path::node_of(volume) != Some(node), created(volume))
    });
    surplus.extend(replaced.into_iter().take(excess));
    surplus
}

#[cfg(test)]
mod tests {
    use coracle_json::FromJson as _;
    use coracle_objects::storage::PROVISIONED_BY;
    use serde_json::json;

    use super::*;

    #[test]
    fn trying_backups_retains_the_original_data() {
        let time = |hour: i64| Timestamp::from_second(hour * 3600).unwrap();
        let claim = json!({"metadata": {"namespace": "ns", "name": "web"}, "spec": {"volumeName": "3"}});
        let claim = PersistentVolumeClaim::from_value(&claim).unwrap();
        // Each volume is in use from one of these hours to the next.
        for (hours, evicted) in [([0, 9, 11, 12, 12], "2"), ([0, 900, 1800, 1900, 1901], "0")] {
            let volumes = [0_usize, 1, 2, 3].map(|index| {
                let volume = json!({
                    "metadata": {
                        "name": index.to_string(),
                        "creationTimestamp": time(hours[index]),
                        "labels": {STATE: REPLACED},
                        "annotations": {REPLACED_AT: time(hours[index + 1])},
                    },
                    "spec": {"claimRef": {"namespace": "ns", "name": "web"}},
                });
                Arc::new(PersistentVolume::from_value(&volume).unwrap())
            });
            assert_eq!(object::name(&surplus(&volumes, &claim, "a", time(2000))[0].metadata), evicted);
        }
    }

    #[test]
    fn only_an_exceeded_storage_quota_prevents_a_restore() {
        for (name, used, is_exceeded) in [
            ("requests.storage", "1000", false),
            ("requests.storage", "1Ki", true),
            ("count/persistentvolumeclaims", "2k", true),
            ("own.storageclass.storage.k8s.io/requests.storage", "2k", true),
            ("other.storageclass.storage.k8s.io/requests.storage", "2k", false),
            ("pods", "2k", false),
        ] {
            let quota = json!({"metadata": {}, "status": {"hard": {name: "1k"}, "used": {name: used}}});
            let quota = ResourceQuota::from_value(&quota).unwrap();
            assert_eq!(exceeded_resource(&quota, "own"), is_exceeded.then_some(name));
        }
    }

    // Threat model: Restored and replaced volumes
    #[test]
    fn repeated_restores_retain_a_bounded_number_of_volumes() {
        // Oldest first.
        let rows = [
            ("on-lost-node", "web", REPLACED, "a", "1Gi"),
            ("first", "web", REPLACED, "b", "1Gi"),
            ("second", "web", REPLACED, "b", "1Gi"),
            ("previous", "web", REPLACED, "b", "1Gi"),
            ("abandoned", "web", FILLING, "b", "1Gi"),
            ("in-flight", "blog", FILLING, "b", "1Gi"),
            ("of-deleted-claim", "old", REPLACED, "b", "1Gi"),
            ("of-larger-claim", "shop", REPLACED, "b", "9Gi"),
            ("of-other-claim", "shop", REPLACED, "b", "1Gi"),
            ("successor", "shop", SWITCHING, "b", "1Gi"),
        ];
        let volumes = rows.map(|(name, claim, state, node, size)| {
            let volume = json!({
                "metadata": {
                    "name": name,
                    "labels": {STATE: state, local_path::NODE: node},
                    "annotations": {PROVISIONED_BY: local_path::PROVISIONER},
                },
                "spec": {"claimRef": {"namespace": "ns", "name": claim}, "capacity": {"storage": size}},
            });
            Arc::new(PersistentVolume::from_value(&volume).unwrap())
        });
        let claim =
            json!({"metadata": {"namespace": "ns", "name": "web"}, "spec": {"volumeName": "previous"}});
        let claim = PersistentVolumeClaim::from_value(&claim).unwrap();
        let surplus = surplus(&volumes, &claim, "b", Timestamp::UNIX_EPOCH);
        let names: Vec<_> = surplus.iter().map(|volume| object::name(&volume.metadata)).collect();
        assert_eq!(names, ["abandoned", "of-deleted-claim", "of-larger-claim", "first"]);
    }
}
