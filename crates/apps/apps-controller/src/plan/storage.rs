//! The App's own PersistentVolumeClaim.
//!
//! The claim has no owner, so that it remains when the App is deleted. Its label marks it as the data of the App with
//! that name, which a recreated App reattaches.

use std::collections::BTreeMap;

use coracle_api::quantity::Quantity;
use coracle_apps_types::{Release, names};
use coracle_objects::action::Write;
use coracle_objects::object;
use coracle_objects::storage::claim::{requested_bytes, volume_of};
use coracle_objects::storage::{BACKUP_ENABLED, SELECTED_NODE};
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimSpec, VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as WireQuantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::changes::{Changes, set_annotation};
use super::context::Context;
use super::restore;

/// The size of a claim that only keeps replicas on the node that has their node-local data.
const ANCHOR_SIZE: &str = "1Mi";

/// Creates or expands the claim. Its volume never shrinks, so that a rollback can have a smaller size.
pub(super) fn sync(context: &Context<'_>, changes: &mut Changes<'_>) {
    let releases = [context.pending, context.serving].into_iter().flatten();
    let volume = releases.clone().find_map(Release::volume_size);
    let needs_anchor =
        releases.clone().any(|release| release.has_node_local_data() && release.data_claim().is_none());
    let Some(size) = volume.or(needs_anchor.then_some(ANCHOR_SIZE)) else { return };

    let name = names::claim(context.name);
    let mut claim = match context.claim(&name) {
        // An empty claim would take the place of the restored one.
        _ if restore::is_switching(context) => return,
        None => {
            let labels = Some(names::labels(context.name));
            let namespace = context.app.metadata.namespace.clone();
            let metadata =
                ObjectMeta { name: Some(name.clone()), namespace, labels, ..ObjectMeta::default() };
            let access_modes = Some(vec!["ReadWriteOnce".to_owned()]);
            let spec = PersistentVolumeClaimSpec { access_modes, ..PersistentVolumeClaimSpec::default() };
            PersistentVolumeClaim { metadata, spec: Some(spec), status: None }
        }
        Some(live) if object::label(&live.metadata, names::APP_LABEL) != Some(context.name) => {
            return changes.add_conflict(live);
        }
        Some(live) if object::is_deleting(&live.metadata) => return,
        // A claim cannot be resized before it has a volume, and has no data to lose.
        Some(live) if is_unassigned(live) && requested_bytes(live) != bytes(size) => {
            let mut write = Write::delete(live);
            if let Write::Delete { resource_version, .. } = &mut write {
                resource_version.clone_from(&live.metadata.resource_version);
            }
            return changes.write(write);
        }
        Some(live) => live.clone(),
    };

    if volume.is_some() && object::annotation(&claim.metadata, BACKUP_ENABLED).is_none() {
        set_annotation(&mut claim, BACKUP_ENABLED, Some("true".to_owned()));
    }
    if requested_bytes(&claim) < bytes(size) {
        claim.spec.get_or_insert_default().resources = Some(requests(WireQuantity(size.to_owned())));
    }
    match context.claim(&name) {
        None => changes.write(Write::create(&claim)),
        Some(live) if *live != claim => changes.write(Write::update(&claim)),
        Some(_) => {}
    }
}

fn is_unassigned(claim: &PersistentVolumeClaim) -> bool {
    volume_of(claim).is_empty() && object::annotation(&claim.metadata, SELECTED_NODE).is_none()
}

/// The resources of a claim of this size.
pub(super) fn requests(size: WireQuantity) -> VolumeResourceRequirements {
    VolumeResourceRequirements {
        requests: Some(BTreeMap::from([("storage".to_owned(), size)])),
        limits: None,
    }
}

fn bytes(size: &str) -> i128 {
    size.parse::<Quantity>().map_or(0, |quantity| quantity.units())
}
