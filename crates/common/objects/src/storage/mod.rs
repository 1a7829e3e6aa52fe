//! Claim and volume logic shared by the binding controller, the scheduler (to find the nodes where a pod's
//! volumes are available) and the kubelet (to mount them).
//!
//! | module | question |
//! |---|---|
//! | [`claim`] | what does a claim request, and is it bound? |
//! | [`matching`] | which volume is the best for a claim? |
//! | [`local_path`] | can a node provide a volume on its own disk, and which node has one? |

pub mod claim;
pub mod local_path;
pub mod matching;

use k8s_openapi::api::storage::v1::StorageClass;

use crate::object;

/// On a claim: its binding is complete.
pub const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// On a claim or a volume: the controller made the binding, not the user.
pub const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// On a claim: the node that the scheduler has found for its first pod.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// On a volume: the provisioner that created it and must delete it.
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// On a claim: the provisioner that is to create its volume.
pub const PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
/// The beta key of the same annotation, which some provisioners still read.
pub const PROVISIONER_BETA: &str = "volume.beta.kubernetes.io/storage-provisioner";
/// On a claim: `"true"` includes its volume in scheduled backups.
pub const BACKUP_ENABLED: &str = "backup.coracle.dev/enabled";
/// On a claim: when its last successful backup began, in RFC 3339 format.
pub const LAST_BACKUP: &str = "backup.coracle.dev/last-backup";
/// Marks the default StorageClass.
pub const DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";

/// Whether claims that name no class get this one.
#[must_use]
pub fn is_default_class(class: &StorageClass) -> bool {
    object::annotation(&class.metadata, DEFAULT_CLASS) == Some("true")
}
