//! Validation of a pod's gates, affinity, tolerations and topology spread.

use std::collections::{HashMap, HashSet};

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use crate::check;
use crate::kinds::selector;
use crate::view::{at, entries, has, int, list, text};

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// Validates `schedulingGates`.
pub(super) fn validate_gates(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let path = path.child("schedulingGates");
    let mut seen: HashSet<&str> = HashSet::new();
    for (i, gate) in list(spec, "schedulingGates").iter().enumerate() {
        let name = text(gate, "name");
        let item = path.index(i);
        check::report_invalid(name, names::qualified_name(name), &item, errors);
        if seen.contains(&name) {
            errors.push(FieldError::duplicate(item, name));
        }
        seen.insert(name);
    }
}

/// Validates `readinessGates`.
pub(super) fn validate_readiness_gates(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let path = path.child("readinessGates");
    for (i, gate) in list(spec, "readinessGates").iter().enumerate() {
        let name = text(gate, "conditionType");
        let item = path.index(i);
        check::report_invalid(name, names::qualified_name(name), &item.child("conditionType"), errors);
    }
}

/// Validates `tolerations`.
pub(in crate::kinds) fn validate_tolerations(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let path = path.child("tolerations");
    for (i, toleration) in list(spec, "tolerations").iter().enumerate() {
        self::toleration(toleration, &path.index(i), errors);
    }
}

fn toleration(toleration: &Value, item: &FieldPath<'_>, errors: &mut FieldErrors) {
    let key = text(toleration, "key");
    let operator = text(toleration, "operator");
    let value = text(toleration, "value");
    if !key.is_empty() {
        check::report_invalid(key, names::qualified_name(key), &item.child("key"), errors);
    }
    if key.is_empty() && operator != "Exists" {
        let detail =
            "operator must be Exists when `key` is empty, which means \"match all values and all keys\"";
        errors.push(FieldError::invalid(item.child("operator"), operator, detail));
    }
    if has(toleration, "tolerationSeconds") && text(toleration, "effect") != "NoExecute" {
        let detail = "effect must be 'NoExecute' when `tolerationSeconds` is set";
        errors.push(FieldError::invalid(item.child("effect"), text(toleration, "effect"), detail));
    }
    toleration_operator(operator, value, &item.child("operator"), errors);
    check::one_of(toleration, "effect", &["NoSchedule", "PreferNoSchedule", "NoExecute"], item, errors);
}

/// Validates the operator and the value that it allows. Errors in either are reported at the operator.
fn toleration_operator(operator: &str, value: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    match operator {
        "" | "Equal" => {
            let messages = names::label_value(value);
            if !messages.is_empty() {
                errors.push(FieldError::invalid(path, value, messages.join(";")));
            }
        }
        "Exists" if !value.is_empty() => {
            let detail = "value must be empty when `operator` is 'Exists'";
            errors.push(FieldError::invalid(path, value, detail));
        }
        "Exists" => {}
        "Lt" | "Gt" => {
            let known = ["Equal", "Exists", "Lt", "Gt"];
            errors.push(FieldError::not_supported(path, operator, &known));
        }
        other => errors.push(FieldError::not_supported(path, other, &["Equal", "Exists"])),
    }
}

/// Validates `topologySpreadConstraints`.
pub(super) fn validate_topology_spread(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let path = path.child("topologySpreadConstraints");
    let all = list(spec, "topologySpreadConstraints");
    let pair = |constraint| (text(constraint, "topologyKey"), text(constraint, "whenUnsatisfiable"));
    let last: HashMap<_, usize> = all.iter().map(pair).enumerate().map(|(i, pair)| (pair, i)).collect();
    for (i, constraint) in all.iter().enumerate() {
        let item = path.index(i);
        let skew = int(constraint, "maxSkew").unwrap_or_default();
        if skew <= 0 {
            errors.push(FieldError::invalid(item.child("maxSkew"), skew, "must be greater than zero"));
        }
        let key = text(constraint, "topologyKey");
        let when = text(constraint, "whenUnsatisfiable");
        if key.is_empty() {
            errors.push(FieldError::required(item.child("topologyKey"), "can not be empty"));
        }
        let known = ["DoNotSchedule", "ScheduleAnyway"];
        if !known.contains(&when) {
            errors.push(FieldError::not_supported(item.child("whenUnsatisfiable"), when, &known));
        }
        if last.get(&(key, when)).is_some_and(|last| *last > i) {
            let at_field = item.child("{topologyKey, whenUnsatisfiable}");
            errors.push(FieldError::duplicate(at_field, format!("{{{key}, {when}}}")));
        }
        min_domains(constraint, when, &item, errors);
        for name in ["nodeAffinityPolicy", "nodeTaintsPolicy"] {
            check::one_of(constraint, name, &["Honor", "Ignore"], &item, errors);
        }
        label_keys(constraint, &item, errors);
        selector::validate(at(constraint, "labelSelector"), &item.child("labelSelector"), errors);
    }
}

