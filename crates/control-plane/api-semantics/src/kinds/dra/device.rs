//! Validation of the devices in a `ResourceSlice`: attributes, capacities and node selection.

use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::LazyLock;

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use regex::Regex;
use serde_json::Value;

use super::super::{check, naming, pod};
use super::{capacity, counters, limit_items, slice, taint};
use crate::view::{at, flag, has, list, text};

/// Maximum number of attributes and capacities per device.
const ATTRIBUTES_MAX: usize = 32;
/// Maximum length of a string or version attribute.
const TEXT_BYTES_MAX: usize = 64;
/// Longest name of an attribute or a capacity without its domain, in bytes.
const ID_BYTES_MAX: usize = 32;
/// Longest name of one with its domain, in bytes.
const KEY_BYTES_MAX: usize = 63 + 1 + ID_BYTES_MAX;
/// Maximum number of binding conditions, and of binding failure conditions.
const CONDITIONS_MAX: usize = 4;
/// By semver.org: three numbers, then perhaps a pre-release and a build.
static SEMANTIC_VERSION: LazyLock<Option<Regex>> = LazyLock::new(|| {
    let number = "(?:0|[1-9][0-9]*)";
    let build = "[0-9A-Za-z-]+";
    let before = format!("(?:{number}|[0-9]*[A-Za-z-][0-9A-Za-z-]*)");
    let release = format!(r"{number}\.{number}\.{number}(?:-{before}(?:\.{before})*)?");
    Regex::new(&format!(r"^{release}(?:\+{build}(?:\.{build})*)?$")).ok()
});
const NOT_ONE_NODE: &str = "exactly one of `nodeName`, `nodeSelector`, or `allNodes` is required when \
                            `perDeviceNodeSelection` is set to true in the ResourceSlice spec";

/// Validates a device; `old` is its previous state. `per_device_nodes` is the slice's
/// `perDeviceNodeSelection`.
pub(super) fn validate(
    device: &Value,
    old: Option<&Value>,
    per_device_nodes: bool,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let name = text(device, "name");
    check::report_invalid(name, names::dns1123_label(name), &path.child("name"), errors);
    let maps = ["attributes", "capacity"].map(|name| at(device, name).as_object());
    let count = maps.iter().flatten().map(|maps| maps.len()).sum::<usize>();
    if count > ATTRIBUTES_MAX {
        let detail =
            format!("the total number of attributes and capacities must not exceed {ATTRIBUTES_MAX}");
        errors.push(FieldError::invalid(path, count, detail));
    }
    let [attributes, capacities] = maps;
    let at_attributes = path.child("attributes");
    let at_capacity = path.child("capacity");
    for (name, attribute) in attributes.into_iter().flatten() {
        validate_qualified_name(name, &at_attributes, errors);
        attribute_value(attribute, &at_attributes.key(&truncate_key(name)), errors);
    }
    for (name, amount) in capacities.into_iter().flatten() {
        validate_qualified_name(name, &at_capacity, errors);
        let name = truncate_key(name);
        let item = at_capacity.key(&name);
        if flag(device, "allowMultipleAllocations") {
            capacity::validate_request_policy(amount, &item, errors);
        } else if has(amount, "requestPolicy") {
            let detail = "allowMultipleAllocations must be true";
            errors.push(FieldError::forbidden(item.child("requestPolicy"), detail));
        }
    }
    if old.is_none_or(|old| at(old, "taints") != at(device, "taints")) {
        taint::validate_taints(device, path, errors);
    }
    counters::validate_consumed(device, path, errors);
    node_selection(device, per_device_nodes, path, errors);
    validate_binding_conditions(device, path, errors);
}

/// Elides the middle of an overlong attribute or capacity name, for error paths.
fn truncate_key(name: &str) -> Cow<'_, str> {
    const DOTS: &str = "...";
    if name.len() <= KEY_BYTES_MAX {
        return Cow::Borrowed(name);
    }
    let kept = KEY_BYTES_MAX - DOTS.len();
    let first = name.floor_char_boundary(kept.div_ceil(2));
    let last = name.ceil_char_boundary(name.len() - kept / 2);
    Cow::Owned(format!("{}{DOTS}{}", &name[..first], &name[last..]))
}

