//! Validation of pod specs, in pods and in templates.

use std::collections::HashSet;

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::{Map, Value};

use super::containers::{self, PodContext};
use super::{env, profiles, resources, scheduling, security, volumes, windows};
use crate::view::{at, flag, int, list, map, text};
use crate::{check, metadata};

/// Maximum number of DNS nameservers.
const NAMESERVERS_MAX: usize = 3;
/// Maximum number of DNS search domains.
const SEARCHES_MAX: usize = 32;
/// Maximum length of the search list, including separating spaces.
const SEARCH_BYTES_MAX: usize = 2048;

/// A field that holds a name, and its validator.
type NameField = (&'static str, fn(&str) -> Vec<String>);

const REFERENCES: [NameField; 2] =
    [("serviceAccountName", names::dns1123_subdomain), ("nodeName", names::dns1123_subdomain)];
const HOST_NAMES: [NameField; 2] = [("hostname", names::dns1123_label), ("subdomain", names::dns1123_label)];
const CLASSES: [NameField; 2] =
    [("priorityClassName", names::dns1123_subdomain), ("runtimeClassName", names::dns1123_subdomain)];

/// Validates some fields of a spec.
type Rule = fn(&Value, &FieldPath<'_>, &mut FieldErrors);

/// The lists of containers that a spec has.
const CONTAINERS: &[&str] = &["containers", "initContainers", "ephemeralContainers"];
/// Validators in reporting order, each with the fields that trigger it. A pod sets about a dozen of some
/// forty fields, so the validators of unset ones are skipped.
const RULES: [(&[&str], Rule); 20] = [
    (&["nodeSelector"], |spec, path, errors| {
        metadata::validate_label_map(at(spec, "nodeSelector"), &path.child("nodeSelector"), errors);
    }),
    (&["securityContext", "shareProcessNamespace"], security::validate_pod),
    (&["affinity"], scheduling::validate_affinity),
    (&["dnsPolicy", "dnsConfig"], dns),
    (&["readinessGates"], scheduling::validate_readiness_gates),
    (&["schedulingGates"], scheduling::validate_gates),
    (&["topologySpreadConstraints"], scheduling::validate_topology_spread),
    (CONTAINERS, windows::validate_host_process),
    (&["hostUsers"], security::validate_host_users),
    (&["hostnameOverride"], hostname_override),
    (&["serviceAccountName", "nodeName"], |spec, path, errors| name_fields(spec, &REFERENCES, path, errors)),
    (&["activeDeadlineSeconds"], deadline),
    (&["hostname", "subdomain"], |spec, path, errors| name_fields(spec, &HOST_NAMES, path, errors)),
    (&["tolerations"], scheduling::validate_tolerations),
    (&["hostAliases"], aliases),
    (&["priorityClassName", "runtimeClassName"], |spec, path, errors| {
        name_fields(spec, &CLASSES, path, errors)
    }),
    (&["preemptionPolicy"], |spec, path, errors| {
        check::one_of(spec, "preemptionPolicy", &["PreemptLowerPriority", "Never"], path, errors);
    }),
    (&["overhead"], |spec, path, errors| {
        resources::validate_overhead(at(spec, "overhead"), &path.child("overhead"), errors);
    }),
    (&["os"], windows::validate_os_fields),
    (CONTAINERS, env::validate_file_key_volumes),
];

/// The annotation that ranks pods for deletion on scale-down.
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";
/// Tolerations as JSON, from before there was a field.
const TOLERATIONS: &str = "scheduler.alpha.kubernetes.io/tolerations";
/// Maximum length of `hostnameOverride`.
const HOST_NAME_BYTES_MAX: usize = 64;

/// Whose spec it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::kinds) enum Owner {
    /// A pod.
    Pod,
    /// The template of a workload.
    Template,
}

/// Validates a pod spec.
pub(in crate::kinds) fn validate_spec(
    spec: &Value,
    owner: Owner,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let volumes = volumes::validate(spec, path, errors);
    let claims = resources::validate_pod_claims(spec, path, errors);
    containers::validate(PodContext { spec, volumes: &volumes, claims: &claims }, path, errors);
    resources::validate_pod(spec, &claims, path, errors);
    containers::validate_host_network_ports(spec, owner == Owner::Pod, path, errors);
    check::required_one_of(spec, "restartPolicy", &["Always", "OnFailure", "Never"], path, errors);
    let policies = ["ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"];
    check::required_one_of(spec, "dnsPolicy", &policies, path, errors);
    let fields: Vec<&str> = spec.as_object().into_iter().flatten().map(|(name, _)| name.as_str()).collect();
    for (_, rule) in RULES.iter().filter(|(triggers, _)| triggers.iter().any(|name| fields.contains(name))) {
        rule(spec, path, errors);
    }
}

/// Validates `hostnameOverride`.
fn hostname_override(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let Some(name) = at(spec, "hostnameOverride").as_str() else { return };
    let at_field = path.child("hostnameOverride");
    for other in ["setHostnameAsFQDN", "hostNetwork"].into_iter().filter(|other| flag(spec, other)) {
        errors.push(FieldError::forbidden(at_field, format!("may not be specified when {other} is true")));
    }
    if name.len() > HOST_NAME_BYTES_MAX {
        errors.push(FieldError::too_long(at_field, HOST_NAME_BYTES_MAX));
    }
    check::report_invalid(name, names::dns1123_subdomain(name), &at_field, errors);
}

/// Checks that apply to pods but not to templates, which predate them.
pub(super) fn validate_pod_only(object: &Value, errors: &mut FieldErrors) {
    let spec = at(object, "spec");
    let path = FieldPath::new("spec");
    volumes::validate_ephemeral_claims(object, &path, errors);
    volumes::validate_projected_tokens(spec, &path, errors);
    for kind in ["containers", "initContainers"] {
        let lists = path.child(kind);
        for (i, container) in list(spec, kind).iter().enumerate() {
            containers::validate_image_trimmed(container, &lists.index(i), errors);
        }
    }
}

/// Checks that apply only on create.
pub(super) fn validate_create(object: &Value, errors: &mut FieldErrors) {
    let spec = at(object, "spec");
    let path = FieldPath::new("spec");
    if !list(spec, "ephemeralContainers").is_empty() {
        errors.push(FieldError::forbidden(path.child("ephemeralContainers"), "cannot be set on create"));
    }
    if !text(spec, "nodeName").is_empty() && !list(spec, "schedulingGates").is_empty() {
        let detail = "cannot be set until all schedulingGates have been cleared";
        errors.push(FieldError::forbidden(path.child("nodeName"), detail));
    }
    profiles::validate_fields_match(object, errors);
}

/// Validates the well-known pod annotations; `path` is that of the annotations.
pub(in crate::kinds) fn validate_annotations(
    metadata: &Value,
    spec: &Value,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let Some(annotations) = map(metadata, "annotations") else { return };
    let annotation = |name: &str| annotations.get(name).and_then(Value::as_str);
    if let Some(value) = annotation(super::MIRROR)
        && text(spec, "nodeName").is_empty()
    {
        let detail = "must set spec.nodeName if mirror pod annotation is set";
        errors.push(FieldError::invalid(path.key(super::MIRROR), value, detail));
    }
    if let Some(Err(error)) = annotation(TOLERATIONS).map(serde_json::from_str::<Vec<Map<String, Value>>>) {
        errors.push(FieldError::invalid(path, TOLERATIONS, error.to_string()));
    }
    if let Some(value) = annotation(DELETION_COST) {
        let is_canonical =
            value == "0" || value.starts_with(['-', '1', '2', '3', '4', '5', '6', '7', '8', '9']);
        if !is_canonical || value.parse::<i32>().is_err() {
            errors.push(FieldError::invalid(path.key(DELETION_COST), value, "must be a 32bit integer"));
        }
    }
    profiles::validate(metadata, spec, path, errors);
}

fn name_fields(spec: &Value, fields: &[NameField], path: &FieldPath<'_>, errors: &mut FieldErrors) {
    for (name, rule) in fields {
        // Decoding drops an empty string, unless the field is a pointer in Go.
        if let Some(value) = at(spec, name).as_str() {
            check::report_invalid(value, rule(value), &path.child(name), errors);
        }
    }
}

fn deadline(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if let Some(deadline) = int(spec, "activeDeadlineSeconds") {
        for detail in names::in_range(deadline, 1, i64::from(i32::MAX)) {
            errors.push(FieldError::invalid(path.child("activeDeadlineSeconds"), deadline, detail));
        }
    }
}

fn aliases(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let path = path.child("hostAliases");
    for (i, alias) in list(spec, "hostAliases").iter().enumerate() {
        let item = path.index(i);
        let ip = text(alias, "ip");
        check::ip(ip, &HashSet::new(), &item.child("ip"), errors);
        let hostnames = item.child("hostnames");
        for (j, name) in list(alias, "hostnames").iter().enumerate() {
            let name = name.as_str().unwrap_or_default();
            check::report_invalid(name, names::dns1123_subdomain(name), &hostnames.index(j), errors);
        }
    }
}

fn dns(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let config = at(spec, "dnsConfig");
    let path = path.child("dnsConfig");
    let needs_config = text(spec, "dnsPolicy") == "None";
    if config.is_null() {
        if needs_config {
            let detail = "must provide `dnsConfig` when `dnsPolicy` is None";
            errors.push(FieldError::required(path, detail));
        }
        return;
    }
    let at_servers = path.child("nameservers");
    if needs_config && list(config, "nameservers").is_empty() {
        let detail = "must provide at least one DNS nameserver when `dnsPolicy` is None";
        errors.push(FieldError::required(at_servers, detail));
        return;
    }
    nameservers(config, &at_servers, errors);
    searches(config, &path.child("searches"), errors);
    let options = path.child("options");
    for (i, option) in list(config, "options").iter().enumerate() {
        if text(option, "name").is_empty() {
            errors.push(FieldError::required(options.index(i), "must not be empty"));
        }
    }
}

fn nameservers(config: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let servers = list(config, "nameservers");
    if servers.len() > NAMESERVERS_MAX {
        let detail = format!("must not have more than {NAMESERVERS_MAX} nameservers");
        errors.push(FieldError::invalid(path, at(config, "nameservers").clone(), detail));
    }
    for (i, server) in servers.iter().enumerate() {
        let server = server.as_str().unwrap_or_default();
        check::ip(server, &HashSet::new(), &path.index(i), errors);
    }
}

fn searches(config: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let all: Vec<&str> = list(config, "searches").iter().filter_map(Value::as_str).collect();
    let bytes = all.iter().map(|search| search.len() + 1).sum::<usize>().saturating_sub(1);
    if all.len() > SEARCHES_MAX {
        let detail = format!("must not have more than {SEARCHES_MAX} search paths");
        errors.push(FieldError::invalid(path, at(config, "searches").clone(), detail));
    }
    if bytes > SEARCH_BYTES_MAX {
        let detail = format!(
            "must not have more than {SEARCH_BYTES_MAX} characters (including spaces) in the search list"
        );
        errors.push(FieldError::invalid(path, at(config, "searches").clone(), detail));
    }
    for (i, search) in all.iter().enumerate() {
        check::report_invalid(search, names::search_domain(search), &path.index(i), errors);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn rules_depend_only_on_their_listed_fields() {
        let wrong = json!({
            "activeDeadlineSeconds": 0,
            "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {}}},
            "containers": [{"name": "c", "env": [{"valueFrom": {"fileKeyRef": {"volumeName": "none"}}}]}],
            "dnsPolicy": "None",
            "hostAliases": [{"ip": "a b"}],
            "hostPID": true,
            "hostUsers": false,
            "hostname": "a b",
            "hostnameOverride": "a b",
            "nodeName": "a b",
            "nodeSelector": {"a b": "c"},
            "os": {},
            "overhead": {"a b": "1"},
            "preemptionPolicy": "a b",
            "priorityClassName": "a b",
            "readinessGates": [{}],
            "schedulingGates": [{}],
            "securityContext": {"windowsOptions": {"hostProcess": true}},
            "shareProcessNamespace": true,
            "tolerations": [{"operator": "a b"}],
            "topologySpreadConstraints": [{}],
        });
        let faults = |rule: Rule, spec: &Value| {
            let mut errors = FieldErrors::new();
            rule(spec, &FieldPath::new("spec"), &mut errors);
            errors
        };
        for (triggers, rule) in RULES {
            assert!(!faults(rule, &wrong).is_empty(), "{triggers:?}");
            let mut others = wrong.clone();
            others.as_object_mut().unwrap().retain(|name, _| !triggers.contains(&name.as_str()));
            assert_eq!(faults(rule, &others), FieldErrors::new(), "{triggers:?}");
        }
    }
}
