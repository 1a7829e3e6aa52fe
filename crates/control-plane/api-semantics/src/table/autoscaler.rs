//! HorizontalPodAutoscaler cells, with the current and target value of each metric.

use coracle_api::meta;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::age::{UNKNOWN, age};
use crate::view::{at, has, int, list, text};

/// Maximum metrics listed in a cell; the rest are shown as a count.
const SHOWN_MAX: usize = 2;

/// Name, Reference, Targets, MinPods, MaxPods, Replicas, Age.
pub(super) fn cells(object: &Value, now: Timestamp) -> Vec<Value> {
    let reference =
        format!("{}/{}", text(object, "spec.scaleTargetRef.kind"), text(object, "spec.scaleTargetRef.name"));
    let minimum = match int(object, "spec.minReplicas") {
        Some(minimum) => minimum.to_string(),
        None => "<unset>".to_owned(),
    };
    vec![
        json!(meta::name(object)),
        json!(reference),
        json!(targets(object)),
        json!(minimum),
        json!(int(object, "spec.maxReplicas").unwrap_or_default()),
        json!(int(object, "status.currentReplicas").unwrap_or_default()),
        json!(age(object, now)),
    ]
}

/// The current and target value of each metric, as in `cpu: 10%/80%`.
fn targets(object: &Value) -> String {
    let desired = list(object, "spec.metrics");
    let observed = list(object, "status.currentMetrics");
    if desired.is_empty() {
        return "<none>".to_owned();
    }
    let shown: Vec<String> = desired
        .iter()
        .take(SHOWN_MAX)
        .enumerate()
        .map(|(i, metric)| target(metric, observed.get(i).unwrap_or(&Value::Null)))
        .collect();
    let shown = shown.join(", ");
    match desired.len() {
        all if all > SHOWN_MAX => format!("{shown} + {} more...", all - SHOWN_MAX),
        _ => shown,
    }
}

fn target(metric: &Value, observed: &Value) -> String {
    let field = match text(metric, "type") {
        "External" => "external",
        "Object" => "object",
        "Pods" => "pods",
        "Resource" => "resource",
        "ContainerResource" => "containerResource",
        _ => return "<unknown type>".to_owned(),
    };
    let source = at(metric, field);
    let state = at(observed, field);
    let desired = at(source, "target");
    let current = at(state, "current");
    let now = |name| if state.is_null() { UNKNOWN } else { amount(current, name) };
    let per_pod = has(desired, "averageValue");
    match field {
        "external" | "object" if per_pod => {
            let now = if has(current, "averageValue") { amount(current, "averageValue") } else { UNKNOWN };
            format!("{now}/{} (avg)", amount(desired, "averageValue"))
        }
        "external" | "object" => format!("{}/{}", now("value"), amount(desired, "value")),
        "pods" => format!("{}/{}", now("averageValue"), amount(desired, "averageValue")),
        _ if per_pod => {
            format!("{}: {}/{}", text(source, "name"), now("averageValue"), amount(desired, "averageValue"))
        }
        _ => {
            let now = utilization(current, UNKNOWN);
            let desired = utilization(desired, "<auto>");
            format!("{}: {now}/{desired}", text(source, "name"))
        }
    }
}

/// A quantity, or Go's `<nil>` if it is absent.
fn amount<'a>(value: &'a Value, name: &str) -> &'a str {
    if has(value, name) { text(value, name) } else { "<nil>" }
}

/// `averageUtilization` as a percentage, or `missing`.
fn utilization(value: &Value, missing: &str) -> String {
    int(value, "averageUtilization").map_or_else(|| missing.to_owned(), |percent| format!("{percent}%"))
}