/// Validates an attribute or capacity name: `domain/name`, or a bare name in the driver's domain. Names with
/// more slashes pass, as in kube-apiserver.
pub(super) fn validate_qualified_name(name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    match name.split('/').collect::<Vec<_>>()[..] {
        [id] => identifier(id, path, errors),
        [domain, id] => {
            if domain.is_empty() {
                errors.push(FieldError::invalid(path, "", "the domain must not be empty"));
            } else {
                naming::validate_csi_driver(domain, path, errors);
            }
            if id.is_empty() {
                errors.push(FieldError::invalid(path, "", "the name must not be empty"));
            } else {
                identifier(id, path, errors);
            }
        }
        _ => {}
    }
}

fn identifier(id: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if id.len() > ID_BYTES_MAX {
        errors.push(FieldError::too_long(path, ID_BYTES_MAX));
    }
    let is_word = id.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
    if !is_word || id.is_empty() || id.starts_with(|c: char| c.is_ascii_digit()) {
        let detail = "a valid C identifier must start with alphabetic character or '_', followed by a string of \
                   alphanumeric characters or '_' (e.g. 'my_name',  or 'MY_NAME',  or 'MyName', regex used for \
                   validation is '[A-Za-z_][A-Za-z0-9_]*')";
        errors.push(FieldError::invalid(path, id, detail));
    }
}

fn attribute_value(attribute: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    for name in ["string", "version"] {
        let value = text(attribute, name);
        let at_value = path.child(name);
        let is_version = || SEMANTIC_VERSION.as_ref().is_some_and(|version| version.is_match(value));
        if name == "version" && has(attribute, name) && !is_version() {
            let detail = "must be a string compatible with semver.org spec 2.0.0";
            errors.push(FieldError::invalid(at_value, value, detail));
        }
        if value.len() > TEXT_BYTES_MAX {
            errors.push(FieldError::too_long(at_value, TEXT_BYTES_MAX));
        }
    }
    let given = ["bool", "int", "string", "version"].iter().filter(|name| has(attribute, name)).count();
    if given != 1 {
        let shown = if given == 0 { Value::from("") } else { attribute.clone() };
        errors.push(FieldError::invalid(path, shown, "exactly one value must be specified"));
    }
}

/// A device selects its nodes if and only if its slice sets `perDeviceNodeSelection`.
fn node_selection(device: &Value, per_device_nodes: bool, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let fields = ["nodeName", "nodeSelector", "allNodes"];
    if !per_device_nodes {
        if fields.iter().any(|name| has(device, name)) {
            let detail = "`nodeName`, `nodeSelector` and `allNodes` can only be set if `perDeviceNodeSelection` is \
                       set to true in the ResourceSlice spec";
            errors.push(FieldError::invalid(path, Value::Null, detail));
        }
        return;
    }
    let mut set_fields = Vec::new();
    let node = text(device, "nodeName");
    if !node.is_empty() {
        set_fields.push("`nodeName`");
        check::report_invalid(node, names::dns1123_subdomain(node), &path.child("nodeName"), errors);
    } else if has(device, "nodeName") {
        errors.push(FieldError::invalid(path.child("nodeName"), node, "must not be empty"));
    }
    if has(device, "nodeSelector") {
        set_fields.push("`nodeSelector`");
        pod::validate_node_selector(at(device, "nodeSelector"), &path.child("nodeSelector"), errors);
    }
    if slice::true_or_unset(device, "allNodes", path, errors) {
        set_fields.push("`allNodes`");
    }
    match set_fields.len() {
        0 => errors.push(FieldError::required(path, NOT_ONE_NODE)),
        1 => {}
        _ => errors.push(FieldError::invalid(path, format!("{{{}}}", set_fields.join(", ")), NOT_ONE_NODE)),
    }
}

