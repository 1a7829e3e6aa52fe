//! The built-in provisioner `coracle.dev/local-path`: a volume is a directory on the node that its
//! first pod runs on, below the node's data directory.
//!
//! A node that offers this names the directory in an annotation. Its volumes are labeled with its name, so
//! that it can find them, and have a finalizer, so that a deleted volume stays until the node has removed the
//! directory. Their capacities are reserved against the node's disk.
//!
//! A node creates a directory only while the volume has the [`CREATE_DIRECTORY`] annotation. The request is stored
//! in the cluster, so a node that has lost its whole disk can still tell a lost volume from a new one.

use std::sync::Arc;

use coracle_api::quantity::Quantity;
use coracle_json::FromJson as _;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::{Value, json};

use super::claim::{capacity_bytes, reference, requested_bytes};
use super::{BOUND_BY_CONTROLLER, DEFAULT_CLASS, PROVISIONED_BY};
use crate::object::{annotation, is_deleting, name, uid};

/// The provisioner's name in StorageClasses.
pub const PROVISIONER: &str = "coracle.dev/local-path";
/// On a volume: the node that has its directory.
pub const NODE: &str = "storage.coracle.dev/node";
/// On a volume: `"true"` requests that its node create the directory if it is missing. The provisioner sets it on
/// a new volume, and an administrator sets it to reset a lost one. The node removes it once the directory
/// exists.
pub const CREATE_DIRECTORY: &str = "storage.coracle.dev/create-directory";
/// Volume finalizer, present while the directory may exist.
pub const FINALIZER: &str = "storage.coracle.dev/local-path";
/// The name of the built-in StorageClass.
pub const CLASS: &str = "local-path";
/// On a Node: the directory that its volumes are in.
pub const DIRECTORY: &str = "storage.coracle.dev/local-path";
/// On a Node: `"true"` lets the capacities of its volumes exceed its disk, as in kind. Its volumes get the annotation
/// too, and can then exceed their capacities.
pub const OVERCOMMIT: &str = "storage.coracle.dev/overcommit";

/// Why a volume cannot be provisioned for a claim on a node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProvisionError {
    /// The node has no local-path storage.
    #[error("node {0:?} does not provide local volumes")]
    NoLocalStorage(String),
    /// The node has too little unreserved disk space.
    #[error("insufficient volume capacity on node {node:?}: {free} available, {requested} requested")]
    NoSpace {
        /// The node.
        node: String,
        /// Bytes, as a quantity.
        free: String,
        /// Bytes, as a quantity.
        requested: String,
    },
    /// The claim requests multi-node access.
    #[error("local-path volumes only support access mode {}", ACCESS_MODES.join(" or "))]
    AccessMode,
    /// The claim requests `volumeMode: Block`.
    #[error("local-path volumes do not support block mode: volumeMode must be Filesystem")]
    BlockDevice,
    /// The claim has a data source.
    #[error("local-path volumes do not support data sources")]
    DataSource,
}

/// The supported access modes.
const ACCESS_MODES: [&str; 2] = ["ReadWriteOnce", "ReadWriteOncePod"];

/// Builds the built-in StorageClass.
#[must_use]
pub fn class(is_default: bool) -> StorageClass {
    let class = json!({
        "metadata": { "name": CLASS, "annotations": { DEFAULT_CLASS: is_default.to_string() } },
        "provisioner": PROVISIONER,
        "reclaimPolicy": "Delete",
        "volumeBindingMode": "WaitForFirstConsumer",
        "allowVolumeExpansion": true,
    });
    StorageClass::from_value(&class).unwrap_or_default()
}

/// The node that has a volume's directory, if it is such a volume.
#[must_use]
pub fn node_of(volume: &PersistentVolume) -> Option<&str> {
    let is_ours = annotation(&volume.metadata, PROVISIONED_BY) == Some(PROVISIONER);
    volume.metadata.labels.as_ref()?.get(NODE).filter(|_| is_ours).map(String::as_str)
}

/// Where a node keeps volumes, if it does.
#[must_use]
pub fn directory(node: &Node) -> Option<&str> {
    annotation(&node.metadata, DIRECTORY).filter(|path| path.starts_with('/'))
}

/// Whether `node` has to create a volume's directory and then remove [`CREATE_DIRECTORY`].
#[must_use]
pub fn needs_directory(volume: &PersistentVolume, node: &str) -> bool {
    node_of(volume) == Some(node)
        && annotation(&volume.metadata, CREATE_DIRECTORY) == Some("true")
        && orphan_action(volume).is_none()
}

/// Bytes of a node's disk that no volume has reserved.
pub fn free_bytes<'a>(node: &Node, volumes: impl IntoIterator<Item = &'a PersistentVolume>) -> i128 {
    let own = name(&node.metadata);
    let reserved: i128 =
        volumes.into_iter().filter(|one| node_of(one) == Some(own)).map(capacity_bytes).sum();
    disk_bytes(node) - reserved
}

