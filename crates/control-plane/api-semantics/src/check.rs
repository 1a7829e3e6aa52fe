//! Field validation helpers shared by many kinds.

use std::collections::HashSet;
use std::hash::Hash;

use coracle_api::quantity::Quantity;
use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use crate::view::{at, int, text};

/// kube-apiserver's message for a changed immutable field.
pub(crate) const IMMUTABLE: &str = "field is immutable";
const NOT_NEGATIVE: &str = "must be greater than or equal to 0";
/// Maximum number of errors that each embed a whole list, or a similarly large value. One for each of a
/// hundred thousand items would exhaust memory.
pub(crate) const LARGE_ERRORS_MAX: usize = 16;
/// The minimum and maximum token lifetime, in seconds.
const TOKEN_S_MIN: i64 = 600;
const TOKEN_S_MAX: i64 = 1 << 32;

/// The string `object[name]`, if set, must be one of `allowed`; an empty string counts as set. Where Go
/// treats an empty string as unset, decoding has already removed it.
pub(crate) fn one_of(
    object: &Value,
    name: &str,
    allowed: &[&str],
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let value = at(object, name);
    let given = value.as_str().unwrap_or_default();
    if !value.is_null() && !allowed.contains(&given) {
        errors.push(FieldError::not_supported(path.child(name), given, allowed));
    }
}

/// The string `object[name]` is required and must be one of `allowed`.
pub(crate) fn required_one_of(
    object: &Value,
    name: &str,
    allowed: &[&str],
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    match text(object, name) {
        "" => errors.push(FieldError::required(path.child(name), "")),
        given if allowed.contains(&given) => {}
        other => errors.push(FieldError::not_supported(path.child(name), other, allowed)),
    }
}

/// The string `object[name]` is required. Returns it.
pub(crate) fn required<'a>(
    object: &'a Value,
    name: &str,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) -> &'a str {
    let value = text(object, name);
    if value.is_empty() {
        errors.push(FieldError::required(path.child(name), ""));
    }
    value
}

/// The number `object[name]`, if it is there, must not be negative.
pub(crate) fn not_negative(object: &Value, name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    at_least(object, name, 0, NOT_NEGATIVE, path, errors);
}

/// The number `object[name]`, if it is there, must be at least 1.
pub(crate) fn positive(object: &Value, name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    at_least(object, name, 1, "must be greater than 0", path, errors);
}

fn at_least(
    object: &Value,
    name: &str,
    min: i64,
    message: &str,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    if let Some(value) = int(object, name).filter(|v| *v < min) {
        errors.push(FieldError::invalid(path.child(name), value, message));
    }
}

/// The field at a dotted path may not change.
pub(crate) fn immutable(new: &Value, old: &Value, path: &str, errors: &mut FieldErrors) {
    let new = at(new, path);
    let old = at(old, path);
    if new != old {
        errors.push(FieldError::invalid(path, new.clone(), IMMUTABLE));
    }
}

/// Reports each of `messages` as an `Invalid` error for `value`.
pub(crate) fn report_invalid(
    value: &str,
    messages: Vec<String>,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    for message in messages {
        errors.push(FieldError::invalid(path, value, message));
    }
}

/// An endpoint's `ip` must be able to receive traffic. Loopback is allowed for pods: a host-network pod has
/// its node's IP, which is loopback when nodes share a machine.
pub(crate) fn endpoint_ip(ip: &str, endpoint: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let is_loopback = names::parse_ip(ip).is_some_and(|ip| ip.to_canonical().is_loopback());
    if !is_loopback || text(endpoint, "targetRef.kind") != "Pod" {
        report_invalid(ip, names::non_special_ip(ip), path, errors);
    }
}

/// An IP address must be valid, unless it is among the `existing` ones.
pub(crate) fn ip(ip: &str, existing: &HashSet<&str>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if !existing.contains(ip) {
        report_address(ip, names::ip(ip), names::parse_ip(ip).is_some(), path, errors);
    }
}

/// A CIDR must be valid, unless it is among the `existing` ones.
pub(crate) fn cidr(cidr: &str, existing: &HashSet<&str>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if !existing.contains(cidr) {
        report_address(cidr, names::cidr(cidr), names::Cidr::parse(cidr).is_some(), path, errors);
    }
}

/// Before Kubernetes 1.36, any address that could be parsed was valid (KEP-4858).
fn report_address(
    address: &str,
    messages: Vec<String>,
    can_be_parsed: bool,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    for message in messages {
        let error = FieldError::invalid(path, address, message);
        errors.push(if can_be_parsed { error.since(36) } else { error });
    }
}

