//! RuntimeClass: a pod that names a class gets its overhead and its scheduling constraints,
//! and may not disagree with them.

use coracle_api::meta::text;
use coracle_api::status::Status;
use futures::future::BoxFuture;
use serde_json::{Map, Value, json};

use crate::admission::{Attributes, Handles, Operation, Plugin, get_or_insert, items};

/// A conflict between a pod and its RuntimeClass.
#[derive(Debug, thiserror::Error)]
enum ClassError {
    #[error("pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead")]
    Overhead,
    #[error(
        "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {of_class}; pod.spec.nodeSelector[{key}] = {of_pod}"
    )]
    NodeSelector { key: String, of_class: String, of_pod: String },
}

/// The plugin.
pub(super) struct RuntimeClass;

impl Plugin for RuntimeClass {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        attributes.is(Operation::Create, "", "pods")
    }

    fn admit<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        object: &'a mut Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let Some(spec) = object.get_mut("spec").filter(|spec| spec.is_object()) else { return Ok(()) };
            let class = class_of(attributes, spec, handles).await?;
            apply(spec, &class).map_err(|error| attributes.forbidden(error))
        })
    }

    fn validate<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        object: &'a Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let Some(spec) = object.get("spec").filter(|spec| spec.get("overhead").is_some_and(is_non_empty))
            else {
                return Ok(());
            };
            if overhead(&class_of(attributes, spec, handles).await?).is_some() {
                return Ok(());
            }
            Err(attributes.forbidden(
                "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead",
            ))
        })
    }
}

/// The class that a pod's spec names; `Null` when it names none.
async fn class_of(attributes: &Attributes<'_>, spec: &Value, handles: &Handles) -> Result<Value, Status> {
    let desired = text(spec, "runtimeClassName");
    if desired.is_empty() {
        return Ok(Value::Null);
    }
    let problems = coracle_api::names::path_segment(desired);
    if !problems.is_empty() {
        // kube-apiserver's client refuses to look up such a name.
        return Err(Status::failure(
            500,
            "",
            format!("invalid resource name {desired:?}: [{}]", problems.join(" ")),
        ));
    }
    let found = handles.lister.get_cached_or_latest("node.k8s.io", "runtimeclasses", "", desired).await?;
    found
        .and_then(|class| class.value())
        .ok_or_else(|| attributes.forbidden(format!("pod rejected: RuntimeClass {desired:?} not found")))
}

/// The class's `overhead.podFixed`.
fn overhead(class: &Value) -> Option<&Value> {
    class.pointer("/overhead/podFixed").filter(|fixed| fixed.is_object())
}

/// Merges a class's overhead and scheduling constraints into a pod spec. `Null` means no class.
fn apply(spec: &mut Value, class: &Value) -> Result<(), ClassError> {
    if class.is_null() {
        return Ok(());
    }
    match (spec.get("overhead").filter(|given| is_non_empty(given)), overhead(class)) {
        (Some(given), Some(fixed)) if given != fixed => return Err(ClassError::Overhead),
        (None, Some(fixed)) => spec["overhead"] = fixed.clone(),
        _ => {}
    }
    let Some(scheduling) = class.get("scheduling") else { return Ok(()) };
    if let Some(desired) =
        scheduling.get("nodeSelector").and_then(Value::as_object).filter(|all| !all.is_empty())
    {
        merge_selector(spec, desired)?;
    }
    let new: Vec<Value> = items(scheduling, "tolerations")
        .iter()
        .filter(|toleration| !items(spec, "tolerations").contains(toleration))
        .cloned()
        .collect();
    if !new.is_empty()
        && let Some(list) = get_or_insert(spec, "tolerations", json!([])).and_then(Value::as_array_mut)
    {
        list.extend(new);
    }
    Ok(())
}

fn is_non_empty(value: &Value) -> bool {
    value.as_object().is_some_and(|map| !map.is_empty())
}

fn merge_selector(spec: &mut Value, desired: &Map<String, Value>) -> Result<(), ClassError> {
    let Some(selector) = get_or_insert(spec, "nodeSelector", json!({})).and_then(Value::as_object_mut) else {
        return Ok(());
    };
    for (key, value) in desired {
        match selector.get(key) {
            Some(given) if given != value => {
                let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
                let of_class = text(value);
                let of_pod = text(given);
                return Err(ClassError::NodeSelector { key: key.clone(), of_class, of_pod });
            }
            _ => {
                selector.insert(key.clone(), value.clone());
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merges_runtime_class_and_rejects_conflicts() {
        let class = json!({"overhead": {"podFixed": {"cpu": "250m"}},
            "scheduling": {"nodeSelector": {"wood": "oak"}, "tolerations": [{"key": "salt"}]}});
        let mut spec =
            json!({"nodeSelector": {"deck": "two"}, "tolerations": [{"key": "rust"}, {"key": "salt"}]});
        apply(&mut spec, &class).unwrap();
        assert_eq!(spec["overhead"], json!({"cpu": "250m"}));
        assert_eq!(spec["nodeSelector"], json!({"deck": "two", "wood": "oak"}));
        assert_eq!(items(&spec, "tolerations").len(), 2);
        for rejected in [json!({"nodeSelector": {"wood": "pine"}}), json!({"overhead": {"cpu": "1"}})] {
            assert!(apply(&mut rejected.clone(), &class).is_err(), "{rejected}");
        }
        assert!(apply(&mut json!({}), &Value::Null).is_ok());
    }
}
