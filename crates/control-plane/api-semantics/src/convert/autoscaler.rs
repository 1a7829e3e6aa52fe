//! `autoscaling/v1 HorizontalPodAutoscaler`, which is stored as `autoscaling/v2`.
//!
//! v1 has a single metric, CPU utilization. All other v2 fields are carried in annotations that exist only in
//! v1. Their names and JSON, down to the field order, match kube-apiserver's.

use coracle_api::schema::{self, Schema};
use coracle_api::{Status, meta};
use serde_json::{Map, Value, json};

use super::Conversion;
use crate::decode;
use crate::view::{at, has, int, list, object_mut, text};

mod behavior;
mod metric;

/// `autoscaling/v1`.
pub(super) struct Autoscaler;

const KIND: &str = "HorizontalPodAutoscaler";
const METRICS: &str = "autoscaling.alpha.kubernetes.io/metrics";
const CURRENT: &str = "autoscaling.alpha.kubernetes.io/current-metrics";
const CONDITIONS: &str = "autoscaling.alpha.kubernetes.io/conditions";
const BEHAVIOR: &str = "autoscaling.alpha.kubernetes.io/behavior";
/// The target CPU utilization of an autoscaler without metrics, in percent.
const DEFAULT_CPU_PERCENT: i64 = 80;
/// The schema definitions that values read from annotations must match.
const METRIC_SPEC: &str = "io.k8s.api.autoscaling.v2.MetricSpec";
const METRIC_STATUS: &str = "io.k8s.api.autoscaling.v2.MetricStatus";
const CONDITION: &str = "io.k8s.api.autoscaling.v2.HorizontalPodAutoscalerCondition";
const SCALING: &str = "io.k8s.api.autoscaling.v2.HorizontalPodAutoscalerBehavior";

impl Conversion for Autoscaler {
    fn to_served(&self, mut stored: Value) -> Result<Value, Status> {
        let spec = take(&mut stored, "spec");
        let status = take(&mut stored, "status");
        let mut entries: Vec<(&str, String)> = Vec::new();
        let (cpu_target, others) = split_cpu_target(list(&spec, "metrics"));
        if !others.is_empty() {
            entries.push((METRICS, array(others.into_iter().map(metric::spec_to_v1))));
        }
        if has(&spec, "behavior") {
            entries.push((BEHAVIOR, behavior::to_annotation(at(&spec, "behavior"))));
        }
        let current = list(&status, "currentMetrics");
        if !current.is_empty() {
            entries.push((CURRENT, array(current.iter().map(metric::status_to_v1))));
        }
        let conditions = list(&status, "conditions");
        if !conditions.is_empty() {
            entries.push((CONDITIONS, array(conditions.iter().map(condition_text))));
        }
        annotate(&mut stored, entries);
        put(&mut stored, "spec", v1_spec(&spec, cpu_target));
        put(&mut stored, "status", v1_status(&status));
        meta::set_type(&mut stored, "autoscaling/v1", KIND);
        Ok(stored)
    }

    fn to_stored(&self, mut served: Value) -> Result<Value, Status> {
        let spec = take(&mut served, "spec");
        let status = take(&mut served, "status");
        let annotation =
            |name: &str| -> Option<Value> { serde_json::from_str(meta::annotation(&served, name)?).ok() };
        let read = |name: &str, convert: fn(&Value) -> Value, definition: &str| -> Vec<Value> {
            let schema = schema::builtin(definition);
            annotation(name).and_then(|found| convert_list(&found, convert, schema)).unwrap_or_default()
        };
        let mut metrics = read(METRICS, metric::spec_from_v1, METRIC_SPEC);
        metrics.extend(int(&spec, "targetCPUUtilizationPercentage").map(cpu_metric_spec));
        if metrics.is_empty() {
            metrics.push(cpu_metric_spec(DEFAULT_CPU_PERCENT));
        }
        let mut current = read(CURRENT, metric::status_from_v1, METRIC_STATUS);
        // The annotation also has the CPU utilization, in more detail.
        if current.is_empty() {
            current.extend(int(&status, "currentCPUUtilizationPercentage").map(cpu_metric_status));
        }
        let conditions = read(CONDITIONS, Value::clone, CONDITION);
        let scaling = annotation(BEHAVIOR).map(|found| behavior::from_annotation(&found)).filter(|scaling| {
            let schema = schema::builtin(SCALING);
            schema.is_some_and(|schema| decode::matches_schema(&mut scaling.clone(), schema))
                && *scaling != json!({})
        });
        annotate(&mut served, Vec::new());
        put(&mut served, "spec", v2_spec(&spec, metrics, scaling));
        put(&mut served, "status", v2_status(&status, current, conditions));
        meta::set_type(&mut served, "autoscaling/v2", KIND);
        Ok(served)
    }
}

fn take(object: &mut Value, name: &str) -> Value {
    object.as_object_mut().and_then(|fields| fields.remove(name)).unwrap_or_default()
}

fn put(object: &mut Value, name: &str, value: Value) {
    if let Some(fields) = object.as_object_mut() {
        fields.insert(name.to_owned(), value);
    }
}

