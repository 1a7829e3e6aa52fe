//! The definitions from which the API server serves Apps and Releases. The schemas are derived from the types.

use k8s_openapi::Resource;
use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

use crate::{App, GROUP, Release, VERSION};

/// A column of `kubectl get`: its name, type, JSONPath and priority.
type Column = (&'static str, &'static str, &'static str, u8);

const APP_COLUMNS: &[Column] = &[
    ("Type", "string", ".status.type", 0),
    ("Ready", "string", ".status.conditions[?(@.type==\"Ready\")].status", 0),
    ("Reason", "string", ".status.conditions[?(@.type==\"Ready\")].reason", 0),
    ("Release", "integer", ".status.servingRelease", 0),
    ("Pods", "integer", ".status.readyReplicas", 0),
    ("Restarts", "integer", ".status.restarts", 0),
    ("URL", "string", ".status.url", 0),
    ("Age", "date", ".metadata.creationTimestamp", 0),
    ("Image", "string", ".spec.image", 1),
    ("Message", "string", ".status.conditions[?(@.type==\"Ready\")].message", 1),
];
const RELEASE_COLUMNS: &[Column] = &[
    ("App", "string", ".spec.app", 0),
    ("Number", "integer", ".spec.number", 0),
    ("Phase", "string", ".status.phase", 0),
    ("Reason", "string", ".status.reason", 0),
    ("Description", "string", ".spec.description", 0),
    ("Age", "date", ".metadata.creationTimestamp", 0),
    ("Author", "string", ".spec.author", 1),
    ("Image", "string", ".spec.image", 1),
];

/// The definitions of App and Release, in the form of CustomResourceDefinitions without metadata.
#[must_use]
pub fn definitions() -> [Value; 2] {
    let scale = json!({
        "specReplicasPath": ".spec.replicas",
        "statusReplicasPath": ".status.replicas",
        "labelSelectorPath": ".status.selector",
    });
    [
        definition::<App>(APP_COLUMNS, json!({"status": {}, "scale": scale})),
        definition::<Release>(RELEASE_COLUMNS, json!({"status": {}})),
    ]
}

fn definition<K: Resource + JsonSchema>(columns: &[Column], subresources: Value) -> Value {
    let generator =
        SchemaSettings::draft07().with(|settings| settings.inline_subschemas = true).into_generator();
    let mut schema = generator.into_root_schema_for::<K>().to_value();
    make_structural(&mut schema);

    let columns: Vec<Value> = columns
        .iter()
        .map(|(name, type_, path, priority)| {
            json!({"name": name, "type": type_, "jsonPath": path, "priority": priority})
        })
        .collect();
    json!({
        "spec": {
            "group": GROUP,
            "scope": "Namespaced",
            "names": {
                "plural": K::URL_PATH_SEGMENT,
                "singular": K::KIND.to_lowercase(),
                "kind": K::KIND,
                "listKind": format!("{}List", K::KIND),
            },
            "versions": [{
                "name": VERSION,
                "served": true,
                "storage": true,
                "schema": {"openAPIV3Schema": schema},
                "subresources": subresources,
                "additionalPrinterColumns": columns,
            }],
        },
    })
}

/// Rewrites a JSON Schema as a structural schema, in which each field has one type and optional fields are omitted.
fn make_structural(schema: &mut Value) {
    let Some(node) = schema.as_object_mut() else { return };
    // The controller applies defaults, so that server-side apply can remove a field again.
    for keyword in ["$schema", "title", "default"] {
        node.remove(keyword);
    }
    remove_null(node);
    merge_variants(node);
    if node.get("type").is_some_and(|type_| type_ == "integer") {
        let is_small = node.get("format").is_some_and(|format| format == "int32" || format == "uint16");
        node.insert("format".to_owned(), if is_small { "int32" } else { "int64" }.into());
    }
    if let Some(Value::String(description)) = node.get_mut("description") {
        *description = description.replace('\n', " ");
    }

    if let Some(Value::Object(properties)) = node.get_mut("properties") {
        properties.values_mut().for_each(make_structural);
    }
    for keyword in ["items", "additionalProperties"] {
        node.get_mut(keyword).into_iter().for_each(make_structural);
    }
}

/// Replaces the schema of an `Option<T>` with that of `T`. The field's description takes precedence.
fn remove_null(node: &mut Map<String, Value>) {
    if let Some(Value::Array(alternatives)) = node.remove("anyOf")
        && let Some(Value::Object(inner)) = alternatives.into_iter().next()
    {
        for (keyword, value) in inner {
            node.entry(keyword).or_insert(value);
        }
    }
    if let Some(first) = node.get("type").and_then(|types| types.get(0)).cloned() {
        node.insert("type".to_owned(), first);
    }
}

/// Replaces the alternatives that describe the variants of an enum with a list of their values.
fn merge_variants(node: &mut Map<String, Value>) {
    if let Some(Value::Array(variants)) = node.remove("oneOf") {
        node.insert("type".to_owned(), "string".into());
        node.insert("enum".to_owned(), variants.iter().map(|variant| variant["const"].clone()).collect());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(path: &str, schema: &Value) {
        assert!(
            schema["type"].is_string() || schema["x-kubernetes-int-or-string"] == true,
            "{path}: {schema}"
        );
        assert!(schema["enum"].as_array().into_iter().flatten().all(Value::is_string), "{path}: {schema}");
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            assert!(field["description"].is_string(), "{path}.{name} has no description");
            check(&format!("{path}.{name}"), field);
        }
        for keyword in ["items", "additionalProperties"] {
            schema.get(keyword).into_iter().for_each(|inner| check(path, inner));
        }
    }

    #[test]
    fn every_field_has_one_type_and_a_description() {
        let schemas =
            definitions().map(|mut one| one["spec"]["versions"][0]["schema"]["openAPIV3Schema"].take());
        schemas.iter().for_each(|schema| check("", schema));
        let spec = &schemas[0]["properties"]["spec"]["properties"];
        assert_eq!(spec["type"]["enum"], json!(["Service", "Worker", "Job"]));
    }

    #[test]
    fn every_setting_is_a_field() {
        let schema = &definitions()[0]["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
        for setting in crate::settings::ALL {
            assert!(
                schema["properties"]["spec"]["properties"][setting.field].is_object(),
                "{}",
                setting.field
            );
        }
    }
}
