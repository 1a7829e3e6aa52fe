//! Generic ephemeral volumes: creates a claim for each claim template of a pod, owned by the pod and named
//! after it.

use std::sync::Arc;

use coracle_objects::action::{Plan, Severity, Write};
use coracle_objects::object;
use coracle_objects::storage::claim::volume_claim_name;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimTemplate, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// What the decision depends on.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// The pod.
    pub pod: Arc<Pod>,
    /// The claims of its namespace that have the names of its volumes.
    pub claims: Vec<Arc<PersistentVolumeClaim>>,
}

/// Whether a pod has generic ephemeral volumes.
#[must_use]
pub fn has_ephemeral_volumes(pod: &Pod) -> bool {
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).any(|volume| volume.ephemeral.is_some())
}

/// Plans the creation of a pod's missing claims.
#[must_use]
pub fn plan(snapshot: &Snapshot, _now: Timestamp) -> Plan {
    let pod = &*snapshot.pod;
    let mut plan = Plan::default();
    if !object::is_active(pod) || pod.spec.as_ref().and_then(coracle_objects::pod_limits::exceeded).is_some()
    {
        return plan;
    }
    for volume in pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()) {
        let template = volume.ephemeral.as_ref().and_then(|volume| volume.volume_claim_template.as_ref());
        let (Some(template), Some(name)) = (template, volume_claim_name(pod, volume)) else { continue };
        let existing = snapshot.claims.iter().find(|claim| object::name(&claim.metadata) == name);
        if let Some(existing) = existing {
            if !object::is_controlled_by(&existing.metadata, object::uid(&pod.metadata)) {
                let message = format!("PVC \"{name}\" was not created for this pod (pod is not owner)");
                plan.event(object::reference(pod), Severity::Warning, "FailedBinding", message);
            }
            continue;
        }
        plan.write(Write::create(&new_claim(pod, name, template)));
    }
    plan
}

/// The claim for an ephemeral volume, owned by its pod.
fn new_claim(pod: &Pod, name: String, template: &PersistentVolumeClaimTemplate) -> PersistentVolumeClaim {
    let template_meta = template.metadata.clone().unwrap_or_default();
    let metadata = ObjectMeta {
        name: Some(name),
        namespace: pod.metadata.namespace.clone(),
        labels: template_meta.labels,
        annotations: template_meta.annotations,
        owner_references: Some(vec![object::controller_reference(pod)]),
        ..ObjectMeta::default()
    };
    let spec = Some(template.spec.clone());
    PersistentVolumeClaim { metadata, spec, status: None }
}

#[cfg(test)]
mod tests {
    use coracle_test_support::builders::claim;
    use serde_json::json;

    use super::*;
    use crate::testing::{MakePod, at};

    #[test]
    fn a_claim_lives_as_long_as_its_pod() {
        let template =
            json!({"metadata": {"labels": {"a": "b"}}, "spec": {"accessModes": ["ReadWriteOnce"]}});
        let volumes = json!([{"name": "scratch", "ephemeral": {"volumeClaimTemplate": template}}]);
        let pod = MakePod::new("p").with(|pod| {
            pod.spec.as_mut().unwrap().volumes = serde_json::from_value(volumes).unwrap();
        });
        let pod = pod.build();
        assert!(has_ephemeral_volumes(&pod) && !has_ephemeral_volumes(&MakePod::new("q").build()));
        let run = |claims: Vec<PersistentVolumeClaim>| {
            let claims = claims.into_iter().map(Arc::new).collect();
            plan(&Snapshot { pod: Arc::clone(&pod), claims }, at(1))
        };
        let created = run(vec![]);
        let Some(Write::Create { object, .. }) = created.writes().next() else { panic!("{created:?}") };
        assert_eq!(object["metadata"]["name"], "p-scratch");
        assert_eq!(object["metadata"]["ownerReferences"][0]["uid"], "uid-p");
        let mut own = claim("p-scratch", json!({}));
        let foreign = run(vec![own.clone()]);
        assert!(
            foreign.writes().next().is_none() && foreign.actions.len() == 1,
            "the conflict is reported and the claim is unchanged"
        );
        own.metadata.owner_references = Some(vec![object::controller_reference(&*pod)]);
        assert!(run(vec![own]).actions.is_empty());
    }
}
