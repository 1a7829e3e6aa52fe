//! Metrics in their `autoscaling/v1` form, which occurs only in annotations.

use coracle_api::quantity::Quantity;
use serde_json::{Map, Value, json};

use super::{copy, json_if_set, ordered_object};
use crate::view::{at, has, list, text};

/// The name of the source field for a metric's type.
fn field(metric: &Value) -> &'static str {
    match text(metric, "type") {
        "Object" => "object",
        "Pods" => "pods",
        "Resource" => "resource",
        "ContainerResource" => "containerResource",
        "External" => "external",
        _ => "",
    }
}

/// Serializes a v2 `MetricSpec` in v1 form.
pub(super) fn spec_to_v1(metric: &Value) -> String {
    let field = field(metric);
    let source = at(metric, field);
    let target = at(source, "target");
    let id = at(source, "metric");
    let body = match field {
        "object" => ordered_object(&[
            ("target", Some(reference_text(at(source, "describedObject")))),
            ("metricName", Some(at(id, "name").to_string())),
            ("targetValue", Some(value_or_zero(target, "value"))),
            ("selector", selector_text(at(id, "selector"))),
            ("averageValue", json_if_set(at(target, "averageValue"))),
        ]),
        "pods" => ordered_object(&[
            ("metricName", Some(at(id, "name").to_string())),
            ("targetAverageValue", Some(value_or_zero(target, "averageValue"))),
            ("selector", selector_text(at(id, "selector"))),
        ]),
        "resource" | "containerResource" => ordered_object(&[
            ("name", Some(at(source, "name").to_string())),
            ("targetAverageUtilization", json_if_set(at(target, "averageUtilization"))),
            ("targetAverageValue", json_if_set(at(target, "averageValue"))),
            ("container", json_if_set(at(source, "container"))),
        ]),
        "external" => ordered_object(&[
            ("metricName", Some(at(id, "name").to_string())),
            ("metricSelector", selector_text(at(id, "selector"))),
            ("targetValue", json_if_set(at(target, "value"))),
            ("targetAverageValue", json_if_set(at(target, "averageValue"))),
        ]),
        _ => return ordered_object(&[("type", json_if_set(at(metric, "type")))]),
    };
    ordered_object(&[("type", json_if_set(at(metric, "type"))), (field, Some(body))])
}

/// Serializes a v2 `MetricStatus` in v1 form.
pub(super) fn status_to_v1(metric: &Value) -> String {
    let field = field(metric);
    let source = at(metric, field);
    let current = at(source, "current");
    let id = at(source, "metric");
    let body = match field {
        "object" => ordered_object(&[
            ("target", Some(reference_text(at(source, "describedObject")))),
            ("metricName", Some(at(id, "name").to_string())),
            ("currentValue", Some(value_or_zero(current, "value"))),
            ("selector", selector_text(at(id, "selector"))),
            ("averageValue", json_if_set(at(current, "averageValue"))),
        ]),
        "pods" => ordered_object(&[
            ("metricName", Some(at(id, "name").to_string())),
            ("currentAverageValue", Some(value_or_zero(current, "averageValue"))),
            ("selector", selector_text(at(id, "selector"))),
        ]),
        "resource" | "containerResource" => ordered_object(&[
            ("name", Some(at(source, "name").to_string())),
            ("currentAverageUtilization", json_if_set(at(current, "averageUtilization"))),
            ("currentAverageValue", Some(value_or_zero(current, "averageValue"))),
            ("container", json_if_set(at(source, "container"))),
        ]),
        "external" => ordered_object(&[
            ("metricName", Some(at(id, "name").to_string())),
            ("metricSelector", selector_text(at(id, "selector"))),
            ("currentValue", Some(value_or_zero(current, "value"))),
            ("currentAverageValue", json_if_set(at(current, "averageValue"))),
        ]),
        _ => return ordered_object(&[("type", json_if_set(at(metric, "type")))]),
    };
    ordered_object(&[("type", json_if_set(at(metric, "type"))), (field, Some(body))])
}

/// Converts a v1 `MetricSpec` to v2.
pub(super) fn spec_from_v1(old: &Value) -> Value {
    let field = field(old);
    let source = at(old, field);
    let (target, metric) = match field {
        "object" => {
            let value = quantity_if_set(source, "targetValue", has(source, "averageValue"));
            (
                target(value, quantity_if_set(source, "averageValue", false), None),
                identifier(source, "selector"),
            )
        }
        "pods" => (
            target(None, quantity_if_set(source, "targetAverageValue", false), None),
            identifier(source, "selector"),
        ),
        "resource" | "containerResource" => {
            let utilization =
                source.get("targetAverageUtilization").filter(|utilization| !utilization.is_null());
            (target(None, quantity_if_set(source, "targetAverageValue", false), utilization), None)
        }
        "external" => {
            let average = quantity_if_set(source, "targetAverageValue", false);
            (
                target(quantity_if_set(source, "targetValue", false), average, None),
                identifier(source, "metricSelector"),
            )
        }
        _ => return json!({"type": at(old, "type")}),
    };
    v2_metric(old, field, source, "target", target, metric)
}

