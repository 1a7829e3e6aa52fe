//! Applies `--emulated-version` to writes. Without the flag, nothing here does any work.

use coracle_api::Version;
use coracle_api::status::Status;
use coracle_api_semantics::decode::{FieldValidation, Format};
use coracle_api_semantics::emulation;
use serde_json::Value;

use crate::registry::bodies;
use crate::request::Call;
use crate::resources::{ResourceRow, ServedObject};

/// How a request treats unknown fields. Those of a protobuf message are always ignored.
pub(super) fn field_validation(row: &ResourceRow, call: &Call) -> FieldValidation {
    let is_protobuf =
        row.missing.is_some() && bodies::format(call).is_ok_and(|format| format == Format::Protobuf);
    if is_protobuf { FieldValidation::Ignore } else { call.field_validation }
}

/// Prunes the fields that the emulated release does not know, and returns warnings. `old` is in served form.
///
/// # Errors
/// 400 if there are such fields and `validation` is strict.
pub(super) fn prune_unknown(
    row: &ResourceRow,
    object: &mut ServedObject,
    old: Option<&Value>,
    validation: FieldValidation,
) -> Result<Vec<String>, Status> {
    let Some(missing) = &row.missing else { return Ok(Vec::new()) };
    emulation::prune_unknown(object, old, row.schema.get()?, missing, validation)
}

/// Drops the fields that the emulated release does not store. Both objects are in internal form.
///
/// # Errors
/// 500 if the schema is missing.
pub(super) fn drop_disabled(
    row: &ResourceRow,
    object: &mut Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    if let Some(missing) = &row.missing {
        emulation::drop_disabled(object, old, row.internal_schema()?, missing);
    }
    Ok(())
}

/// Whether a write of the main resource also stores its status, as it did for a ServiceCIDR before Kubernetes 1.36.
pub(super) fn stores_status(row: &ResourceRow) -> bool {
    row.release() < Version::v1(36) && row.is("networking.k8s.io", "servicecidrs")
}

/// Calls `prepare`, but undoes its reset of the status if the emulated release stores that.
pub(super) fn retain_status(row: &ResourceRow, object: &mut Value, prepare: impl FnOnce(&mut Value)) {
    let status = if stores_status(row) { object.get("status").cloned() } else { None };
    prepare(object);
    if let Some(status) = status {
        object["status"] = status;
    }
}
