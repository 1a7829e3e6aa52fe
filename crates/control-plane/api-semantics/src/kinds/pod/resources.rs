//! Validation of the resource requests, limits and claims of containers and pods.

use std::collections::{BTreeSet, HashSet};

use coracle_api::quantity::Quantity;
use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::defaults::sum_container_resources;
use crate::check;
use crate::kinds::resource;
use crate::view::{at, entries, has, list, text};

/// Limits on the list of claim names in the error about an unknown claim.
const LISTED_NAMES_MAX: usize = 100;
const LISTED_CHARS_MAX: usize = 1_000;

/// Validates a resource name.
type NameRule = fn(&str, &FieldPath<'_>, &mut FieldErrors);

/// Validates a container's resources; `claims` are the pod's resource claims.
pub(in crate::kinds) fn validate_container(
    resources: &Value,
    claims: &BTreeSet<&str>,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    requirements(resources, resource::validate_container_name, claims, path, errors);
}

/// Validates a pod's `overhead`.
pub(super) fn validate_overhead(overhead: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    validate_container(&serde_json::json!({"limits": overhead}), &BTreeSet::new(), path, errors);
}

/// Validates the pod-level resources; `at_spec` is the spec's path.
pub(super) fn validate_pod(
    spec: &Value,
    claims: &BTreeSet<&str>,
    at_spec: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let resources = at(spec, "resources");
    let path = at_spec.child("resources");
    if !resources.is_object() {
        return;
    }
    if text(spec, "os.name") == "windows" {
        errors.push(FieldError::forbidden(path, "may not be set for a windows pod"));
        return;
    }
    if has(resources, "claims") {
        let detail = "claims may not be set for Resources at pod-level";
        errors.push(FieldError::forbidden(path.child("claims"), detail));
    }
    requirements(resources, pod_resource_name, claims, &path, errors);
    covers_containers(spec, "requests", &path, errors);
    covers_containers(spec, "limits", &path, errors);
    container_limits_within_pod(spec, resources, &path, errors);
}

/// No container's limit may exceed the pod-level limit.
fn container_limits_within_pod(
    spec: &Value,
    resources: &Value,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    // The unusual error path for a container's limit matches kube-apiserver's.
    let containers = path.child("containers");
    for (i, container) in list(spec, "containers").iter().enumerate() {
        let item = containers.index(i);
        for (name, value) in entries(container, "resources.limits") {
            let pod_level = at(resources, "limits").get(name).and_then(|v| Quantity::from_value(v).ok());
            let (Some(pod_level), Ok(limit)) = (pod_level, Quantity::from_value(value)) else { continue };
            if limit > pod_level {
                let detail = format!("must be less than or equal to pod limits of {pod_level}");
                errors.push(FieldError::invalid(item.key(name).child("limits"), limit.to_string(), detail));
            }
        }
    }
}

/// Pod-level requests and huge page limits must be at least the containers' total.
fn covers_containers(spec: &Value, kind: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let path = path.child(kind);
    let sums = sum_container_resources(spec, kind);
    for (name, value) in entries(at(spec, "resources"), kind) {
        let is_summed = kind == "requests" || resource::is_huge_pages(name);
        let sum = sums.get(name.as_str()).filter(|_| is_summed);
        let (Ok(pod_level), Some(sum)) = (Quantity::from_value(value), sum) else { continue };
        if *sum > pod_level {
            let detail = format!("must be greater than or equal to aggregate container {kind} of {sum}");
            errors.push(FieldError::invalid(path.key(name), pod_level.to_string(), detail));
        }
    }
}

/// Only CPU, memory and huge pages are allowed at pod level.
fn pod_resource_name(name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let before = errors.len();
    resource::validate_name(name, path, errors);
    if errors.len() == before && !matches!(name, "cpu" | "memory") && !resource::is_huge_pages(name) {
        errors.push(FieldError::not_supported(path, name, &["cpu", "hugepages-", "memory"]));
    }
}

fn requirements(
    resources: &Value,
    name_rule: NameRule,
    claims: &BTreeSet<&str>,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let limits = path.child("limits");
    let requests = path.child("requests");
    let mut has_pages = false;
    let mut has_cpu_or_memory = false;
    let mut check_entry = |name: &str, value: &Value, at_field: &FieldPath<'_>, errors: &mut FieldErrors| {
        name_rule(name, at_field, errors);
        let amount = resource::validate_quantity(name, value, at_field, errors);
        has_pages |= resource::is_huge_pages(name);
        has_cpu_or_memory |= matches!(name, "cpu" | "memory");
        amount
    };
    for (name, value) in entries(resources, "limits") {
        let at_field = limits.key(name);
        if let Some(limit) = check_entry(name, value, &at_field, errors) {
            resource::validate_huge_pages(name, limit, &at_field, errors);
        }
    }
    for (name, value) in entries(resources, "requests") {
        let at_field = requests.key(name);
        let Some(request) = check_entry(name, value, &at_field, errors) else { continue };
        let limit = at(resources, "limits").get(name).and_then(|v| Quantity::from_value(v).ok());
        request_within_limit(name, request, limit, (&limits, &requests), errors);
        resource::validate_huge_pages(name, request, &at_field, errors);
    }
    if has_pages && !has_cpu_or_memory {
        errors.push(FieldError::forbidden(path, "HugePages require cpu or memory"));
    }
    self::claims(resources, claims, &path.child("claims"), errors);
}

