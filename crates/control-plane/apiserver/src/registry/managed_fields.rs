//! Field ownership (`managedFields`): the registry's calls into `coracle_api_semantics::managed`.
//!
//! Ownership is computed right after decoding and defaulting. `managedFields` is then held separately until
//! the object is stored, so that only policies and webhooks can change it.

use coracle_api::field::{FieldError, FieldErrors};
use coracle_api::status::Status;
use coracle_api::{Version, meta};
use coracle_api_semantics::managed::{self, ResetFields, Writer};
use coracle_api_semantics::{defaults, emulation};
use serde_json::Value;

use crate::request::FIELD_MANAGER_BYTES_MAX;
use crate::resources::{InternalObject, ResourceRow};

/// How a write updates `managedFields`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldTracking<'a> {
    /// This field manager owns what the write changes.
    Track(&'a str),
    /// The object's `managedFields` is already up to date.
    Done,
}

/// Describes a field manager's write to an object or subresource.
pub(super) fn writer<'a>(row: &'a ResourceRow, manager: &'a str, subresource: &'a str) -> Writer<'a> {
    let resource = &row.resource;
    Writer {
        manager,
        api_version: &row.api_version,
        subresource,
        reset: match subresource {
            // Earlier releases track the metadata of a status update, although they do not store it.
            "status" if row.is_custom() && row.release() >= Version::v1(36) => {
                ResetFields::Except(&[&["metadata"], &["spec"]])
            }
            "status" if row.is_custom() => ResetFields::Except(&[&["spec"]]),
            _ if super::emulation::stores_status(row) => ResetFields::Except(&[]),
            _ => ResetFields::for_resource(
                &resource.group,
                &resource.plural,
                subresource,
                row.has_status_subresource(),
            ),
        },
        now: crate::clock::now(),
        release: row.release(),
    }
}

/// Applies defaults and tracks field ownership. Removes and returns `managedFields`.
pub(super) fn default_and_track(
    row: &ResourceRow,
    tracking: FieldTracking<'_>,
    subresource: &str,
    old: Option<&InternalObject>,
    new: &mut InternalObject,
) -> Result<Value, Status> {
    defaults::apply(new, row.internal_schema()?);
    match &row.missing {
        Some(missing) => emulation::apply_defaults(new, missing, |object| row.rules.default(object)),
        None => row.rules.default(new),
    }
    if let FieldTracking::Track(manager) = tracking {
        track(row, &writer(row, manager, subresource), old, new)?;
    }
    Ok(take(new))
}

/// Updates `managedFields` of `new` for a create or update. Ownership is tracked in the served version.
pub(super) fn track(
    row: &ResourceRow,
    writer: &Writer<'_>,
    old: Option<&InternalObject>,
    new: &mut InternalObject,
) -> Result<(), Status> {
    let schema = row.schema.get()?;
    if let Some(mut view) = row.rules.view_for_ownership(new, row.release()) {
        let before = old.and_then(|old| row.rules.view_for_ownership(old, row.release()));
        managed::update(before.as_ref(), &mut view, schema, writer);
        put(new, take(&mut view));
        return Ok(());
    }
    if !row.is_converted() {
        managed::update(old.map(|old| &old.0), new, schema, writer);
        return Ok(());
    }
    let before = old.map(|old| row.to_served(old.clone())).transpose()?;
    let mut served = row.to_served(new.clone())?;
    managed::update(before.as_ref().map(|before| &before.0), &mut served, schema, writer);
    put(new, take(&mut served));
    Ok(())
}

/// Removes and returns an object's `managedFields`.
pub(super) fn take(object: &mut Value) -> Value {
    let metadata = object.get_mut("metadata").and_then(Value::as_object_mut);
    metadata.and_then(|metadata| metadata.remove("managedFields")).unwrap_or_default()
}

/// Sets an object's `managedFields`.
pub(super) fn put(object: &mut Value, managed_fields: Value) {
    meta::set(object, "managedFields", managed_fields);
}

/// Validates `managedFields`, which clients may write. Like all metadata errors, each is reported twice: by
/// generic and by per-kind validation.
pub(super) fn validate(managed_fields: &Value) -> FieldErrors {
    let mut errors = FieldErrors::new();
    for (index, entry) in managed_fields.as_array().into_iter().flatten().enumerate() {
        if meta::text(entry, "manager").len() > FIELD_MANAGER_BYTES_MAX {
            let path = format!("metadata.managedFields[{index}].manager");
            let error = FieldError::too_long(path, FIELD_MANAGER_BYTES_MAX);
            errors.extend([error.clone(), error]);
        }
    }
    errors
}
