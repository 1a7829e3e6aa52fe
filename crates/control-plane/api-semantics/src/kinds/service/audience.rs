//! A computed field with which an autonomous node selects the Services that it needs but cannot name.

use serde_json::Value;

use crate::view::{at, list, map, text};

/// The field's name in a selector.
pub(super) const FIELD: &str = "coracle.dev/audience";
/// Labels that tell applications apart. Any label of a selector would be correct, but these match few other pods.
const DISTINCTIVE: [&str; 3] = ["app", "app.kubernetes.io/instance", "app.kubernetes.io/name"];

/// `all` if every node needs the Service. Otherwise `KEY:VALUE` for a label that all of its pods have, if any.
pub(super) fn of(service: &Value) -> String {
    if matches!(text(service, "spec.type"), "NodePort" | "LoadBalancer")
        || !list(service, "spec.externalIPs").is_empty()
        || at(service, "metadata.annotations")["coracle.dev/prefetch-endpoints"] == "true"
    {
        return "all".to_owned();
    }
    let labels = map(service, "spec.selector").into_iter().flatten();
    let label = labels.min_by_key(|&(key, _)| (!DISTINCTIVE.contains(&key.as_str()), key));
    label.map(|(key, value)| format!("{key}:{}", value.as_str().unwrap_or_default())).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_exposed_and_annotated_services_concern_all_nodes() {
        for (service, expected) in [
            (json!({"spec": {"type": "NodePort", "selector": {"a": "b"}}}), "all"),
            (json!({"spec": {"externalIPs": ["192.0.2.1"]}}), "all"),
            (json!({"metadata": {"annotations": {"coracle.dev/prefetch-endpoints": "true"}}}), "all"),
            (json!({"spec": {"selector": {"a": "b", "app": "web"}}}), "app:web"),
            (json!({"spec": {}}), ""),
        ] {
            assert_eq!(of(&service), expected, "{service}");
        }
    }
}
