//! `core/v1 Node`.

use std::collections::HashSet;

use coracle_api::{FieldError, FieldErrors, FieldPath, meta, names};
use serde_json::Value;

use super::{Kind, ValidationStep, check, resource};
use crate::decode::{go_json_type, json_document};
use crate::view::{at, entries, flag, has, int, list, object_mut, restore_field, text};

/// The annotation that held taints before there was a field for them.
const TAINTS: &str = "scheduler.alpha.kubernetes.io/taints";
/// The annotation that lists the controllers whose pods should avoid the node.
const PREFER_AVOID_PODS: &str = "scheduler.alpha.kubernetes.io/preferAvoidPods";

/// `core/v1 Node`.
pub(super) struct Node;

impl Kind for Node {
    fn default(&self, object: &mut Value) {
        if let Some(spec) = object.get_mut("spec") {
            sync_pod_cidrs(spec);
        }
        // `allocatable` defaults to `capacity`.
        if has(object, "status.capacity") && !has(object, "status.allocatable") {
            let capacity = at(object, "status.capacity").clone();
            if let Some(status) = object_mut(object, "status") {
                status.insert("allocatable".to_owned(), capacity);
            }
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        drop_dynamic_config(object);
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        restore_field(new, old, "status");
        drop_dynamic_config(new);
    }

    fn prepare_status_update(&self, new: &mut Value, _old: &Value) {
        drop_dynamic_config(new);
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        annotations(object, errors);
        // Taint errors are reported under `metadata`, as in kube-apiserver.
        taints(list(object, "spec.taints"), &FieldPath::new("metadata").child("taints"), errors);
        resources(object, errors);
        if let Some(capacity) = int(object, "status.nodeInfo.swap.capacity").filter(|bytes| *bytes <= 0) {
            let detail = "must be greater than 0";
            errors.push(FieldError::invalid("metadata.nodeSwapStatus.capacity", capacity, detail));
        }
        features(object, errors);
        let spec = FieldPath::new("spec");
        let path = spec.child("podCIDRs");
        let ranges = list(object, "spec.podCIDRs");
        for (i, cidr) in ranges.iter().enumerate() {
            let cidr = cidr.as_str().unwrap_or_default();
            check::cidr(cidr, &HashSet::new(), &path.index(i), errors);
        }
        let ipv6_count = ranges.iter().filter(|cidr| cidr.as_str().is_some_and(|c| c.contains(':'))).count();
        if ranges.len() > 2 || ipv6_count > 1 || ranges.len() - ipv6_count > 1 {
            let detail = "may specify no more than one CIDR for each IP family";
            errors.push(FieldError::invalid(path, at(object, "spec.podCIDRs").clone(), detail));
        }
        for i in check::duplicate_indices(ranges) {
            errors.push(FieldError::duplicate(path.index(i), ranges[i].clone()));
        }
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        annotations(new, errors);
        resources(new, errors);
        features(new, errors);
        addresses(new, errors);
        let after = list(new, "spec.podCIDRs");
        let before = list(old, "spec.podCIDRs");
        let rejected = "node updates may not change podCIDR except from \"\" to valid";
        if !before.is_empty() && before.len() != after.len() {
            errors.push(FieldError::forbidden("spec.podCIDRs", rejected));
        } else if !before.is_empty() {
            for _ in before.iter().zip(after).filter(|(before, after)| before != after) {
                errors.push(FieldError::forbidden("spec.podCIDRs", rejected));
            }
        }
        let provider = text(old, "spec.providerID");
        if !provider.is_empty() && provider != text(new, "spec.providerID") {
            let detail = "node updates may not change providerID except from \"\" to valid";
            errors.push(FieldError::forbidden("spec.providerID", detail));
        }
        taints(list(new, "spec.taints"), &FieldPath::new("metadata").child("taints"), errors);
        if text(new, "spec.externalID") != text(old, "spec.externalID") {
            errors.push(FieldError::forbidden("spec.externalID", "may not be updated"));
        }
    }

    fn validate_status(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        self.validate_update(new, old, errors);
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        ValidationStep::AS_CREATE_THEN_CHANGES
    }

    fn has_status(&self) -> bool {
        // Kubelets register with a status, so it is kept on create. `prepare_update` protects it on update.
        false
    }

    fn field_names(&self) -> &'static [&'static str] {
        &["spec.unschedulable"]
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(&'static str, String)> {
        vec![("spec.unschedulable", flag(object, "spec.unschedulable").to_string())]
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        if text(object, "spec.externalID").is_empty() {
            return Vec::new();
        }
        vec!["spec.externalID: this field is deprecated, and is unused by Kubernetes".to_owned()]
    }
}

/// Drops the fields of the removed dynamic kubelet configuration feature.
fn drop_dynamic_config(object: &mut Value) {
    for (part, name) in [("spec", "configSource"), ("status", "config")] {
        if let Some(part) = object.get_mut(part).and_then(Value::as_object_mut) {
            part.remove(name);
        }
    }
}

/// `status.declaredFeatures` must be a sorted set of feature names.
fn features(object: &Value, errors: &mut FieldErrors) {
    let status = FieldPath::new("status");
    let path = status.child("declaredFeatures");
    let all: Vec<&str> = list(object, "status.declaredFeatures").iter().filter_map(Value::as_str).collect();
    let is_name = |name: &str| {
        name.starts_with(|c: char| c.is_ascii_uppercase())
            && name.split('/').all(|part| !part.is_empty() && part.bytes().all(|b| b.is_ascii_alphanumeric()))
    };
    for (i, name) in all.iter().enumerate() {
        if name.len() > names::SUBDOMAIN_BYTES_MAX || !is_name(name) {
            let detail =
                format!("invalid feature name {name:?}: must be names such as MyFeature/mySubFeature");
            errors.push(FieldError::invalid(path.index(i), *name, detail));
        }
        match all.get(i + 1) {
            Some(next) if next == name => errors.push(FieldError::duplicate(path.index(i + 1), *next)),
            Some(next) if next < name => {
                let detail = "list must be sorted alphabetically";
                errors.push(FieldError::invalid(path.index(i + 1), *next, detail));
            }
            _ => {}
        }
    }
}

/// Validates the legacy scheduler annotations, which hold JSON.
fn annotations(object: &Value, errors: &mut FieldErrors) {
    let metadata = FieldPath::new("metadata");
    let path = metadata.child("annotations");
    match json_annotation(object, TAINTS, "[]v1.Taint") {
        Ok(all) => {
            let all = all.as_array().map(Vec::as_slice).unwrap_or_default();
            taints(all, &path.child(TAINTS), errors);
        }
        Err(detail) => errors.push(FieldError::invalid(path, TAINTS, detail)),
    }
    match json_annotation(object, PREFER_AVOID_PODS, "v1.AvoidPods") {
        Ok(avoided) => {
            let path = path.child(PREFER_AVOID_PODS);
            for (i, entry) in list(&avoided, "preferAvoidPods").iter().enumerate() {
                let item = path.index(i);
                let signature = item.child("PodSignature");
                if !has(entry, "podSignature.podController") {
                    errors.push(FieldError::required(signature, ""));
                } else if !flag(entry, "podSignature.podController.controller") {
                    let at_field = format!("{signature}.PodController.Controller");
                    errors.push(FieldError::invalid(at_field, false, "must point to a controller"));
                }
            }
        }
        Err(detail) => errors.push(FieldError::invalid(path.child("AvoidPods"), PREFER_AVOID_PODS, detail)),
    }
}

/// Parses a JSON annotation, which must be an array or object to match `go_type`; `null` if absent.
fn json_annotation(object: &Value, name: &str, go_type: &str) -> Result<Value, String> {
    let text = meta::annotation(object, name).unwrap_or_default();
    if text.is_empty() {
        return Ok(Value::Null);
    }
    let (parsed, _) = json_document(text.as_bytes()).map_err(|error| error.to_string())?;
    let fits = if go_type.starts_with("[]") { parsed.is_array() } else { parsed.is_object() };
    if fits || parsed.is_null() {
        return Ok(parsed);
    }
    Err(format!("json: cannot unmarshal {} into Go value of type {go_type}", go_json_type(&parsed)))
}

fn taints(all: &[Value], path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let mut seen: HashSet<(&str, &str)> = HashSet::new();
    for (i, taint) in all.iter().enumerate() {
        let item = path.index(i);
        let key = text(taint, "key");
        let effect = text(taint, "effect");
        let value = text(taint, "value");
        check::report_invalid(key, names::qualified_name(key), &item.child("key"), errors);
        let messages = names::label_value(value);
        if !messages.is_empty() {
            errors.push(FieldError::invalid(item.child("value"), value, messages.join(";")));
        }
        check::required_one_of(
            taint,
            "effect",
            &["NoSchedule", "PreferNoSchedule", "NoExecute"],
            &item,
            errors,
        );
        if !seen.insert((key, effect)) {
            let mut error = FieldError::duplicate(item, taint.clone());
            error.detail = "taints must be unique by key and effect pair".to_owned();
            errors.push(error);
        }
    }
}

fn resources(object: &Value, errors: &mut FieldErrors) {
    let status = FieldPath::new("status");
    for kind in ["capacity", "allocatable"] {
        let path = status.child(kind);
        for (name, value) in entries(at(object, "status"), kind) {
            resource::validate_quantity(name, value, &path.child(name), errors);
        }
    }
}

fn addresses(object: &Value, errors: &mut FieldErrors) {
    let status = FieldPath::new("status");
    let path = status.child("addresses");
    let all = list(object, "status.addresses");
    for (i, address) in check::duplicate_indices(all).into_iter().map(|i| (i, &all[i])) {
        errors.push(FieldError::duplicate(path.index(i), address.clone()));
    }
}

/// Keeps `podCIDR` and `podCIDRs` in sync. If they differ, the older `podCIDR` wins.
fn sync_pod_cidrs(spec: &mut Value) {
    let Some(spec) = spec.as_object_mut() else { return };
    let single = spec.get("podCIDR").and_then(Value::as_str).unwrap_or_default().to_owned();
    let first = spec.get("podCIDRs").and_then(|l| l.get(0)).cloned().unwrap_or_default();
    if !single.is_empty() && first != *single {
        spec.insert("podCIDRs".to_owned(), Value::Array(vec![single.into()]));
    } else if single.is_empty() && !first.is_null() {
        spec.insert("podCIDR".to_owned(), first);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn derives_omitted_fields() {
        let mut node = json!({"spec": {"podCIDR": "10.0.0.0/24"}, "status": {"capacity": {"cpu": "4"}}});
        Node.default(&mut node);
        assert_eq!(node["spec"]["podCIDRs"], json!(["10.0.0.0/24"]));
        assert_eq!(node["status"]["allocatable"], json!({"cpu": "4"}));
        let mut node = json!({"spec": {"podCIDR": "10.0.0.0/24", "podCIDRs": ["10.0.1.0/24"]}});
        Node.default(&mut node);
        assert_eq!(node["spec"]["podCIDRs"], json!(["10.0.0.0/24"]));
    }

    #[test]
    fn validates_taints_quantities_and_cidrs() {
        let rows = [
            (json!({"spec": {"taints": [{"key": "a", "effect": "NoSchedule"}]}}), vec![]),
            (
                json!({"spec": {"taints": [{"key": "a b", "effect": "Never"}]}}),
                vec!["metadata.taints[0].key", "metadata.taints[0].effect"],
            ),
            (
                json!({"spec": {"taints": [{"key": "a", "effect": "NoSchedule"}, {"key": "a", "effect": "NoSchedule"}]}}),
                vec!["metadata.taints[1]"],
            ),
            (
                json!({"metadata": {"annotations": { TAINTS: r#"[{"key": "a"}]"#, PREFER_AVOID_PODS: "[]" }}}),
                vec![
                    "metadata.annotations.scheduler.alpha.kubernetes.io/taints[0].effect",
                    "metadata.annotations.AvoidPods",
                ],
            ),
            (
                json!({"metadata": {"annotations": { TAINTS: "{", PREFER_AVOID_PODS: r#"{"preferAvoidPods": [{}]}"# }}}),
                vec![
                    "metadata.annotations",
                    "metadata.annotations.scheduler.alpha.kubernetes.io/preferAvoidPods[0].PodSignature",
                ],
            ),
            (json!({"status": {"capacity": {"pods": "1500m"}}}), vec!["status.capacity.pods"]),
            (json!({"spec": {"podCIDRs": ["10.0.0.0/24", "10.0.1.0/24"]}}), vec!["spec.podCIDRs"]),
            (
                json!({"spec": {"podCIDRs": ["10.0.0.0/24", "10.0.0.0/24"]}}),
                vec!["spec.podCIDRs", "spec.podCIDRs[1]"],
            ),
            (json!({"spec": {"podCIDRs": ["10.0.0.1/24"]}}), vec!["spec.podCIDRs[0]"]),
            (
                json!({"status": {"nodeInfo": {"swap": {"capacity": 0}}}}),
                vec!["metadata.nodeSwapStatus.capacity"],
            ),
            (json!({"status": {"declaredFeatures": ["A", "B/c"]}}), vec![]),
            (
                json!({"status": {"declaredFeatures": ["B", "A", "A", "b"]}}),
                vec![
                    "status.declaredFeatures[1]",
                    "status.declaredFeatures[2]",
                    "status.declaredFeatures[3]",
                ],
            ),
        ];
        for (node, expected) in rows {
            let mut errors = FieldErrors::new();
            Node.validate(&node, &mut errors);
            let paths: Vec<&str> = errors.iter().map(|e| e.path.as_str()).collect();
            assert_eq!(paths, expected, "{node}");
        }
    }

    #[test]
    fn pod_cidrs_and_provider_id_are_immutable_once_set() {
        let old = json!({"spec": {"podCIDRs": ["10.0.0.0/24"], "providerID": "a"}});
        let reported = |new: Value, old: &Value| {
            let mut errors = FieldErrors::new();
            Node.validate_update(&new, old, &mut errors);
            errors.into_iter().map(|e| e.path).collect::<Vec<_>>()
        };
        assert!(reported(old.clone(), &json!({"spec": {}})).is_empty());
        let other = json!({"spec": {"podCIDRs": ["10.0.1.0/24"], "providerID": "b"}});
        assert_eq!(reported(other, &old), ["spec.podCIDRs", "spec.providerID"]);
    }
}
