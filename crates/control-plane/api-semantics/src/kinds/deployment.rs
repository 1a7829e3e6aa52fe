//! `apps/v1 Deployment`.

use coracle_api::{FieldError, FieldErrors, FieldPath, meta};
use serde_json::{Value, json};

use super::{Kind, check, counts, selector, template};
use crate::view::{at, has, int, object_mut, restore_field, set_default, text};

/// `apps/v1 Deployment`.
pub(super) struct Deployment;

/// The counts in its status.
const COUNTS: [&str; 8] = [
    "observedGeneration",
    "replicas",
    "updatedReplicas",
    "readyReplicas",
    "availableReplicas",
    "unavailableReplicas",
    "terminatingReplicas",
    "collisionCount",
];

impl Kind for Deployment {
    fn default(&self, object: &mut Value) {
        let Some(spec) = object.get_mut("spec") else { return };
        if let Some(template) = spec.get_mut("template") {
            template::set_defaults(template);
        }
        let Some(strategy) = object_mut(spec, "strategy") else { return };
        if strategy.get("type").and_then(Value::as_str) == Some("RollingUpdate") {
            let rolling = strategy.entry("rollingUpdate").or_insert_with(|| json!({}));
            if let Some(rolling) = rolling.as_object_mut() {
                for name in ["maxUnavailable", "maxSurge"] {
                    set_default(rolling, name, || "25%".into());
                }
            }
        }
    }

    fn prepare_status_update(&self, new: &mut Value, old: &Value) {
        // The controller notes the revision in an annotation; labels are the user's.
        if let Some(metadata) = new.get_mut("metadata") {
            restore_field(metadata, at(old, "metadata"), "labels");
        }
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let spec = at(object, "spec");
        let path = FieldPath::new("spec");
        check::not_negative(spec, "replicas", &path, errors);
        if selector::validate_for_workload(spec, "deployment", "invalid label selector", &path, errors) {
            let template = at(spec, "template");
            template::validate_long_running(template, "ReplicaSet", &path.child("template"), errors);
        }
        strategy(at(spec, "strategy"), &path.child("strategy"), errors);
        for name in ["minReadySeconds", "revisionHistoryLimit", "progressDeadlineSeconds"] {
            check::not_negative(spec, name, &path, errors);
        }
        let ready = int(spec, "minReadySeconds").unwrap_or_default();
        if let Some(deadline) = int(spec, "progressDeadlineSeconds").filter(|d| *d <= ready) {
            let detail = "must be greater than minReadySeconds";
            errors.push(FieldError::invalid(path.child("progressDeadlineSeconds"), deadline, detail));
        }
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        check::immutable(new, old, "spec.selector", errors);
    }

    fn validate_status(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        let status = at(new, "status");
        let path = FieldPath::new("status");
        counts::not_negative(status, &COUNTS, &path, errors);
        let parts = ["updatedReplicas", "readyReplicas", "availableReplicas"];
        counts::within_replicas(status, &parts, &path, errors);
        let detail = "cannot be greater than readyReplicas";
        counts::at_most(status, "availableReplicas", "readyReplicas", detail, &path, errors);
        counts::not_decremented(new, old, "collisionCount", errors);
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

    fn bumps_generation(&self, new: &Value, old: &Value) -> bool {
        // Annotations count too: the controller copies them to its ReplicaSets.
        new.get("spec") != old.get("spec") || meta::annotations(new) != meta::annotations(old)
    }
}

fn strategy(strategy: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    match text(strategy, "type") {
        "Recreate" => {
            if has(strategy, "rollingUpdate") {
                let detail = "may not be specified when strategy `type` is 'Recreate'";
                errors.push(FieldError::forbidden(path.child("rollingUpdate"), detail));
            }
        }
        "RollingUpdate" => {
            let rolling = at(strategy, "rollingUpdate");
            let path = path.child("rollingUpdate");
            let surge = at(rolling, "maxSurge");
            let unavailable = at(rolling, "maxUnavailable");
            check::count_or_percent(unavailable, &path.child("maxUnavailable"), errors);
            check::count_or_percent(surge, &path.child("maxSurge"), errors);
            if check::int_or_percent(surge) == 0 && check::int_or_percent(unavailable) == 0 {
                let detail = "may not be 0 when `maxSurge` is 0";
                errors.push(FieldError::invalid(path.child("maxUnavailable"), unavailable.clone(), detail));
            }
            at_most_100_percent(unavailable, &path.child("maxUnavailable"), errors);
        }
        _ => {
            errors.push(FieldError::not_supported(path, strategy.clone(), &["Recreate", "RollingUpdate"]));
        }
    }
}

/// A percentage may not be more than 100%.
pub(super) fn at_most_100_percent(value: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let percent = value.as_str().and_then(|s| s.strip_suffix('%')).and_then(|s| s.parse::<u64>().ok());
    if percent.is_some_and(|s| s > 100) {
        errors.push(FieldError::invalid(path, value.clone(), "must not be greater than 100%"));
    }
}
