//! Matches volumes to claims.

use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};

use super::claim::{
    capacity_bytes, class_of, class_of_volume, reference, refers_to, requested_bytes, volume_mode,
};
use super::{BOUND_BY_CONTROLLER, local_path};
use crate::node_selector::matches_any;
use crate::object;

/// Why a volume does not satisfy a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch {
    /// It is smaller than the request.
    #[error("requested PV is too small")]
    Size,
    /// It is of another class.
    #[error("storageClassName does not match")]
    Class,
    /// It has another VolumeAttributesClass.
    #[error("volumeAttributesClassName does not match")]
    AttributesClass,
    /// One is a file system and the other a device.
    #[error("incompatible volumeMode")]
    VolumeMode,
    /// It lacks a requested access mode.
    #[error("incompatible accessMode")]
    AccessMode,
}

/// Checks a volume's size, classes, volume mode and access modes against a claim.
///
/// # Errors
/// The first mismatch.
pub fn check(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Result<(), Mismatch> {
    let have = volume.spec.as_ref();
    let want = claim.spec.as_ref();
    if capacity_bytes(volume) < requested_bytes(claim) {
        return Err(Mismatch::Size);
    }
    if class_of_volume(volume) != class_of(claim) {
        return Err(Mismatch::Class);
    }
    let offered = have.and_then(|spec| spec.volume_attributes_class_name.as_deref()).unwrap_or_default();
    let requested = want.and_then(|spec| spec.volume_attributes_class_name.as_deref()).unwrap_or_default();
    // Only CSI volumes can have attributes, so the built-in provisioner ignores them.
    if offered != requested && local_path::node_of(volume).is_none() {
        return Err(Mismatch::AttributesClass);
    }
    let modes = (have.and_then(|s| s.volume_mode.as_deref()), want.and_then(|s| s.volume_mode.as_deref()));
    if volume_mode(modes.0) != volume_mode(modes.1) {
        return Err(Mismatch::VolumeMode);
    }
    let offered = have.and_then(|spec| spec.access_modes.as_deref()).unwrap_or_default();
    let mut requested = want.iter().flat_map(|spec| spec.access_modes.iter().flatten());
    if !requested.all(|one| offered.contains(one)) {
        return Err(Mismatch::AccessMode);
    }
    Ok(())
}

/// Whether a volume can be used on a node.
#[must_use]
pub fn is_reachable(volume: &PersistentVolume, node: &Node) -> bool {
    let affinity = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref());
    let required = affinity.and_then(|affinity| affinity.required.as_ref());
    required.is_none_or(|selector| matches_any(selector, node))
}

/// Whether the volume's `claimRef` refers to this claim.
#[must_use]
pub fn is_prebound(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let reference = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    reference.is_some_and(|reference| refers_to(reference, &claim.metadata))
}

/// Returns a copy of the volume with its `claimRef` set to the claim.
#[must_use]
pub fn with_claim_ref(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> PersistentVolume {
    let mut taken = volume.clone();
    let spec = taken.spec.get_or_insert_default();
    if spec.claim_ref.is_none() {
        let annotations = taken.metadata.annotations.get_or_insert_default();
        annotations.insert(BOUND_BY_CONTROLLER.to_owned(), "yes".to_owned());
    }
    spec.claim_ref = Some(reference(claim));
    taken
}

/// Whether the volume is available and satisfies the claim, including its selector.
#[must_use]
pub fn is_candidate(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
    let is_free = volume.spec.as_ref().is_some_and(|spec| spec.claim_ref.is_none());
    let selector = claim.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    is_free
        && phase == Some("Available")
        && !object::is_deleting(&volume.metadata)
        && check(volume, claim).is_ok()
        && selector.is_none_or(|wants| object::selects(wants, volume.metadata.labels.as_ref()))
}

/// The volume pre-bound to the claim, or else the smallest candidate. `only_prebound` leaves the choice of
/// others to the scheduler.
pub fn best_match<'a>(
    volumes: impl IntoIterator<Item = &'a PersistentVolume>,
    claim: &PersistentVolumeClaim,
    only_prebound: bool,
) -> Option<&'a PersistentVolume> {
    let mut smallest: Option<&PersistentVolume> = None;
    for volume in volumes {
        if is_prebound(volume, claim) {
            if object::is_deleting(&volume.metadata) || check(volume, claim).is_err() {
                continue;
            }
            return Some(volume);
        }
        if only_prebound || !is_candidate(volume, claim) {
            continue;
        }
        if smallest.is_none_or(|known| capacity_bytes(volume) < capacity_bytes(known)) {
            smallest = Some(volume);
        }
    }
    smallest
}

#[cfg(test)]
mod tests {
    use coracle_test_support::builders::{MakeNode, claim, volume};
    use serde_json::json;

    use super::*;

    #[test]
    fn selects_smallest_matching_volume() {
        let rows = [
            (json!({}), Some("b")),
            (json!({"resources": {"requests": {"storage": "6Gi"}}}), Some("a")),
            (json!({"resources": {"requests": {"storage": "60Gi"}}}), None),
            (json!({"storageClassName": "fast"}), Some("c")),
            (json!({"accessModes": ["ReadWriteMany"]}), None),
            (json!({"volumeMode": "Block"}), None),
            (json!({"volumeAttributesClassName": "gold"}), None),
            (json!({"selector": {"matchLabels": {"tier": "gold"}}}), Some("a")),
        ];
        let mut a = volume("a", "10Gi", json!({}));
        a.metadata.labels = Some([("tier".to_owned(), "gold".to_owned())].into());
        let mut gone = volume("gone", "1Gi", json!({}));
        gone.status.as_mut().unwrap().phase = Some("Released".into());
        let taken = volume("taken", "1Gi", json!({"claimRef": {"namespace": "ns", "name": "other"}}));
        let all = [
            gone,
            taken,
            a,
            volume("b", "5Gi", json!({})),
            volume("c", "1Gi", json!({"storageClassName": "fast"})),
        ];
        for (spec, expected) in rows {
            let found = best_match(&all, &claim("c", spec.clone()), false);
            assert_eq!(found.map(|v| object::name(&v.metadata)), expected, "{spec}");
            assert!(best_match(&all, &claim("c", spec), true).is_none());
        }
    }

    #[test]
    fn prebound_volume_wins_if_compatible() {
        let promised = volume("p", "50Gi", json!({"claimRef": {"namespace": "ns", "name": "c"}}));
        let small = volume("s", "1Gi", json!({}));
        let all = [small, promised];
        let found = best_match(&all, &claim("c", json!({})), true);
        assert_eq!(found.map(|v| object::name(&v.metadata)), Some("p"));
        let huge = claim("c", json!({"resources": {"requests": {"storage": "99Gi"}}}));
        assert!(best_match(&all, &huge, true).is_none());
    }

    #[test]
    fn honors_volume_node_affinity() {
        let terms = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [
            {"key": "zone", "operator": "In", "values": ["east"]}]}]}});
        let bound = volume("v", "1Gi", json!({"nodeAffinity": terms}));
        let node = |zone: &str| MakeNode::new("n").label("zone", zone).arc();
        assert!(is_reachable(&bound, &node("east")) && !is_reachable(&bound, &node("west")));
        assert!(is_reachable(&volume("v", "1Gi", json!({})), &node("west")));
    }
}
