//! Validation of a `ResourceSlice`: driver, pool, node selection, devices and shared counters.

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::super::{check, naming, pod};
use super::{counters, device, limit_items, unique_by};
use crate::view::{at, flag, has, int, list, text};

const DEVICES_MAX: usize = 128;
/// The limit if any device has taints or consumes counters, which costs the scheduler more.
const COMPLEX_DEVICES_MAX: usize = 64;
const COUNTER_SETS_MAX: usize = 8;
const POOL_BYTES_MAX: usize = 253;

/// Drops an empty `devices` or `sharedCounters`, unless both are set, which validation rejects.
pub(super) fn drop_empty_lists(slice: &mut Value) {
    let names = ["devices", "sharedCounters"];
    let Some(spec) = slice.get_mut("spec").and_then(Value::as_object_mut) else { return };
    if !names.iter().all(|name| spec.get(*name).is_some_and(|list| !list.is_null())) {
        spec.retain(|name, list| {
            !names.contains(&name.as_str()) || list.as_array().is_none_or(|list| !list.is_empty())
        });
    }
}

/// Validates a slice's spec; `old` is the stored spec on update.
pub(super) fn validate(spec: &Value, old: Option<&Value>, errors: &mut FieldErrors) {
    let path = FieldPath::new("spec");
    naming::validate_csi_driver(text(spec, "driver"), &path.child("driver"), errors);
    let at_pool = path.child("pool");
    pool(at(spec, "pool"), &at_pool, errors);
    for (name, at_field) in [
        ("pool.name", at_pool.child("name")),
        ("driver", path.child("driver")),
        ("nodeName", path.child("nodeName")),
    ] {
        if old.is_some_and(|old| at(old, name) != at(spec, name)) {
            errors.push(FieldError::invalid(at_field, at(spec, name).clone(), check::IMMUTABLE));
        }
    }
    node_selection(spec, &path, errors);
    if has(spec, "sharedCounters") && has(spec, "devices") {
        errors.push(FieldError::invalid(path, "", "only one of `sharedCounters` or `devices` is allowed"));
    }
    devices(spec, old, &path.child("devices"), errors);
    let at_sets = path.child("sharedCounters");
    let sets = limit_items(list(spec, "sharedCounters"), COUNTER_SETS_MAX, &at_sets, errors);
    for (i, set) in sets.iter().enumerate() {
        counters::validate_set(set, "name", &at_sets.index(i), errors);
    }
    unique_by(sets, "name", &at_sets, errors);
}

fn devices(spec: &Value, old: Option<&Value>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let all = list(spec, "devices");
    let is_complex =
        |device: &Value| ["taints", "consumesCounters"].iter().any(|name| !list(device, name).is_empty());
    let max = if all.iter().any(is_complex) { COMPLEX_DEVICES_MAX } else { DEVICES_MAX };
    let devices = limit_items(all, max, path, errors);
    let before = old.map(|old| list(old, "devices")).unwrap_or_default();
    for (i, one) in devices.iter().enumerate() {
        let old = before.iter().find(|old| text(old, "name") == text(one, "name"));
        device::validate(one, old, flag(spec, "perDeviceNodeSelection"), &path.index(i), errors);
    }
    unique_by(devices, "name", path, errors);
}

fn pool(pool: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    validate_pool_name(text(pool, "name"), &path.child("name"), errors);
    let count = int(pool, "resourceSliceCount").unwrap_or_default();
    if count <= 0 {
        let at_field = path.child("resourceSliceCount");
        errors.push(FieldError::invalid(at_field, count, "must be greater than zero"));
    }
    if let Some(generation) = int(pool, "generation").filter(|generation| *generation < 0) {
        let detail = "must be greater than or equal to zero";
        errors.push(FieldError::invalid(path.child("generation"), generation, detail));
    }
}

/// Validates a pool name: DNS subdomains separated by slashes.
pub(super) fn validate_pool_name(name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if name.is_empty() {
        errors.push(FieldError::required(path, ""));
        return;
    }
    if name.len() > POOL_BYTES_MAX {
        errors.push(FieldError::too_long(path, POOL_BYTES_MAX));
    }
    for part in name.split('/') {
        check::report_invalid(part, names::dns1123_subdomain(part), path, errors);
    }
}

/// Exactly one of a slice's node selection fields must be set.
fn node_selection(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    const ONE: &str =
        "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
    let mut set_fields = Vec::new();
    if has(spec, "nodeName") {
        let node = text(spec, "nodeName");
        if node.is_empty() {
            let detail = "must be either unset or set to a non-empty string";
            errors.push(FieldError::invalid(path.child("nodeName"), node, detail));
        } else {
            set_fields.push("`nodeName`");
            check::report_invalid(node, names::dns1123_subdomain(node), &path.child("nodeName"), errors);
        }
    }
    if has(spec, "nodeSelector") {
        set_fields.push("`nodeSelector`");
        let at_selector = path.child("nodeSelector");
        pod::validate_node_selector(at(spec, "nodeSelector"), &at_selector, errors);
        let terms = list(spec, "nodeSelector.nodeSelectorTerms");
        if terms.len() != 1 {
            let detail = "must have exactly one node selector term";
            errors.push(FieldError::invalid(at_selector.child("nodeSelectorTerms"), terms.to_vec(), detail));
        }
    }
    for (name, shown) in [("allNodes", "`allNodes`"), ("perDeviceNodeSelection", "`perDeviceNodeSelection`")]
    {
        if true_or_unset(spec, name, path, errors) {
            set_fields.push(shown);
        }
    }
    match set_fields.len() {
        0 => errors.push(FieldError::required(path, ONE)),
        1 => {}
        _ => {
            let shown = format!("{{{}}}", set_fields.join(", "));
            errors.push(FieldError::invalid(path, shown, format!("{ONE}, but multiple fields are set")));
        }
    }
}

/// A flag must be `true` or unset. Returns its value.
pub(super) fn true_or_unset(
    object: &Value,
    name: &str,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) -> bool {
    let is_set = flag(object, name);
    if has(object, name) && !is_set {
        errors.push(FieldError::invalid(path.child(name), false, "must be either unset or set to true"));
    }
    is_set
}
