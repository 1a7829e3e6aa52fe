//! `policy/v1 PodDisruptionBudget`.

use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::Value;

use super::{Kind, ValidationStep, check, counts, deployment, selector};
use crate::view::{at, has, list};

/// `policy/v1 PodDisruptionBudget`.
pub(super) struct PodDisruptionBudget;

impl Kind for PodDisruptionBudget {
    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let spec = at(object, "spec");
        let path = FieldPath::new("spec");
        if has(spec, "minAvailable") && has(spec, "maxUnavailable") {
            let detail = "minAvailable and maxUnavailable cannot be both set";
            errors.push(FieldError::invalid(path, spec.clone(), detail));
        }
        for name in ["minAvailable", "maxUnavailable"] {
            check::count_or_percent(at(spec, name), &path.child(name), errors);
            deployment::at_most_100_percent(at(spec, name), &path.child(name), errors);
        }
        selector::validate(at(spec, "selector"), &path.child("selector"), errors);
        let known = ["AlwaysAllow", "IfHealthyBudget"];
        check::one_of(spec, "unhealthyPodEvictionPolicy", &known, &path, errors);
    }

    fn validate_status(&self, new: &Value, _old: &Value, errors: &mut FieldErrors) {
        let status = at(new, "status");
        let path = FieldPath::new("status");
        counts::validate_conditions(list(status, "conditions"), &path.child("conditions"), errors);
        let numbers = ["disruptionsAllowed", "currentHealthy", "desiredHealthy", "expectedPods"];
        counts::not_negative(status, &numbers, &path, errors);
    }

    fn has_status(&self) -> bool {
        true
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn name_errors(&self, _name: &str) -> Vec<String> {
        Vec::new()
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        &[ValidationStep::Fields]
    }
}
