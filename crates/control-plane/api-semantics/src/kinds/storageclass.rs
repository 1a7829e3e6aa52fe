//! `storage.k8s.io/v1 StorageClass` and `VolumeAttributesClass`: driver parameters for the volumes of a
//! class.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::{Kind, ValidationStep, check, naming, pod};
use crate::view::{at, entries, list, map, text};

/// Maximum total size of a class's parameters.
const PARAMETERS_BYTES_MAX: usize = 256 * 1024;
/// Parameters that a class may have.
const PARAMETERS_MAX: usize = 512;

/// `storage.k8s.io/v1 StorageClass`.
pub(super) struct StorageClass;

/// `storage.k8s.io/v1 VolumeAttributesClass`.
pub(super) struct VolumeAttributesClass;

impl Kind for StorageClass {
    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let root = FieldPath::ROOT;
        naming::validate_provisioner(text(object, "provisioner"), &FieldPath::new("provisioner"), errors);
        parameters(object, errors);
        check::one_of(object, "reclaimPolicy", &["Delete", "Retain"], &root, errors);
        check::one_of(object, "volumeBindingMode", &["Immediate", "WaitForFirstConsumer"], &root, errors);
        topologies(list(object, "allowedTopologies"), errors);
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        for name in ["parameters", "provisioner", "reclaimPolicy", "volumeBindingMode"] {
            check::immutable(new, old, name, errors);
        }
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        ValidationStep::AS_CREATE_THEN_CHANGES
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let mut out = Vec::new();
        for (i, term) in list(object, "allowedTopologies").iter().enumerate() {
            for (j, expression) in list(term, "matchLabelExpressions").iter().enumerate() {
                let key = text(expression, "key");
                if let Some(detail) = pod::label_deprecation(key) {
                    out.push(format!(
                        "allowedTopologies[{i}].matchLabelExpressions[{j}].key: {key} is {detail}"
                    ));
                }
            }
        }
        out
    }
}

impl Kind for VolumeAttributesClass {
    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        naming::validate_provisioner(text(object, "driverName"), &FieldPath::new("driverName"), errors);
        if map(object, "parameters").is_none_or(serde_json::Map::is_empty) {
            let detail = "must contain at least one key/value pair";
            errors.push(FieldError::required("parameters", detail));
        }
        parameters(object, errors);
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        for name in ["driverName", "parameters"] {
            if at(new, name) != at(old, name) {
                errors.push(FieldError::forbidden(name, format!("updates to {name} are forbidden.")));
            }
        }
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        ValidationStep::AS_CREATE_THEN_CHANGES
    }
}

fn parameters(object: &Value, errors: &mut FieldErrors) {
    if entries(object, "parameters").count() > PARAMETERS_MAX {
        errors.push(FieldError::too_long("parameters", PARAMETERS_MAX));
        return;
    }
    let mut size = 0;
    for (key, value) in entries(object, "parameters") {
        if key.is_empty() {
            errors.push(FieldError::invalid("parameters", "", "field can not be empty."));
        }
        size += key.len() + value.as_str().map_or(0, str::len);
    }
    if size > PARAMETERS_BYTES_MAX {
        errors.push(FieldError::too_long("parameters", PARAMETERS_BYTES_MAX));
    }
}

/// Validates `allowedTopologies`, whose terms must be unique. An empty term is also reported as a duplicate
/// once per term in the list, as in kube-apiserver.
fn topologies(terms: &[Value], errors: &mut FieldErrors) {
    let path = FieldPath::new("allowedTopologies");
    let mut before: HashMap<BTreeMap<&str, BTreeSet<&str>>, usize> =
        HashMap::from([(BTreeMap::new(), terms.len())]);
    for (i, term) in terms.iter().enumerate() {
        let item = path.index(i);
        topology(term, &item, errors);
        let values = |one| list(one, "values").iter().filter_map(Value::as_str).collect();
        let expressions = list(term, "matchLabelExpressions").iter();
        let same =
            before.entry(expressions.map(|one| (text(one, "key"), values(one))).collect()).or_default();
        for _ in 0..(*same).min(check::LARGE_ERRORS_MAX) {
            errors.push(FieldError::duplicate(item.child("matchLabelExpressions"), ""));
        }
        *same += 1;
    }
}

fn topology(term: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let expressions = path.child("matchLabelExpressions");
    let mut keys: HashSet<&str> = HashSet::new();
    for (i, expression) in list(term, "matchLabelExpressions").iter().enumerate() {
        let item = expressions.index(i);
        let key = text(expression, "key");
        let values = list(expression, "values");
        let at_values = item.child("values");
        if values.is_empty() {
            errors.push(FieldError::required(at_values, ""));
        }
        let mut seen: HashSet<&str> = HashSet::new();
        for (j, value) in values.iter().enumerate() {
            if !seen.insert(value.as_str().unwrap_or_default()) {
                errors.push(FieldError::duplicate(at_values.index(j), value.clone()));
            }
        }
        check::report_invalid(key, names::qualified_name(key), &item.child("key"), errors);
        if !keys.insert(key) {
            errors.push(FieldError::duplicate(item.child("key"), key));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn allowed_topologies_must_be_unique() {
        let term = |value: &str| json!({"matchLabelExpressions": [{"key": "zone", "values": [value]}]});
        for (terms, expected) in
            [(json!([term("a"), term("b")]), 0), (json!([term("a"), term("a")]), 1), (json!([{}]), 1)]
        {
            let mut errors = FieldErrors::new();
            topologies(terms.as_array().unwrap(), &mut errors);
            assert_eq!(errors.len(), expected, "{terms}");
        }
    }

    #[test]
    fn driver_parameters_are_immutable() {
        let class = |driver: &str| json!({"driverName": driver, "parameters": {"a": driver}});
        let mut errors = FieldErrors::new();
        VolumeAttributesClass.validate_update(&class("x"), &class("y"), &mut errors);
        assert_eq!(errors.len(), 2);
        assert!(
            errors.iter().all(|error| error.message_without_path().starts_with("Forbidden: updates to "))
        );
    }
}
