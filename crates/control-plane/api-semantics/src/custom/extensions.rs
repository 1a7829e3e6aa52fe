//! Validation of embedded resources, and of uniqueness in lists of type `set` and `map`.

use std::collections::HashMap;

use coracle_api::field::{FieldError, FieldErrors, FieldPath};
use coracle_api::names;
use coracle_api::resource::split_api_version;
use coracle_api::schema::{ListType, Schema, builtin};
use serde_json::{Map, Value};

use crate::decode;
use crate::metadata::validate_embedded;

/// The definition of `metadata`.
pub(crate) const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

/// Validates the resources embedded in `object`. Unless it `is_default`, it is itself a valid resource.
pub(super) fn validate_embedded_resources(
    object: &Value,
    schema: &Schema,
    is_default: bool,
    errors: &mut FieldErrors,
) {
    walk(object, schema, &FieldPath::ROOT, &mut |value, of, path| {
        if of.embedded && value.is_object() && (is_default || !std::ptr::eq(value, object)) {
            validate_resource(value, path, errors);
        }
    });
}

/// Validates the `apiVersion`, `kind` and `metadata` of a resource that has not been decoded.
#[must_use]
pub fn validate_type_and_metadata(object: &Value) -> FieldErrors {
    let mut errors = FieldErrors::new();
    validate_resource(object, &FieldPath::ROOT, &mut errors);
    errors
}

/// Returns errors for the duplicate items in the set and map lists of `object`.
pub(super) fn duplicate_errors(object: &Value, schema: &Schema) -> FieldErrors {
    let mut errors = FieldErrors::new();
    walk(object, schema, &FieldPath::ROOT, &mut |value, of, path| {
        if let Some(items) = value.as_array() {
            validate_unique(items, &of.list_type, path, &mut errors);
        }
    });
    errors
}

/// Visits every value that the schema describes, parents first.
fn walk(
    value: &Value,
    schema: &Schema,
    path: &FieldPath<'_>,
    visit: &mut dyn FnMut(&Value, &Schema, &FieldPath<'_>),
) {
    visit(value, schema, path);
    match value {
        Value::Array(items) => {
            if let Some(of) = schema.item() {
                items.iter().enumerate().for_each(|(at, item)| walk(item, of, &path.index(at), visit));
            }
        }
        Value::Object(members) => {
            for (name, member) in members.iter().filter(|(name, _)| !schema.embedded || *name != "metadata") {
                match (schema.field(name), &schema.additional) {
                    (Some(field), _) => walk(member, field.schema(), &path.child(name), visit),
                    (None, Some(node)) => walk(member, node.schema(), &path.key(name), visit),
                    (None, None) => {}
                }
            }
        }
        _ => {}
    }
}

/// Validates the `apiVersion`, `kind` and `metadata` of an embedded resource.
fn validate_resource(object: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if let (Some(metadata), Some(schema)) = (object.get("metadata"), builtin(OBJECT_META))
        && let Err(error) = decode::check_patched(&mut metadata.clone(), schema)
        && !metadata.is_null()
    {
        let suffix = if metadata.is_object() { "" } else { " of type v1.ObjectMeta" };
        errors.push(FieldError::invalid(
            path.child("metadata"),
            metadata.clone(),
            format!("{error}{suffix}"),
        ));
        return;
    }
    let required = ["apiVersion", "kind"].into_iter().filter(|name| object.get(name).is_none());
    errors.extend(required.map(|name| FieldError::required(path.child(name), "")));
    let mut check_field = |name: &str, validate: fn(&str) -> Option<String>| {
        let Some(value) = object.get(name) else { return };
        let message = match value.as_str() {
            None => Some("must be a string".to_owned()),
            Some("") => Some("must not be empty".to_owned()),
            Some(text) => validate(text),
        };
        errors.extend(message.map(|message| FieldError::invalid(path.child(name), value.clone(), message)));
    };
    check_field("apiVersion", |text| {
        let is_one = split_api_version(text).is_some();
        (!is_one).then(|| format!("unexpected GroupVersion string: {text}"))
    });
    check_field("kind", |text| {
        let message = names::dns1035_label(&text.to_lowercase()).join(",");
        (!message.is_empty()).then(|| format!("may have mixed case, but should otherwise match: {message}"))
    });
    let mut found = FieldErrors::new();
    if let Some(generation @ ..0) = object.pointer("/metadata/generation").and_then(Value::as_i64) {
        found.push(FieldError::invalid(
            "metadata.generation",
            generation,
            "must be greater than or equal to 0",
        ));
    }
    validate_embedded(object, &mut found);
    errors.extend(
        found.into_iter().map(|error| FieldError { path: path.child(&error.path).to_string(), ..error }),
    );
}

/// Returns the key that identifies a list item; `None` in an atomic list.
fn item_key(item: &Value, list_type: &ListType) -> Option<Value> {
    match list_type {
        ListType::Atomic => None,
        ListType::Set => Some(item.clone()),
        ListType::Map(keys) => {
            let keys = keys.iter().filter_map(|key| Some((key.to_string(), item.get(&**key)?.clone())));
            Some(Value::Object(keys.collect::<Map<_, _>>()))
        }
    }
}

/// Reports each duplicated item once.
fn validate_unique(items: &[Value], list_type: &ListType, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if let ListType::Map(_) = list_type
        && let Some((at, item)) =
            items.iter().enumerate().find(|(_, item)| !item.is_object() && !item.is_null())
    {
        errors.push(FieldError::invalid(
            path.index(at),
            item.clone(),
            "must be an object for an array of list-type map",
        ));
        return;
    }
    let mut times: HashMap<String, usize> = HashMap::new();
    for (at, item) in items.iter().enumerate() {
        let Some(identity) = item_key(item, list_type) else { continue };
        let seen = times.entry(identity.to_string()).or_default();
        *seen += 1;
        if *seen == 2 {
            errors.push(FieldError::duplicate(path.index(at), identity));
        }
    }
}