/// Bytes of a node's disk; unlimited with [`OVERCOMMIT`].
#[must_use]
pub fn disk_bytes(node: &Node) -> i128 {
    if annotation(&node.metadata, OVERCOMMIT) == Some("true") {
        return i128::MAX;
    }
    let capacity = node.status.as_ref().and_then(|status| status.capacity.as_ref());
    let disk = capacity.and_then(|list| list.get("ephemeral-storage")?.0.parse::<Quantity>().ok());
    disk.map_or(0, |quantity| quantity.units())
}

/// What a node does with one of its volumes that was deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OrphanAction {
    /// Remove the directory, then the finalizer.
    Remove,
    /// Remove the finalizer and keep the directory.
    Keep,
}

/// The node's clean-up for a volume; `None` unless it is deleted, unprotected and has our finalizer.
#[must_use]
pub fn orphan_action(volume: &PersistentVolume) -> Option<OrphanAction> {
    let held_by = |name: &str| volume.metadata.finalizers.iter().flatten().any(|one| one == name);
    if !is_deleting(&volume.metadata) || !held_by(FINALIZER) || held_by(PROTECTION) {
        return None;
    }
    let policy = volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    Some(if policy == Some("Delete") { OrphanAction::Remove } else { OrphanAction::Keep })
}

/// The finalizer that protects a bound volume.
const PROTECTION: &str = "kubernetes.io/pv-protection";

/// Checks that a local-path volume can satisfy a claim, regardless of the node.
///
/// # Errors
/// [`ProvisionError::AccessMode`], [`ProvisionError::BlockDevice`] or [`ProvisionError::DataSource`].
pub fn check(claim: &PersistentVolumeClaim) -> Result<(), ProvisionError> {
    let Some(spec) = &claim.spec else { return Ok(()) };
    if spec.access_modes.iter().flatten().any(|mode| !ACCESS_MODES.contains(&mode.as_str())) {
        return Err(ProvisionError::AccessMode);
    }
    if spec.volume_mode.as_deref() == Some("Block") {
        return Err(ProvisionError::BlockDevice);
    }
    if spec.data_source.is_some() || spec.data_source_ref.is_some() {
        return Err(ProvisionError::DataSource);
    }
    Ok(())
}

/// Checks that a node has `requested` unreserved bytes.
fn check_space<'a>(
    node: &Node,
    volumes: impl IntoIterator<Item = &'a PersistentVolume>,
    requested: i128,
) -> Result<(), ProvisionError> {
    let free = free_bytes(node, volumes);
    if requested <= free {
        return Ok(());
    }
    let text = |bytes: i128| format!("{}Mi", bytes.max(0) >> 20);
    Err(ProvisionError::NoSpace {
        node: name(&node.metadata).to_owned(),
        free: text(free),
        requested: text(requested),
    })
}

/// Checks that a volume's node has space to expand it by `extra_bytes`.
///
/// # Errors
/// [`ProvisionError::NoLocalStorage`] if its node was deleted, or [`ProvisionError::NoSpace`].
pub fn check_expansion(
    volume: &PersistentVolume,
    nodes: &[Arc<Node>],
    volumes: &[Arc<PersistentVolume>],
    extra_bytes: i128,
) -> Result<(), ProvisionError> {
    let node_name = node_of(volume).unwrap_or_default();
    let node = nodes.iter().find(|node| name(&node.metadata) == node_name);
    let node = node.ok_or_else(|| ProvisionError::NoLocalStorage(node_name.to_owned()))?;
    check_space(node, volumes.iter().map(|volume| &**volume), extra_bytes)
}

/// Builds the volume for a claim on a node; `volumes` are all existing volumes.
///
/// # Errors
/// If the claim is unsupported, or the node lacks local-path storage or space.
pub fn provision<'a>(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: &Node,
    volumes: impl IntoIterator<Item = &'a PersistentVolume>,
) -> Result<PersistentVolume, ProvisionError> {
    check(claim)?;
    let node_name = name(&node.metadata);
    let directory = directory(node).ok_or_else(|| ProvisionError::NoLocalStorage(node_name.to_owned()))?;
    check_space(node, volumes, requested_bytes(claim))?;
    let volume = format!("pvc-{}", uid(&claim.metadata));
    let spec = claim.spec.as_ref();
    let hostname = node.metadata.labels.as_ref().and_then(|labels| labels.get(HOSTNAME));
    let rule: Value = json!({
        "key": HOSTNAME, "operator": "In", "values": [hostname.map_or(node_name, String::as_str)],
    });
    let mut object = json!({
        "metadata": {
            "name": volume,
            "labels": { NODE: node_name },
            "annotations": { PROVISIONED_BY: PROVISIONER, BOUND_BY_CONTROLLER: "yes", CREATE_DIRECTORY: "true" },
            "finalizers": [FINALIZER],
        },
        "spec": {
            "capacity": { "storage": spec.and_then(|s| s.resources.as_ref()?.requests.as_ref()?.get("storage")) },
            "accessModes": spec.and_then(|spec| spec.access_modes.as_ref()),
            "persistentVolumeReclaimPolicy": class.reclaim_policy.as_deref().unwrap_or("Delete"),
            "storageClassName": name(&class.metadata),
            "volumeMode": "Filesystem",
            "local": { "path": format!("{directory}/{volume}") },
            "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchExpressions": [rule] }] } },
            "claimRef": reference(claim),
        },
    });
    if let Some(value) = annotation(&node.metadata, OVERCOMMIT) {
        object["metadata"]["annotations"][OVERCOMMIT] = value.into();
    }
    // Cannot fail: every value has its field's type.
    Ok(PersistentVolume::from_value(&object).unwrap_or_default())
}

