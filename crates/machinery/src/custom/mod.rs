//! Custom resources: whether an object is what its definition says.
//!
//! The schema's rules come first ([`values`]), then what every whole object inside must have, then
//! the uniqueness of sets and maps, and last the CEL rules ([`rules`]), which can rely on the rest.
//! Errors are those of kube-apiserver. Of an update only what changed is judged (KEP-4008): objects
//! that were stored before a rule was made can still be changed elsewhere.

mod costs;
mod formats;
mod inside;
mod patterns;
mod rules;
mod values;

use std::collections::HashSet;

use coracle_api::field::{ErrorType, FieldError, FieldErrors, FieldPath};
use coracle_api::schema::Schema;
use serde_json::Value;

use crate::cel::Budget;

pub use costs::Costs;
pub use formats::is_known as is_known_format;
pub use rules::{Rules, check as check_rule};

/// What is wrong with an object that is written; `old` is what is stored. Rules that it breaks where nothing
/// has changed become warnings.
#[must_use]
pub fn validate(
    object: &Value,
    old: Option<&Value>,
    schema: &Schema,
    rules: &Rules,
    warnings: &mut Vec<String>,
) -> FieldErrors {
    let mut errors = FieldErrors::new();
    values::validate(object, old, schema, &FieldPath::ROOT, &mut errors);
    // What several parts of a schema say is told once.
    let mut seen = HashSet::new();
    errors.retain(|error| seen.insert(error.to_string()));
    inside::validate_embedded_resources(object, schema, &mut errors);
    let duplicates = inside::duplicate_errors(object, schema);
    // Lists that were wrong already may stay so.
    if !duplicates.is_empty() && old.is_none_or(|old| inside::duplicate_errors(old, schema).is_empty()) {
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
        rules.validate(object, old, schema, &mut errors, warnings);
    }
    errors
}

/// What is wrong with the default of a schema, whose compiled rules are given; paths are below the default.
/// The budget is for all defaults of a schema together: each is run through again with those around it.
#[must_use]
pub fn validate_default(default: &Value, schema: &Schema, rules: &Rules, budget: &mut Budget) -> FieldErrors {
    let mut errors = FieldErrors::new();
    let mut pruned = default.clone();
    crate::decode::prune(&mut pruned, schema);
    if pruned != *default {
        errors.push(FieldError::invalid("", default.clone(), "must not have unknown fields"));
    }
    values::validate(default, None, schema, &FieldPath::ROOT, &mut errors);
    if errors.is_empty() && !rules.is_empty() && !budget.is_spent() && rules.all_compiled() {
        crate::defaults::apply(&mut pruned, schema);
        rules.validate_default(&pruned, schema, budget, &mut errors);
    }
    errors
}

/// The path of what is wrong with no field in particular.
const NIL_PATH: &str = "<nil>";
/// Faults after which nobody looks for more: a list may have a million items, and each error a long text.
pub(crate) const ERRORS_MAX: usize = 1_000;

#[cfg(test)]
mod tests;
