//! Applies a mutating webhook's patch to the admitted object.

use coracle_api::schema::Schema;
use coracle_api::{FieldError, Status, meta};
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
    let mut patched = patch::json(&current, body).map_err(|status| {
        Status::internal(describe_failure(&current, body, &status).unwrap_or(status.message))
    })?;
    // This includes changes that pruning or defaulting then undoes.
    if patched != current {
        attributes.output.require_reinvocation();
    }
    let expected = [("apiVersion", gvk.api_version()), ("kind", gvk.kind.to_string())];
    let changed = expected.into_iter().filter(|(name, expected)| patched[name] != *expected);
    attributes.output.set_patched_type(changed.map(|(name, _)| (name, patched[name].clone())).collect());

    if schema.from_crd {
        if meta::kind(&patched).is_empty() {
            return Err(Status::internal("Object 'Kind' is missing in the patched object"));
        }
        meta::set_type(&mut patched, &gvk.api_version(), &gvk.kind);
        drop_malformed_metadata(&mut patched, schema);
    } else {
        decode::check_patched(&mut patched, schema).map_err(Status::internal)?;
        decode::check_patched_type(&mut patched, &gvk).map_err(|status| Status::internal(status.message))?;
    }
    let (mutated, _) = normalize_mutated(attributes, invocation.to_internal(attributes, patched)?)?;
    attributes.output.apply_mutation(object, mutated);
    Ok(())
}

/// Names the first operation of a patch that does not apply, in the words of kube-apiserver's library.
fn describe_failure(object: &Value, body: &[u8], status: &Status) -> Option<String> {
    if status.code != http::StatusCode::UNPROCESSABLE_ENTITY {
        return None;
    }
    let operations: Vec<Value> = serde_json::from_slice(body).ok()?;
    let apply_first =
        |count: usize| patch::json(object, &serde_json::to_vec(&operations[..count]).ok()?).ok();
    let counts: Vec<usize> = (1..=operations.len()).collect();
    let applied = counts.partition_point(|count| apply_first(*count).is_some());

    let operation = operations.get(applied)?;
    let path = meta::text(operation, "path");
    let (parent, key) = path.rsplit_once('/').unwrap_or_default();
    let has_parent = apply_first(applied)?.pointer(parent).is_some();
    Some(match meta::text(operation, "op") {
        "remove" if has_parent => {
            format!(
                "error in remove for path: '{path}': Unable to remove nonexistent key: {key}: missing value"
            )
        }
        "replace" => {
            let missing = if has_parent { "key" } else { "path" };
            format!("replace operation does not apply: doc is missing {missing}: {path}: missing value")
        }
        "test" => format!("testing value {path} failed: test failed"),
        name @ ("add" | "remove" | "copy" | "move") => {
            format!("{name} operation does not apply: doc is missing path: {path:?}: missing value")
        }
        "" => "Unexpected kind: unknown".to_owned(),
        other => format!("Unexpected kind: {other}"),
    })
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
///
/// # Errors
/// If a custom resource is in another group.
pub(super) fn finish_pass(attributes: &Attributes<'_>) -> Result<(), Status> {
    let mut retained = Vec::new();
    if attributes.row.is_custom() && attributes.subresource != "scale" {
        for (name, value) in attributes.output.patched_type() {
            let text = value.as_str().unwrap_or_default();
            if name == "kind" {
                retained.push((name, value));
            } else if text.split_once('/').is_none_or(|(group, _)| group != attributes.row.resource.group) {
                return Err(Status::internal(format_args!(
                    "request to convert CR from an invalid group/version: {text}"
                )));
            }
        }
    }
    attributes.output.set_patched_type(retained);
    Ok(())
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
