//! `node.k8s.io/v1 RuntimeClass`.

use std::collections::{BTreeSet, HashSet};

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::{Value, json};

use super::{Kind, ValidationStep, check, metadata, pod};
use crate::view::{at, entries, list, text};

/// `node.k8s.io/v1 RuntimeClass`.
pub(super) struct RuntimeClass;

impl Kind for RuntimeClass {
    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let handler = check::required(object, "handler", &FieldPath::ROOT, errors);
        if !handler.is_empty() {
            check::report_invalid(handler, names::dns1123_label(handler), &FieldPath::new("handler"), errors);
        }
        // kube-apiserver validates `podFixed` as if it were a container's limits.
        let overhead = json!({"limits": at(object, "overhead.podFixed")});
        pod::container_resources(&overhead, &BTreeSet::new(), &FieldPath::new("overhead"), errors);
        let scheduling = FieldPath::new("scheduling");
        metadata::validate_label_map(
            at(object, "scheduling.nodeSelector"),
            &scheduling.child("nodeSelector"),
            errors,
        );
        pod::validate_tolerations(at(object, "scheduling"), &scheduling, errors);
        let path = scheduling.child("tolerations");
        let tolerations = list(object, "scheduling.tolerations");
        let mut seen: HashSet<[&str; 4]> = HashSet::new();
        for (i, one) in tolerations.iter().enumerate() {
            if !seen.insert(key(one)) {
                errors.push(FieldError::duplicate(path.index(i), one.clone()));
            }
        }
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        check::immutable(new, old, "handler", errors);
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        ValidationStep::AS_CREATE_THEN_CHANGES
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        entries(object, "scheduling.nodeSelector")
            .filter_map(|(key, _)| {
                Some(format!("scheduling.nodeSelector: {key} is {}", pod::label_deprecation(key)?))
            })
            .collect()
    }
}

/// A toleration's identity: all fields but `tolerationSeconds`.
fn key(toleration: &Value) -> [&str; 4] {
    ["key", "operator", "value", "effect"].map(|name| text(toleration, name))
}