/// Before Kubernetes 1.36, the name of a Service had to start with a letter (KEP-5311).
pub(crate) fn service_name_before_1_36(name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if names::dns1123_label(name).is_empty() {
        let messages = names::dns1035_label(name).into_iter();
        errors.extend(messages.map(|message| FieldError::invalid(path, name, message).before(36)));
    }
}

/// A host name must not be an IP address.
pub(crate) fn not_an_ip(host: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if names::parse_ip(host).is_some() {
        errors.push(FieldError::invalid(path, host, "must be a DNS name, not an IP address"));
    }
}

/// A port number must be valid.
pub(crate) fn port(value: i64, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    for message in names::port_number(value) {
        errors.push(FieldError::invalid(path, value, message));
    }
}

/// A port by number or name must be valid; an absent one is an error.
pub(crate) fn port_or_name(value: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    match value {
        Value::String(name) => report_invalid(name, names::port_name(name), path, errors),
        other => port(other.as_i64().unwrap_or_default(), path, errors),
    }
}

/// A count or a percentage: a number that is not negative, or text such as `25%`.
pub(crate) fn count_or_percent(value: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    match value {
        Value::String(percent) => report_invalid(percent, names::percent(percent), path, errors),
        other => {
            if let Some(count) = other.as_i64().filter(|n| *n < 0) {
                errors.push(FieldError::invalid(path, count, NOT_NEGATIVE));
            }
        }
    }
}

/// A path must not contain `..`.
pub(crate) fn no_backsteps(target: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if target.split('/').any(|part| part == "..") {
        errors.push(FieldError::invalid(path, target, "must not contain '..'"));
    }
}

/// A path must be relative and must not contain `..`.
pub(crate) fn descending_path(target: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if target.starts_with('/') {
        errors.push(FieldError::invalid(path, target, "must be a relative path"));
    }
    no_backsteps(target, path, errors);
}

/// Like `descending_path`, and the path must not start with the reserved prefix `..`.
pub(crate) fn unreserved_path(target: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    descending_path(target, path, errors);
    if target.starts_with("..") && !target.starts_with("../") {
        errors.push(FieldError::invalid(path, target, "must not start with '..'"));
    }
}

/// The file mode `object[name]`, if set, must be between 0 and 0777.
pub(crate) fn file_mode(object: &Value, name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if let Some(mode) = int(object, name).filter(|m| !(0..=0o777).contains(m)) {
        let message = "must be a number between 0 and 0777 (octal), both inclusive";
        errors.push(FieldError::invalid(path.child(name), mode, message));
    }
}

/// The UID or GID `object[name]`, if set, must be between 0 and `i32::MAX`.
pub(crate) fn user_or_group(object: &Value, name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if let Some(id) = int(object, name) {
        for message in names::in_range(id, 0, i64::from(i32::MAX)) {
            errors.push(FieldError::invalid(path.child(name), id, message));
        }
    }
}

/// A token's lifetime must be between 10 minutes and 2^32 seconds.
pub(crate) fn token_lifetime(seconds: i64, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let message = match seconds {
        ..TOKEN_S_MIN => "may not specify a duration less than 10 minutes",
        TOKEN_S_MIN..=TOKEN_S_MAX => return,
        _ => "may not specify a duration larger than 2^32 seconds",
    };
    errors.push(FieldError::invalid(path, seconds, message));
}

/// A quantity must not be negative. Returns it, if it parses.
pub(crate) fn quantity(value: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) -> Option<Quantity> {
    let quantity = Quantity::from_value(value).ok()?;
    if quantity.is_negative() {
        errors.push(FieldError::invalid(path, quantity.to_string(), NOT_NEGATIVE));
    }
    Some(quantity)
}

/// Returns the number in an int-or-percent value; 0 if it is neither.
pub(crate) fn int_or_percent(value: &Value) -> i64 {
    match value {
        Value::String(text) => text.strip_suffix('%').unwrap_or(text).parse().unwrap_or_default(),
        other => other.as_i64().unwrap_or_default(),
    }
}

/// Returns the indices of keys that duplicate an earlier one, in order.
pub(crate) fn duplicate_indices<K: Eq + Hash>(keys: impl IntoIterator<Item = K>) -> Vec<usize> {
    let mut seen = HashSet::new();
    keys.into_iter().enumerate().filter_map(|(i, key)| (!seen.insert(key)).then_some(i)).collect()
}
