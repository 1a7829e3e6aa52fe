//! `autoscaling HorizontalPodAutoscaler`, validated as `autoscaling/v2`; v1 is converted.

use coracle_api::resource::split_api_version;
use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::{Value, json};

use super::{Kind, counts, naming};
use crate::view::{at, int, list, object_mut, set_default, text};

mod behavior;
mod metric;

/// The lowest allowed `minReplicas`.
const REPLICAS_MIN: i64 = 1;
/// The target CPU utilization of an autoscaler without metrics, in percent.
const DEFAULT_CPU_PERCENT: i64 = 80;

/// `autoscaling HorizontalPodAutoscaler`.
pub(super) struct HorizontalPodAutoscaler;

impl Kind for HorizontalPodAutoscaler {
    fn default(&self, object: &mut Value) {
        let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { return };
        set_default(spec, "minReplicas", || 1.into());
        if spec.get("metrics").and_then(Value::as_array).is_none_or(Vec::is_empty) {
            let cpu = json!([{"type": "Resource", "resource": {"name": "cpu",
                "target": {"type": "Utilization", "averageUtilization": DEFAULT_CPU_PERCENT}}}]);
            spec.insert("metrics".to_owned(), cpu);
        }
        let Some(behavior) = spec.get_mut("behavior").filter(|b| b.is_object()) else { return };
        let up = [
            json!({"type": "Pods", "value": 4, "periodSeconds": 15}),
            json!({"type": "Percent", "value": 100, "periodSeconds": 15}),
        ];
        let down = [json!({"type": "Percent", "value": 100, "periodSeconds": 15})];
        if let Some(rules) = object_mut(behavior, "scaleUp") {
            set_default(rules, "stabilizationWindowSeconds", || 0.into());
            set_default(rules, "selectPolicy", || "Max".into());
            set_default(rules, "policies", || json!(up));
        }
        if let Some(rules) = object_mut(behavior, "scaleDown") {
            set_default(rules, "selectPolicy", || "Max".into());
            set_default(rules, "policies", || json!(down));
        }
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        // The only scalable kind in the core group.
        let is_core = text(object, "spec.scaleTargetRef.kind") == "ReplicationController";
        self::spec(
            at(object, "spec"),
            if is_core { ApiVersionRule::Any } else { ApiVersionRule::Grouped },
            errors,
        );
    }

    fn validate_changed(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        let target =
            |object| ["apiVersion", "kind"].map(|name| text(at(object, "spec.scaleTargetRef"), name));
        if target(new) == target(old) {
            self::spec(at(new, "spec"), ApiVersionRule::Unchanged, errors);
        } else {
            self.validate(new, errors);
        }
    }

    fn validate_status(&self, new: &Value, _old: &Value, errors: &mut FieldErrors) {
        let path = FieldPath::new("status");
        counts::not_negative(at(new, "status"), &["currentReplicas", "desiredReplicas"], &path, errors);
    }

    fn has_status(&self) -> bool {
        true
    }
}

fn spec(spec: &Value, target: ApiVersionRule, errors: &mut FieldErrors) {
    let path = FieldPath::new("spec");
    let min = int(spec, "minReplicas");
    replica_bounds(min, int(spec, "maxReplicas").unwrap_or_default(), &path, errors);
    reference(at(spec, "scaleTargetRef"), target, &path.child("scaleTargetRef"), errors);
    let at_metrics = path.child("metrics");
    let metrics = list(spec, "metrics");
    for (i, metric) in metrics.iter().enumerate() {
        metric::validate(metric, &at_metrics.index(i), errors);
    }
    let from_outside = |metric: &Value| matches!(text(metric, "type"), "Object" | "External");
    if min == Some(0) && !metrics.iter().any(from_outside) {
        let detail =
            "must specify at least one Object or External metric to support scaling to zero replicas";
        errors.push(FieldError::forbidden(at_metrics, detail));
    }
    behavior::validate(at(spec, "behavior"), &path.child("behavior"), errors);
}

fn replica_bounds(min: Option<i64>, max: i64, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if let Some(min) = min.filter(|min| *min < REPLICAS_MIN) {
        let detail = format!("must be greater than or equal to {REPLICAS_MIN}");
        errors.push(FieldError::invalid(path.child("minReplicas"), min, detail));
    }
    let at_max = path.child("maxReplicas");
    if max < 1 {
        errors.push(FieldError::required(at_max, "must be set and greater than 0"));
    }
    if min.is_some_and(|min| max < min) {
        let detail = "must be greater than or equal to `minReplicas`";
        errors.push(FieldError::invalid(at_max, max, detail));
    }
}

/// What is required of a reference's `apiVersion`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ApiVersionRule {
    /// It must name a group.
    Grouped,
    /// It may be of the core group, which has no name.
    Any,
    /// It is unchanged, and not validated.
    Unchanged,
}