/// The node label that a volume's node affinity matches.
const HOSTNAME: &str = "kubernetes.io/hostname";

#[cfg(test)]
mod tests {
    use coracle_test_support::builders::{MakeNode, claim};

    use super::*;

    fn node(disk: &str) -> Node {
        let mut node = (*MakeNode::new("n").label(HOSTNAME, "host").arc()).clone();
        node.metadata.annotations = Some([(DIRECTORY.to_owned(), "/var/volumes".to_owned())].into());
        let capacity = json!({ "ephemeral-storage": disk });
        node.status.as_mut().unwrap().capacity = serde_json::from_value(capacity).unwrap();
        node
    }

    #[test]
    fn volume_is_pinned_to_node_and_consumes_capacity() {
        let node = node("3Gi");
        let class = class(true);
        let two = |name| claim(name, json!({"resources": {"requests": {"storage": "2Gi"}}}));
        let first = provision(&two("a"), &class, &node, []).unwrap();
        assert_eq!(name(&first.metadata), "pvc-uid-a");
        assert_eq!(node_of(&first), Some("n"));
        assert!(needs_directory(&first, "n") && !needs_directory(&first, "other"));
        let spec = first.spec.as_ref().unwrap();
        assert_eq!(spec.local.as_ref().unwrap().path, "/var/volumes/pvc-uid-a");
        assert_eq!(spec.claim_ref.as_ref().unwrap().uid.as_deref(), Some("uid-a"));
        assert!(crate::storage::matching::is_reachable(&first, &node));
        assert_eq!(free_bytes(&node, [&first]), 1 << 30);
        let full = provision(&two("b"), &class, &node, [&first]).unwrap_err();
        assert_eq!(
            full.to_string(),
            "insufficient volume capacity on node \"n\": 1024Mi available, 2048Mi requested"
        );
        let mut node = node;
        node.metadata.annotations.as_mut().unwrap().insert(OVERCOMMIT.to_owned(), "true".to_owned());
        let second = provision(&two("b"), &class, &node, [&first]).unwrap();
        assert_eq!(
            [&first, &second].map(|volume| annotation(&volume.metadata, OVERCOMMIT)),
            [None, Some("true")]
        );
    }

    #[test]
    fn deletes_data_only_when_unclaimed_with_delete_policy() {
        let of = |policy: &str, finalizers: &[&str], deleted: bool| {
            let mut volume = coracle_test_support::builders::volume(
                "v",
                "1Gi",
                json!({"persistentVolumeReclaimPolicy": policy}),
            );
            volume.metadata.finalizers = Some(finalizers.iter().map(|one| (*one).to_owned()).collect());
            let now = k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(jiff::Timestamp::UNIX_EPOCH);
            volume.metadata.deletion_timestamp = deleted.then_some(now);
            orphan_action(&volume)
        };
        assert_eq!(of("Delete", &[FINALIZER], true), Some(OrphanAction::Remove));
        assert_eq!(of("Retain", &[FINALIZER], true), Some(OrphanAction::Keep));
        assert_eq!(of("Delete", &[FINALIZER, PROTECTION], true), None, "the volume is claimed");
        assert_eq!(of("Delete", &[FINALIZER], false), None);
        assert_eq!(of("Delete", &["other"], true), None);
    }

    #[test]
    fn rejects_unsupported_claims() {
        let rows = [
            (json!({}), Ok(())),
            (json!({"accessModes": ["ReadWriteOncePod"]}), Ok(())),
            (json!({"accessModes": ["ReadWriteMany"]}), Err(ProvisionError::AccessMode)),
            (json!({"volumeMode": "Block"}), Err(ProvisionError::BlockDevice)),
            (
                json!({"dataSourceRef": {"kind": "PersistentVolumeClaim", "name": "x"}}),
                Err(ProvisionError::DataSource),
            ),
        ];
        for (spec, expected) in rows {
            assert_eq!(check(&claim("c", spec.clone())), expected, "{spec}");
        }
        let bare = MakeNode::new("m").arc();
        let rejected = provision(&claim("c", json!({})), &class(true), &bare, []).unwrap_err();
        assert_eq!(rejected, ProvisionError::NoLocalStorage("m".into()));
    }
}
