//! `apps/v1 ReplicaSet` and `core/v1 ReplicationController`.

use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::{Map, Value};

use super::{Kind, check, counts, selector, template};
use crate::view::{at, int, map, object_mut};

/// `apps/v1 ReplicaSet`.
pub(super) struct ReplicaSet;

/// The counts in its status.
const COUNTS: [&str; 6] = [
    "replicas",
    "fullyLabeledReplicas",
    "readyReplicas",
    "availableReplicas",
    "observedGeneration",
    "terminatingReplicas",
];

impl Kind for ReplicaSet {
    fn default(&self, object: &mut Value) {
        if let Some(template) = object.get_mut("spec").and_then(|s| s.get_mut("template")) {
            template::set_defaults(template);
        }
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let spec = at(object, "spec");
        let path = FieldPath::new("spec");
        check::not_negative(spec, "replicas", &path, errors);
        check::not_negative(spec, "minReadySeconds", &path, errors);
        if selector::validate_for_workload(spec, "deployment", "invalid label selector", &path, errors) {
            let template = at(spec, "template");
            template::validate_long_running(template, "ReplicaSet", &path.child("template"), errors);
        }
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        check::immutable(new, old, "spec.selector", errors);
    }

    fn validate_status(&self, new: &Value, _old: &Value, errors: &mut FieldErrors) {
        let status = at(new, "status");
        let path = FieldPath::new("status");
        counts::not_negative(status, &COUNTS, &path, errors);
        let parts = ["fullyLabeledReplicas", "readyReplicas", "availableReplicas"];
        counts::within_replicas(status, &parts, &path, errors);
        let detail = "cannot be greater than readyReplicas";
        counts::at_most(status, "availableReplicas", "readyReplicas", detail, &path, errors);
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        template::warnings(object, "spec.template")
    }

    fn warnings_on_update(&self, new: &Value, old: &Value) -> Vec<String> {
        template::warnings_on_update(new, old, "spec.template")
    }

    fn has_status(&self) -> bool {
        true
    }

    fn has_generation(&self) -> bool {
        true
    }
}

/// `core/v1 ReplicationController`: its selector and labels come from its template.
pub(super) struct ReplicationController;

impl Kind for ReplicationController {
    fn default(&self, object: &mut Value) {
        if let Some(template) = object.get_mut("spec").and_then(|s| s.get_mut("template")) {
            template::set_defaults(template);
        }
        let labels: Map<String, Value> =
            map(object, "spec.template.metadata.labels").cloned().unwrap_or_default();
        if labels.is_empty() {
            return;
        }
        for path in ["spec.selector", "metadata.labels"] {
            if let Some(target) = object_mut(object, path).filter(|t| t.is_empty()) {
                target.clone_from(&labels);
            }
        }
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let spec = at(object, "spec");
        let path = FieldPath::new("spec");
        check::not_negative(spec, "minReadySeconds", &path, errors);
        let match_labels = map(spec, "selector").filter(|selector| !selector.is_empty());
        if match_labels.is_none() {
            errors.push(FieldError::required(path.child("selector"), ""));
        }
        check::not_negative(spec, "replicas", &path, errors);
        let template = at(spec, "template");
        let labels = at(template, "metadata.labels");
        let is_mismatch =
            match_labels.into_iter().flatten().any(|(key, value)| labels.get(key) != Some(value));
        if is_mismatch && !template.is_null() {
            let detail = "`selector` does not match template `labels`";
            errors.push(FieldError::invalid("spec.template.metadata.labels", labels.clone(), detail));
        }
        template::validate_long_running(template, "ReplicationController", &path.child("template"), errors);
    }

    fn validate_status(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        ReplicaSet.validate_status(new, old, errors);
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        template::warnings(object, "spec.template")
    }

    fn warnings_on_update(&self, new: &Value, old: &Value) -> Vec<String> {
        template::warnings_on_update(new, old, "spec.template")
    }

    fn field_names(&self) -> &'static [&'static str] {
        &["status.replicas"]
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(&'static str, String)> {
        vec![("status.replicas", int(object, "status.replicas").unwrap_or_default().to_string())]
    }

    fn has_status(&self) -> bool {
        true
    }

    fn has_generation(&self) -> bool {
        true
    }
}