/// A request must not exceed its limit, and must equal it if the resource cannot be overcommitted.
fn request_within_limit(
    name: &str,
    request: Quantity,
    limit: Option<Quantity>,
    (limits, requests): (&FieldPath<'_>, &FieldPath<'_>),
    errors: &mut FieldErrors,
) {
    let overcommits = resource::allows_overcommit(name);
    let detail = match limit {
        None if overcommits => return,
        None => {
            errors.push(FieldError::required(limits, "Limit must be set for non overcommitable resources"));
            return;
        }
        Some(limit) if request != limit && !overcommits => {
            format!("must be equal to {name} limit of {limit}")
        }
        Some(limit) if request > limit => format!("must be less than or equal to {name} limit of {limit}"),
        Some(_) => return,
    };
    errors.push(FieldError::invalid(requests, request.to_string(), detail));
}

/// Validates a container's references to the pod's claims: to a whole claim, or to single requests.
fn claims(resources: &Value, known: &BTreeSet<&str>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let mut seen: HashSet<String> = HashSet::new();
    // Claims that are referenced by request.
    let mut by_request: HashSet<&str> = HashSet::new();
    for (i, claim) in list(resources, "claims").iter().enumerate() {
        let name = text(claim, "name");
        let request = text(claim, "request");
        let item = path.index(i);
        if name.is_empty() {
            errors.push(FieldError::required(item, ""));
            continue;
        }
        let mut key = name.to_owned();
        if seen.contains(name) {
            errors.push(FieldError::duplicate(item, name));
        } else {
            if !request.is_empty() {
                check::report_invalid(request, names::dns1123_label(request), &item.child("request"), errors);
                key = format!("{name}/{request}");
                by_request.insert(name);
            }
            let is_taken = request.is_empty() && by_request.contains(name);
            if is_taken || seen.contains(&key) {
                errors.push(FieldError::duplicate(item, key.as_str()));
            }
            seen.insert(key);
        }
        if !known.contains(name) {
            let names: Vec<&str> = known.iter().copied().take(LISTED_NAMES_MAX).collect();
            let known = if names.is_empty() {
                " which is empty".to_owned()
            } else {
                format!(": {:.LISTED_CHARS_MAX$}", names.join(", "))
            };
            let mut error = FieldError::not_found(item, name);
            error.detail = format!("must be one of the names in pod.spec.resourceClaims{known}");
            errors.push(error);
        }
    }
}

/// Validates the pod's `resourceClaims` and returns their names.
pub(super) fn validate_pod_claims<'a>(
    spec: &'a Value,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) -> BTreeSet<&'a str> {
    let path = path.child("resourceClaims");
    let mut seen: BTreeSet<&str> = BTreeSet::new();
    for (i, claim) in list(spec, "resourceClaims").iter().enumerate() {
        let item = path.index(i);
        let name = check::required(claim, "name", &item, errors);
        if !name.is_empty() {
            if seen.insert(name) {
                check::report_invalid(name, names::dns1123_label(name), &item.child("name"), errors);
            } else {
                errors.push(FieldError::duplicate(item.child("name"), name));
            }
        }
        let sources = ["resourceClaimName", "resourceClaimTemplateName"];
        let detail = match sources.iter().filter(|source| has(claim, source)).count() {
            0 => Some("must specify one of: `resourceClaimName`, `resourceClaimTemplateName`"),
            1 => None,
            _ => Some("at most one of `resourceClaimName` or `resourceClaimTemplateName` may be specified"),
        };
        errors.extend(detail.map(|detail| FieldError::invalid(item, claim.clone(), detail)));
        for source in sources.into_iter().filter(|source| has(claim, source)) {
            let name = text(claim, source);
            check::report_invalid(name, names::dns1123_subdomain(name), &item.child(source), errors);
        }
    }
    seen
}

/// Validates a container's `resizePolicy`; `spec` is the pod's.
pub(super) fn validate_resize_policy(
    container: &Value,
    spec: &Value,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let path = path.child("resizePolicy");
    let mut seen: HashSet<&str> = HashSet::new();
    for (i, policy) in list(container, "resizePolicy").iter().enumerate() {
        let name = text(policy, "resourceName");
        let restart = text(policy, "restartPolicy");
        if seen.contains(&name) {
            errors.push(FieldError::duplicate(path.index(i), name));
        }
        seen.insert(name);
        for (value, known) in [(name, ["cpu", "memory"]), (restart, ["NotRequired", "RestartContainer"])] {
            if value.is_empty() {
                errors.push(FieldError::required(path, ""));
            } else if !known.contains(&value) {
                errors.push(FieldError::not_supported(path, value, &known));
            }
        }
        if restart != "NotRequired" && text(spec, "restartPolicy") == "Never" {
            let detail = "must be 'NotRequired' when pod `restartPolicy` is 'Never'";
            errors.push(FieldError::invalid(path, restart, detail).since(36));
            errors.push(FieldError::invalid(path, restart, detail.replace("pod ", "")).before(36));
        }
    }
}
