//! `apps/v1 ControllerRevision`: an immutable snapshot of a controller's state.

use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::Value;

use super::{Kind, ValidationStep, check};
use crate::view::{at, has};

/// `apps/v1 ControllerRevision`.
pub(super) struct ControllerRevision;

impl Kind for ControllerRevision {
    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        if !has(object, "data") {
            errors.push(FieldError::required("data", "data is mandatory"));
        }
        check::not_negative(object, "revision", &FieldPath::ROOT, errors);
    }

    fn validate_create(&self, object: &Value, errors: &mut FieldErrors) {
        let data = at(object, "data");
        if !data.is_null() && !data.is_object() {
            errors.push(FieldError::required("data", "data must be a valid JSON object"));
        }
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        check::immutable(new, old, "data", errors);
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        &[
            ValidationStep::MetadataChanges,
            ValidationStep::Metadata,
            ValidationStep::Fields,
            ValidationStep::Changes,
        ]
    }
}
