//! `matchLabelKeys` and `mismatchLabelKeys` in pod affinity and topology spread: on create, they are merged
//! into the label selectors with the pod's own label values.

use serde_json::{Value, json};

use crate::view::{at, has, list, list_mut, map, object_mut};

/// Adds a selector requirement for each listed key that the pod has as a label.
pub(super) fn merge_into_selectors(pod: &mut Value) {
    let spec = at(pod, "spec");
    if !has(spec, "affinity") && !has(spec, "topologySpreadConstraints") {
        return;
    }
    let labels = map(pod, "metadata.labels").cloned().unwrap_or_default();
    let Some(spec) = pod.get_mut("spec") else { return };
    let extend = |owner: &mut Value, keys: &str, operator: &str| {
        let label_keys: Vec<String> =
            list(owner, keys).iter().filter_map(Value::as_str).map(str::to_owned).collect();
        if label_keys.is_empty() || at(owner, "labelSelector").is_null() {
            return;
        }
        let Some(selector) = object_mut(owner, "labelSelector") else { return };
        let expressions = selector.entry("matchExpressions").or_insert_with(|| Value::Array(Vec::new()));
        let Some(expressions) = expressions.as_array_mut() else { return };
        for key in label_keys {
            if let Some(value) = labels.get(&key) {
                expressions.push(json!({"key": key, "operator": operator, "values": [value]}));
            }
        }
        if expressions.is_empty() {
            selector.remove("matchExpressions");
        }
    };
    for constraint in list_mut(spec, "topologySpreadConstraints") {
        extend(constraint, "matchLabelKeys", "In");
    }
    for kind in ["podAffinity", "podAntiAffinity"] {
        let required = format!("affinity.{kind}.requiredDuringSchedulingIgnoredDuringExecution");
        let preferred = format!("affinity.{kind}.preferredDuringSchedulingIgnoredDuringExecution");
        for term in list_mut(spec, &required) {
            extend(term, "matchLabelKeys", "In");
            extend(term, "mismatchLabelKeys", "NotIn");
        }
        for term in list_mut(spec, &preferred) {
            if let Some(term) = term.get_mut("podAffinityTerm") {
                extend(term, "matchLabelKeys", "In");
                extend(term, "mismatchLabelKeys", "NotIn");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merges_pod_label_values_into_selectors() {
        let term = json!({"topologyKey": "t", "labelSelector": {"matchLabels": {"a": "b"}},
            "matchLabelKeys": ["hash", "absent"], "mismatchLabelKeys": ["tenant"]});
        let mut pod = json!({"metadata": {"labels": {"hash": "1", "tenant": "x"}}, "spec": {
            "affinity": {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term],
                "preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1, "podAffinityTerm": term}]}},
            "topologySpreadConstraints": [{"matchLabelKeys": ["hash"], "labelSelector": {}}, {"matchLabelKeys": ["hash"]}]}});
        merge_into_selectors(&mut pod);
        let hash = json!({"key": "hash", "operator": "In", "values": ["1"]});
        let both = json!([hash, {"key": "tenant", "operator": "NotIn", "values": ["x"]}]);
        let affinity = &pod["spec"]["affinity"]["podAffinity"];
        let required = &affinity["requiredDuringSchedulingIgnoredDuringExecution"][0];
        let preferred = &affinity["preferredDuringSchedulingIgnoredDuringExecution"][0]["podAffinityTerm"];
        assert_eq!(required["labelSelector"]["matchExpressions"], both);
        assert_eq!(preferred["labelSelector"]["matchExpressions"], both);
        let spread = &pod["spec"]["topologySpreadConstraints"];
        assert_eq!(spread[0]["labelSelector"]["matchExpressions"], json!([hash]));
        assert!(spread[1].get("labelSelector").is_none());
    }
}
