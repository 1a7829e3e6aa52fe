//! Counters that devices share: the sets of them that a slice offers, and what a device takes of them.

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::super::check;
use super::{limit_items, unique};
use crate::view::{at, list, text};

/// Counters that one set may have.
const COUNTERS_MAX: usize = 32;
/// Sets that one device may take from.
const CONSUMPTIONS_MAX: usize = 2;

/// Finds what is wrong with a set of counters that is called by the field `name`.
pub(super) fn set(set: &Value, name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let set_name = check::required(set, name, path, errors);
    if !set_name.is_empty() {
        check::report_invalid(set_name, names::dns1123_label(set_name), &path.child(name), errors);
    }
    let (counters, at_counters) = (at(set, "counters").as_object(), path.child("counters"));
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

/// Finds what is wrong with what a device takes of shared counters.
pub(super) fn consumed(device: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let path = path.child("consumesCounters");
    let sets = limit_items(list(device, "consumesCounters"), CONSUMPTIONS_MAX, &path, errors);
    for (i, one) in sets.iter().enumerate() {
        set(one, "counterSet", &path.index(i), errors);
    }
    unique(sets, |one| text(one, "counterSet"), &path, errors);
}
