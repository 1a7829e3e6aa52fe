//! `ConfigMap`: data that is stored as given.

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::{Kind, ValidationStep, check};
use crate::view::{at, entries, flag};

/// Maximum total size of the values of a ConfigMap or Secret.
pub(super) const DATA_BYTES_MAX: usize = 1024 * 1024;
const IMMUTABLE_MESSAGE: &str = "field is immutable when `immutable` is set";

/// `core/v1 ConfigMap`.
pub(super) struct ConfigMap;

impl Kind for ConfigMap {
    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let mut size = 0;
        for field in ["data", "binaryData"] {
            let path = FieldPath::new(field);
            for (key, value) in entries(object, field) {
                check::report_invalid(key, names::config_map_key(key), &path.key(key), errors);
                if field == "data" && at(object, "binaryData").get(key).is_some() {
                    let detail = "duplicate of key present in binaryData";
                    errors.push(FieldError::invalid(path.key(key), key.as_str(), detail));
                }
                let value = value.as_str().unwrap_or_default();
                size += if field == "data" { value.len() } else { decoded_bytes(value) };
            }
        }
        if size > DATA_BYTES_MAX {
            // The limit covers both fields, so kube-apiserver names neither.
            errors.push(FieldError::too_long("[]", DATA_BYTES_MAX));
        }
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        validate_immutable(new, old, &["data", "binaryData"], errors);
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        &[
            ValidationStep::MetadataChanges,
            ValidationStep::Changes,
            ValidationStep::Metadata,
            ValidationStep::Fields,
        ]
    }
}

/// The decoded length of a base64 string.
pub(super) fn decoded_bytes(text: &str) -> usize {
    let padding = text.bytes().rev().take_while(|b| *b == b'=').count();
    (text.len() / 4 * 3).saturating_sub(padding)
}

/// Once `immutable` is set, neither it nor `fields` may change.
pub(super) fn validate_immutable(new: &Value, old: &Value, fields: &[&str], errors: &mut FieldErrors) {
    if !flag(old, "immutable") {
        return;
    }
    if !flag(new, "immutable") {
        errors.push(FieldError::forbidden("immutable", IMMUTABLE_MESSAGE));
    }
    for field in fields {
        if new.get(field) != old.get(field) {
            errors.push(FieldError::forbidden(field, IMMUTABLE_MESSAGE));
        }
    }
}
