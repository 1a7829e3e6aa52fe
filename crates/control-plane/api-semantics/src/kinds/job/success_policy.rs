//! Validation of an indexed job's `successPolicy`.

use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::Value;

use super::super::check;
use super::indexes;
use crate::view::{has, int, list, text};

/// Rules that a policy may have.
const RULES_MAX: usize = 20;
/// Maximum length of `succeededIndexes`.
const INDEXES_BYTES_MAX: usize = 64 * 1024;

/// Validates the `successPolicy` of a job's spec.
pub(super) fn validate(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let rules = list(spec, "successPolicy.rules");
    let at_rules = path.child("rules");
    if rules.is_empty() {
        let detail = "at least one rules must be specified when the successPolicy is specified";
        errors.push(FieldError::required(at_rules, detail));
    }
    if rules.len() > RULES_MAX {
        errors.push(FieldError::too_many(at_rules, rules.len(), RULES_MAX));
    }
    let completions = int(spec, "completions").unwrap_or_default();
    for (i, rule) in rules.iter().enumerate() {
        self::rule(rule, completions, &at_rules.index(i), errors);
    }
}

fn rule(rule: &Value, completions: i64, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let count = int(rule, "succeededCount");
    let listed = has(rule, "succeededIndexes");
    if count.is_none() && !listed {
        let detail = "at least one of succeededCount or succeededIndexes must be specified";
        errors.push(FieldError::required(path, detail));
    }
    let total = if listed { succeeded_indexes(rule, completions, path, errors) } else { 0 };
    let Some(count) = count else { return };
    let at_field = path.child("succeededCount");
    check::not_negative(rule, "succeededCount", path, errors);
    if count > completions {
        let detail =
            format!("must be less than or equal to {completions} (the number of specified completions)");
        errors.push(FieldError::invalid(at_field, count, detail));
    }
    if listed && count > total {
        let detail = format!(
            "must be less than or equal to {total} (the number of indexes in the specified succeededIndexes field)"
        );
        errors.push(FieldError::invalid(at_field, count, detail));
    }
}

/// Validates `succeededIndexes`. Returns the number of indexes, or 0 if the field is invalid.
fn succeeded_indexes(rule: &Value, completions: i64, path: &FieldPath<'_>, errors: &mut FieldErrors) -> i64 {
    let indexes = text(rule, "succeededIndexes");
    let at_field = path.child("succeededIndexes");
    if indexes.len() > INDEXES_BYTES_MAX {
        errors.push(FieldError::too_long(at_field, INDEXES_BYTES_MAX));
        return 0;
    }
    match indexes::parse(indexes, completions) {
        Ok(intervals) => indexes::count(&intervals),
        Err(detail) => {
            let detail = format!("error parsing succeededIndexes: {detail}");
            errors.push(FieldError::invalid(at_field, indexes, detail));
            0
        }
    }
}
