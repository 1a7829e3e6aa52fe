//! The identity of a StatefulSet's pods: names, labels, host names and claims.

use coracle_objects::object;
use coracle_objects::work::decoded_size;
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimVolumeSource, Pod, PodTemplateSpec, Volume,
};

use super::REVISION_LABEL;
use crate::replicaset::plan;

const POD_NAME: &str = "statefulset.kubernetes.io/pod-name";
const POD_INDEX: &str = "apps.kubernetes.io/pod-index";

/// A pod's ordinal, if it is named `<set>-<ordinal>`.
pub(super) fn ordinal_of(set: &StatefulSet, pod: &Pod) -> Option<i32> {
    let (parent, number) = object::name(&pod.metadata).rsplit_once('-')?;
    let plain = number == "0" || !number.starts_with(['0', '+']);
    (plain && parent == object::name(&set.metadata)).then(|| number.parse().ok())?
}

/// Builds the pod with this ordinal.
pub(super) fn new_pod(
    set: &StatefulSet,
    spec: &StatefulSetSpec,
    template: &PodTemplateSpec,
    revision: &str,
    ordinal: i32,
) -> Pod {
    let mut pod = plan::pod_from(template, &set.metadata, object::controller_reference(set));
    let name = format!("{}-{ordinal}", object::name(&set.metadata));
    pod.metadata.name = Some(name.clone());
    let labels = pod.metadata.labels.get_or_insert_default();
    labels.insert(POD_NAME.to_owned(), name.clone());
    labels.insert(POD_INDEX.to_owned(), ordinal.to_string());
    labels.insert(REVISION_LABEL.to_owned(), revision.to_owned());
    let pod_spec = pod.spec.get_or_insert_default();
    pod_spec.hostname = Some(name);
    pod_spec.subdomain = spec.service_name.clone().filter(|name| !name.is_empty());
    let claims = new_claims(set, spec, ordinal);
    if !claims.is_empty() {
        let mut volumes: Vec<Volume> =
            claims.iter().map(|(volume, claim)| claim_volume(volume, claim)).collect();
        let given = pod_spec.volumes.take().unwrap_or_default();
        volumes.extend(given.into_iter().filter(|one| claims.iter().all(|(volume, _)| *volume != one.name)));
        pod_spec.volumes = Some(volumes);
    }
    pod
}

/// Builds the claims for this ordinal, each with the name of its volume.
pub(super) fn new_claims(
    set: &StatefulSet,
    spec: &StatefulSetSpec,
    ordinal: i32,
) -> Vec<(String, PersistentVolumeClaim)> {
    let templates = spec.volume_claim_templates.iter().flatten();
    let claim = |template: &PersistentVolumeClaim| {
        let volume = object::name(&template.metadata).to_owned();
        let mut claim = template.clone();
        claim.status = None;
        claim.metadata.name = Some(format!("{volume}-{}-{ordinal}", object::name(&set.metadata)));
        claim.metadata.namespace.clone_from(&set.metadata.namespace);
        let labels = claim.metadata.labels.get_or_insert_default();
        labels.extend(spec.selector.match_labels.clone().unwrap_or_default());
        (volume, claim)
    };
    templates.map(claim).collect()
}

/// The decoded size of the claims of one pod. Each claim has a copy of the selector's labels.
pub(super) fn claims_size(spec: &StatefulSetSpec) -> usize {
    let claims = spec.volume_claim_templates.as_deref().unwrap_or_default();
    decoded_size(&spec.selector.match_labels)
        .saturating_mul(claims.len())
        .saturating_add(decoded_size(&claims))
}

fn claim_volume(volume: &str, claim: &PersistentVolumeClaim) -> Volume {
    Volume {
        name: volume.to_owned(),
        persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
            claim_name: object::name(&claim.metadata).to_owned(),
            read_only: None,
        }),
        ..Volume::default()
    }
}
