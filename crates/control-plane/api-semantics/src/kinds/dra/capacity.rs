//! Validation of the `requestPolicy` of a shareable device's capacity: a list of values, or a range with a
//! step.

use coracle_api::quantity::Quantity;
use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::Value;

use super::super::check;
use crate::view::{at, has, list};

/// Maximum number of `validValues`.
const VALUES_MAX: usize = 10;

/// Validates the request policy of the capacity at `path`.
pub(super) fn validate_request_policy(capacity: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let policy = at(capacity, "requestPolicy");
    let path = path.child("requestPolicy");
    let values = list(policy, "validValues");
    let range = at(policy, "validRange");
    let name = match (values.is_empty(), range.is_null()) {
        (true, true) => return,
        (false, false) => {
            let detail = "exactly one policy can be specified, cannot specify \"validValues\" and \"validRange\" at the \
                       same time";
            errors.push(FieldError::forbidden(path, detail));
            return;
        }
        (false, true) => "validValues",
        (true, false) => "validRange",
    };
    let Some(default) = amount(policy, "default") else {
        let detail = format!("required when {name} is defined");
        errors.push(FieldError::required(path.child("default"), detail));
        return;
    };
    let total = amount(capacity, "value").unwrap_or(Quantity::ZERO);
    if range.is_null() {
        self::values(values, default, total, &path.child(name), errors);
    } else {
        self::range(range, default, total, &path.child(name), errors);
    }
}

fn amount(object: &Value, name: &str) -> Option<Quantity> {
    has(object, name).then(|| Quantity::from_value(at(object, name)).ok()).flatten()
}

fn values(
    values: &[Value],
    default: Quantity,
    total: Quantity,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let amounts: Vec<Quantity> = values.iter().filter_map(|value| Quantity::from_value(value).ok()).collect();
    for (i, pair) in amounts.windows(2).enumerate().filter(|(_, pair)| pair[0] > pair[1]) {
        let detail = "values must be sorted in ascending order";
        errors.push(FieldError::invalid(path.index(i + 1), pair[1].to_string(), detail));
    }
    let amounts = super::limit_items(&amounts, VALUES_MAX, path, errors);
    for (i, amount) in amounts.iter().enumerate().filter(|(_, amount)| **amount > total) {
        let detail = format!("option is larger than capacity value: {total}");
        errors.push(FieldError::invalid(path.index(i), amount.to_string(), detail));
    }
    for i in check::duplicate_indices(amounts.iter().map(Quantity::nano)) {
        errors.push(FieldError::duplicate(path.index(i), amounts[i].to_string()));
    }
    if !amounts.contains(&default) {
        let detail = "default value is not valid according to the requestPolicy";
        errors.push(FieldError::invalid(path, default.to_string(), detail));
    }
}

fn range(range: &Value, default: Quantity, total: Quantity, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let at_min = path.child("min");
    let at_max = path.child("max");
    let at_step = path.child("step");
    let mut reject = |at_field: FieldPath<'_>, shown: Quantity, detail: String| {
        errors.push(FieldError::invalid(at_field, shown.to_string(), detail));
    };
    let Some(min) = amount(range, "min") else {
        errors.push(FieldError::required(at_min, "required when validRange is defined"));
        return;
    };
    if min > total {
        reject(at_min, min, format!("min is larger than capacity value: {total}"));
    }
    if default < min {
        reject(at_min, default, format!("default is less than min: {min}"));
    }
    let max = amount(range, "max");
    if let Some(max) = max {
        if min > max {
            reject(at_max, min, format!("min is larger than max: {max}"));
        }
        if max > total {
            reject(at_max, max, format!("max is larger than capacity value: {total}"));
        }
        if default > max {
            reject(at_max, default, format!("default is more than max: {max}"));
        }
    }
    let Some(step) = amount(range, "step") else { return };
    if step <= Quantity::ZERO {
        reject(at_step, step, "must be greater than zero".to_owned());
        return;
    }
    let first = min.plus(step);
    if first > total {
        reject(at_step, step, format!("one step {first} is larger than capacity value: {total}"));
    }
    for value in [Some(default), max].into_iter().flatten() {
        if (value.units() - min.units()) % step.units() != 0 {
            reject(at_step, value, format!("value is not a multiple of a given step ({step}) from ({min})"));
        }
    }
}
