//! The preconditions of a deletion, which an eviction checks too.

use coracle_api::meta;
use coracle_api::status::Status;
use serde_json::Value;

use crate::registry::options::DeleteOptions;
use crate::resources::ResourceRow;

/// Checks the UID and resourceVersion preconditions.
pub(super) fn check_preconditions(
    row: &ResourceRow,
    name: &str,
    object: &Value,
    revision: i64,
    options: &DeleteOptions,
) -> Result<(), Status> {
    let conflict = |message: String| Status::conflict(&row.resource.group, &row.resource.kind, name, message);
    let uid = meta::uid(object);
    if let Some(expected) = options.uid.as_deref().filter(|expected| *expected != uid) {
        return Err(conflict(format!(
            "the UID in the precondition ({expected}) does not match the UID in record ({uid}). The object might have \
             been deleted and then recreated"
        )));
    }
    if let Some(expected) =
        options.resource_version.as_deref().filter(|expected| **expected != revision.to_string())
    {
        return Err(conflict(format!(
            "the ResourceVersion in the precondition ({expected}) does not match the ResourceVersion in record \
             ({revision}). The object might have been modified"
        )));
    }
    Ok(())
}
