//! Preparation and validation of pod status updates.

use std::collections::{HashMap, HashSet};

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use crate::check;
use crate::view::{at, has, int, list, list_mut, object_mut, restore_field, set_default, text};

const NOT_NEGATIVE: &str = "must be a non-negative integer";
/// The health states of a device.
const HEALTHS: [&str; 3] = ["Healthy", "Unhealthy", "Unknown"];

/// Restores what a write of the status may not change.
pub(super) fn prepare(new: &mut Value, old: &Value) {
    let stored = at(old, "status");
    if let Some(status) = object_mut(new, "status") {
        for name in ["qosClass", "observedGeneration"] {
            if let (Some(value), false) = (stored.get(name), status.get(name).is_some_and(|v| !v.is_null())) {
                status.insert(name.to_owned(), value.clone());
            }
        }
    }
    let known = by_name(list(stored, "conditions"), "type");
    for condition in list_mut(new, "status.conditions").iter_mut().filter_map(Value::as_object_mut) {
        let before = condition.get("type").and_then(Value::as_str).and_then(|ty| known.get(ty));
        let generation =
            before.map(|before| at(before, "observedGeneration")).filter(|value| !value.is_null());
        if let Some(generation) = generation {
            set_default(condition, "observedGeneration", || generation.clone());
        }
    }
    if let Some(metadata) = new.get_mut("metadata") {
        restore_field(metadata, at(old, "metadata"), "ownerReferences");
    }
}

/// Indexes items by their field `key`; the first of duplicates wins.
fn by_name<'a>(items: &'a [Value], key: &str) -> HashMap<&'a str, &'a Value> {
    items.iter().rev().map(|item| (text(item, key), item)).collect()
}

/// Validates a status update.
pub(super) fn validate(new: &Value, old: &Value, errors: &mut FieldErrors) {
    super::update::validate_annotations(new, old, errors);
    let path = FieldPath::new("status");
    let status = at(new, "status");
    let before = at(old, "status");
    conditions(status, &path, errors);
    nominated_node_name(status, old, &path, errors);
    observed_generation(status, &path, errors);
    check::immutable(new, old, "status.qosClass", errors);
    if !may_restart_all(old) {
        for (kind, own) in [
            ("containerStatuses", "containers"),
            ("initContainerStatuses", "initContainers"),
            ("ephemeralContainerStatuses", "ephemeralContainers"),
        ] {
            state_transitions(list(status, kind), list(before, kind), (kind, own), at(old, "spec"), errors);
        }
    }
    claims(new, &path.child("resourceClaimStatuses"), errors);
    ip_addresses(status, before, &path, errors);
    users(new, &path, errors);
    devices(new, errors);
}

/// Validates the users that the containers run as.
fn users(pod: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    for kind in ["containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses"] {
        let path = path.child(kind);
        for (i, status) in list(at(pod, "status"), kind).iter().enumerate() {
            let user = at(status, "user.linux");
            let item = path.index(i);
            let at_user = item.child("user.linux");
            if !user.is_null() && text(pod, "spec.os.name") == "windows" {
                errors.push(FieldError::forbidden(at_user, "cannot be set for a windows pod"));
                continue;
            }
            check::user_or_group(user, "uid", &at_user, errors);
            check::user_or_group(user, "gid", &at_user, errors);

            let at_groups = at_user.child("supplementalGroups");
            for (j, group) in list(user, "supplementalGroups").iter().filter_map(Value::as_i64).enumerate() {
                let messages = names::in_range(group, 0, i64::from(i32::MAX)).into_iter();
                errors
                    .extend(messages.map(|message| FieldError::invalid(at_groups.index(j), group, message)));
            }
        }
    }
}

fn nominated_node_name(status: &Value, old: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let nominated = text(status, "nominatedNodeName");
    if !nominated.is_empty() && nominated != text(old, "status.nominatedNodeName") {
        let at_field = path.child("nominatedNodeName");
        check::report_invalid(nominated, names::dns1123_subdomain(nominated), &at_field, errors);
        if !text(old, "spec.nodeName").is_empty() {
            let detail = "may not be set on pods that are already bound to a node";
            errors.push(FieldError::forbidden(at_field, detail).since(35));
        }
    }
}

