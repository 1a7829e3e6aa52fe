//! Validation of custom resources against their CRD's schema.
//!
//! The order is: OpenAPI value validations (`values`), embedded resources, uniqueness in set and map lists,
//! and last the CEL rules (`rules`), which can rely on the rest. Errors match kube-apiserver's. An update
//! validates only what changed (ratcheting, KEP-4008), so an object stored before a rule was added can still
//! be changed elsewhere.

mod costs;
mod extensions;
mod ratcheting;
mod rules;
mod values;

use std::collections::{BTreeSet, HashSet};

use coracle_api::Version;
use coracle_api::field::{ErrorType, FieldError, FieldErrors, FieldPath};
use coracle_api::schema::Schema;
use serde_json::Value;

use crate::cel::Budget;
use values::Subject;

pub use crate::formats::is_known as is_known_format;
pub use costs::Costs;
pub(crate) use extensions::OBJECT_META;
pub use extensions::validate_type_and_metadata;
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
    Subject::Resource.validate(object, old, schema, &FieldPath::ROOT, &mut errors);
    retain_distinct(version, &mut errors);
    extensions::validate_embedded_resources(object, schema, false, &mut errors);
    validate_lists_and_rules(errors, object, old, schema, rules, version, warnings)
}

/// Like [`validate`], for an update of the status. Only list types and CEL rules apply to the rest of the object.
#[must_use]
pub fn validate_status(
    object: &Value,
    old: Option<&Value>,
    schema: &Schema,
    rules: &Rules,
    version: Version,
    warnings: &mut Vec<String>,
) -> FieldErrors {
    let mut errors = FieldErrors::new();
    if let (Some(status), Some(field)) = (object.get("status"), schema.field("status")) {
        // A missing status counts as null, so a status that a webhook has set to null is unchanged.
        let old = old.map(|old| &old["status"]);
        Subject::Resource.validate(status, old, field.schema(), &FieldPath::new("status"), &mut errors);
    }
    retain_distinct(version, &mut errors);
    validate_lists_and_rules(errors, object, old, schema, rules, version, warnings)
}

/// Several parts of a schema may produce the same error.
fn retain_distinct(version: Version, errors: &mut FieldErrors) {
    let mut seen = HashSet::new();
    errors.retain(|error| error.releases.contains(&version) && seen.insert(error.to_string()));
}

/// Adds to the `errors` of the earlier steps.
fn validate_lists_and_rules(
    mut errors: FieldErrors,
    object: &Value,
    old: Option<&Value>,
    schema: &Schema,
    rules: &Rules,
    version: Version,
    warnings: &mut Vec<String>,
) -> FieldErrors {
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
        rules.validate(object, old, schema, version, &mut errors, &mut ratcheted);
        errors.retain(|error| error.releases.contains(&version));
        retain_distinct(version, &mut ratcheted);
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
        Subject::Default.validate(default, None, schema, &FieldPath::ROOT, &mut errors);
    }
    // The rules see the default as it is written, without the defaults of its fields.
    if !fails_in_every_release(&errors) && !rules.is_empty() && !budget.is_spent() && rules.all_compiled() {
        rules.validate_default(default, schema, budget, &mut errors);
    }
    errors
}

/// Whether no release accepts a value with these errors, so that further validation can be skipped.
pub(crate) fn fails_in_every_release(errors: &[FieldError]) -> bool {
    // A release without errors is the oldest one, or follows the last release of some error.
    let candidates: BTreeSet<Version> = errors.iter().map(|error| error.releases.end).collect();
    let mut candidates =
        candidates.iter().chain([&Version::OLDEST]).filter(|release| Version::ALL.contains(release));
    candidates.all(|release| errors.iter().any(|error| error.releases.contains(release)))
}

/// The path of an error that belongs to no particular field.
pub(crate) const NIL_PATH: &str = "<nil>";
/// Validation stops after this many errors: a list may have a million items, each with a long message.
pub(crate) const ERRORS_MAX: usize = 1_000;

#[cfg(test)]
mod tests;
