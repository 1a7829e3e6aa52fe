//! Validation of a claim's allocation: the devices that the scheduler chose for its requests.

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::super::{check, naming, pod};
use super::claim::{self, RequestNames};
use super::{device, limit_items, slice, taint};
use crate::view::{at, has, list, text};

const RESULTS_MAX: usize = 32;
const SOURCES: [&str; 2] = ["FromClaim", "FromClass"];

/// Validates a new allocation. An existing one is immutable, and may predate the current rules.
pub(super) fn validate(
    allocation: &Value,
    requests: &RequestNames<'_>,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let at_devices = path.child("devices");
    let at_results = at_devices.child("results");
    let results = limit_items(list(allocation, "devices.results"), RESULTS_MAX, &at_results, errors);
    for (i, one) in results.iter().enumerate() {
        result(one, requests, &at_results.index(i), errors);
    }
    let at_configs = at_devices.child("config");
    // The configs of the claim plus those of its classes.
    let configs =
        limit_items(list(allocation, "devices.config"), 2 * claim::CONFIGS_MAX, &at_configs, errors);
    for (i, one) in configs.iter().enumerate() {
        let item = at_configs.index(i);
        check::required_one_of(one, "source", &SOURCES, &item, errors);
        requests.validate_references(one, &item, errors);
        claim::validate_opaque_config(one, &item, errors);
    }
    if has(allocation, "nodeSelector") {
        pod::validate_node_selector(at(allocation, "nodeSelector"), &path.child("nodeSelector"), errors);
    }
}

fn result(result: &Value, requests: &RequestNames<'_>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    requests.validate_reference(text(result, "request"), &path.child("request"), errors);
    naming::validate_csi_driver(text(result, "driver"), &path.child("driver"), errors);
    slice::validate_pool_name(text(result, "pool"), &path.child("pool"), errors);
    let name = text(result, "device");
    check::report_invalid(name, names::dns1123_label(name), &path.child("device"), errors);
    device::validate_binding_conditions(result, path, errors);
    let mut tolerations = FieldErrors::new();
    taint::validate_tolerations(result, path, &mut tolerations);
    errors.extend(tolerations.into_iter().map(|error| error.since(36)));
    validate_share_id(result, path, errors);
}

/// A `shareID`, if set, must be a lower-case UUID.
pub(super) fn validate_share_id(device: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if !has(device, "shareID") {
        return;
    }
    let id = text(device, "shareID");
    let is_hyphen = |at: usize| matches!(at, 8 | 13 | 18 | 23);
    let is_digit = |b: u8| matches!(b, b'0'..=b'9' | b'a'..=b'f');
    let fits = id.len() == 36
        && id.bytes().enumerate().all(|(at, b)| if is_hyphen(at) { b == b'-' } else { is_digit(b) });
    if !fits {
        let detail = "uid must be in RFC 4122 normalized form, `xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx` with lowercase \
                   hexadecimal characters";
        errors.push(FieldError::invalid(path.child("shareID"), id, detail));
    }
}
