//! How to recognize a volume of the built-in provisioner, which is in `coracle-local-path`.

use k8s_openapi::api::core::v1::PersistentVolume;

use super::PROVISIONED_BY;
use crate::object::annotation;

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

/// The node that has a volume's directory, if it is such a volume.
#[must_use]
pub fn node_of(volume: &PersistentVolume) -> Option<&str> {
    let is_ours = annotation(&volume.metadata, PROVISIONED_BY) == Some(PROVISIONER);
    volume.metadata.labels.as_ref()?.get(NODE).filter(|_| is_ours).map(String::as_str)
}
