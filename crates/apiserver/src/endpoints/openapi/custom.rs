//! How custom resources are described: by the schemas in their definitions, and by what all objects have.

use coracle_api::resource::Resource;
use serde_json::{Value, json};

use super::document::gvk;
use super::swagger;
use crate::resources::SelectableFields;

/// The fields that every object has.
const COMMON: [&str; 3] = ["apiVersion", "kind", "metadata"];

/// The schema of a custom resource in the words of OpenAPI 3.0. What every kind has is described as in `like`.
pub(super) fn v3(row: &Resource, definition: &Value, like: &Value) -> Value {
    let mut schema = written(row, definition);
    describe_common(&mut schema, like, true);
    mark(&mut schema, row, definition);
    schema
}

/// As [`v3`], in those of Swagger 2.0. Clients that check objects by it refuse members that are not named beside
/// others, so where any is right, none is named.
pub(super) fn v2(row: &Resource, definition: &Value, like: &Value) -> Value {
    let mut schema = written(row, definition);
    if swagger::is_open(&schema) {
        schema = json!({ "type": "object" });
    } else {
        swagger::strip_unsupported(&mut schema);
        describe_common(&mut schema, like, false);
    }
    mark(&mut schema, row, definition);
    schema
}

/// Tells by which fields the objects of a schema, or of a list's, can be selected.
pub(super) fn mark_selectable(schema: &mut Value, row: &Resource, definition: &Value) {
    let Some(version) = version(row, definition) else { return };
    let fields = SelectableFields::of_version(version);
    let fields: Vec<Value> = fields.names().map(|name| json!({ "fieldPath": name })).collect();
    if !fields.is_empty() {
        schema["x-kubernetes-selectable-fields"] = fields.into();
    }
}

fn mark(schema: &mut Value, row: &Resource, definition: &Value) {
    schema["x-kubernetes-group-version-kind"] = json!([gvk(&row.group, &row.version, &row.kind)]);
    mark_selectable(schema, row, definition);
}

fn version<'a>(row: &Resource, definition: &'a Value) -> Option<&'a Value> {
    definition["spec"]["versions"].as_array()?.iter().find(|version| version["name"] == *row.version)
}

fn written(row: &Resource, definition: &Value) -> Value {
    let schema = version(row, definition).and_then(|version| version.pointer("/schema/openAPIV3Schema"));
    schema.filter(|schema| schema.is_object()).cloned().unwrap_or_else(|| json!({ "type": "object" }))
}

fn describe_common(schema: &mut Value, like: &Value, names_open: bool) {
    let common = COMMON.map(|name| (name, like["properties"][name].clone()));
    embed(schema, &common, names_open);
    for (name, described) in common {
        schema["properties"][name] = described;
    }
}

/// Describes the `common` fields of whole objects within a custom resource; of those that may have any member only
/// if `names_open`.
fn embed(schema: &mut Value, common: &[(&str, Value)], names_open: bool) {
    let Some(keywords) = schema.as_object_mut() else { return };
    for (name, value) in keywords.iter_mut() {
        match (name.as_str(), value) {
            ("properties", Value::Object(properties)) => {
                properties.values_mut().for_each(|property| embed(property, common, names_open));
            }
            ("items" | "additionalProperties", inner) => embed(inner, common, names_open),
            _ => {}
        }
    }
    let is_object = schema.get("x-kubernetes-embedded-resource") == Some(&Value::Bool(true));
    if !is_object || (!names_open && swagger::is_open(schema)) {
        return;
    }
    for (name, described) in common {
        schema["properties"][*name] = described.clone();
    }
    let mut required = schema["required"].as_array().cloned().unwrap_or_default();
    for name in ["kind", "apiVersion"] {
        if !required.iter().any(|known| known == name) {
            required.push(name.into());
        }
    }
    schema["required"] = Value::Array(required);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What both versions of OpenAPI say of a kind with a schema.
    fn described(schema: &Value) -> [Value; 2] {
        let mut row = coracle_api::resource::find("apps", "v1", "deployments").unwrap().clone();
        row.group = "gold.test".into();
        let version = json!({"name": "v1", "schema": {"openAPIV3Schema": schema},
            "selectableFields": [{"jsonPath": ".spec.colour"}]});
        let definition = json!({"spec": {"versions": [{"name": "v0"}, version]}});
        let like = json!({"properties": {"apiVersion": {}, "kind": {}, "metadata": {}}});
        [v2(&row, &definition, &like), v3(&row, &definition, &like)]
    }

    #[test]
    fn where_any_member_is_right_version_two_names_none() {
        let spec =
            json!({"type": "object", "description": "d", "properties": {"colour": {"type": "string"}}});
        let [old, new] =
            described(&json!({"type": "object", "description": "d", "properties": {"spec": spec},
            "x-kubernetes-preserve-unknown-fields": true}));
        let marks = json!({"type": "object", "x-kubernetes-selectable-fields": [{"fieldPath": "spec.colour"}],
            "x-kubernetes-group-version-kind": [{"group": "gold.test", "version": "v1", "kind": "Deployment"}]});
        assert_eq!(old, marks);
        assert_eq!((&new["properties"]["spec"], &new["properties"]["kind"]), (&spec, &json!({})));
        assert_eq!(new["x-kubernetes-selectable-fields"], marks["x-kubernetes-selectable-fields"]);
    }

    #[test]
    fn members_within_may_be_open_or_whole_objects() {
        let open = json!({"type": "object", "description": "d", "properties": {"colour": {"type": "string"}},
            "x-kubernetes-preserve-unknown-fields": true, "x-kubernetes-embedded-resource": true});
        let whole = json!({"type": "object", "x-kubernetes-embedded-resource": true});
        let [old, new] = described(&json!({"type": "object", "properties": {"open": open, "whole": whole}}));
        let common = ["apiVersion", "kind", "metadata"];
        let names = |schema: &Value| -> Vec<String> {
            schema["properties"].as_object().into_iter().flatten().map(|(name, _)| name.clone()).collect()
        };
        assert_eq!(names(&old), ["apiVersion", "kind", "metadata", "open", "whole"]);
        assert_eq!(
            old["properties"]["open"],
            json!({"description": "d", "x-kubernetes-preserve-unknown-fields": true,
                "x-kubernetes-embedded-resource": true})
        );
        assert_eq!(names(&old["properties"]["whole"]), common);
        assert_eq!(names(&new["properties"]["open"]), ["apiVersion", "colour", "kind", "metadata"]);
        assert_eq!(names(&new["properties"]["whole"]), common);
    }
}
