//! Decodes request bodies and checks them against the schema and the request path.

use coracle_api::field::FieldError;
use coracle_api::meta;
use coracle_api::resource::Subresource;
use coracle_api::status::Status;
use coracle_api_semantics::decode::{self, Decoded, Format};
use serde_json::Value;

use crate::request::{Call, body_format};
use crate::resources::ResourceRow;

/// The body's format, from its content type.
///
/// # Errors
/// 415 if it is unsupported.
pub(super) fn format(call: &Call) -> Result<Format, Status> {
    body_format(call.content_type.as_deref())
}

/// The object in the body of a create or update.
///
/// # Errors
/// 415, and 400 for bodies that do not parse, do not fit the schema or are of another kind.
pub(super) fn decode_object(row: &ResourceRow, call: &Call) -> Result<Decoded, Status> {
    let schema = row.schema.get()?;
    let mut decoded = decode::object(&call.body, format(call)?, schema, call.field_validation)?;
    if row.is_custom() {
        check_custom_type(row, &decoded.value)?;
    }
    decode::check_type(&mut decoded.value, &row.resource.gvk())?;
    Ok(decoded)
}

/// Checks a custom object's `apiVersion` and `kind`.
fn check_custom_type(row: &ResourceRow, object: &Value) -> Result<(), Status> {
    let api_version = meta::api_version(object);
    let kind = meta::kind(object);
    let expected = &*row.resource.kind;
    if kind.is_empty() {
        return Err(Status::bad_request(format!(
            "the object provided is unrecognized (must be of type {expected}): Object 'Kind' is missing"
        )));
    }
    if api_version != row.api_version {
        return Err(Status::bad_request(format!(
            "the API version in the data ({api_version}) does not match the expected API version ({})",
            row.api_version
        )));
    }
    if kind != expected {
        let error = FieldError::invalid("kind", kind, format!("must be {expected}"));
        return Err(Status::invalid(&row.resource.group, kind, meta::name(object), vec![error]));
    }
    Ok(())
}

/// Decodes the body of a subresource that has its own kind. `legacy_api_version` is accepted in place of the
/// current one.
///
/// # Errors
/// Same as [`decode_object`].
pub(super) fn decode_subresource(
    row: &ResourceRow,
    subresource: &Subresource,
    call: &Call,
    legacy_api_version: Option<&str>,
) -> Result<Decoded, Status> {
    let (schema, gvk) = row
        .subresource_type(subresource)
        .ok_or_else(|| Status::internal(format_args!("no schema found for {}", subresource.kind)))?;
    let mut decoded = decode::object(&call.body, format(call)?, schema, call.field_validation)?;
    if legacy_api_version.is_some_and(|legacy| meta::api_version(&decoded.value) == legacy) {
        decoded.value["apiVersion"] = gvk.api_version().into();
    }
    decode::check_type(&mut decoded.value, &gvk)?;
    Ok(decoded)
}

/// Sets an object's namespace from the request path.
///
/// # Errors
/// 400 if it already has a different one.
pub(super) fn ensure_namespace(object: &mut Value, namespace: &str) -> Result<(), Status> {
    match meta::namespace(object) {
        _ if namespace.is_empty() => meta::set(object, "namespace", Value::Null),
        "" => meta::set(object, "namespace", namespace),
        actual if actual == namespace => {}
        _ => {
            return Err(Status::bad_request(
                "the namespace of the provided object does not match the namespace sent on the request",
            ));
        }
    }
    Ok(())
}

/// Checks that an object has the name of the path.
///
/// # Errors
/// 400 when it has none or another.
pub(super) fn check_name(object: &Value, name: &str) -> Result<(), Status> {
    match meta::name(object) {
        actual if actual == name => Ok(()),
        "" => Err(Status::bad_request(format!(
            "the name of the object ({name} based on URL) was undeterminable: name must be provided"
        ))),
        actual => Err(Status::bad_request(format!(
            "the name of the object ({actual}) does not match the name on the URL ({name})"
        ))),
    }
}