/// Validates a `CrossVersionObjectReference`.
fn reference(reference: &Value, expected: ApiVersionRule, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    naming::validate_path_segment(text(reference, "kind"), "", &path.child("kind"), errors);
    naming::validate_path_segment(text(reference, "name"), "", &path.child("name"), errors);
    let version = text(reference, "apiVersion");
    let at_version = path.child("apiVersion");
    match split_api_version(version) {
        _ if expected == ApiVersionRule::Unchanged => {}
        None => {
            let detail = format!("unexpected GroupVersion string: {version}");
            errors.push(FieldError::invalid(at_version, version, detail));
        }
        Some(("", _)) if expected == ApiVersionRule::Grouped => {
            errors.push(FieldError::invalid(at_version, version, "apiVersion must specify API group"));
        }
        Some(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths(spec: Value) -> Vec<String> {
        let mut object = json!({ "spec": spec });
        HorizontalPodAutoscaler.default(&mut object);
        let mut errors = FieldErrors::new();
        HorizontalPodAutoscaler.validate(&object, &mut errors);
        errors.into_iter().map(|error| error.path.replace("spec.", "")).collect()
    }

    fn with(name: &str, value: Value) -> Value {
        let mut spec = json!({"maxReplicas": 4,
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}});
        spec[name] = value;
        spec
    }

    fn metric(kind: &str, field: &str, source: Value) -> Value {
        let mut metric = json!({ "type": kind });
        metric[field] = source;
        with("metrics", json!([metric]))
    }

    #[test]
    fn bounds_and_references_are_checked() {
        let rows: [(Value, &[&str]); 9] = [
            (with("minReplicas", json!(2)), &[]),
            (with("minReplicas", json!(5)), &["maxReplicas"]),
            (with("minReplicas", json!(0)), &["minReplicas", "metrics"]),
            (with("maxReplicas", json!(0)), &["maxReplicas", "maxReplicas"]),
            (
                with("scaleTargetRef", json!({"kind": "A", "name": "n", "apiVersion": "x/y/z"})),
                &["scaleTargetRef.apiVersion"],
            ),
            (
                with(
                    "scaleTargetRef",
                    json!({"kind": "ReplicationController", "name": "n", "apiVersion": "v1"}),
                ),
                &[],
            ),
            (with("scaleTargetRef", json!({"kind": "ReplicationController", "name": "n"})), &[]),
            (
                json!({"maxReplicas": 1}),
                &["scaleTargetRef.kind", "scaleTargetRef.name", "scaleTargetRef.apiVersion"],
            ),
            (
                with(
                    "behavior",
                    json!({"scaleUp": {"selectPolicy": "Most", "policies": [{"type": "Pods", "value": 0, "periodSeconds": 4000}]}}),
                ),
                &[
                    "behavior.scaleUp.selectPolicy",
                    "behavior.scaleUp.policies[0].value",
                    "behavior.scaleUp.policies[0].periodSeconds",
                ],
            ),
        ];
        for (spec, expected) in rows {
            assert_eq!(paths(spec.clone()), expected, "{spec}");
        }
    }

    #[test]
    fn update_tolerates_existing_target() {
        let of = |replicas: i64, kind: &str| {
            let target = json!({"apiVersion": "v1", "kind": kind, "name": "n"});
            json!({"spec": {"maxReplicas": replicas, "scaleTargetRef": target}})
        };
        for (kind, expected) in [("Old", 0), ("Other", 1)] {
            let mut errors = FieldErrors::new();
            HorizontalPodAutoscaler.validate_changed(&of(2, kind), &of(1, "Old"), &mut errors);
            assert_eq!(errors.len(), expected, "{kind}");
        }
    }

    #[test]
    fn metric_source_must_match_type() {
        let cpu = |target: Value| json!({"name": "cpu", "target": target});
        let rows: [(Value, &[&str]); 8] = [
            (
                metric(
                    "Resource",
                    "pods",
                    json!({"metric": {"name": "m"},
                "target": {"type": "AverageValue", "averageValue": "1"}}),
                ),
                &["metrics[0].resource"],
            ),
            (
                metric(
                    "Resource",
                    "resource",
                    cpu(json!({"type": "Utilization", "averageUtilization": 0, "averageValue": "-1"})),
                ),
                &[
                    "metrics[0].resource.target.averageValue",
                    "metrics[0].resource.target.averageUtilization",
                    "metrics[0].resource.target.averageValue",
                ],
            ),
            (
                metric(
                    "Pods",
                    "pods",
                    json!({"metric": {"name": ""}, "target": {"type": "Value", "value": "3"}}),
                ),
                &["metrics[0].pods.metric.name", "metrics[0].pods.target.averageValue"],
            ),
            (
                metric(
                    "Object",
                    "object",
                    json!({"describedObject": {"apiVersion": "v1", "kind": "Service", "name": "s"},
                "metric": {"name": "m"}, "target": {"type": "Value"}}),
                ),
                &["metrics[0].object.target.averageValue"],
            ),
            (
                metric(
                    "ContainerResource",
                    "containerResource",
                    cpu(json!({"type": "Share", "averageUtilization": 5})),
                ),
                &["metrics[0].containerResource.container", "metrics[0].containerResource.target.type"],
            ),
            (
                metric("Wind", "resource", cpu(json!({"type": "Utilization", "averageUtilization": 0}))),
                &["metrics[0].type", "metrics[0].resource.target.averageUtilization", "metrics[0].type"],
            ),
            (
                metric(
                    "Pods",
                    "pods",
                    json!({"metric": {"name": "m"}, "target": {"type": "AverageValue", "averageValue": "0"}}),
                ),
                &["metrics[0].pods.target.averageValue"],
            ),
            (
                metric(
                    "ContainerResource",
                    "containerResource",
                    json!({"name": "foo", "container": "Bad_C", "target": {"type": "Value", "averageValue": "1"}}),
                ),
                &[
                    "metrics[0].containerResource.name",
                    "metrics[0].containerResource.name",
                    "metrics[0].containerResource.container",
                ],
            ),
        ];
        for (spec, expected) in rows {
            assert_eq!(paths(spec.clone()), expected, "{spec}");
        }
    }
}
