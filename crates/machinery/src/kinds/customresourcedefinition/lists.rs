//! How lists and maps merge under server-side apply, as a schema says it.

use std::collections::HashSet;

use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::Value;

use super::super::check;
use super::schema::inner;
use crate::view::{at, flag, has, list, text};

pub(super) const LIST_TYPE: &str = "x-kubernetes-list-type";
const MAP_TYPE: &str = "x-kubernetes-map-type";
const KEYS: &str = "x-kubernetes-list-map-keys";
const LIST_TYPES: [&str; 3] = ["atomic", "set", "map"];
const MAP_TYPES: [&str; 2] = ["atomic", "granular"];

/// What a stored definition may have though a new one may not.
#[derive(Clone, Copy, Default)]
pub(super) struct ValidationOptions {
    /// Sets whose items are not replaced whole.
    pub(super) sets: bool,
    /// Sets and lists by keys whose items or keys may be missing.
    pub(super) gaps: bool,
}

/// Finds what is wrong with how the values of a schema merge.
pub(super) fn validate(
    schema: &Value,
    tolerated: ValidationOptions,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    merge_type(schema, (MAP_TYPE, "object", &MAP_TYPES), path, errors);
    let split = split_items(schema).filter(|_| !tolerated.sets && text(schema, "type") == "array");
    if let Some(name) = split {
        let (items, why) =
            (path.child("items"), "must be atomic as item of a list with x-kubernetes-list-type=set");
        let shown = at(schema, "items").get(LIST_TYPE).and_then(Value::as_str).unwrap_or("null");
        errors.push(FieldError::invalid(items.child(name), shown, why));
    }
    merge_type(schema, (LIST_TYPE, "array", &LIST_TYPES), path, errors);
    keys(schema, path, errors);
    if !tolerated.gaps {
        gaps(schema, path, errors);
    }
}

/// The member `name` says how values of the type `ty` merge.
fn merge_type(
    schema: &Value,
    (name, ty, known): (&str, &str, &[&str]),
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let Some(own) = at(schema, name).as_str() else { return };
    let (at_type, why) = (path.child("type"), format!("must be {ty} if {name} is specified"));
    match text(schema, "type") {
        "" => errors.push(FieldError::required(at_type, why)),
        other if other != ty => errors.push(FieldError::invalid(at_type, other, why)),
        _ => {}
    }
    if !known.contains(&own) {
        errors.push(FieldError::not_supported(path.child(name), own, known));
    }
}

/// Whether a set has items that are not replaced whole.
pub(super) fn is_split_set(schema: &Value) -> bool {
    split_items(schema).is_some()
}

/// Which member of the items of a set says that they are not replaced whole.
fn split_items(schema: &Value) -> Option<&'static str> {
    let items = inner(schema, "items").filter(|_| text(schema, LIST_TYPE) == "set")?;
    match text(items, "type") {
        "array" if !matches!(text(items, LIST_TYPE), "" | "atomic") => Some(LIST_TYPE),
        "object" if text(items, MAP_TYPE) != "atomic" => Some(MAP_TYPE),
        _ => None,
    }
}

/// The keys of a list must be scalar fields of its items.
fn keys(schema: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let (keys, at_keys, at_items) = (list(schema, KEYS), path.child(KEYS), path.child("items"));
    if text(schema, LIST_TYPE) != "map" {
        let why = "must be map if x-kubernetes-list-map-keys is non-empty";
        match at(schema, LIST_TYPE).as_str() {
            _ if keys.is_empty() => {}
            None => errors.push(FieldError::required(path.child(LIST_TYPE), why)),
            Some(other) => errors.push(FieldError::invalid(path.child(LIST_TYPE), other, why)),
        }
        return;
    }
    if keys.is_empty() {
        let why = "must not be empty if x-kubernetes-list-type is map";
        errors.push(FieldError::required(at_keys, why));
    }
    let Some(items) = inner(schema, "items") else {
        errors.push(if has(schema, "items") {
            let why = "must only have a single schema if x-kubernetes-list-type is map";
            FieldError::invalid(at_items, at(schema, "items").clone(), why)
        } else {
            FieldError::required(at_items, "must have a schema if x-kubernetes-list-type is map")
        });
        return;
    };
    let ty = text(items, "type");
    if ty != "object" {
        let why = "must be object if parent array's x-kubernetes-list-type is map";
        errors.push(FieldError::invalid(at_items.child("type"), ty, why));
        return;
    }
    let at_properties = at_items.child("properties");
    let wrong = |why: &str| FieldError::invalid(at_keys, keys.to_vec(), why);
    let (mut seen, told) = (HashSet::new(), errors.len());
    for key in keys.iter().filter_map(Value::as_str) {
        if errors.len() - told > check::WHOLE_TOLD_MAX {
            return;
        }
        match at(items, "properties").get(key) {
            None => errors.push(wrong("entries must all be names of item properties")),
            Some(property) if matches!(text(property, "type"), "array" | "object") => {
                let at_property = at_properties.key(key);
                let why = "must be a scalar type if parent array's x-kubernetes-list-type is map";
                errors.push(FieldError::invalid(at_property.child("type"), ty, why));
            }
            Some(_) => {}
        }
        if !seen.insert(key) {
            errors.push(wrong("must not contain duplicate entries"));
        }
    }
}

/// Whether items that must be told apart, or what tells them apart, may be missing.
pub(super) fn has_gaps(schema: &Value) -> bool {
    let mut found = FieldErrors::new();
    gaps(schema, &FieldPath::ROOT, &mut found);
    !found.is_empty()
}

fn gaps(schema: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let list_type = text(schema, LIST_TYPE);
    let Some(items) = inner(schema, "items").filter(|_| matches!(list_type, "set" | "map")) else { return };
    let at_items = path.child("items");
    if flag(items, "nullable") {
        let why = format!("cannot be nullable when x-kubernetes-list-type is {list_type}");
        errors.push(FieldError::forbidden(at_items.child("nullable"), why));
    }
    let at_properties = at_items.child("properties");
    let required: HashSet<&str> = list(items, "required").iter().filter_map(Value::as_str).collect();
    let keys = list(schema, KEYS).iter().filter_map(Value::as_str).filter(|_| list_type == "map");
    for key in keys {
        let Some(property) = at(items, "properties").get(key) else { continue };
        let at_property = at_properties.key(key);
        if !has(property, "default") && !required.contains(key) {
            let why = "this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property";
            errors.push(FieldError::required(at_property.child("default"), why));
        }
        if flag(property, "nullable") {
            let why = "this property is in x-kubernetes-list-map-keys, so it cannot be nullable";
            errors.push(FieldError::forbidden(at_property.child("nullable"), why));
        }
    }
}
