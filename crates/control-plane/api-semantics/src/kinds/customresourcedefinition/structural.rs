//! Checks that a schema is structural: it declares the type of every value, and the logical junctors
//! (`allOf`, `anyOf`, `oneOf`, `not`) only add constraints.

use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::{Value, json};

use super::schema::{EMBEDDED, META_FIELDS, PRESERVE_UNKNOWN, subschema};
use crate::pattern;
use crate::view::{at, entries, flag, has, list, text};

const INT_OR_STRING: &str = "x-kubernetes-int-or-string";

/// Keywords that are forbidden inside junctors, with the state that the error message requires.
const FORBIDDEN_IN_JUNCTORS: [(&str, &str); 13] = [
    ("type", "empty"),
    ("title", "empty"),
    ("description", "empty"),
    ("default", "undefined"),
    ("additionalProperties", "undefined"),
    ("nullable", "false"),
    (PRESERVE_UNKNOWN, "false"),
    (EMBEDDED, "false"),
    (INT_OR_STRING, "false"),
    ("x-kubernetes-list-map-keys", "empty"),
    ("x-kubernetes-list-type", "undefined"),
    ("x-kubernetes-map-type", "undefined"),
    ("x-kubernetes-validations", "empty"),
];

/// What a schema describes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    Root,
    Item,
    Field,
}

/// Returns the violations of the structural schema rules, sorted by message.
pub(super) fn validate(schema: &Value, path: &FieldPath<'_>) -> FieldErrors {
    let mut errors = FieldErrors::new();
    invariants(schema, Level::Root, path, &mut errors);
    completeness(schema, schema, path, path, &mut errors);
    errors.sort_by_cached_key(ToString::to_string);
    errors
}

/// Validates the schema outside of junctors, recursing into items and properties.
fn invariants(schema: &Value, level: Level, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    match subschema(schema, "items") {
        Some(items) => invariants(items, Level::Item, &path.child("items"), errors),
        None if text(schema, "type") == "array" => {
            errors.push(FieldError::required(path.child("items"), "must be specified"));
        }
        None => {}
    }
    let at_properties = path.child("properties");
    for (name, property) in entries(schema, "properties") {
        invariants(property, Level::Field, &at_properties.key(name), errors);
    }
    let at_additional = path.child("additionalProperties");
    if level == Level::Root && has(schema, "additionalProperties") {
        errors.push(FieldError::forbidden(at_additional, "must not be used at the root"));
    }
    if let Some(additional) = subschema(schema, "additionalProperties") {
        invariants(additional, Level::Field, &at_additional, errors);
    }
    let in_all = list(schema, "allOf").first().is_some_and(is_int_or_string_any_of);
    value_validation(schema, (is_int_or_string_any_of(schema), in_all), path, errors);
    value_type(schema, level, path, errors);
    meta_fields(schema, level, path, errors);
}

/// Whether a schema has the standard int-or-string `anyOf`, the only junctor that may name types.
fn is_int_or_string_any_of(schema: &Value) -> bool {
    let any_of = list(schema, "anyOf");
    any_of.len() == 2 && any_of[0] == json!({"type": "integer"}) && any_of[1] == json!({"type": "string"})
}

fn value_type(schema: &Value, level: Level, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let ty = text(schema, "type");
    let at_type = path.child("type");
    let is_embedded = flag(schema, EMBEDDED);
    let is_union = flag(schema, INT_OR_STRING);
    for name in [PRESERVE_UNKNOWN, EMBEDDED].into_iter().filter(|name| is_union && flag(schema, name)) {
        let detail = "must be false if x-kubernetes-int-or-string is true";
        errors.push(FieldError::invalid(path.child(name), true, detail));
    }
    let must_be_object = "must be object if x-kubernetes-embedded-resource is true";
    match ty {
        "object" => {}
        "" if is_embedded => errors.push(FieldError::required(at_type, must_be_object)),
        _ if is_embedded => errors.push(FieldError::invalid(at_type, ty, must_be_object)),
        "" if !is_union && !flag(schema, PRESERVE_UNKNOWN) => {
            let detail = match level {
                Level::Root => "must not be empty at the root",
                Level::Item => "must not be empty for specified array items",
                Level::Field => "must not be empty for specified object fields",
            };
            errors.push(FieldError::required(at_type, detail));
        }
        _ => {}
    }
    if level == Level::Root && !matches!(ty, "" | "object") {
        errors.push(FieldError::invalid(at_type, ty, "must be object at the root"));
    }
    if is_embedded && has(schema, "additionalProperties") {
        let detail = "must not be used if x-kubernetes-embedded-resource is set";
        errors.push(FieldError::forbidden(path.child("additionalProperties"), detail));
    }
}

