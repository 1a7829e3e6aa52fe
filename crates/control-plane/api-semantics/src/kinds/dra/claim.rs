//! Validation shared by claims, claim templates and device classes: requests, constraints and driver configs.

use std::collections::{HashMap, HashSet};

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::super::{check, naming};
use super::{device, limit_items, selector, taint, unique, unique_by};
use crate::view::{at, has, int, list, list_mut, set_default, text};

const REQUESTS_MAX: usize = 32;
const CONSTRAINTS_MAX: usize = 32;
/// Maximum number of configs per claim or class.
pub(super) const CONFIGS_MAX: usize = 32;
const SUBREQUESTS_MAX: usize = 8;
/// Maximum size of opaque driver data.
const RAW_BYTES_MAX: usize = 10 * 1024;
const MODES: [&str; 2] = ["All", "ExactCount"];

/// Defaults the requests at `path` to `ExactCount` with a count of one.
pub(super) fn default_counts(object: &mut Value, path: &str) {
    for request in list_mut(object, path) {
        let Some(request) = request.as_object_mut() else { continue };
        if let Some(exactly) = request.get_mut("exactly") {
            default_count(exactly);
        }
        for subrequest in
            request.get_mut("firstAvailable").and_then(Value::as_array_mut).into_iter().flatten()
        {
            default_count(subrequest);
        }
    }
}

fn default_count(request: &mut Value) {
    let Some(request) = request.as_object_mut() else { return };
    set_default(request, "allocationMode", || "ExactCount".into());
    if request.get("allocationMode").and_then(Value::as_str) == Some("ExactCount")
        && request.get("count").is_none_or(|count| count.as_i64() == Some(0))
    {
        request.insert("count".to_owned(), 1.into());
    }
}

/// Validates an opaque driver config.
pub(super) fn validate_opaque_config(config: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let at_opaque = path.child("opaque");
    if !has(config, "opaque") {
        errors.push(FieldError::required(at_opaque, ""));
        return;
    }
    naming::validate_csi_driver(text(config, "opaque.driver"), &at_opaque.child("driver"), errors);
    validate_raw_extension(at(config, "opaque.parameters"), &at_opaque.child("parameters"), errors);
}

/// Validates opaque driver data: a JSON object of limited size.
pub(super) fn validate_raw_extension(value: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if value.is_null() {
        errors.push(FieldError::required(path, ""));
    } else if value.to_string().len() > RAW_BYTES_MAX {
        errors.push(FieldError::too_long(path, RAW_BYTES_MAX));
    } else if !value.is_object() {
        errors.push(FieldError::invalid(path, "<value omitted>", "must be a valid JSON object"));
    }
}

/// The names of a claim's requests, each with the names of its subrequests.
pub(super) struct RequestNames<'a>(HashMap<&'a str, HashSet<&'a str>>);

impl<'a> RequestNames<'a> {
    /// Collects the names from a claim's `devices`.
    pub(super) fn new(devices: &'a Value) -> Self {
        let subrequests = |request| {
            list(request, "firstAvailable").iter().map(|subrequest| text(subrequest, "name")).collect()
        };
        let named =
            list(devices, "requests").iter().map(|request| (text(request, "name"), subrequests(request)));
        Self(named.collect())
    }

    /// The `requests` of a constraint or config must name requests of the claim.
    pub(super) fn validate_references(&self, part: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
        let path = path.child("requests");
        let references = limit_items(list(part, "requests"), REQUESTS_MAX, &path, errors);
        for (i, reference) in references.iter().enumerate() {
            self.validate_reference(reference.as_str().unwrap_or_default(), &path.index(i), errors);
        }
        unique(references, |reference| reference.as_str().unwrap_or_default(), &path, errors);
    }

    /// Validates one reference: `request`, or `request/subrequest`.
    pub(super) fn validate_reference(&self, reference: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
        let parts: Vec<&str> = reference.split('/').collect();
        if parts.len() <= 2 {
            for part in &parts {
                check::report_invalid(part, names::dns1123_label(part), path, errors);
            }
        }
        let is_known = match parts[..] {
            [name] => self.0.contains_key(name),
            [name, subrequest] => {
                self.0.get(name).is_some_and(|subrequests| subrequests.contains(subrequest))
            }
            _ => false,
        };
        if !is_known {
            let detail = "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'";
            errors.push(FieldError::invalid(path, reference, detail));
        }
    }
}

/// Validates a claim's `devices`.
pub(super) fn validate_devices(devices: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let known = RequestNames::new(devices);
    let at_requests = path.child("requests");
    let requests = limit_items(list(devices, "requests"), REQUESTS_MAX, &at_requests, errors);
    for (i, one) in requests.iter().enumerate() {
        request(one, &at_requests.index(i), errors);
    }
    unique_by(requests, "name", &at_requests, errors);
    let at_constraints = path.child("constraints");
    let constraints = limit_items(list(devices, "constraints"), CONSTRAINTS_MAX, &at_constraints, errors);
    for (i, one) in constraints.iter().enumerate() {
        let item = at_constraints.index(i);
        known.validate_references(one, &item, errors);
        constraint(one, &item, errors);
    }
    let at_configs = path.child("config");
    for (i, one) in limit_items(list(devices, "config"), CONFIGS_MAX, &at_configs, errors).iter().enumerate()
    {
        let item = at_configs.index(i);
        known.validate_references(one, &item, errors);
        validate_opaque_config(one, &item, errors);
    }
}

