//! Whether a schema is structural: it says of every value what it is, and the rules that combine others
//! only narrow that.

use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::{Value, json};

use super::schema::{EMBEDDED, KEEPS_UNKNOWN, META_FIELDS, inner};
use crate::pattern;
use crate::view::{at, entries, flag, has, list, text};

const INT_OR_STRING: &str = "x-kubernetes-int-or-string";
/// What compiling a pattern may take. One that needs more is well-formed all the same.
const PATTERN_BYTES_MAX: usize = 1 << 16;

/// What rules that combine others may not say, and what it must be instead.
const ONLY_OUTSIDE: [(&str, &str); 13] = [
    ("type", "empty"),
    ("title", "empty"),
    ("description", "empty"),
    ("default", "undefined"),
    ("additionalProperties", "undefined"),
    ("nullable", "false"),
    (KEEPS_UNKNOWN, "false"),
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

/// Everything that keeps a schema from being structural, in the order of the messages.
pub(super) fn validate(schema: &Value, path: &FieldPath<'_>) -> FieldErrors {
    let mut errors = FieldErrors::new();
    spine(schema, Level::Root, path, &mut errors);
    combined(schema, schema, path, path, &mut errors);
    errors.sort_by_cached_key(ToString::to_string);
    errors
}

/// Validates what says what values are: a schema, and those of its items, fields and members.
fn spine(schema: &Value, level: Level, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    match inner(schema, "items") {
        Some(items) => spine(items, Level::Item, &path.child("items"), errors),
        None if text(schema, "type") == "array" => {
            errors.push(FieldError::required(path.child("items"), "must be specified"));
        }
        None => {}
    }
    let at_properties = path.child("properties");
    for (name, property) in entries(schema, "properties") {
        spine(property, Level::Field, &at_properties.key(name), errors);
    }
    let at_additional = path.child("additionalProperties");
    if level == Level::Root && has(schema, "additionalProperties") {
        errors.push(FieldError::forbidden(at_additional, "must not be used at the root"));
    }
    if let Some(additional) = inner(schema, "additionalProperties") {
        spine(additional, Level::Field, &at_additional, errors);
    }
    let in_all = list(schema, "allOf").first().is_some_and(writes_out_int_or_string);
    rules(schema, (writes_out_int_or_string(schema), in_all), path, errors);
    kind_of_value(schema, level, path, errors);
    object_fields(schema, level, path, errors);
}

/// Whether a schema says in the usual way that a value is an integer or text. There alone rules may name
/// types.
fn writes_out_int_or_string(schema: &Value) -> bool {
    let any_of = list(schema, "anyOf");
    any_of.len() == 2 && any_of[0] == json!({"type": "integer"}) && any_of[1] == json!({"type": "string"})
}

fn kind_of_value(schema: &Value, level: Level, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let (ty, at_type) = (text(schema, "type"), path.child("type"));
    let (is_whole, is_union) = (flag(schema, EMBEDDED), flag(schema, INT_OR_STRING));
    for name in [KEEPS_UNKNOWN, EMBEDDED].into_iter().filter(|name| is_union && flag(schema, name)) {
        let why = "must be false if x-kubernetes-int-or-string is true";
        errors.push(FieldError::invalid(path.child(name), true, why));
    }
    let must_be_object = "must be object if x-kubernetes-embedded-resource is true";
    match ty {
        "object" => {}
        "" if is_whole => errors.push(FieldError::required(at_type, must_be_object)),
        _ if is_whole => errors.push(FieldError::invalid(at_type, ty, must_be_object)),
        "" if !is_union && !flag(schema, KEEPS_UNKNOWN) => {
            let why = match level {
                Level::Root => "must not be empty at the root",
                Level::Item => "must not be empty for specified array items",
                Level::Field => "must not be empty for specified object fields",
            };
            errors.push(FieldError::required(at_type, why));
        }
        _ => {}
    }
    if level == Level::Root && !matches!(ty, "" | "object") {
        errors.push(FieldError::invalid(at_type, ty, "must be object at the root"));
    }
    if is_whole && has(schema, "additionalProperties") {
        let why = "must not be used if x-kubernetes-embedded-resource is set";
        errors.push(FieldError::forbidden(path.child("additionalProperties"), why));
    }
}

/// Validates the fields that every whole object has.
fn object_fields(schema: &Value, level: Level, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let (properties, at_properties) = (at(schema, "properties"), path.child("properties"));
    let is_whole = flag(schema, EMBEDDED);
    for name in META_FIELDS.into_iter().filter(|_| is_whole || level == Level::Root) {
        let Some(property) = properties.get(name) else { continue };
        let (ty, wanted) = (text(property, "type"), if name == "metadata" { "object" } else { "string" });
        if ty != wanted {
            let at_property = at_properties.key(name);
            errors.push(FieldError::invalid(at_property.child("type"), ty, format!("must be {wanted}")));
        }
    }
    if level == Level::Root && properties.get("metadata").is_some_and(|metadata| !narrows_names(metadata)) {
        let why = "must not specify anything other than name and generateName, but metadata is implicitly specified";
        errors.push(FieldError::forbidden(at_properties.key("metadata"), why));
    }
    if is_whole && !flag(schema, KEEPS_UNKNOWN) && entries(schema, "properties").next().is_none() {
        let why = "must not be empty if x-kubernetes-embedded-resource is true without x-kubernetes-preserve-unknown-fields";
        errors.push(FieldError::required(at_properties, why));
    }
}

/// Whether a schema of metadata speaks of names at most.
fn narrows_names(metadata: &Value) -> bool {
    metadata.as_object().into_iter().flatten().all(|(name, said)| match name.as_str() {
        "type" | "default" | "example" | "externalDocs" => true,
        "properties" => {
            let mut names = said.as_object().into_iter().flatten().map(|(name, _)| name.as_str());
            names.all(|name| matches!(name, "name" | "generateName"))
        }
        _ => !says_something(said),
    })
}

fn says_something(said: &Value) -> bool {
    match said {
        Value::Null => false,
        Value::Bool(said) => *said,
        Value::String(said) => !said.is_empty(),
        Value::Array(said) => !said.is_empty(),
        Value::Number(_) | Value::Object(_) => true,
    }
}

/// Validates the rules of a schema. `passed_over` says whether its `anyOf`, and that of the first in its
/// `allOf`, may name types.
fn rules(schema: &Value, passed_over: (bool, bool), path: &FieldPath<'_>, errors: &mut FieldErrors) {
    for name in ["anyOf", "allOf", "oneOf"] {
        let at_list = path.child(name);
        for (i, one) in list(schema, name).iter().enumerate() {
            match (name, passed_over) {
                ("anyOf", (true, _)) => {}
                ("allOf", (_, first)) => rule(one, first && i == 0, &at_list.index(i), errors),
                _ => rule(one, false, &at_list.index(i), errors),
            }
        }
    }
    if let Some(not) = inner(schema, "not") {
        rule(not, false, &path.child("not"), errors);
    }
    let written = text(schema, "pattern");
    if !written.is_empty()
        && let Err(regex::Error::Syntax(why)) = pattern::compile(written, PATTERN_BYTES_MAX)
    {
        let why = why.lines().next_back().unwrap_or_default().trim_start_matches("error: ").to_owned();
        let why = format!("must be a valid regular expression, but isn't: error parsing regexp: {why}");
        errors.push(FieldError::invalid(path.child("pattern"), written, why));
    }
}

/// Validates one of the schemas that a rule combines: it may not say what only the schema outside may.
fn rule(schema: &Value, may_name_types: bool, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    rules(schema, (may_name_types, false), path, errors);
    if let Some(items) = inner(schema, "items") {
        rule(items, false, &path.child("items"), errors);
    }
    let at_properties = path.child("properties");
    for (name, property) in entries(schema, "properties") {
        rule(property, false, &at_properties.key(name), errors);
    }
    for (name, wanted) in ONLY_OUTSIDE {
        let said = at(schema, name);
        let is_said = match name {
            "default" => !said.is_null(),
            "additionalProperties" => said.is_object(),
            _ => says_something(said),
        };
        if is_said {
            errors
                .push(FieldError::forbidden(path.child(name), format!("must be {wanted} to be structural")));
        }
    }
    if has(schema, "properties.metadata") {
        let why = "must not be specified in a nested context";
        errors.push(FieldError::forbidden(at_properties.key("metadata"), why));
    }
}

/// Finds what the rules of `schema` speak of and `described`, which is at `place`, does not know.
fn combined(
    schema: &Value,
    described: &Value,
    place: &FieldPath<'_>,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    if let Some(not) = inner(schema, "not") {
        spoken_of(not, described, place, &path.child("not"), errors);
    }
    for name in ["allOf", "anyOf", "oneOf"] {
        let at_list = path.child(name);
        for (i, one) in list(schema, name).iter().enumerate() {
            spoken_of(one, described, place, &at_list.index(i), errors);
        }
    }
}

fn spoken_of(
    rule: &Value,
    described: &Value,
    place: &FieldPath<'_>,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    combined(rule, described, place, path, errors);
    let mut below =
        |rule: &Value, known: Option<&Value>, place: FieldPath<'_>, path: FieldPath<'_>| match known {
            Some(known) => spoken_of(rule, known, &place, &path, errors),
            None => errors.push(FieldError::required(place, format!("because it is defined in {path}"))),
        };
    if let Some(items) = inner(rule, "items") {
        below(items, inner(described, "items"), place.child("items"), path.child("items"));
    }
    let (known, at_known, at_rule) =
        (at(described, "properties"), place.child("properties"), path.child("properties"));
    for (name, property) in entries(rule, "properties") {
        below(property, known.get(name), at_known.key(name), at_rule.key(name));
    }
}