/// Validates the schemas of `apiVersion`, `kind` and `metadata`.
fn meta_fields(schema: &Value, level: Level, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let properties = at(schema, "properties");
    let at_properties = path.child("properties");
    let is_embedded = flag(schema, EMBEDDED);
    for name in META_FIELDS.into_iter().filter(|_| is_embedded || level == Level::Root) {
        let Some(property) = properties.get(name) else { continue };
        let ty = text(property, "type");
        let expected = if name == "metadata" { "object" } else { "string" };
        if ty != expected {
            let at_property = at_properties.key(name);
            errors.push(FieldError::invalid(at_property.child("type"), ty, format!("must be {expected}")));
        }
    }
    if level == Level::Root
        && properties.get("metadata").is_some_and(|metadata| !constrains_only_names(metadata))
    {
        let detail = "must not specify anything other than name and generateName, but metadata is implicitly specified";
        errors.push(FieldError::forbidden(at_properties.key("metadata"), detail));
    }
    if is_embedded && !flag(schema, PRESERVE_UNKNOWN) && entries(schema, "properties").next().is_none() {
        let detail = "must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields";
        errors.push(FieldError::required(at_properties, detail));
    }
}

/// Whether a metadata schema constrains at most `name` and `generateName`.
fn constrains_only_names(metadata: &Value) -> bool {
    metadata.as_object().into_iter().flatten().all(|(name, value)| match name.as_str() {
        "type" | "default" | "example" | "externalDocs" => true,
        "properties" => {
            let mut names = value.as_object().into_iter().flatten().map(|(name, _)| name.as_str());
            names.all(|name| matches!(name, "name" | "generateName"))
        }
        "additionalProperties" => value.is_null(),
        _ => !is_non_zero(value),
    })
}

fn is_non_zero(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(value) => *value,
        Value::String(value) => !value.is_empty(),
        Value::Array(value) => !value.is_empty(),
        Value::Number(_) | Value::Object(_) => true,
    }
}

/// Validates a schema's junctors and pattern. `exempt` is whether its `anyOf`, and that of its first `allOf`
/// entry, may name types.
fn value_validation(schema: &Value, exempt: (bool, bool), path: &FieldPath<'_>, errors: &mut FieldErrors) {
    for name in ["anyOf", "allOf", "oneOf"] {
        let at_list = path.child(name);
        for (i, one) in list(schema, name).iter().enumerate() {
            match (name, exempt) {
                ("anyOf", (true, _)) => {}
                ("allOf", (_, first)) => {
                    nested_value_validation(one, first && i == 0, &at_list.index(i), errors)
                }
                _ => nested_value_validation(one, false, &at_list.index(i), errors),
            }
        }
    }
    if let Some(not) = subschema(schema, "not") {
        nested_value_validation(not, false, &path.child("not"), errors);
    }
    let source = text(schema, "pattern");
    if !source.is_empty()
        && let Err(error) = pattern::check(source)
    {
        let detail = format!("must be a valid regular expression, but isn't: {error}");
        errors.push(FieldError::invalid(path.child("pattern"), source, detail));
    }
}

/// Validates a schema inside a junctor, where some keywords are forbidden.
fn nested_value_validation(
    schema: &Value,
    may_name_types: bool,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    value_validation(schema, (may_name_types, false), path, errors);
    if let Some(items) = subschema(schema, "items") {
        nested_value_validation(items, false, &path.child("items"), errors);
    }
    let at_properties = path.child("properties");
    for (name, property) in entries(schema, "properties") {
        nested_value_validation(property, false, &at_properties.key(name), errors);
    }
    for (name, expected) in FORBIDDEN_IN_JUNCTORS {
        let value = at(schema, name);
        let is_set = match name {
            "default" => !value.is_null(),
            _ => is_non_zero(value),
        };
        if is_set {
            errors.push(FieldError::forbidden(
                path.child(name),
                format!("must be {expected} to be structural"),
            ));
        }
    }
    if has(schema, "properties.metadata") {
        let detail = "must not be specified in a nested context";
        errors.push(FieldError::forbidden(at_properties.key("metadata"), detail));
    }
}

/// Checks that every field and item in the junctors of `schema` is also declared in `structure`.
fn completeness(
    schema: &Value,
    structure: &Value,
    at_structure: &FieldPath<'_>,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    if let Some(not) = subschema(schema, "not") {
        nested_completeness(not, structure, at_structure, &path.child("not"), errors);
    }
    for name in ["allOf", "anyOf", "oneOf"] {
        let at_list = path.child(name);
        for (i, one) in list(schema, name).iter().enumerate() {
            nested_completeness(one, structure, at_structure, &at_list.index(i), errors);
        }
    }
}

fn nested_completeness(
    rule: &Value,
    structure: &Value,
    at_structure: &FieldPath<'_>,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    completeness(rule, structure, at_structure, path, errors);
    let mut below = |rule: &Value,
                     known: Option<&Value>,
                     at_structure: FieldPath<'_>,
                     path: FieldPath<'_>| match known {
        Some(known) => nested_completeness(rule, known, &at_structure, &path, errors),
        None => errors.push(FieldError::required(at_structure, format!("because it is defined in {path}"))),
    };
    if let Some(items) = subschema(rule, "items") {
        below(items, subschema(structure, "items"), at_structure.child("items"), path.child("items"));
    }
    let known = at(structure, "properties");
    let at_known = at_structure.child("properties");
    let at_rule = path.child("properties");
    for (name, property) in entries(rule, "properties") {
        below(property, known.get(name), at_known.key(name), at_rule.key(name));
    }
}
