//! Validation of a schema's list and map types, which control merging in server-side apply.

use std::collections::HashSet;

use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::Value;

use super::super::check;
use super::schema::subschema;
use crate::view::{at, flag, has, list, text};

pub(super) const LIST_TYPE: &str = "x-kubernetes-list-type";
const MAP_TYPE: &str = "x-kubernetes-map-type";
const KEYS: &str = "x-kubernetes-list-map-keys";
const LIST_TYPES: [&str; 3] = ["atomic", "set", "map"];
const MAP_TYPES: [&str; 2] = ["atomic", "granular"];

/// Violations that are allowed because the stored CRD already has them.
#[derive(Clone, Copy, Default)]
pub(super) struct ValidationOptions {
    /// Sets whose items are not atomic.
    pub(super) allow_non_atomic_sets: bool,
    /// Sets and map lists with nullable items, or with nullable or optional keys.
    pub(super) allow_optional_keys: bool,
}

/// Validates a schema's list type, map type and list map keys.
pub(super) fn validate(
    schema: &Value,
    options: ValidationOptions,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    merge_type(schema, (MAP_TYPE, "object", &MAP_TYPES), path, errors);
    let non_atomic = non_atomic_extension(schema)
        .filter(|_| !options.allow_non_atomic_sets && text(schema, "type") == "array");
    if let Some(name) = non_atomic {
        let items = path.child("items");
        let detail = "must be atomic as item of a list with x-kubernetes-list-type=set";
        let shown = at(schema, "items").get(LIST_TYPE).and_then(Value::as_str).unwrap_or("null");
        errors.push(FieldError::invalid(items.child(name), shown, detail));
    }
    merge_type(schema, (LIST_TYPE, "array", &LIST_TYPES), path, errors);
    keys(schema, path, errors);
    if !options.allow_optional_keys {
        required_keys(schema, path, errors);
    }
}

/// Validates the extension `name`, which is allowed only on the type `ty`.
fn merge_type(
    schema: &Value,
    (name, ty, known): (&str, &str, &[&str]),
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let Some(value) = at(schema, name).as_str() else { return };
    let at_type = path.child("type");
    let detail = format!("must be {ty} if {name} is specified");
    match text(schema, "type") {
        "" => errors.push(FieldError::required(at_type, detail)),
        other if other != ty => errors.push(FieldError::invalid(at_type, other, detail)),
        _ => {}
    }
    if !known.contains(&value) {
        errors.push(FieldError::not_supported(path.child(name), value, known));
    }
}

/// Whether the schema is a set whose items are not atomic.
pub(super) fn is_non_atomic_set(schema: &Value) -> bool {
    non_atomic_extension(schema).is_some()
}

/// Returns the extension that makes a set's items non-atomic, if any.
fn non_atomic_extension(schema: &Value) -> Option<&'static str> {
    let items = subschema(schema, "items").filter(|_| text(schema, LIST_TYPE) == "set")?;
    match text(items, "type") {
        "array" if !matches!(text(items, LIST_TYPE), "" | "atomic") => Some(LIST_TYPE),
        "object" if text(items, MAP_TYPE) != "atomic" => Some(MAP_TYPE),
        _ => None,
    }
}

/// The keys of a list must be scalar fields of its items.
fn keys(schema: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let keys = list(schema, KEYS);
    let at_keys = path.child(KEYS);
    let at_items = path.child("items");
    if text(schema, LIST_TYPE) != "map" {
        let detail = "must be map if x-kubernetes-list-map-keys is non-empty";
        match at(schema, LIST_TYPE).as_str() {
            _ if keys.is_empty() => {}
            None => errors.push(FieldError::required(path.child(LIST_TYPE), detail)),
            Some(other) => errors.push(FieldError::invalid(path.child(LIST_TYPE), other, detail)),
        }
        return;
    }
    if keys.is_empty() {
        let detail = "must not be empty if x-kubernetes-list-type is map";
        errors.push(FieldError::required(at_keys, detail));
    }
    let Some(items) = subschema(schema, "items") else {
        errors.push(if has(schema, "items") {
            let detail = "must only have a single schema if x-kubernetes-list-type is map";
            FieldError::invalid(at_items, at(schema, "items").clone(), detail)
        } else {
            FieldError::required(at_items, "must have a schema if x-kubernetes-list-type is map")
        });
        return;
    };
    let ty = text(items, "type");
    if ty != "object" {
        let detail = "must be object if parent array's x-kubernetes-list-type is map";
        errors.push(FieldError::invalid(at_items.child("type"), ty, detail));
        return;
    }
    let at_properties = at_items.child("properties");
    let wrong = |detail: &str| FieldError::invalid(at_keys, keys.to_vec(), detail);
    let mut seen = HashSet::new();
    let errors_before = errors.len();
    for key in keys.iter().filter_map(Value::as_str) {
        if errors.len() - errors_before > check::LARGE_ERRORS_MAX {
            return;
        }
        match at(items, "properties").get(key) {
            None => errors.push(wrong("entries must all be names of item properties")),
            Some(property) if matches!(text(property, "type"), "array" | "object") => {
                let at_property = at_properties.key(key);
                let detail = "must be a scalar type if parent array's x-kubernetes-list-type is map";
                errors.push(FieldError::invalid(at_property.child("type"), ty, detail));
            }
            Some(_) => {}
        }
        if !seen.insert(key) {
            errors.push(wrong("must not contain duplicate entries"));
        }
    }
}

/// Whether a set or map list has nullable items, or nullable or optional keys.
pub(super) fn has_optional_keys(schema: &Value) -> bool {
    let mut found = FieldErrors::new();
    required_keys(schema, &FieldPath::ROOT, &mut found);
    !found.is_empty()
}

fn required_keys(schema: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let list_type = text(schema, LIST_TYPE);
    let Some(items) = subschema(schema, "items").filter(|_| matches!(list_type, "set" | "map")) else {
        return;
    };
    let at_items = path.child("items");
    if flag(items, "nullable") {
        let detail = format!("cannot be nullable when x-kubernetes-list-type is {list_type}");
        errors.push(FieldError::forbidden(at_items.child("nullable"), detail));
    }
    let at_properties = at_items.child("properties");
    let required: HashSet<&str> = list(items, "required").iter().filter_map(Value::as_str).collect();
    let keys = list(schema, KEYS).iter().filter_map(Value::as_str).filter(|_| list_type == "map");
    for key in keys {
        let Some(property) = at(items, "properties").get(key) else { continue };
        let at_property = at_properties.key(key);
        if !has(property, "default") && !required.contains(key) {
            let detail = "this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property";
            errors.push(FieldError::required(at_property.child("default"), detail));
        }
        if flag(property, "nullable") {
            let detail = "this property is in x-kubernetes-list-map-keys, so it cannot be nullable";
            errors.push(FieldError::forbidden(at_property.child("nullable"), detail));
        }
    }
}
