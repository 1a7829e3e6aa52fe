//! Applies a mutating webhook's patch to the admitted object.

use coracle_api::schema::{self, Schema};
use coracle_api::{FieldError, Gvk, Status, meta, resource};
use coracle_api_semantics::{decode, defaults, patch};
use serde_json::{Map, Value, json};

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
    decode::check_header(&patched).map_err(Status::internal)?;
    if attributes.row.is_custom() && meta::kind(&patched).is_empty() {
        return Err(Status::internal("Object 'Kind' is missing in the patched object"));
    }
    if attributes.row.is_custom() && attributes.subresource == "scale" {
        // In kube-apiserver, the first patch of such a request counts as a change even if it has no effect.
        if !attributes.output.is_mutated() || patched != current {
            attributes.output.require_reinvocation();
        }
        // This Scale is decoded only after all webhooks.
        attributes.output.0.lock().patched_object = Some((invocation.matched.api_version.clone(), patched));
        return Ok(());
    }

    if !attributes.row.is_custom() && decode_as_other_kind(&mut patched, &gvk)? {
        attributes.output.require_reinvocation();
        let mut state = attributes.output.0.lock();
        state.patched_type = None;
        state.patched_object = Some((invocation.matched.api_version.clone(), patched));
        return Ok(());
    }

    // Decoding would take an empty list for a request to reset the managers.
    if patched["metadata"]["managedFields"].as_array().is_some_and(Vec::is_empty) {
        meta::set(&mut patched, "managedFields", Value::Null);
    }

    // This includes changes that defaulting then undoes.
    let is_changed = if schema.from_crd {
        patched != current
    } else {
        decode::check_patched(&mut patched, schema).map_err(Status::internal)?;
        has_new_manager_time(attributes, object) || !is_equal_ignoring_zeros(&patched, &current)
    };
    let expected = [("apiVersion", gvk.api_version()), ("kind", gvk.kind.to_string())];
    let changed = expected.into_iter().filter(|(name, expected)| patched[name] != *expected);
    let changed = changed.map(|(name, _)| (name, patched[name].clone())).collect();
    attributes.output.0.lock().patched_type = Some(changed);

    let mutated = if schema.from_crd {
        meta::set_type(&mut patched, &gvk.api_version(), &gvk.kind);
        let stray = take_stray_metadata(&mut patched, schema);
        attributes.output.0.lock().stray_metadata = Some(stray);
        // The object itself is pruned only when it is stored.
        decode::check_patched(&mut patched.clone(), schema).map_err(Status::internal)?;
        defaults::apply(&mut patched, schema);
        invocation.to_internal(attributes, patched)?
    } else {
        decode::check_patched_type(&mut patched, &gvk).map_err(|status| Status::internal(status.message))?;
        defaults::apply(&mut patched, schema);
        let is_lossy = invocation.matched.is_converted() && attributes.subresource_type().is_none();
        attributes.output.0.lock().patched_object =
            is_lossy.then(|| (invocation.matched.api_version.clone(), patched.clone()));
        normalize_mutated(attributes, invocation.to_internal(attributes, patched)?)?.0
    };

    attributes.apply_mutation(object, mutated);
    if is_changed {
        attributes.output.require_reinvocation();
    }
    Ok(())
}

/// Decodes an object as the other built-in kind that it now names, if any. The following webhooks receive it as such.
fn decode_as_other_kind(patched: &mut Value, expected: &Gvk) -> Result<bool, Status> {
    let api_version = match meta::api_version(patched) {
        "" => expected.api_version(),
        given => given.to_owned(),
    };
    let named = Gvk::parse(&api_version, meta::kind(patched)).filter(|named| named.kind != expected.kind);
    let Some(schema) = named.and_then(|named| schema::builtin(&resource::by_kind(&named)?.schema)) else {
        return Ok(false);
    };
    decode::check_patched(patched, schema).map_err(Status::internal)?;
    defaults::apply(patched, schema);
    Ok(true)
}

/// Whether this write has set the time of a manager, and no patch has been applied since. kube-apiserver holds that time
/// in nanoseconds, which any patch truncates, so that even one without effect counts as a change.
fn has_new_manager_time(attributes: &Attributes<'_>, object: &Value) -> bool {
    if attributes.managed_fields.is_null() || attributes.output.is_mutated() {
        return false;
    }
    let Some(mut old) = attributes.old.cloned() else { return true };
    meta::set(&mut old, "managedFields", Value::Null);
    old != *object
}

