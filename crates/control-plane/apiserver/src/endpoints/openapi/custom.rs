//! OpenAPI schemas of custom resources: the CRD's schema plus the fields common to all objects.

use coracle_api::resource::Resource;
use serde_json::{Value, json};

use super::document::gvk;
use super::swagger;
use crate::resources::SelectableFields;

/// The fields that every object has.
const COMMON: [&str; 3] = ["apiVersion", "kind", "metadata"];

/// Builds a custom resource's OpenAPI 3.0 schema. The common fields are copied from `template`.
pub(super) fn v3(resource: &Resource, definition: &Value, template: &Value) -> Value {
    let mut schema = crd_schema(resource, definition);
    add_common_fields(&mut schema, template, true);
    add_extensions(&mut schema, resource, definition);
    schema
}

/// Like [`v3`], for Swagger 2.0. Client-side validation rejects unlisted properties once any are listed, so a
/// schema that preserves unknown fields lists none.
pub(super) fn v2(resource: &Resource, definition: &Value, template: &Value) -> Value {
    let mut schema = crd_schema(resource, definition);
    if swagger::preserves_unknown_fields(&schema) {
        schema = json!({ "type": "object" });
    } else {
        swagger::strip_unsupported(&mut schema);
        add_common_fields(&mut schema, template, false);
    }
    add_extensions(&mut schema, resource, definition);
    schema
}

/// Adds `x-kubernetes-selectable-fields` to an object or list schema.
pub(super) fn mark_selectable(schema: &mut Value, resource: &Resource, definition: &Value) {
    let Some(version) = version(resource, definition) else { return };
    let fields = SelectableFields::of_version(version);
    let fields: Vec<Value> = fields.names().map(|name| json!({ "fieldPath": name })).collect();
    if !fields.is_empty() {
        schema["x-kubernetes-selectable-fields"] = fields.into();
    }
}

fn add_extensions(schema: &mut Value, resource: &Resource, definition: &Value) {
    schema["x-kubernetes-group-version-kind"] =
        json!([gvk(&resource.group, &resource.version, &resource.kind)]);
    mark_selectable(schema, resource, definition);
}

fn version<'a>(resource: &Resource, definition: &'a Value) -> Option<&'a Value> {
    definition["spec"]["versions"].as_array()?.iter().find(|version| version["name"] == *resource.version)
}

fn crd_schema(resource: &Resource, definition: &Value) -> Value {
    let schema = version(resource, definition).and_then(|version| version.pointer("/schema/openAPIV3Schema"));
    schema.filter(|schema| schema.is_object()).cloned().unwrap_or_else(|| json!({ "type": "object" }))
}

fn add_common_fields(schema: &mut Value, template: &Value, include_open: bool) {
    let common = COMMON.map(|name| (name, template["properties"][name].clone()));
    add_embedded_fields(schema, &common, include_open);
    for (name, described) in common {
        schema["properties"][name] = described;
    }
}

/// Adds the `common` fields to embedded resources. Those that preserve unknown fields are skipped unless
/// `include_open`.
fn add_embedded_fields(schema: &mut Value, common: &[(&str, Value)], include_open: bool) {
    let Some(keywords) = schema.as_object_mut() else { return };
    for (name, value) in keywords.iter_mut() {
        match (name.as_str(), value) {
            ("properties", Value::Object(properties)) => {
                properties
                    .values_mut()
                    .for_each(|property| add_embedded_fields(property, common, include_open));
            }
            ("items" | "additionalProperties", inner) => add_embedded_fields(inner, common, include_open),
            _ => {}
        }
    }
    let is_object = schema.get("x-kubernetes-embedded-resource") == Some(&Value::Bool(true));
    if !is_object || (!include_open && swagger::preserves_unknown_fields(schema)) {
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

    /// Builds a kind's schema in both OpenAPI versions.
    fn described(schema: &Value) -> [Value; 2] {
        let mut resource = coracle_api::resource::find("apps", "v1", "deployments").unwrap().clone();
        resource.group = "gold.test".into();
        let version = json!({"name": "v1", "schema": {"openAPIV3Schema": schema},
            "selectableFields": [{"jsonPath": ".spec.colour"}]});
        let definition = json!({"spec": {"versions": [{"name": "v0"}, version]}});
        let template = json!({"properties": {"apiVersion": {}, "kind": {}, "metadata": {}}});
        [v2(&resource, &definition, &template), v3(&resource, &definition, &template)]
    }

    #[test]
    fn v2_omits_properties_when_preserving_unknown_fields() {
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
    fn nested_properties_may_be_untyped_or_embedded_resources() {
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
