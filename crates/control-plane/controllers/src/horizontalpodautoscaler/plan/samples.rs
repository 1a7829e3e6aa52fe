//! Parses the responses of the metrics APIs.

use std::collections::BTreeMap;

use coracle_api::quantity::Quantity;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;
use serde_json::Value;

/// A metric sample of one pod.
pub(super) struct Sample {
    /// Thousandths of the resource's unit.
    pub(super) milli: i64,
    /// The end of the measurement window.
    pub(super) at: Timestamp,
    /// Its length.
    pub(super) window: SignedDuration,
}

fn items(list: &Value) -> &[Value] {
    list.get("items").and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

/// Parses a `PodMetrics` list (metrics.k8s.io) into usage per pod, optionally of one container only.
pub(super) fn resource_samples(
    list: &Value,
    resource: &str,
    container: Option<&str>,
) -> BTreeMap<String, Sample> {
    let sample = |item: &Value| {
        let containers = item.get("containers")?.as_array()?.iter();
        let used = containers
            .filter(|one| container.is_none_or(|name| one.get("name").and_then(Value::as_str) == Some(name)))
            .filter_map(|one| value_milli(one.get("usage")?.get(resource)?));
        let used: Vec<i64> = used.collect();
        let name = item.pointer("/metadata/name")?.as_str()?;
        (!used.is_empty()).then(|| (name.to_owned(), parse_sample(item, used.iter().sum())))
    };
    items(list).iter().filter_map(sample).collect()
}

/// A `MetricValueList` (custom.metrics.k8s.io) about pods.
pub(super) fn pod_samples(list: &Value) -> BTreeMap<String, Sample> {
    let sample = |item: &Value| {
        let name = item.pointer("/describedObject/name")?.as_str()?;
        Some((name.to_owned(), parse_sample(item, value_milli(item.get("value")?)?)))
    };
    items(list).iter().filter_map(sample).collect()
}

fn parse_sample(item: &Value, milli: i64) -> Sample {
    let text = |key: &str| item.get(key).and_then(Value::as_str).unwrap_or_default();
    Sample {
        milli,
        at: text("timestamp").parse().unwrap_or(Timestamp::MAX),
        window: text("window").parse().unwrap_or(SignedDuration::ZERO),
    }
}

/// Sums a metric value list (custom.metrics.k8s.io, external.metrics.k8s.io), in milli-units.
pub(super) fn sum_milli(list: &Value) -> Result<i64, String> {
    let values: Vec<i64> = items(list).iter().filter_map(|item| value_milli(item.get("value")?)).collect();
    if values.is_empty() { Err("no metrics were returned".to_owned()) } else { Ok(values.iter().sum()) }
}

fn value_milli(value: &Value) -> Option<i64> {
    i64::try_from(Quantity::from_value(value).ok()?.milli()).ok()
}

/// Parses a quantity into milli-units.
pub(super) fn milli(quantity: &Text) -> Option<i64> {
    value_milli(&Value::from(quantity.0.as_str()))
}

/// Formats milli-units as a quantity.
pub(super) fn to_quantity(milli: i64) -> Text {
    Text(Quantity::from_milli(milli).to_string())
}
