//! `storagemigration.k8s.io/v1 StorageVersionMigration`: a request to rewrite all objects of a resource. The spec
//! is immutable, and so is an outcome.

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::counts::validate_conditions;
use super::{Kind, ValidationStep, check};
use crate::view::{at, list, text};

const CONDITIONS: &str = "status.conditions";
const VERSION: &str = "status.resourceVersion";

/// `storagemigration.k8s.io/v1 StorageVersionMigration`.
pub(super) struct StorageVersionMigration;

impl Kind for StorageVersionMigration {
    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        const PLURAL: &str = "spec.resource.resource";
        const GROUP: &str = "spec.resource.group";
        if text(object, PLURAL).is_empty() {
            errors.push(FieldError::required(PLURAL, "resource is required to be set"));
        }
        let plural = text(object, PLURAL);
        let group = text(object, GROUP);
        for (path, name, messages) in
            [(PLURAL, plural, names::dns1035_label(plural)), (GROUP, group, names::dns1123_subdomain(group))]
        {
            if !name.is_empty() && !messages.is_empty() {
                errors.push(FieldError::invalid(path, name, messages.join(",")));
            }
        }
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        check::immutable(new, old, "spec", errors);
    }

    fn validate_status(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        let version = text(new, VERSION);
        let before = text(old, VERSION);
        if version.starts_with('0') || !version.bytes().all(|byte| byte.is_ascii_digit()) {
            let detail = format!("resource version is not well formed: {version}");
            errors.push(FieldError::invalid(VERSION, version, detail));
        }
        validate_conditions(list(new, CONDITIONS), &FieldPath::new(CONDITIONS), errors);
        if !before.is_empty() && version != before {
            errors.push(FieldError::invalid(VERSION, version, check::IMMUTABLE));
        }
        let mut reject =
            |detail: &str| errors.push(FieldError::invalid(CONDITIONS, at(new, CONDITIONS).clone(), detail));
        if is_true(new, "Succeeded") && is_true(new, "Failed") {
            reject("Both success and failed conditions cannot be true at the same time");
        }
        for (kind, name) in [("Succeeded", "Success"), ("Failed", "Failed")] {
            if is_true(old, kind) && !is_true(new, kind) {
                reject(&format!("{name} condition cannot be set to false once it is true"));
            }
        }
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        ValidationStep::AS_CREATE_THEN_CHANGES
    }

    fn has_status(&self) -> bool {
        true
    }
}

fn is_true(migration: &Value, kind: &str) -> bool {
    list(migration, CONDITIONS)
        .iter()
        .any(|condition| text(condition, "type") == kind && text(condition, "status") == "True")
}
