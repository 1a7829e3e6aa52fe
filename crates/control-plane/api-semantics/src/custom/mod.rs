//! Validation of custom resources against their CRD's schema.
//!
//! The order is: OpenAPI value validations (`values`), embedded resources, uniqueness in set and map lists,
//! and last the CEL rules (`rules`), which can rely on the rest. Errors match kube-apiserver's. An update
//! validates only what changed (ratcheting, KEP-4008), so an object stored before a rule was added can still
//! be changed elsewhere.

mod costs;
mod extensions;
mod formats;
mod rules;
mod values;

use std::collections::HashSet;

use coracle_api::Version;
use coracle_api::field::{ErrorType, FieldError, FieldErrors, FieldPath};
use coracle_api::schema::Schema;
use serde_json::Value;

use crate::cel::Budget;

pub use costs::Costs;
pub(crate) use extensions::OBJECT_META;
pub use extensions::validate_type_and_metadata;
pub use formats::is_known as is_known_format;
pub use rules::{Rules, check as check_rule};

/// Validates a custom resource; `old` is the stored object on update. CEL rules that fail on unchanged values
/// produce warnings.
#[must_use]
pub fn validate(
    object: &Value,
    old: Option<&Value>,
    schema: &Schema,
    rules: &Rules,
    version: Version,
    warnings: &mut Vec<String>,
) -> FieldErrors {
    let mut errors = FieldErrors::new();
    values::validate(object, old, schema, &FieldPath::ROOT, &mut errors);
    // Several parts of a schema may produce the same error.
    let mut seen = HashSet::new();
    errors.retain(|error| error.releases.contains(&version) && seen.insert(error.to_string()));
    extensions::validate_embedded_resources(object, schema, false, &mut errors);
    let duplicates = extensions::duplicate_errors(object, schema);
    // Duplicates are allowed if the stored object already had some.
    if !duplicates.is_empty() && old.is_none_or(|old| extensions::duplicate_errors(old, schema).is_empty()) {
        errors.extend(duplicates);
    }
    if rules.is_empty() {
        return errors;
    }
    let blocks = |error: &FieldError| {
        matches!(
            error.kind,
            ErrorType::NotSupported
                | ErrorType::Required
                | ErrorType::TooLong
                | ErrorType::TooMany
                | ErrorType::TypeInvalid
        )
    };
    if errors.iter().any(blocks) {
        let message = "some validation rules were not checked because the object was invalid; correct the existing errors to \
                   complete validation";
        errors.push(FieldError::invalid(NIL_PATH, Value::Null, message));
    } else {
        let mut ratcheted = FieldErrors::new();
        rules.validate(object, old, schema, &mut errors, &mut ratcheted);
        errors.retain(|error| error.releases.contains(&version));
        ratcheted.retain(|error| error.releases.contains(&version) && seen.insert(error.to_string()));
        warnings.extend(ratcheted.iter().map(ToString::to_string));
    }
    errors
}

/// Validates a schema's default, given its compiled `rules`. Error paths are relative to the default. All
/// defaults of a schema share `budget`, since each is evaluated again as part of the enclosing ones.
#[must_use]
pub fn validate_default(default: &Value, schema: &Schema, rules: &Rules, budget: &mut Budget) -> FieldErrors {
    let mut errors = FieldErrors::new();
    extensions::validate_embedded_resources(default, schema, true, &mut errors);
    if errors.is_empty() {
        values::validate(default, None, schema, &FieldPath::ROOT, &mut errors);
    }
    // The rules see the default as it is written, without the defaults of its fields.
    if errors.is_empty() && !rules.is_empty() && !budget.is_spent() && rules.all_compiled() {
        rules.validate_default(default, schema, budget, &mut errors);
    }
    errors
}

/// The path of an error that belongs to no particular field.
pub(crate) const NIL_PATH: &str = "<nil>";
/// Validation stops after this many errors: a list may have a million items, each with a long message.
pub(crate) const ERRORS_MAX: usize = 1_000;

#[cfg(test)]
mod tests;
