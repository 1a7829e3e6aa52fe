//! Converts between a workload and its `autoscaling/v1 Scale`.

use coracle_api_semantics::kinds;
use serde_json::{Value, json};

use crate::resources::custom::value_at;
use crate::resources::{ResourceRow, ScalePaths};

/// A custom resource's scale paths; `None` for built-in workloads.
pub(super) fn paths(row: &ResourceRow) -> Option<&ScalePaths> {
    row.custom.as_ref()?.scale.as_ref()
}

/// The Scale of a workload.
pub(super) fn scale_of(row: &ResourceRow, object: &Value) -> Value {
    let mut scale = kinds::scale_of(object);
    let Some(paths) = paths(row) else { return scale };
    let number = |path: &[String]| value_at(object, path).and_then(Value::as_i64).unwrap_or_default();
    let selector = value_at(object, &paths.label_selector).and_then(Value::as_str).unwrap_or_default();
    let desired = number(&paths.spec_replicas);
    scale["spec"] = if desired == 0 { json!({}) } else { json!({"replicas": desired}) };
    scale["status"] = json!({"replicas": number(&paths.status_replicas)});
    if !selector.is_empty() {
        scale["status"]["selector"] = json!(selector);
    }
    scale
}

/// Gives a workload the replicas of a Scale.
pub(super) fn set_scale(row: &ResourceRow, object: &mut Value, scale: &Value) {
    let Some(paths) = paths(row) else { return kinds::set_scale(object, scale) };
    let mut at = object;
    for step in &paths.spec_replicas {
        if !at.is_object() {
            *at = json!({});
        }
        at = &mut at[step.as_str()];
    }
    *at = scale.pointer("/spec/replicas").cloned().unwrap_or_else(|| json!(0));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resources::ResourceIndex;

    #[test]
    fn converts_deployment_replicas_to_and_from_scale() {
        let index = ResourceIndex::builtin();
        let row = index.find("apps", "v1", "deployments").unwrap();
        let mut object = json!({"kind": "Deployment", "metadata": {"name": "d", "resourceVersion": "4"},
            "spec": {"replicas": 0, "selector": {"matchLabels": {"crew": "pump"},
                "matchExpressions": [{"key": "crew", "operator": "Exists"}, {"key": "old", "operator": "DoesNotExist"}]}}});
        let scale = scale_of(row, &object);
        assert_eq!(scale["spec"], json!({}));
        assert_eq!(scale["status"], json!({"replicas": 0, "selector": "crew=pump,crew,!old"}));
        set_scale(row, &mut object, &json!({"spec": {"replicas": 3}}));
        assert_eq!(scale_of(row, &object)["spec"]["replicas"], 3);
    }
}
