//! Static defaults, which apply wherever a field's type is used.
//!
//! Only existing values are visited: an absent object is not created unless it has its own default. Defaults
//! that depend on other fields are in [`crate::kinds`].

use coracle_api::schema::{Field, Schema, Subschema, Type};
use serde_json::{Map, Value};

/// Gives absent fields of `value` their defaults, at every depth.
pub fn apply(value: &mut Value, schema: &Schema) {
    match value {
        Value::Object(map) => apply_to_object(map, schema),
        Value::Array(items) => {
            if let Some(node) = &schema.items {
                for item in items {
                    replace_null(item, node);
                    apply(item, node.schema());
                }
            }
        }
        _ => {}
    }
}

/// Replaces a `null` that is not allowed with the default, if there is one.
fn replace_null(value: &mut Value, node: &Subschema) {
    if let (Value::Null, Some(default)) = (&value, &node.default)
        && !node.schema().nullable
    {
        *value = (**default).clone();
    }
}

fn apply_to_object(map: &mut Map<String, Value>, schema: &Schema) {
    if schema.has_defaults {
        schema.fields.iter().for_each(|field| apply_to_field(map, field));
    }
    // A CRD can declare defaults in the standard fields of an embedded resource.
    for field in schema.rules.iter().flat_map(|rules| &rules.meta_fields) {
        apply_to_field(map, field);
        map.get_mut(&*field.name).into_iter().for_each(|value| apply(value, field.schema()));
    }
    if let Some(node) = schema.additional.as_ref().filter(|node| node.default.is_some()) {
        map.values_mut().for_each(|value| replace_null(value, node));
    }
    for (name, value) in map.iter_mut().filter(|(_, v)| v.is_object() || v.is_array()) {
        if let Some(child) = schema.child(name) {
            apply(value, child);
        }
    }
}

fn apply_to_field(map: &mut Map<String, Value>, field: &Field) {
    let Some(default) = &field.node.default else { return };
    match map.get_mut(&*field.name) {
        Some(value) => replace_null(value, &field.node),
        None => drop(map.insert(field.name.to_string(), (**default).clone())),
    }
}

/// Resets the field `name` to its default, or removes it if it has none.
pub(crate) fn reset_field(object: &mut Value, name: &str, schema: &Schema) {
    let Some(object) = object.as_object_mut() else { return };
    object.remove(name);
    let Some(field) = schema.field(name) else { return };
    if let Some(default) = &field.node.default {
        let mut value = (**default).clone();
        apply(&mut value, field.schema());
        object.insert(name.to_owned(), value);
    }
}

/// Turns empty lists into `null` where that is the field's default. Go distinguishes the two in requests but
/// not in storage, so this runs after managed fields are tracked.
pub(crate) fn nullify_empty_lists(value: &mut Value, schema: &Schema) {
    // Few objects have an empty list, and checking needs no schema lookups.
    // CRDs, like custom resources, are stored as JSON, which retains the difference.
    if !schema.from_crd && has_empty_list(value) && schema.short_definition() != "CustomResourceDefinition" {
        nullify(value, schema);
    }
}

fn has_empty_list(value: &Value) -> bool {
    match value {
        Value::Object(map) => map.values().any(has_empty_list),
        Value::Array(items) => items.is_empty() || items.iter().any(has_empty_list),
        _ => false,
    }
}

fn nullify(value: &mut Value, schema: &Schema) {
    match value {
        Value::Object(map) => {
            for (name, value) in map.iter_mut().filter(|(_, v)| v.is_object() || v.is_array()) {
                let default = schema.field(name).and_then(|field| field.node.default.as_deref());
                if default.is_some_and(Value::is_null) && value.as_array().is_some_and(Vec::is_empty) {
                    *value = Value::Null;
                } else if let Some(child) = schema.child(name) {
                    nullify(value, child);
                }
            }
        }
        Value::Array(items) => {
            if let Some(item_schema) =
                schema.item().filter(|item_schema| matches!(item_schema.ty, Type::Object | Type::Array))
            {
                items.iter_mut().for_each(|item| nullify(item, item_schema));
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use coracle_api::schema;
    use serde_json::json;

    #[test]
    fn applies_nested_defaults_without_overwriting() {
        let schema = schema::builtin("io.k8s.api.core.v1.Pod").unwrap();
        let mut pod = json!({"spec": {"restartPolicy": "Never", "containers": [
            {"name": "a", "ports": [{"containerPort": 80}], "livenessProbe": {"httpGet": {"port": 80}, "periodSeconds": 3}}],
            "volumes": [{"name": "v", "secret": {"secretName": "s"}}]}});
        apply(&mut pod, schema);
        let rows = [
            ("/spec/restartPolicy", json!("Never")),
            ("/spec/dnsPolicy", json!("ClusterFirst")),
            ("/spec/containers/0/ports/0/protocol", json!("TCP")),
            ("/spec/containers/0/livenessProbe/periodSeconds", json!(3)),
            ("/spec/containers/0/livenessProbe/failureThreshold", json!(3)),
            ("/spec/containers/0/livenessProbe/httpGet/path", json!("/")),
            ("/spec/containers/0/resources", json!({})),
            ("/spec/volumes/0/secret/defaultMode", json!(420)),
            ("/status", json!({})),
        ];
        for (pointer, expected) in rows {
            assert_eq!(pod.pointer(pointer), Some(&expected), "{pointer}");
        }
        let again = pod.clone();
        apply(&mut pod, schema);
        assert_eq!(pod, again);
    }

    #[test]
    fn resets_field_to_its_default() {
        let renewed = |definition: &str| {
            let schema = schema::builtin(&format!("io.k8s.api.{definition}")).unwrap();
            let mut object = json!({"status": {"phase": "Running", "more": 1}, "spec": 1});
            reset_field(&mut object, "status", schema);
            object
        };
        assert_eq!(renewed("core.v1.Pod"), json!({"status": {}, "spec": 1}));
        assert_eq!(renewed("core.v1.ConfigMap"), json!({"spec": 1}));
    }

    #[test]
    fn crd_defaults_create_objects_only_when_specified() {
        let schema = schema::from_crd(&json!({"type": "object", "properties": {
            "spec": {"type": "object", "properties": {"size": {"type": "integer", "default": 3},
                "deep": {"type": "object", "default": {}, "properties": {"x": {"type": "string", "default": "y"}}}}},
            "other": {"type": "object", "properties": {"z": {"type": "integer", "default": 1}}}}}))
        .unwrap();
        let mut value = json!({"spec": {"size": null}});
        apply(&mut value, &schema);
        assert_eq!(value, json!({"spec": {"size": 3, "deep": {"x": "y"}}}));
    }

    #[test]
    fn stores_empty_list_as_null_where_upstream_does() {
        let driver = |keys: Value| json!({"name": "a", "topologyKeys": keys});
        let rows = [
            ("rbac.v1.Role", json!({"rules": []}), json!({"rules": null})),
            ("core.v1.Pod", json!({"spec": {"volumes": []}}), json!({"spec": {"volumes": []}})),
            (
                "storage.v1.CSINode",
                json!({"spec": {"drivers": [driver(json!([]))]}}),
                json!({"spec": {"drivers": [driver(Value::Null)]}}),
            ),
        ];
        for (definition, mut object, stored) in rows {
            let schema = schema::builtin(&format!("io.k8s.api.{definition}")).unwrap();
            nullify_empty_lists(&mut object, schema);
            assert_eq!(object, stored, "{definition}");
        }
    }
}