fn min_domains(constraint: &Value, when: &str, item: &FieldPath<'_>, errors: &mut FieldErrors) {
    let Some(count) = int(constraint, "minDomains") else { return };
    let at_field = item.child("minDomains");
    if count <= 0 {
        errors.push(FieldError::invalid(at_field, count, "must be greater than zero"));
    }
    if when != "DoNotSchedule" {
        let detail = format!("can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {when}");
        errors.push(FieldError::invalid(at_field, count, detail));
    }
}

/// Validates `matchLabelKeys` and `mismatchLabelKeys`. They are already appended to a new pod's selector, so
/// a conflicting key appears there twice.
fn label_keys(owner: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let label_selector = at(owner, "labelSelector");
    for kind in ["matchLabelKeys", "mismatchLabelKeys"] {
        let keys = list(owner, kind);
        let at_field = path.child(kind);
        if !keys.is_empty() && label_selector.is_null() {
            errors
                .push(FieldError::forbidden(at_field, "must not be specified when labelSelector is not set"));
            continue;
        }
        for (i, key) in keys.iter().enumerate() {
            let key = key.as_str().unwrap_or_default();
            check::report_invalid(key, names::qualified_name(key), &at_field.index(i), errors);
        }
    }
    let texts = |kind: &str| list(owner, kind).iter().filter_map(Value::as_str);
    let indices: HashMap<&str, usize> =
        texts("matchLabelKeys").enumerate().map(|(i, key)| (key, i)).collect();
    let mut seen: HashSet<&str> =
        entries(label_selector, "matchLabels").map(|(key, _)| key.as_str()).collect();
    for expression in list(label_selector, "matchExpressions") {
        let key = text(expression, "key");
        if let Some(i) = indices.get(key).filter(|_| seen.contains(key)) {
            let detail = "exists in both matchLabelKeys and labelSelector";
            errors.push(FieldError::invalid(path.index(*i), key, detail));
        }
        seen.insert(key);
    }
    let at_field = path.child("matchLabelKeys");
    let others: HashSet<&str> = texts("mismatchLabelKeys").collect();
    for (i, key) in texts("matchLabelKeys").enumerate().filter(|(_, key)| others.contains(key)) {
        let detail = "exists in both matchLabelKeys and mismatchLabelKeys";
        errors.push(FieldError::invalid(at_field.index(i), key, detail));
    }
}

/// Validates node affinity, pod affinity and pod anti-affinity.
pub(super) fn validate_affinity(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let affinity = at(spec, "affinity");
    let path = path.child("affinity");
    let at_nodes = path.child("nodeAffinity");
    let nodes = at(affinity, "nodeAffinity");
    if has(nodes, REQUIRED) {
        validate_node_selector(at(nodes, REQUIRED), &at_nodes.child(REQUIRED), errors);
    }
    let preferred = at_nodes.child(PREFERRED);
    for (i, term) in list(nodes, PREFERRED).iter().enumerate() {
        let item = preferred.index(i);
        weight(term, &item, errors);
        // Invalid label values only cause a warning here.
        node_term(at(term, "preference"), false, &item.child("preference"), errors);
    }
    for kind in ["podAffinity", "podAntiAffinity"] {
        let pods = at(affinity, kind);
        let at_pods = path.child(kind);
        let required = at_pods.child(REQUIRED);
        for (i, term) in list(pods, REQUIRED).iter().enumerate() {
            pod_term(term, &required.index(i), errors);
        }
        let preferred = at_pods.child(PREFERRED);
        for (i, term) in list(pods, PREFERRED).iter().enumerate() {
            let item = preferred.index(i);
            weight(term, &item, errors);
            pod_term(at(term, "podAffinityTerm"), &item.child("podAffinityTerm"), errors);
        }
    }
}