/// Whether two decoded objects are equal if a missing field counts as its zero value, as it does in Go.
fn is_equal_ignoring_zeros(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Object(left), Value::Object(right)) => {
            left.iter().all(|(name, value)| is_equal_ignoring_zeros(value, &b[name]))
                && right.iter().all(|(name, value)| left.contains_key(name) || is_zero(value))
        }
        (Value::Array(left), Value::Array(right)) if left.len() == right.len() => {
            left.iter().zip(right).all(|(a, b)| is_equal_ignoring_zeros(a, b))
        }
        (Value::Null, other) | (other, Value::Null) => is_zero(other),
        _ => a == b,
    }
}

fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_i64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_zero),
    }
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

/// Returns the object that a webhook receives.
pub(super) fn presented(invocation: &PolicyInvocation, attributes: &Attributes<'_>, object: &Value) -> Value {
    let patched = attributes.output.0.lock().patched_object.clone();
    let mut presented = match patched {
        Some((api_version, patched)) if api_version == invocation.matched.api_version => patched,
        _ => invocation.new_object(attributes, object),
    };
    if let Value::Object(fields) = &mut presented {
        let patched_type = attributes.output.0.lock().patched_type.clone();
        for (name, value) in patched_type.into_iter().flatten() {
            match value.as_str() {
                None => fields.remove(name),
                Some("") if !attributes.row.is_custom() => fields.remove(name),
                Some(_) => fields.insert(name.to_owned(), value),
            };
        }
        attributes.output.restore_stray_metadata(fields);
    }
    presented
}

/// Ends a pass over the mutating webhooks. Conversion then restores the type, except for a custom resource's kind.
///
/// # Errors
/// If the object is now of another kind or group, or the Scale of a custom resource does not decode.
pub(super) fn finish_pass(attributes: &Attributes<'_>, object: &mut Value) -> Result<(), Status> {
    let patched = attributes.output.0.lock().patched_object.take();
    if let Some((_, mut patched)) = patched {
        let (schema, gvk) = attributes.internal_type()?;
        if meta::kind(&patched) != gvk.kind || attributes.row.is_custom() {
            if attributes.row.is_custom() && meta::api_version(&patched).is_empty() {
                return Err(Status::internal("Object 'apiVersion' is missing in the patched object"));
            }
            decode::check_type(&mut patched, &gvk).map_err(|status| Status::internal(status.message))?;
            decode::check_merged(&mut patched, schema).map_err(Status::internal)?;
            attributes.apply_mutation(object, normalize_mutated(attributes, patched)?.0);
            attributes.output.record_decoding(object);
        }
    }

    let mut state = attributes.output.0.lock();
    let Some(patched_type) = state.patched_type.take() else { return Ok(()) };
    if !attributes.row.is_custom() {
        return Ok(());
    }
    state.changed_kind = None;
    for (name, value) in patched_type {
        let text = value.as_str().unwrap_or_default();
        if name == "kind" {
            state.changed_kind = Some(text.to_owned());
        } else if text.split_once('/').is_none_or(|(group, _)| group != attributes.row.resource.group) {
            return Err(Status::internal(format_args!(
                "request to convert CR from an invalid group/version: {text}"
            )));
        }
    }
    Ok(())
}

/// Rejects a custom resource whose kind the webhooks have changed. A status update ignores such a change, and
/// those of the metadata.
pub(super) fn check_kind(attributes: &Attributes<'_>) -> Result<(), Status> {
    let mut state = attributes.output.0.lock();
    if !attributes.subresource.is_empty() {
        state.stray_metadata = None;
        return Ok(());
    }
    let Some(kind) = &state.changed_kind else { return Ok(()) };
    let resource = &attributes.row.resource;
    let error = FieldError::invalid("kind", kind.as_str(), format!("must be {}", resource.kind));
    Err(Status::invalid(&resource.group, kind, attributes.name, vec![error]))
}

/// Decodes a custom resource's metadata, in which kube-apiserver treats a field of the wrong type as absent. Returns
/// the fields that this has removed, or all of the metadata if that is not an object.
fn take_stray_metadata(object: &mut Value, schema: &Schema) -> Value {
    let Some(metadata) = object.get_mut("metadata") else { return json!({}) };
    let fields = match std::mem::replace(metadata, json!({})) {
        Value::Object(fields) => fields,
        other => return other,
    };

    let mut stray = Map::new();
    for (name, value) in fields {
        let mut decoded = json!({"metadata": {&name: &value}});
        let is_valid = decode::check_patched(&mut decoded, schema).is_ok();
        match decoded["metadata"].get_mut(&name) {
            Some(decoded) if is_valid => metadata[&name] = decoded.take(),
            _ => _ = stray.insert(name, value),
        }
    }
    Value::Object(stray)
}
