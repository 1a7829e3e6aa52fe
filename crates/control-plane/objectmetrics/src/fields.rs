//! Reads fields of JSON objects, and records the patterns that several kinds share.

use coracle_api::meta;
use coracle_api::quantity::Quantity;
use coracle_metrics::{Family, Gauge};
use serde_json::Value;

/// Shorthands for filling a gauge.
pub(crate) trait Record<const N: usize> {
    /// Sets a series.
    fn set(&self, labels: [&str; N], value: impl coracle_metrics::Value);

    /// Sets a series if it has a value.
    fn set_some(&self, labels: [&str; N], value: Option<impl coracle_metrics::Value>) {
        if let Some(value) = value {
            self.set(labels, value);
        }
    }
}

impl<const N: usize> Record<N> for Family<Gauge, N> {
    fn set(&self, labels: [&str; N], value: impl coracle_metrics::Value) {
        self.with(labels).set(value);
    }
}

/// The namespace and name.
pub(crate) fn key(object: &Value) -> [&str; 2] {
    [meta::namespace(object), meta::name(object)]
}

/// A string, which the API omits when it is empty.
pub(crate) fn text(field: &Value) -> &str {
    field.as_str().unwrap_or_default()
}

/// An integer, which the API omits when it is zero.
pub(crate) fn count(field: &Value) -> i64 {
    field.as_i64().unwrap_or_default()
}

/// A Boolean, which the API omits when it is false.
pub(crate) fn flag(field: &Value) -> bool {
    field.as_bool().unwrap_or_default()
}

/// A list, which the API omits when it is empty.
pub(crate) fn items(field: &Value) -> &[Value] {
    field.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// The entries of a map, which the API omits when it is empty.
pub(crate) fn entries(field: &Value) -> impl Iterator<Item = (&str, &Value)> {
    field.as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), value))
}

/// A time in Unix seconds.
pub(crate) fn time(field: &Value) -> Option<i64> {
    Some(coracle_api::time::parse(field.as_str()?)?.as_second())
}

/// The creation time in Unix seconds.
pub(crate) fn created(object: &Value) -> Option<i64> {
    time(&object["metadata"]["creationTimestamp"])
}

/// A quantity in base units, rounded up to thousandths.
pub(crate) fn quantity(field: &Value) -> Option<f64> {
    let milli = Quantity::from_value(field).ok()?.milli();
    // Dividing integers keeps large byte counts exact.
    Some(if milli % 1000 == 0 { (milli / 1000) as f64 } else { milli as f64 / 1000.0 })
}

/// A Boolean as a label value.
pub(crate) fn bool_label(value: bool) -> &'static str {
    if value { "true" } else { "false" }
}

/// The entries of `status.conditions`.
pub(crate) fn conditions(object: &Value) -> &[Value] {
    items(&object["status"]["conditions"])
}

/// The condition of this type.
pub(crate) fn condition<'a>(object: &'a Value, name: &str) -> Option<&'a Value> {
    conditions(object).iter().find(|condition| condition["type"] == name)
}

/// The label of each possible status of a condition, and whether it is the current one.
pub(crate) fn statuses(condition: &Value) -> [(&'static str, bool); 3] {
    [("true", "True"), ("false", "False"), ("unknown", "Unknown")]
        .map(|(label, status)| (label, condition["status"] == status))
}

/// Each of `all` phases, and whether it is the current one. Empty if the object has no phase.
pub(crate) fn phases(
    object: &Value,
    all: &'static [&'static str],
) -> impl Iterator<Item = (&'static str, bool)> {
    let current = text(&object["status"]["phase"]);
    all.iter().filter(move |_| !current.is_empty()).map(move |phase| (*phase, *phase == current))
}

/// The kind, name, and controller flag of each owner. An object without owners gets empty labels, so that joins
/// retain it.
pub(crate) fn owners(object: &Value) -> Vec<[&str; 3]> {
    let owners = meta::owner_references(object);
    if owners.is_empty() {
        return vec![[""; 3]];
    }
    owners.iter().map(|owner| [owner.kind, owner.name, bool_label(owner.controller)]).collect()
}

/// The `resource` label, `unit` label, and amount of each entry of a resource list that has a known unit.
pub(crate) fn resources(list: &Value) -> impl Iterator<Item = (String, &'static str, f64)> {
    entries(list).filter_map(|(name, amount)| {
        let unit = unit_of(name)?;
        let amount = quantity(amount)?;
        let label = name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
        Some((label, unit, if unit == "core" { amount } else { amount.ceil() }))
    })
}

fn unit_of(resource: &str) -> Option<&'static str> {
    match resource {
        "cpu" => Some("core"),
        "memory" | "storage" | "ephemeral-storage" => Some("byte"),
        "pods" => Some("integer"),
        _ if resource.starts_with("hugepages-") || resource.starts_with("attachable-volumes-") => {
            Some("byte")
        }
        // An extended resource.
        _ if resource.contains('/') && !resource.contains("kubernetes.io/") => Some("integer"),
        _ => None,
    }
}
