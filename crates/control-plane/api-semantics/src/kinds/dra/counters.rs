//! Validation of shared counters: a slice's counter sets, and what devices consume of them.

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::super::check;
use super::{limit_items, unique_by};
use crate::view::{at, list};

/// Maximum number of counters per set.
const COUNTERS_MAX: usize = 32;
/// Maximum number of sets that one device consumes from.
const CONSUMPTIONS_MAX: usize = 2;

/// Validates a counter set whose name is in the field `name`.
pub(super) fn validate_set(set: &Value, name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let set_name = check::required(set, name, path, errors);
    if !set_name.is_empty() {
        check::report_invalid(set_name, names::dns1123_label(set_name), &path.child(name), errors);
    }
    let counters = at(set, "counters").as_object();
    let at_counters = path.child("counters");
    match counters.filter(|counters| !counters.is_empty()) {
        None => errors.push(FieldError::required(at_counters, "")),
        Some(counters) if counters.len() > COUNTERS_MAX => {
            errors.push(FieldError::too_many(at_counters, counters.len(), COUNTERS_MAX));
        }
        Some(counters) => {
            for name in counters.keys() {
                check::report_invalid(name, names::dns1123_label(name), &at_counters, errors);
            }
        }
    }
}

/// Validates a device's `consumesCounters`.
pub(super) fn validate_consumed(device: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let path = path.child("consumesCounters");
    let sets = limit_items(list(device, "consumesCounters"), CONSUMPTIONS_MAX, &path, errors);
    for (i, one) in sets.iter().enumerate() {
        validate_set(one, "counterSet", &path.index(i), errors);
    }
    unique_by(sets, "counterSet", &path, errors);
}