/// Validates `bindingConditions` and `bindingFailureConditions`.
pub(super) fn validate_binding_conditions(device: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let [desired, failed] = ["bindingConditions", "bindingFailureConditions"];
    for name in [desired, failed] {
        let at_field = path.child(name);
        for (i, one) in limit_items(list(device, name), CONDITIONS_MAX, &at_field, errors).iter().enumerate()
        {
            let one = one.as_str().unwrap_or_default();
            check::report_invalid(one, names::qualified_name(one), &at_field.index(i), errors);
        }
    }
    let good = list(device, desired);
    let bad = list(device, failed);
    let at_good = path.child(desired);
    let at_bad = path.child(failed);
    for i in check::duplicate_indices(good) {
        errors.push(FieldError::duplicate(at_good.index(i), good[i].clone()));
    }
    let known: HashSet<&Value> = good.iter().collect();
    let mut seen = HashSet::new();
    for (i, one) in bad.iter().enumerate() {
        if !seen.insert(one) {
            errors.push(FieldError::duplicate(at_bad.index(i), one.clone()));
        }
        if known.contains(one) {
            let detail = "bindingFailureConditions must not overlap with bindingConditions";
            errors.push(FieldError::invalid(at_bad.index(i), one.clone(), detail));
        }
    }
    match (good.is_empty(), bad.is_empty()) {
        (true, false) => {
            let detail = "bindingConditions are required to use bindingFailureConditions";
            errors.push(FieldError::invalid(at_good, Value::Null, detail));
        }
        (false, true) => {
            let detail = "bindingFailureConditions are required to use bindingConditions";
            errors.push(FieldError::invalid(at_bad, Value::Null, detail));
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn device_attributes_require_exactly_one_value() {
        let rows = [
            (json!({"attributes": {"model": {"string": "x"}, "a.example/size": {"int": 1}}}), vec![]),
            (
                json!({"attributes": {"driver": {"version": "1.2.3-rc.1+b"}}, "capacity": {"m": {"value": "1"}}}),
                vec![],
            ),
            (json!({"attributes": {"driver": {"version": "1.02.3"}}}), vec!["d.attributes[driver].version"]),
            (
                json!({"attributes": {"a": {}, "b": {"int": 1, "bool": true}}}),
                vec!["d.attributes[a]", "d.attributes[b]"],
            ),
            (
                json!({"attributes": {"1a": {"int": 1}, "/a": {"int": 1}, "a/b/c": {"int": 1}, "s": {"string": ""}}}),
                vec!["d.attributes", "d.attributes"],
            ),
            (
                json!({"capacity": {"a b": {"value": "1", "requestPolicy": {}}}}),
                vec!["d.capacity", "d.capacity[a b].requestPolicy"],
            ),
            (json!({"allNodes": true}), vec!["d"]),
            (
                json!({"taints": [{"key": "", "effect": ""}, {"key": "k", "value": "-", "effect": "Sometimes"}]}),
                vec![
                    "d.taints[0].key",
                    "d.taints[0].key",
                    "d.taints[0].effect",
                    "d.taints[1].value",
                    "d.taints[1].effect",
                ],
            ),
            (json!({"taints": vec![json!({}); 17]}), vec!["d.taints"]),
            (
                json!({"consumesCounters": [{"counterSet": "s", "counters": {"A": {"value": "1"}}}, {"counterSet": "s"}]}),
                vec![
                    "d.consumesCounters[0].counters",
                    "d.consumesCounters[1].counters",
                    "d.consumesCounters[1]",
                ],
            ),
            (
                json!({"bindingConditions": ["a", "a"], "bindingFailureConditions": ["a", "b b"]}),
                vec![
                    "d.bindingFailureConditions[1]",
                    "d.bindingConditions[1]",
                    "d.bindingFailureConditions[0]",
                ],
            ),
            (json!({"bindingConditions": ["a"]}), vec!["d.bindingFailureConditions"]),
        ];
        for (mut given, expected) in rows {
            given["name"] = "gpu-0".into();
            let mut errors = FieldErrors::new();
            validate(&given, None, false, &FieldPath::new("d"), &mut errors);
            errors.retain(|error| error.releases.contains(&coracle_api::Version::CURRENT));
            let paths: Vec<String> = errors.into_iter().map(|error| error.path).collect();
            assert_eq!(paths, expected, "{given}");
        }
    }

    #[test]
    fn validates_per_device_node_selection() {
        let rows = [
            (json!({"nodeName": "n"}), vec![]),
            (json!({}), vec!["d"]),
            (json!({"nodeName": "", "allNodes": false}), vec!["d.nodeName", "d.allNodes", "d"]),
            (json!({"nodeName": "n", "allNodes": true}), vec!["d"]),
            (json!({"nodeSelector": {}}), vec!["d.nodeSelector.nodeSelectorTerms"]),
        ];
        for (given, expected) in rows {
            let mut errors = FieldErrors::new();
            node_selection(&given, true, &FieldPath::new("d"), &mut errors);
            assert_eq!(errors.into_iter().map(|error| error.path).collect::<Vec<_>>(), expected, "{given}");
        }
    }

    #[test]
    fn truncates_middle_of_long_names() {
        let name = format!("{}/{}", "d".repeat(80), "n".repeat(40));
        let set_fields = truncate_key(&name);
        assert_eq!(set_fields.len(), KEY_BYTES_MAX);
        assert!(set_fields.starts_with("ddd") && set_fields.contains("...") && set_fields.ends_with("nnn"));
        assert_eq!(truncate_key("a/b"), "a/b");
    }
}
