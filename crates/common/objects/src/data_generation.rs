//! Separates an application's data from that of an earlier one with the same name, whose data was deleted.
//!
//! Backups and node-local stores can be on machines that are offline, so a deletion cannot remove them. It starts a new
//! generation instead, which is part of their paths. Data has no generation until its name's first deletion.
//!
//! The current generations are in a ConfigMap in [`NAMESPACE`], where tenants cannot change them. A later generation has
//! a higher number.

use std::num::ParseIntError;

use k8s_openapi::api::core::v1::ConfigMap;

/// The namespace of the records.
pub const NAMESPACE: &str = "kube-system";
/// The key with the generation of the backups of an application's own claim.
pub const BACKUPS: &str = "backups";
/// The key with the generation of an application's node-local key-value stores.
pub const NODE_STORES: &str = "node-stores";
/// Annotation of a pod or a claim that still exists although its application's data was deleted.
pub const DATA_DELETED: &str = "apps.coracle.dev/data-deleted";

/// The name of an application's record.
#[must_use]
pub fn record_name(namespace_uid: &str, application: &str) -> String {
    format!("app-data.{namespace_uid}.{application}")
}

/// Reads [`BACKUPS`] or [`NODE_STORES`].
///
/// # Errors
/// If the value is not a number.
pub fn read(record: &ConfigMap, key: &str) -> Result<Option<u64>, ParseIntError> {
    record.data.as_ref().and_then(|data| data.get(key)).map(|text| text.parse()).transpose()
}