fn ip_addresses(status: &Value, before: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let first = list(status, "hostIPs").first();
    let host_ip = text(status, "hostIP");
    if let Some(ip) = first.map(|first| text(first, "ip")).filter(|ip| *ip != host_ip) {
        errors.push(FieldError::invalid("status.hostIPs[0].ip", ip, "must be equal to `hostIP`"));
    }
    for name in ["podIPs", "hostIPs"] {
        addresses(status, before, name, path, errors);
    }
}

fn conditions(status: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let path = path.child("conditions");
    for (i, condition) in list(status, "conditions").iter().enumerate() {
        let item = path.index(i);
        let ty = text(condition, "type");
        observed_generation(condition, &item, errors);
        // So spelled by kube-apiserver.
        check::report_invalid(ty, names::qualified_name(ty), &item.child("Type"), errors);
    }
}

/// `observedGeneration` must not be negative.
fn observed_generation(owner: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if let Some(generation) = int(owner, "observedGeneration").filter(|generation| *generation < 0) {
        errors.push(FieldError::invalid(path.child("observedGeneration"), generation, NOT_NEGATIVE));
    }
}

/// Validates `resourceClaimStatuses`.
fn claims(new: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let known = by_name(list(new, "spec.resourceClaims"), "name");
    let mut reported: HashSet<&str> = HashSet::new();
    for (i, status) in list(new, "status.resourceClaimStatuses").iter().enumerate() {
        let item = path.index(i);
        let name = text(status, "name");
        let at_field = item.child("name");
        if !known.contains_key(name) {
            let detail = "must match the name of an entry in `spec.resourceClaims`";
            errors.push(FieldError::invalid(at_field, name, detail));
        }
        if !reported.insert(name) {
            errors.push(FieldError::duplicate(at_field, name));
        }
        if let Some(claim) = at(status, "resourceClaimName").as_str() {
            check::report_invalid(claim, names::dns1123_subdomain(claim), &at_field, errors);
        }
    }
}

/// Validates `allocatedResourcesStatus`, which may list only resources that the container requested.
fn devices(new: &Value, errors: &mut FieldErrors) {
    let status = FieldPath::new("status");
    for (kind, own) in [("containerStatuses", "containers"), ("initContainerStatuses", "initContainers")] {
        let path = status.child(kind);
        let containers = by_name(list(at(new, "spec"), own), "name");
        for (i, status) in list(at(new, "status"), kind).iter().enumerate() {
            let item = path.index(i);
            let container = containers.get(text(status, "name"));
            let at_field = item.child("allocatedResourcesStatus");
            for (j, devices) in list(status, "allocatedResourcesStatus").iter().enumerate() {
                let item = at_field.index(j);
                if let Some(container) = container {
                    requested_resource(
                        text(devices, "name"),
                        at(container, "resources"),
                        &item.child("name"),
                        errors,
                    );
                }
                device_health(devices, &item.child("resources"), errors);
            }
        }
    }
    let path = status.child("ephemeralContainerStatuses");
    for (i, status) in list(new, "status.ephemeralContainerStatuses").iter().enumerate() {
        if has(status, "allocatedResourcesStatus") {
            let at_field = path.index(i);
            let detail = "must not be specified in container status";
            errors.push(FieldError::forbidden(at_field.child("allocatedResourcesStatus"), detail));
        }
    }
}

fn requested_resource(name: &str, resources: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let (is_known, detail) = match name.strip_prefix("claim:") {
        Some(reference) => {
            let is_it = |claim: &Value| match (text(claim, "name"), text(claim, "request")) {
                (name, "") => reference == name,
                (name, request) => reference.split_once('/') == Some((name, request)),
            };
            let detail = "must match one of the container's resource claims in a format 'claim:<claimName>/<request>' or 'claim:<claimName>' if request is empty";
            (list(resources, "claims").iter().any(is_it), detail)
        }
        None => {
            let is_requested = at(resources, "requests").get(name).is_some();
            (is_requested, "must match one of the container's resource requests")
        }
    };
    if !is_known {
        errors.push(FieldError::invalid(path, name, detail));
    }
}

