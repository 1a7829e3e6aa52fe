//! Volume protection: delays the deletion of a claim while a pod uses it, and of a volume while it is bound.
//!
//! The API server adds the finalizer on creation; this controller removes it.

use std::sync::Arc;

use coracle_objects::action::{Plan, Write};
use coracle_objects::object;
use coracle_objects::storage::claim::pod_claim_names;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::VolumeAttributesClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

const PVC_FINALIZER: &str = "kubernetes.io/pvc-protection";
const PV_FINALIZER: &str = "kubernetes.io/pv-protection";
const CLASS_FINALIZER: &str = "kubernetes.io/vac-protection";

/// The object to reconcile.
#[derive(Clone, Debug)]
pub enum Snapshot {
    /// A claim, and the pods of its namespace.
    Claim(Arc<PersistentVolumeClaim>, Vec<Arc<Pod>>),
    /// A volume.
    Volume(Arc<PersistentVolume>),
    /// A VolumeAttributesClass, and all claims and volumes.
    Class(Arc<VolumeAttributesClass>, Vec<Arc<PersistentVolumeClaim>>, Vec<Arc<PersistentVolume>>),
}

/// Plans the removal of the finalizer from a deleted object that is no longer in use.
#[must_use]
pub fn plan(snapshot: &Snapshot, _now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    match snapshot {
        Snapshot::Claim(claim, pods) => {
            let name = object::name(&claim.metadata);
            if is_deletion_candidate(&claim.metadata, PVC_FINALIZER)
                && !pods.iter().any(|pod| uses(pod, name))
            {
                let mut free = (**claim).clone();
                remove_finalizer(&mut free.metadata, PVC_FINALIZER);
                plan.write(Write::update(&free));
            }
        }
        Snapshot::Volume(volume) => {
            let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
            if is_deletion_candidate(&volume.metadata, PV_FINALIZER) && phase != Some("Bound") {
                let mut free = (**volume).clone();
                remove_finalizer(&mut free.metadata, PV_FINALIZER);
                plan.write(Write::update(&free));
            }
        }
        Snapshot::Class(class, claims, volumes) => {
            let of_claims = claims.iter().flat_map(|claim| attribute_classes(claim));
            let of_volumes = volumes
                .iter()
                .filter_map(|volume| volume.spec.as_ref()?.volume_attributes_class_name.as_deref());
            let is_used = of_claims.chain(of_volumes).any(|name| name == object::name(&class.metadata));
            if is_deletion_candidate(&class.metadata, CLASS_FINALIZER) && !is_used {
                let mut free = (**class).clone();
                remove_finalizer(&mut free.metadata, CLASS_FINALIZER);
                plan.write(Write::update(&free));
            }
        }
    }
    plan
}

/// The VolumeAttributesClasses that a claim requests, has, and is changing to.
fn attribute_classes(claim: &PersistentVolumeClaim) -> impl Iterator<Item = &str> {
    let status = claim.status.as_ref();
    let requested = claim.spec.as_ref().and_then(|spec| spec.volume_attributes_class_name.as_deref());
    let current = status.and_then(|status| status.current_volume_attributes_class_name.as_deref());
    let target = status.and_then(|status| {
        status.modify_volume_status.as_ref()?.target_volume_attributes_class_name.as_deref()
    });
    [requested, current, target].into_iter().flatten()
}

/// Whether an object is being deleted and still has `finalizer`.
fn is_deletion_candidate(meta: &ObjectMeta, finalizer: &str) -> bool {
    object::is_deleting(meta) && meta.finalizers.iter().flatten().any(|one| one == finalizer)
}

fn remove_finalizer(meta: &mut ObjectMeta, finalizer: &str) {
    if let Some(finalizers) = &mut meta.finalizers {
        finalizers.retain(|one| one != finalizer);
    }
}

/// A pod uses its claims from when it is scheduled until it has finished.
fn uses(pod: &Pod, claim: &str) -> bool {
    let has_node = pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_some());
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    has_node
        && !matches!(phase, Some("Succeeded" | "Failed"))
        && pod_claim_names(pod).any(|name| name == claim)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
    use serde_json::json;

    use super::*;
    use crate::testing::{at, meta};

    fn deleted(name: &str, finalizer: &str) -> ObjectMeta {
        let finalizers = Some(vec![finalizer.to_owned(), "example.com/other".to_owned()]);
        ObjectMeta { deletion_timestamp: Some(Time(at(1))), finalizers, ..meta(name) }
    }

    fn pod(phase: &str, node: Option<&str>, volume: serde_json::Value) -> Arc<Pod> {
        let pod = json!({
            "metadata": {"name": "p", "namespace": "ns"},
            "spec": {"nodeName": node, "containers": [], "volumes": [volume]},
            "status": {"phase": phase},
        });
        Arc::new(serde_json::from_value(pod).unwrap())
    }

    #[test]
    fn protects_claim_in_use() {
        let named = |name: &str| json!({"name": "data", "persistentVolumeClaim": {"claimName": name}});
        let own = json!({"name": "data", "ephemeral": {}});
        let rows = [
            ("c", vec![], true),
            ("c", vec![pod("Running", Some("n"), named("c"))], false),
            ("c", vec![pod("Running", Some("n"), named("other"))], true),
            ("c", vec![pod("Pending", None, named("c"))], true),
            ("c", vec![pod("Succeeded", Some("n"), named("c"))], true),
            ("p-data", vec![pod("Running", Some("n"), own)], false),
        ];
        for (name, pods, goes) in rows {
            let claim =
                PersistentVolumeClaim { metadata: deleted(name, PVC_FINALIZER), ..Default::default() };
            let plan = plan(&Snapshot::Claim(Arc::new(claim), pods.clone()), at(2));
            let left = plan.writes().map(|write| match write {
                Write::Update { object, .. } => object["metadata"]["finalizers"].clone(),
                other => panic!("{other:?}"),
            });
            let expected = if goes { vec![json!(["example.com/other"])] } else { vec![] };
            assert_eq!(left.collect::<Vec<_>>(), expected, "{name} {pods:?}");
        }
        let living = PersistentVolumeClaim { metadata: meta("c"), ..Default::default() };
        assert!(plan(&Snapshot::Claim(Arc::new(living), vec![]), at(2)).actions.is_empty());
    }

    #[test]
    fn protects_bound_volume() {
        for (phase, goes) in [("Bound", false), ("Released", true), ("Available", true)] {
            let mut volume: PersistentVolume =
                serde_json::from_value(json!({"status": {"phase": phase}})).unwrap();
            volume.metadata = deleted("v", PV_FINALIZER);
            let plan = plan(&Snapshot::Volume(Arc::new(volume)), at(2));
            assert_eq!(plan.writes().count(), usize::from(goes), "{phase}");
        }
    }

    #[test]
    fn class_stays_while_a_claim_refers_to_it() {
        let metadata = json!({"name": "fast", "deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": [CLASS_FINALIZER]});
        let class = Arc::new(serde_json::from_value(json!({"metadata": metadata})).unwrap());
        for (claim, is_released) in [
            (json!({"spec": {"volumeAttributesClassName": "slow"}}), true),
            (json!({"spec": {"volumeAttributesClassName": "fast"}}), false),
            (json!({"status": {"currentVolumeAttributesClassName": "fast"}}), false),
        ] {
            let claims = vec![Arc::new(serde_json::from_value(claim.clone()).unwrap())];
            let planned =
                plan(&Snapshot::Class(Arc::clone(&class), claims, Vec::new()), Timestamp::UNIX_EPOCH);
            assert_eq!(planned != Plan::default(), is_released, "{claim}");
        }
    }
}
