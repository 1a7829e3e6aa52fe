//! The definitions from which the API server serves Apps, Releases and Runs. The schemas are derived from the types.

use coracle_json::definitions::{Column, definition};
use serde_json::{Value, json};

use crate::{App, Release, Run};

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
const RUN_COLUMNS: &[Column] = &[
    ("App", "string", ".spec.app", 0),
    ("Kind", "string", ".spec.kind", 0),
    ("State", "string", ".status.state", 0),
    ("Reason", "string", ".status.reason", 0),
    ("Exit Code", "integer", ".status.exitCode", 0),
    ("Age", "date", ".metadata.creationTimestamp", 0),
    ("Pod", "string", ".status.pod", 1),
    ("User", "string", ".spec.user", 1),
];

/// The definitions of App, Release and Run, in the form of CustomResourceDefinitions without metadata.
#[must_use]
pub fn definitions() -> [Value; 3] {
    let scale = json!({
        "specReplicasPath": ".spec.replicas",
        "statusReplicasPath": ".status.replicas",
        "labelSelectorPath": ".status.selector",
    });
    [
        definition::<App>(APP_COLUMNS, json!({"status": {}, "scale": scale})),
        definition::<Release>(RELEASE_COLUMNS, json!({"status": {}})),
        // Without a status subresource, one write stores a run together with its result.
        definition::<Run>(RUN_COLUMNS, json!({})),
    ]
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