fn device_health(devices: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let mut reported: HashSet<&str> = HashSet::new();
    for (i, device) in list(devices, "resources").iter().enumerate() {
        let item = path.index(i);
        let health = text(device, "health");
        let id = text(device, "resourceID");
        if !HEALTHS.contains(&health) {
            errors.push(FieldError::not_supported(item.child("health"), health, &HEALTHS));
        }
        if !reported.insert(id) {
            errors.push(FieldError::duplicate(item.child("resourceID"), id));
        }
    }
}

/// A terminated container must stay terminated unless it may restart. `kind` names the status list that `new`
/// and `old` come from, `own` the matching container list of the spec.
fn state_transitions(
    new: &[Value],
    old: &[Value],
    (kind, own): (&str, &str),
    spec: &Value,
    errors: &mut FieldErrors,
) {
    let is_terminated = |container: &Value| !at(container, "state.terminated").is_null();
    if !old.iter().any(is_terminated) {
        return;
    }
    let status = FieldPath::new("status");
    let path = status.child(kind);
    let containers = by_name(list(spec, own), "name");
    let mut not_terminated: HashMap<&str, usize> = HashMap::new();
    for after in new.iter().filter(|after| !is_terminated(after)) {
        *not_terminated.entry(text(after, "name")).or_default() += 1;
    }
    for (i, before) in old.iter().enumerate().filter(|(_, before)| is_terminated(before)) {
        let name = text(before, "name");
        let container = containers.get(name);
        let own = container.map(|container| text(container, "restartPolicy")).unwrap_or_default();
        let policy = match (kind, own) {
            ("ephemeralContainerStatuses", _) => "Never",
            (_, "") => text(spec, "restartPolicy"),
            (_, own) => own,
        };
        let exit_code = int(before, "state.terminated.exitCode").unwrap_or_default();
        let may_restart = match policy {
            "Always" => true,
            "OnFailure" if exit_code != 0 => true,
            _ => container.is_some_and(|container| matches_restart_rule(container, exit_code)),
        };
        if may_restart {
            continue;
        }
        for _ in 0..not_terminated.get(name).copied().unwrap_or_default().min(check::LARGE_ERRORS_MAX) {
            let detail = "may not be transitioned to non-terminated state";
            errors.push(FieldError::forbidden(path.index(i).child("state"), detail));
        }
    }
}

/// Whether the exit of one container may restart them all.
fn may_restart_all(pod: &Value) -> bool {
    let containers = list(pod, "spec.initContainers").iter().chain(list(pod, "spec.containers"));
    let mut rules = containers.flat_map(|container| list(container, "restartPolicyRules"));
    rules.any(|rule| text(rule, "action") == "RestartAllContainers")
}

/// Whether one of the container's own rules restarts it after this exit code.
fn matches_restart_rule(container: &Value, exit_code: i64) -> bool {
    list(container, "restartPolicyRules").iter().any(|rule| {
        let codes = at(rule, "exitCodes");
        let listed = list(codes, "values").iter().any(|value| value.as_i64() == Some(exit_code));
        match text(codes, "operator") {
            "In" => listed,
            "NotIn" => !listed,
            _ => false,
        }
    })
}

/// A pod has at most one valid IP per family.
fn addresses(status: &Value, old: &Value, name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let path = path.child(name);
    let all = ips(status, name);
    let existing: HashSet<&str> = ips(old, name).into_iter().collect();
    for (i, ip) in all.iter().enumerate() {
        check::ip(ip, &existing, &path.index(i), errors);
    }
    let is_v6 = |ip: &&&str| ip.contains(':');
    let six = all.iter().filter(is_v6).count();
    let four = all.iter().filter(|ip| !is_v6(ip)).count();
    if six > 1 || four > 1 {
        let detail = "may specify no more than one IP for each IP family";
        errors.push(FieldError::invalid(path, at(status, name).clone(), detail));
    }
}

fn ips<'a>(status: &'a Value, name: &str) -> Vec<&'a str> {
    list(status, name).iter().map(|address| text(address, "ip")).collect()
}
