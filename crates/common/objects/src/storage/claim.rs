//! Accessors for a claim's request and binding state.

use coracle_api::quantity::Quantity;
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod, Volume};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as WireQuantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::{BIND_COMPLETED, SELECTED_NODE};
use crate::object::{annotation, name, uid};

/// The legacy storage class annotation of claims and volumes.
const CLASS_BETA: &str = "volume.beta.kubernetes.io/storage-class";

/// The claim's class; empty for none.
#[must_use]
pub fn class_of(claim: &PersistentVolumeClaim) -> &str {
    let field = claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref());
    annotation(&claim.metadata, CLASS_BETA).or(field).unwrap_or_default()
}

/// Whether the claim sets its class explicitly, possibly to the empty one.
#[must_use]
pub fn has_explicit_class(claim: &PersistentVolumeClaim) -> bool {
    let field = claim.spec.as_ref().is_some_and(|spec| spec.storage_class_name.is_some());
    field || annotation(&claim.metadata, CLASS_BETA).is_some()
}

/// The volume's class; empty for none.
#[must_use]
pub fn class_of_volume(volume: &PersistentVolume) -> &str {
    let field = volume.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref());
    annotation(&volume.metadata, CLASS_BETA).or(field).unwrap_or_default()
}

/// The volume that the claim names; empty for none.
#[must_use]
pub fn volume_of(claim: &PersistentVolumeClaim) -> &str {
    claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default()
}

/// Whether the claim's binding is complete, so that its volume can be used.
#[must_use]
pub fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    !volume_of(claim).is_empty() && annotation(&claim.metadata, BIND_COMPLETED).is_some()
}

/// The claim's phase.
#[must_use]
pub fn phase(claim: &PersistentVolumeClaim) -> &str {
    claim.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or("Pending")
}

/// The node that the scheduler has chosen for the claim's first pod.
#[must_use]
pub fn selected_node(claim: &PersistentVolumeClaim) -> Option<&str> {
    annotation(&claim.metadata, SELECTED_NODE).filter(|node| !node.is_empty())
}

/// The claim's storage request, in bytes.
#[must_use]
pub fn requested_bytes(claim: &PersistentVolumeClaim) -> i128 {
    let resources = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    bytes(resources.and_then(|resources| resources.requests.as_ref()?.get("storage")))
}

/// The claim's `status.capacity`, in bytes.
#[must_use]
pub fn status_capacity_bytes(claim: &PersistentVolumeClaim) -> i128 {
    bytes(claim.status.as_ref().and_then(|status| status.capacity.as_ref()?.get("storage")))
}

/// A volume's capacity, in bytes.
#[must_use]
pub fn capacity_bytes(volume: &PersistentVolume) -> i128 {
    bytes(volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref()?.get("storage")))
}

/// `Filesystem` or `Block`.
#[must_use]
pub fn volume_mode(mode: Option<&str>) -> &str {
    mode.unwrap_or("Filesystem")
}

/// Whether the class's binding mode is `WaitForFirstConsumer`.
#[must_use]
pub fn waits_for_consumer(class: &StorageClass) -> bool {
    class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")
}

/// Builds a `claimRef` to the claim.
#[must_use]
pub fn reference(claim: &PersistentVolumeClaim) -> ObjectReference {
    let meta = &claim.metadata;
    ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("PersistentVolumeClaim".to_owned()),
        name: meta.name.clone(),
        namespace: meta.namespace.clone(),
        uid: meta.uid.clone(),
        resource_version: meta.resource_version.clone(),
        field_path: None,
    }
}

/// Whether a `claimRef` refers to this claim: same namespace and name, and same uid if it has one.
#[must_use]
pub fn refers_to(reference: &ObjectReference, claim: &ObjectMeta) -> bool {
    reference.name == claim.name
        && reference.namespace == claim.namespace
        && reference.uid.as_deref().filter(|uid| !uid.is_empty()).is_none_or(|known| known == uid(claim))
}

/// The name of the claim behind a pod's volume, including generic ephemeral ones.
#[must_use]
pub fn volume_claim_name(pod: &Pod, volume: &Volume) -> Option<String> {
    let named = volume.persistent_volume_claim.as_ref().map(|claim| claim.claim_name.clone());
    let own = || format!("{}-{}", name(&pod.metadata), volume.name);
    named.or_else(|| volume.ephemeral.is_some().then(own))
}

/// The names of all claims that a pod uses.
pub fn pod_claim_names(pod: &Pod) -> impl Iterator<Item = String> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter_map(|volume| volume_claim_name(pod, volume))
}

fn bytes(quantity: Option<&WireQuantity>) -> i128 {
    quantity.and_then(|quantity| quantity.0.parse::<Quantity>().ok()).map_or(0, |quantity| quantity.units())
}
