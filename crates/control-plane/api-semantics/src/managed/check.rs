//! Checks that an object fits its merge schema: known fields, matching types, and list items with keys. An applied
//! configuration must not have duplicate keys either.

use std::collections::BTreeSet;

use coracle_api::excerpt::{NAME_BYTES_MAX, shorten};
use coracle_api::schema::{Schema, Type};
use serde_json::{Map, Value};

use super::shape::{FieldContext, MergeShape, item_element, value_element};

/// Maximum number of problems reported.
const PROBLEMS_MAX: usize = 100;

/// Returns the problems of an applied configuration, as `path: problem`.
pub(super) fn check(applied: &Value, schema: &Schema) -> Vec<String> {
    let mut check = Check { problems: Vec::new(), allows_duplicates: false };
    check.value(applied, FieldContext::root(schema), "");
    check.problems
}

/// Returns the problems of a stored object, which may have duplicate keys.
pub(super) fn check_stored(object: &Value, schema: &Schema) -> Vec<String> {
    let mut check = Check { problems: Vec::new(), allows_duplicates: true };
    if !fits(object, &Value::Null, FieldContext::root(schema)) {
        check.value(object, FieldContext::root(schema), "");
    }
    check.problems
}

/// Whether a pruned value has no problems, given that `known` has none. Every write calls this, so it skips what is
/// unchanged and builds no messages.
pub(super) fn fits(value: &Value, known: &Value, context: FieldContext<'_>) -> bool {
    let Some(schema) = context.schema() else { return true };
    match (schema.ty, value) {
        (Type::Object, Value::Object(fields)) => {
            // Decoding has checked the types in a built-in object.
            let can_differ = |field: &Value| schema.from_crd || field.is_object() || field.is_array();
            let mut fields = fields.iter().filter(|(_, field)| can_differ(field));
            fields
                .all(|(name, field)| *field == known[name] || fits(field, &known[name], context.child(name)))
        }
        (Type::Array, Value::Array(items)) => {
            let shape = context.shape(value);
            let has_key = |item: &Value| match shape {
                MergeShape::Items(keys, schema, _) => {
                    keys.iter().any(|key| item.get(&**key).is_some())
                        || item_element(item, keys, schema).is_ok()
                }
                MergeShape::Set => item.is_string() || value_element(item).is_ok(),
                _ => true,
            };
            items.iter().enumerate().all(|(at, item)| has_key(item) && fits(item, &known[at], context.item()))
        }
        _ => !has_wrong_type(value, schema.ty),
    }
}

fn has_wrong_type(value: &Value, expected: Type) -> bool {
    match (expected, value) {
        (_, Value::Null)
        | (Type::Any, _)
        | (Type::Object, Value::Object(_))
        | (Type::Array, Value::Array(_))
        | (Type::String, Value::String(_))
        | (Type::Boolean, Value::Bool(_))
        | (Type::Integer | Type::Number, Value::Number(_)) => false,
        (Type::IntOrString | Type::Quantity, _) => value.is_object() || value.is_array(),
        _ => true,
    }
}

struct Check {
    problems: Vec<String>,
    allows_duplicates: bool,
}

impl Check {
    fn problem(&mut self, path: &str, message: impl std::fmt::Display) {
        if self.problems.len() < PROBLEMS_MAX {
            let colon = if path.is_empty() { "" } else { ": " };
            self.problems.push(format!("{path}{colon}{message}"));
        }
    }

    fn value(&mut self, value: &Value, context: FieldContext<'_>, path: &str) {
        let Some(schema) = context.schema() else { return };
        // Every descendant copies the path.
        let path = &*shorten(path, NAME_BYTES_MAX);
        match (schema.ty, value) {
            (Type::Object, Value::Object(map)) => self.fields(map, schema, context, path),
            (Type::Array, Value::Array(items)) => self.items(value, items, context, path),
            _ if has_wrong_type(value, schema.ty) => {
                self.problem(path, format!("expected {}, got {}", type_name(schema.ty), go_repr(value)));
            }
            _ => {}
        }
    }

    fn fields(&mut self, map: &Map<String, Value>, schema: &Schema, context: FieldContext<'_>, path: &str) {
        for (name, value) in map {
            let path = format!("{path}.{name}");
            if schema.child(name).is_some() {
                self.value(value, context.child(name), &path);
            } else if !schema.preserve_unknown {
                self.problem(&path, "field not declared in schema");
            }
        }
    }

    fn items(&mut self, list: &Value, items: &[Value], context: FieldContext<'_>, path: &str) {
        let shape = context.shape(list);
        let mut seen = BTreeSet::new();
        for (at, item) in items.iter().enumerate() {
            let element = match &shape {
                MergeShape::Items(keys, schema, _) => item_element(item, keys, schema),
                MergeShape::Set => value_element(item),
                _ => {
                    self.value(item, context.item(), &format!("{path}[{at}]"));
                    continue;
                }
            };
            match element {
                Err(message) => self.problem(path, format!("element {at}: {message}")),
                Ok(element) => {
                    self.value(item, context.item(), &format!("{path}{element}"));
                    if !self.allows_duplicates && seen.contains(&element) {
                        self.problem(path, format!("duplicate entries for key {element}"));
                    }
                    seen.insert(element);
                }
            }
        }
    }
}

fn type_name(ty: Type) -> &'static str {
    match ty {
        Type::Object => "map",
        Type::Array => "list",
        Type::Boolean => "boolean",
        Type::Integer | Type::Number => "numeric",
        Type::String => "string",
        _ => "scalar",
    }
}

fn go_repr(value: &Value) -> String {
    format!("&{{{value}}}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use coracle_api::schema;
    use serde_json::json;

    #[test]
    fn reports_unknown_fields_wrong_types_and_duplicates() {
        let schema = schema::builtin("io.k8s.api.core.v1.Pod").unwrap();
        let good = json!({"spec": {"containers": [{"name": "a", "resources": {"limits": {"cpu": 1}},
            "ports": [{"containerPort": 1}, {"containerPort": 1, "protocol": "UDP"}], "args": ["a", "a"]}],
            "imagePullSecrets": [{}, {"name": "a"}]}});
        assert_eq!(check(&good, schema), Vec::<String>::new());
        let rows = [
            (json!({"spec": {"colour": 1}}), ".spec.colour: field not declared in schema"),
            (json!({"spec": {"hostname": 1}}), ".spec.hostname: expected string, got &{1}"),
            (json!({"spec": {"containers": {}}}), ".spec.containers: expected list, got &{{}}"),
            (
                json!({"spec": {"containers": [{"name": "a"}, {"name": "a"}]}}),
                ".spec.containers: duplicate entries for key [name=\"a\"]",
            ),
        ];
        for (object, want) in rows {
            assert_eq!(check(&object, schema), [want]);
        }
    }

    #[test]
    fn list_key_without_default_is_required() {
        let item = json!({"type": "object", "properties": {"name": {"type": "string"}}});
        let list = json!({"type": "array", "items": item,
            "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"]});
        let schema = schema::from_crd(&json!({"type": "object", "properties": {"list": list}})).unwrap();
        assert!(check(&json!({"list": [{}]}), &schema)[0].contains("omits all key fields [\"name\"]"));
    }
}
