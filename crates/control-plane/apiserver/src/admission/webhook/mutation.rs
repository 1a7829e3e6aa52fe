//! Applies a mutating webhook's patch to the admitted object.

use coracle_api::schema::Schema;
use coracle_api::{FieldError, Gvk, Status, meta};
use coracle_api_semantics::{decode, patch};
use serde_json::{Value, json};

use crate::admission::policy::PolicyInvocation;
use crate::admission::{Attributes, normalize_mutated};

/// Applies the JSON patch `body` to the version of `object` that the webhook received.
///
/// # Errors
/// If the patch does not apply or the result does not decode, regardless of `failurePolicy`.
pub(super) fn apply(
    body: &[u8],
    invocation: &PolicyInvocation,
    attributes: &Attributes<'_>,
    object: &mut Value,
) -> Result<(), Status> {
    let (schema, gvk) = invocation.object_type(attributes)?;
    let current = presented(invocation, attributes, object);
    let mut patched = patch::json(&current, body).map_err(|status| Status::internal(status.message))?;
    // This includes changes that pruning or defaulting then undoes.
    if patched != current {
        attributes.output.require_reinvocation();
    }
    let expected = [("apiVersion", gvk.api_version()), ("kind", gvk.kind.to_string())];
    let changed = expected.into_iter().filter(|(name, expected)| patched[name] != *expected);
    attributes.output.set_patched_type(changed.map(|(name, _)| (name, patched[name].clone())).collect());

    if schema.from_crd {
        restore_custom_type(&mut patched, &gvk)?;
        drop_malformed_metadata(&mut patched, schema);
    } else {
        decode::check_patched(&mut patched, schema).map_err(Status::internal)?;
        decode::check_patched_type(&mut patched, &gvk).map_err(|status| Status::internal(status.message))?;
    }
    let (mutated, _) = normalize_mutated(attributes, invocation.to_internal(attributes, patched)?)?;
    attributes.output.apply_mutation(object, mutated);
    Ok(())
}

/// Returns the object that a mutating webhook receives.
pub(super) fn presented(invocation: &PolicyInvocation, attributes: &Attributes<'_>, object: &Value) -> Value {
    let mut presented = invocation.new_object(attributes, object);
    if let Value::Object(fields) = &mut presented {
        for (name, value) in attributes.output.patched_type() {
            match value.as_str() {
                None | Some("") => fields.remove(name),
                Some(_) => fields.insert(name.to_owned(), value),
            };
        }
    }
    presented
}

/// Ends a pass over the mutating webhooks. Conversion then restores the type, except for a custom resource's kind.
pub(super) fn finish_pass(attributes: &Attributes<'_>) {
    let mut fields = attributes.output.patched_type();
    fields.retain(|(name, _)| {
        *name == "kind" && attributes.row.is_custom() && attributes.subresource != "scale"
    });
    attributes.output.set_patched_type(fields);
}

/// Rejects a custom resource whose kind the webhooks have changed. A status update ignores such a change.
pub(super) fn check_kind(attributes: &Attributes<'_>) -> Result<(), Status> {
    let resource = &attributes.row.resource;
    match attributes.output.patched_type().pop() {
        Some((_, Value::String(kind))) if attributes.subresource.is_empty() => {
            let error = FieldError::invalid("kind", kind.as_str(), format!("must be {}", resource.kind));
            Err(Status::invalid(&resource.group, &kind, attributes.name, vec![error]))
        }
        _ => Ok(()),
    }
}

/// Rejects a custom resource without a kind, or in another group.
fn restore_custom_type(patched: &mut Value, gvk: &Gvk) -> Result<(), Status> {
    if meta::kind(patched).is_empty() {
        return Err(Status::internal("Object 'Kind' is missing in the patched object"));
    }
    let api_version = meta::api_version(patched);
    if api_version.split_once('/').is_none_or(|(group, _)| group != gvk.group) {
        return Err(Status::internal(format_args!(
            "request to convert CR from an invalid group/version: {api_version}"
        )));
    }
    meta::set_type(patched, &gvk.api_version(), &gvk.kind);
    Ok(())
}

/// Removes the metadata fields that have the wrong type, which kube-apiserver treats as absent in a custom resource.
fn drop_malformed_metadata(object: &mut Value, schema: &Schema) {
    match object.get_mut("metadata") {
        Some(Value::Object(metadata)) => metadata.retain(|name, value| {
            decode::check_patched(&mut json!({"metadata": {name: value}}), schema).is_ok()
        }),
        Some(other) => *other = json!({}),
        None => {}
    }
}