/// Replaces the conversion annotations with `entries`.
fn annotate(object: &mut Value, entries: Vec<(&str, String)>) {
    let had = object.pointer("/metadata/annotations").is_some_and(Value::is_object);
    if !had && entries.is_empty() {
        return;
    }
    let Some(annotations) = object_mut(object, "metadata.annotations") else { return };
    for name in [METRICS, CURRENT, CONDITIONS, BEHAVIOR] {
        annotations.remove(name);
    }
    annotations.extend(entries.into_iter().map(|(name, text)| (name.to_owned(), Value::String(text))));
    if annotations.is_empty() {
        meta::set(object, "annotations", Value::Null);
    }
}

/// Converts every item of a list; `None` if one does not match the schema.
fn convert_list(found: &Value, convert: fn(&Value) -> Value, schema: Option<&Schema>) -> Option<Vec<Value>> {
    let schema = schema?;
    let fit = |item: &Value| {
        let mut item = convert(item);
        decode::matches_schema(&mut item, schema).then_some(item)
    };
    found.as_array()?.iter().map(fit).collect()
}

/// Splits metrics into the target CPU utilization and all others.
fn split_cpu_target(metrics: &[Value]) -> (Option<i64>, Vec<&Value>) {
    let mut cpu_target = None;
    let mut others = Vec::new();
    for metric in metrics {
        let target = int(metric, "resource.target.averageUtilization")
            .filter(|_| text(metric, "type") == "Resource" && text(metric, "resource.name") == "cpu");
        match target {
            Some(target) if cpu_target.is_none() => cpu_target = Some(target),
            _ => others.push(metric),
        }
    }
    (cpu_target, others)
}

fn cpu_metric_spec(percent: i64) -> Value {
    json!({"type": "Resource", "resource": {"name": "cpu",
        "target": {"type": "Utilization", "averageUtilization": percent}}})
}

fn cpu_metric_status(percent: i64) -> Value {
    json!({"type": "Resource", "resource": {"name": "cpu", "current": {"averageUtilization": percent}}})
}

/// Copies the named fields that are set.
fn copy(from: &Value, names: &[&str]) -> Map<String, Value> {
    let there = |name: &&str| {
        // A `null` time is the zero time.
        let value = from.get(*name).filter(|value| !value.is_null() || *name == "lastScaleTime")?;
        Some(((*name).to_owned(), value.clone()))
    };
    names.iter().filter_map(there).collect()
}

fn v1_spec(spec: &Value, cpu_target: Option<i64>) -> Value {
    let mut out = copy(spec, &["scaleTargetRef", "minReplicas", "maxReplicas"]);
    out.extend(cpu_target.map(|percent| ("targetCPUUtilizationPercentage".to_owned(), percent.into())));
    Value::Object(out)
}

fn v2_spec(spec: &Value, metrics: Vec<Value>, scaling: Option<Value>) -> Value {
    let mut out = copy(spec, &["scaleTargetRef", "minReplicas", "maxReplicas"]);
    out.insert("metrics".to_owned(), Value::Array(metrics));
    out.extend(scaling.map(|scaling| ("behavior".to_owned(), scaling)));
    Value::Object(out)
}

const COUNTS: [&str; 4] = ["observedGeneration", "lastScaleTime", "currentReplicas", "desiredReplicas"];

fn v1_status(status: &Value) -> Value {
    let mut out = copy(status, &COUNTS);
    for name in ["currentReplicas", "desiredReplicas"] {
        out.entry(name).or_insert_with(|| 0.into());
    }
    let cpu_utilization = list(status, "currentMetrics").iter().find_map(|metric| {
        let is_cpu = text(metric, "type") == "Resource" && text(metric, "resource.name") == "cpu";
        int(metric, "resource.current.averageUtilization").filter(|_| is_cpu)
    });
    out.extend(cpu_utilization.map(|used| ("currentCPUUtilizationPercentage".to_owned(), used.into())));
    Value::Object(out)
}

fn v2_status(status: &Value, current: Vec<Value>, conditions: Vec<Value>) -> Value {
    let mut out = copy(status, &COUNTS);
    // v2 omits this field when it is zero.
    if out.get("currentReplicas").and_then(Value::as_i64) == Some(0) {
        out.remove("currentReplicas");
    }
    let metrics = if current.is_empty() { Value::Null } else { Value::Array(current) };
    out.insert("currentMetrics".to_owned(), metrics);
    if !conditions.is_empty() {
        out.insert("conditions".to_owned(), Value::Array(conditions));
    }
    Value::Object(out)
}

fn condition_text(condition: &Value) -> String {
    let time = at(condition, "lastTransitionTime");
    ordered_object(&[
        ("type", json_if_set(at(condition, "type"))),
        ("status", json_if_set(at(condition, "status"))),
        ("lastTransitionTime", Some(time.to_string())),
        ("reason", json_if_set(at(condition, "reason"))),
        ("message", json_if_set(at(condition, "message"))),
    ])
}

/// Serializes a value; `None` for `null`.
fn json_if_set(value: &Value) -> Option<String> {
    (!value.is_null()).then(|| value.to_string())
}

/// Serializes the members that are set as a JSON object, in the given order.
fn ordered_object(members: &[(&str, Option<String>)]) -> String {
    let there = members.iter().filter_map(|(name, json)| Some(format!("{name:?}:{}", json.as_ref()?)));
    format!("{{{}}}", there.collect::<Vec<_>>().join(","))
}

/// A JSON list.
fn array(items: impl Iterator<Item = String>) -> String {
    format!("[{}]", items.collect::<Vec<_>>().join(","))
}

#[cfg(test)]
mod tests;
