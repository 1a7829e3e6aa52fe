//! Finds the values that an apply would replace whole. Admission policies may not set these, since whatever
//! they omit would be deleted.

use coracle_api::schema::{ListType, MapType, Schema};
use serde_json::Value;

/// Returns the paths of the atomic lists and maps in `applied`.
pub fn atomic_paths(applied: &Value, schema: &Schema) -> Vec<String> {
    let mut found = Vec::new();
    collect(applied, schema, "", &mut found);
    found
}

fn collect(value: &Value, schema: &Schema, path: &str, found: &mut Vec<String>) {
    match value {
        Value::Object(map) => {
            if schema.map_type == MapType::Atomic {
                found.push(path.to_owned());
            }
            for (name, value) in map {
                if let Some(field) = schema.field(name) {
                    collect(value, field.schema(), &format!("{path}.{name}"), found);
                }
            }
        }
        Value::Array(items) => {
            if schema.list_type == ListType::Atomic {
                found.push(path.to_owned());
            }
            let Some(item) = schema.item() else { return };
            for (at, value) in items.iter().enumerate() {
                collect(value, item, &format!("{path}[{at}]"), found);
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
    fn lists_without_keys_are_atomic() {
        let pod = schema::builtin("io.k8s.api.core.v1.Pod").unwrap();
        let rows = [
            (json!({"metadata": {"labels": {"a": "b"}}}), vec![]),
            (json!({"spec": {"containers": [{"name": "c", "env": [{"name": "e", "value": "v"}]}]}}), vec![]),
            (json!({"spec": {"containers": [{"name": "c", "args": []}]}}), vec![".spec.containers[0].args"]),
            (
                json!({"spec": {"nodeSelector": {}, "tolerations": []}}),
                vec![".spec.nodeSelector", ".spec.tolerations"],
            ),
        ];
        for (applied, want) in rows {
            assert_eq!(atomic_paths(&applied, pod), want, "{applied}");
        }
    }
}
