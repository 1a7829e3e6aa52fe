//! `apps/v1 DaemonSet`, with the template generation that it still counts in an annotation.

use coracle_api::{FieldError, FieldErrors, FieldPath, meta};
use serde_json::{Value, json};

use super::{Kind, ValidationStep, check, counts, deployment, pod, selector, template};
use crate::view::{at, object_mut, set_default, text};

const GENERATION: &str = "deprecated.daemonset.template.generation";
/// The counts in its status.
const COUNTS: [&str; 9] = [
    "currentNumberScheduled",
    "numberMisscheduled",
    "desiredNumberScheduled",
    "numberReady",
    "observedGeneration",
    "updatedNumberScheduled",
    "numberAvailable",
    "numberUnavailable",
    "collisionCount",
];

/// `apps/v1 DaemonSet`.
pub(super) struct DaemonSet;

impl Kind for DaemonSet {
    fn default(&self, object: &mut Value) {
        // Always set, so that it has a field manager; the server decides the value.
        if generation(object).is_none() {
            set_generation(object, 0);
        }
        let Some(spec) = object.get_mut("spec") else { return };
        if let Some(template) = spec.get_mut("template") {
            template::set_defaults(template);
        }
        let Some(strategy) = object_mut(spec, "updateStrategy") else { return };
        if strategy.get("type").and_then(Value::as_str) == Some("RollingUpdate") {
            let rolling = strategy.entry("rollingUpdate").or_insert_with(|| json!({}));
            if let Some(rolling) = rolling.as_object_mut() {
                set_default(rolling, "maxUnavailable", || 1.into());
                set_default(rolling, "maxSurge", || 0.into());
            }
        }
        // With another strategy, conversion turns the missing limits into zeros.
        if let Some(Value::Object(rolling)) = strategy.get_mut("rollingUpdate") {
            set_default(rolling, "maxUnavailable", || 0.into());
            set_default(rolling, "maxSurge", || 0.into());
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        set_generation(object, 1);
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        let stored = generation(old).unwrap_or(1);
        let changed = at(new, "spec.template") != at(old, "spec.template");
        set_generation(new, if changed { stored.saturating_add(1) } else { stored });
    }

    fn prepare_status_update(&self, new: &mut Value, old: &Value) {
        set_generation(new, generation(old).unwrap_or(1));
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let spec = at(object, "spec");
        let path = FieldPath::new("spec");
        let label_selector = at(spec, "selector");
        let at_selector = path.child("selector");
        selector::validate(label_selector, &at_selector, errors);
        selector::validate_matches_template(spec, &path, errors);
        if !label_selector.is_null() {
            selector::not_empty(label_selector, "daemonset", &at_selector, errors);
        }
        template::validate_long_running(at(spec, "template"), "DaemonSet", &path.child("template"), errors);
        check::not_negative(spec, "minReadySeconds", &path, errors);
        strategy(at(spec, "updateStrategy"), &path.child("updateStrategy"), errors);
        check::not_negative(spec, "revisionHistoryLimit", &path, errors);
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        check::immutable(new, old, "spec.selector", errors);
    }

    fn validate_status(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        counts::not_negative(at(new, "status"), &COUNTS, &FieldPath::new("status"), errors);
        counts::not_decremented(new, old, "collisionCount", errors);
    }

    fn has_status(&self) -> bool {
        true
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        &[ValidationStep::MetadataChanges, ValidationStep::Changes, ValidationStep::Fields]
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        pod::warnings(at(object, "spec.template"), &FieldPath::new("spec.template"))
    }

    fn warnings_on_update(&self, new: &Value, old: &Value) -> Vec<String> {
        template::warnings_on_update(new, old, "spec.template")
    }
}

fn strategy(strategy: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    match text(strategy, "type") {
        "OnDelete" => {}
        "RollingUpdate" => {
            rolling_update(at(strategy, "rollingUpdate"), &path.child("rollingUpdate"), errors)
        }
        _ => {
            errors.push(FieldError::not_supported(path, strategy.clone(), &["RollingUpdate", "OnDelete"]));
        }
    }
}

fn rolling_update(rolling: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let surge = at(rolling, "maxSurge");
    let unavailable = at(rolling, "maxUnavailable");
    let at_surge = path.child("maxSurge");
    let at_unavailable = path.child("maxUnavailable");
    check::count_or_percent(unavailable, &at_unavailable, errors);
    check::count_or_percent(surge, &at_surge, errors);
    deployment::at_most_100_percent(unavailable, &at_unavailable, errors);
    deployment::at_most_100_percent(surge, &at_surge, errors);
    match (check::int_or_percent(unavailable) == 0, check::int_or_percent(surge) == 0) {
        (false, false) => {
            let detail = "may not be set when maxUnavailable is non-zero";
            errors.push(FieldError::invalid(at_surge, surge.clone(), detail));
        }
        (true, true) => {
            errors.push(FieldError::required(at_unavailable, "cannot be 0 when maxSurge is 0"));
        }
        _ => {}
    }
}

/// The template generation, read from the annotation.
fn generation(object: &Value) -> Option<i64> {
    meta::annotation(object, GENERATION)?.parse().ok()
}

fn set_generation(object: &mut Value, generation: i64) {
    if let Some(annotations) = object_mut(object, "metadata.annotations") {
        annotations.insert(GENERATION.to_owned(), generation.to_string().into());
    }
}