fn weight(term: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let weight = int(term, "weight").unwrap_or_default();
    if !(1..=100).contains(&weight) {
        errors.push(FieldError::invalid(path.child("weight"), weight, "must be in the range 1-100"));
    }
}

fn pod_term(term: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    selector::validate(at(term, "labelSelector"), &path.child("labelSelector"), errors);
    selector::validate(at(term, "namespaceSelector"), &path.child("namespaceSelector"), errors);
    for namespace in list(term, "namespaces").iter().filter_map(Value::as_str) {
        check::report_invalid(namespace, names::dns1123_label(namespace), &path.child("namespace"), errors);
    }
    label_keys(term, path, errors);
    let key = text(term, "topologyKey");
    if key.is_empty() {
        errors.push(FieldError::required(path.child("topologyKey"), "can not be empty"));
    }
    check::report_invalid(key, names::qualified_name(key), &path.child("topologyKey"), errors);
}

/// Validates a node selector; PersistentVolumes have one too.
pub(in crate::kinds) fn validate_node_selector(
    selector: &Value,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let path = path.child("nodeSelectorTerms");
    let terms = list(selector, "nodeSelectorTerms");
    if terms.is_empty() {
        errors.push(FieldError::required(path, "must have at least one node selector term"));
    }
    for (i, term) in terms.iter().enumerate() {
        node_term(term, true, &path.index(i), errors);
    }
}

fn node_term(term: &Value, check_values: bool, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let expressions = path.child("matchExpressions");
    for (i, expression) in list(term, "matchExpressions").iter().enumerate() {
        node_labels(expression, check_values, &expressions.index(i), errors);
    }
    let fields = path.child("matchFields");
    for (i, field) in list(term, "matchFields").iter().enumerate() {
        node_field(field, &fields.index(i), errors);
    }
}

/// Validates a node selector requirement. With `check_values`, its values must be valid label values.
fn node_labels(expression: &Value, check_values: bool, item: &FieldPath<'_>, errors: &mut FieldErrors) {
    let values = list(expression, "values");
    let at_values = item.child("values");
    match text(expression, "operator") {
        "In" | "NotIn" if values.is_empty() => {
            let detail = "must be specified when `operator` is 'In' or 'NotIn'";
            errors.push(FieldError::required(at_values, detail));
        }
        "Exists" | "DoesNotExist" if !values.is_empty() => {
            let detail = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
            errors.push(FieldError::forbidden(at_values, detail));
        }
        "Gt" | "Lt" if values.len() != 1 => {
            let detail = "must be specified single value when `operator` is 'Lt' or 'Gt'";
            errors.push(FieldError::required(at_values, detail));
        }
        "In" | "NotIn" | "Exists" | "DoesNotExist" | "Gt" | "Lt" => {}
        other => {
            let detail = "not a valid selector operator";
            errors.push(FieldError::invalid(item.child("operator"), other, detail));
        }
    }
    let key = text(expression, "key");
    check::report_invalid(key, names::qualified_name(key), &item.child("key"), errors);
    for (i, value) in values.iter().enumerate().filter(|_| check_values) {
        let value = value.as_str().unwrap_or_default();
        check::report_invalid(value, names::label_value(value), &at_values.index(i), errors);
    }
}

fn node_field(field: &Value, item: &FieldPath<'_>, errors: &mut FieldErrors) {
    let values = list(field, "values");
    let at_values = item.child("values");
    match text(field, "operator") {
        "In" | "NotIn" => {
            if values.len() != 1 {
                let detail =
                    "must be only one value when `operator` is 'In' or 'NotIn' for node field selector";
                errors.push(FieldError::required(at_values, detail));
            }
        }
        other => {
            let detail = "not a valid selector operator";
            errors.push(FieldError::invalid(item.child("operator"), other, detail));
        }
    }
    let key = text(field, "key");
    if key != "metadata.name" {
        errors.push(FieldError::invalid(item.child("key"), key, "not a valid field selector key"));
        return;
    }
    for (i, value) in values.iter().enumerate() {
        let value = value.as_str().unwrap_or_default();
        check::report_invalid(value, names::dns1123_subdomain(value), &at_values.index(i), errors);
    }
}