/// A constraint names a fully qualified attribute that must match, or be distinct, across devices.
fn constraint(constraint: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let Some(name) = ["matchAttribute", "distinctAttribute"].into_iter().find(|name| has(constraint, name))
    else {
        let detail = "exactly one of \"matchAttribute\" or \"distinctAttribute\" is required, but multiple fields are set";
        errors.push(FieldError::required(path, detail).since(36));
        errors.push(FieldError::required(path.child("matchAttribute"), "").before(36));
        return;
    };
    let attribute = text(constraint, name);
    let place = path.child(name);
    device::validate_qualified_name(attribute, &place, errors);
    if !attribute.contains('/') {
        let detail = "a fully qualified name must be a domain and a name separated by a slash";
        errors.push(FieldError::invalid(place, attribute, detail));
    }
}

fn request(request: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let name = text(request, "name");
    check::report_invalid(name, names::dns1123_label(name), &path.child("name"), errors);
    let subrequests = list(request, "firstAvailable");
    match (has(request, "exactly"), subrequests.is_empty()) {
        (false, true) => {
            let detail = "exactly one of `exactly` or `firstAvailable` is required";
            errors.push(FieldError::required(path, detail));
        }
        (true, false) => {
            let detail =
                "exactly one of `exactly` or `firstAvailable` is required, but multiple fields are set";
            errors.push(FieldError::invalid(path, Value::Null, detail));
        }
        (true, true) => exact_request(at(request, "exactly"), &path.child("exactly"), errors),
        (false, false) => {
            let at_subrequests = path.child("firstAvailable");
            let subrequests = limit_items(subrequests, SUBREQUESTS_MAX, &at_subrequests, errors);
            for (i, subrequest) in subrequests.iter().enumerate() {
                let item = at_subrequests.index(i);
                let name = text(subrequest, "name");
                check::report_invalid(name, names::dns1123_label(name), &item.child("name"), errors);
                exact_request(subrequest, &item, errors);
            }
            unique_by(subrequests, "name", &at_subrequests, errors);
        }
    }
}

fn exact_request(request: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let class = check::required(request, "deviceClassName", path, errors);
    if !class.is_empty() {
        check::report_invalid(class, names::dns1123_subdomain(class), &path.child("deviceClassName"), errors);
    }
    selector::validate(list(request, "selectors"), &path.child("selectors"), errors);
    let mode = text(request, "allocationMode");
    let count = int(request, "count").unwrap_or_default();
    match mode {
        "All" if count != 0 => {
            let detail = "must not be specified when allocationMode is 'All'";
            errors.push(FieldError::invalid(path.child("count"), count, detail));
        }
        "ExactCount" if count <= 0 => {
            errors.push(FieldError::invalid(path.child("count"), count, "must be greater than zero"));
        }
        "All" | "ExactCount" => {}
        other => errors.push(FieldError::not_supported(path.child("allocationMode"), other, &MODES)),
    }
    taint::validate_tolerations(request, path, errors);
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn paths(errors: FieldErrors) -> Vec<String> {
        let current =
            errors.into_iter().filter(|error| error.releases.contains(&coracle_api::Version::CURRENT));
        current.map(|error| error.path).collect()
    }

    #[test]
    fn validates_claim_requests() {
        let mut object = json!({"spec": {"devices": {"requests": [
            {"name": "a", "exactly": {"deviceClassName": "c.example"}},
            {"name": "a", "firstAvailable": [{"name": "x", "deviceClassName": "", "allocationMode": "All", "count": 2}]},
            {"name": "B"}],
            "constraints": [{"requests": ["a/x", "z", "a/x/y", "z"]}, {"matchAttribute": "x"}],
            "config": [{}, {"opaque": {"driver": "", "parameters": 1}}]}}});
        default_counts(&mut object, "spec.devices.requests");
        assert_eq!(object["spec"]["devices"]["requests"][0]["exactly"]["count"], 1);
        let mut errors = FieldErrors::new();
        let spec = FieldPath::new("spec");
        validate_devices(at(&object, "spec.devices"), &spec.child("devices"), &mut errors);
        let base = "spec.devices";
        assert_eq!(
            paths(errors),
            [
                format!("{base}.requests[1].firstAvailable[0].deviceClassName"),
                format!("{base}.requests[1].firstAvailable[0].count"),
                format!("{base}.requests[2].name"),
                format!("{base}.requests[2]"),
                format!("{base}.requests[1]"),
                format!("{base}.constraints[0].requests[1]"),
                format!("{base}.constraints[0].requests[2]"),
                format!("{base}.constraints[0].requests[3]"),
                format!("{base}.constraints[0].requests[3]"),
                format!("{base}.constraints[0]"),
                format!("{base}.constraints[1].matchAttribute"),
                format!("{base}.config[0].opaque"),
                format!("{base}.config[1].opaque.driver"),
                format!("{base}.config[1].opaque.parameters"),
            ]
        );
    }
}