/// Converts a v1 `MetricStatus` to v2.
pub(super) fn status_from_v1(old: &Value) -> Value {
    let field = field(old);
    let source = at(old, field);
    let names: [&str; 3] = match field {
        "object" => ["currentValue", "averageValue", ""],
        "pods" => ["", "currentAverageValue", ""],
        "resource" | "containerResource" => ["", "currentAverageValue", "currentAverageUtilization"],
        "external" => ["currentValue", "currentAverageValue", ""],
        _ => return json!({"type": at(old, "type")}),
    };
    let mut current = Map::new();
    for (name, old_name) in ["value", "averageValue", "averageUtilization"].into_iter().zip(names) {
        if let Some(value) = source.get(old_name).filter(|value| !value.is_null()) {
            current.insert(name.to_owned(), value.clone());
        }
    }
    let metric = match field {
        "object" | "pods" => identifier(source, "selector"),
        "external" => identifier(source, "metricSelector"),
        _ => None,
    };
    v2_metric(old, field, source, "current", Value::Object(current), metric)
}

/// Builds a v2 metric from the v1 `source`, its target or current value, and its identifier.
fn v2_metric(
    old: &Value,
    field: &str,
    source: &Value,
    numbers: &str,
    value: Value,
    metric: Option<Value>,
) -> Value {
    let mut out = copy(source, &["name", "container"]);
    if field == "object" {
        out.insert("describedObject".to_owned(), at(source, "target").clone());
    }
    out.extend(metric.map(|metric| ("metric".to_owned(), metric)));
    out.insert(numbers.to_owned(), value);
    let mut whole = Map::new();
    whole.insert("type".to_owned(), at(old, "type").clone());
    whole.insert(field.to_owned(), Value::Object(out));
    Value::Object(whole)
}

/// Builds a `MetricTarget`; its type follows from which value is set.
fn target(value: Option<&Value>, average: Option<&Value>, utilization: Option<&Value>) -> Value {
    let kind = match (value, average, utilization) {
        (_, _, Some(_)) => "Utilization",
        (Some(_), None, None) => "Value",
        _ => "AverageValue",
    };
    let mut out = Map::new();
    out.insert("type".to_owned(), kind.into());
    for (name, number) in [("value", value), ("averageValue", average), ("averageUtilization", utilization)] {
        out.extend(number.map(|number| (name.to_owned(), number.clone())));
    }
    Value::Object(out)
}

/// Returns a quantity if it is set. v1 writes zero for an unset one, so next to another value
/// (`zero_is_unset`) a zero is ignored.
fn quantity_if_set<'a>(source: &'a Value, name: &str, zero_is_unset: bool) -> Option<&'a Value> {
    let is_zero = |value: &Value| Quantity::from_value(value).is_ok_and(|q| q.is_zero());
    source.get(name).filter(|value| !(value.is_null() || zero_is_unset && is_zero(value)))
}

fn identifier(source: &Value, selector: &str) -> Option<Value> {
    let mut out = json!({"name": at(source, "metricName")});
    if has(source, selector) {
        out["selector"] = at(source, selector).clone();
    }
    Some(out)
}

fn value_or_zero(numbers: &Value, name: &str) -> String {
    json_if_set(at(numbers, name)).unwrap_or_else(|| "\"0\"".to_owned())
}

fn reference_text(reference: &Value) -> String {
    ordered_object(&[
        ("kind", Some(Value::from(text(reference, "kind")).to_string())),
        ("name", Some(Value::from(text(reference, "name")).to_string())),
        ("apiVersion", json_if_set(at(reference, "apiVersion"))),
    ])
}

fn selector_text(selector: &Value) -> Option<String> {
    if selector.is_null() {
        return None;
    }
    let expressions = list(selector, "matchExpressions");
    let expressions = (!expressions.is_empty()).then(|| at(selector, "matchExpressions").to_string());
    Some(ordered_object(&[
        ("matchLabels", json_if_set(at(selector, "matchLabels"))),
        ("matchExpressions", expressions),
    ]))
}
