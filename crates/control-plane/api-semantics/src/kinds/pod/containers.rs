//! Validation of a pod's regular, init and ephemeral containers.

use std::collections::{BTreeSet, HashMap, HashSet};

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::handlers::PROBES;
use super::{env, handlers, mounts, resources, security};
use crate::check;
use crate::view::{at, has, int, list, present_fields, text};

const POLICIES: [&str; 3] = ["Always", "Never", "OnFailure"];
const ACTIONS: [&str; 2] = ["Restart", "RestartAllContainers"];
const OPERATORS: [&str; 2] = ["In", "NotIn"];
/// Maximum number of `restartPolicyRules` per container.
const RULES_MAX: usize = 20;
/// Exit codes that such a rule may list.
const EXIT_CODES_MAX: usize = 255;
const NOT_PLAIN_INIT: &str = "may not be set for init containers without restartPolicy=Always";
const NOT_EPHEMERAL: &str = "cannot be set for an Ephemeral Container";
/// Fields that an ephemeral container must not set, in reporting order.
const EPHEMERAL_FORBIDDEN: [&str; 9] = [
    "ports",
    "resources",
    "resizePolicy",
    "restartPolicy",
    "restartPolicyRules",
    "livenessProbe",
    "readinessProbe",
    "startupProbe",
    "lifecycle",
];

/// The parts of a pod that container validation needs.
#[derive(Clone, Copy)]
pub(super) struct PodContext<'a> {
    /// The pod's spec.
    pub(super) spec: &'a Value,
    /// Its valid volumes, by name.
    pub(super) volumes: &'a HashMap<&'a str, &'a Value>,
    /// The names of its resource claims.
    pub(super) claims: &'a BTreeSet<&'a str>,
}

/// Validates the regular, init and ephemeral containers.
pub(super) fn validate(pod: PodContext<'_>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    regular(pod, &path.child("containers"), errors);
    init(pod, &path.child("initContainers"), errors);
    ephemeral(pod, &path.child("ephemeralContainers"), errors);
}

fn regular(pod: PodContext<'_>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let containers = list(pod.spec, "containers");
    if containers.is_empty() {
        errors.push(FieldError::required(path, ""));
        return;
    }
    let mut names: HashSet<&str> = HashSet::new();
    for (i, container) in containers.iter().enumerate() {
        let item = path.index(i);
        common(container, pod, &item, errors);
        unique_name(container, &mut names, &item, errors);
        handlers::validate(container, pod.spec, &item, errors);
        restart_policy(container, &item, errors);
        if has_policy_without_rules(container) {
            let detail = "may not be set for non-init containers";
            errors.push(FieldError::forbidden(item.child("restartPolicy"), detail).before(34));
        }
    }
    host_ports(containers, path, errors);
}

fn init(pod: PodContext<'_>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let containers = list(pod.spec, "initContainers");
    if containers.is_empty() {
        return;
    }
    let mut names = names_of(pod.spec, "containers");
    for (i, container) in containers.iter().enumerate() {
        let item = path.index(i);
        common(container, pod, &item, errors);
        restart_policy(container, &item, errors);
        let policy = text(container, "restartPolicy");
        if has_policy_without_rules(container) && policy != "Always" {
            errors
                .push(FieldError::not_supported(item.child("restartPolicy"), policy, &["Always"]).before(34));
        }
        unique_name(container, &mut names, &item, errors);
        // Init containers run one at a time, so their host ports cannot conflict. The error path lacks the
        // real index, as in kube-apiserver.
        host_ports(std::slice::from_ref(container), path, errors);
        // A sidecar (`restartPolicy: Always`) may have probes and lifecycle hooks.
        if text(container, "restartPolicy") == "Always" {
            handlers::validate(container, pod.spec, &item, errors);
            continue;
        }
        non_sidecar_init(container, &item, errors);
    }
}

/// An init container that runs to completion has no hooks or probes, and is not restarted for a resize.
fn non_sidecar_init(container: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    for name in ["lifecycle"].into_iter().chain(PROBES) {
        if has(container, name) {
            errors.push(FieldError::forbidden(path.child(name), NOT_PLAIN_INIT));
        }
    }
    let policies = path.child("resizePolicy");
    for (j, policy) in list(container, "resizePolicy").iter().enumerate() {
        let restart = text(policy, "restartPolicy");
        let at_field = policies.index(j);
        if restart == "RestartContainer" {
            let detail = "must not be set to 'RestartContainer' for non-sidecar initContainers";
            errors.push(FieldError::invalid(at_field.child("restartPolicy"), restart, detail));
        }
    }
}

fn ephemeral(pod: PodContext<'_>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let containers = list(pod.spec, "ephemeralContainers");
    if containers.is_empty() {
        return;
    }
    let mut others = names_of(pod.spec, "containers");
    others.extend(names_of(pod.spec, "initContainers"));
    let mut names = others.clone();
    for (i, container) in containers.iter().enumerate() {
        let item = path.index(i);
        common(container, pod, &item, errors);
        validate_image_trimmed(container, &item, errors);
        unique_name(container, &mut names, &item, errors);
        let target = text(container, "targetContainerName");
        if !target.is_empty() && !others.contains(&target) {
            errors.push(FieldError::not_found(item.child("targetContainerName"), target));
        }
        for name in EPHEMERAL_FORBIDDEN.into_iter().filter(|name| is_set(container, name)) {
            errors.push(FieldError::forbidden(item.child(name), NOT_EPHEMERAL));
        }
        mounts::forbid_sub_paths(container, &item, NOT_EPHEMERAL, errors);
    }
}

fn is_set(container: &Value, name: &str) -> bool {
    match at(container, name) {
        Value::Null => false,
        // Every container has resources, if only empty ones.
        Value::Object(map) => name != "resources" || !map.is_empty(),
        _ => true,
    }
}

/// Calls `visit` with each container and its path: init, then regular, then ephemeral.
pub(super) fn for_each(spec: &Value, path: &FieldPath<'_>, visit: &mut dyn FnMut(&Value, &FieldPath<'_>)) {
    for kind in present_fields(spec, &["initContainers", "containers", "ephemeralContainers"]) {
        let lists = path.child(kind);
        for (i, container) in list(spec, kind).iter().enumerate() {
            visit(container, &lists.index(i));
        }
    }
}

/// The names of the containers in one of the three lists.
pub(super) fn names_of<'a>(spec: &'a Value, kind: &str) -> HashSet<&'a str> {
    list(spec, kind).iter().map(|container| text(container, "name")).collect()
}

/// A container's name must not be in `names` yet; adds it.
fn unique_name<'a>(
    container: &'a Value,
    names: &mut HashSet<&'a str>,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let name = text(container, "name");
    if names.contains(&name) {
        errors.push(FieldError::duplicate(path.child("name"), name));
    } else {
        names.insert(name);
    }
}

fn common(container: &Value, pod: PodContext<'_>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let name = check::required(container, "name", path, errors);
    if !name.is_empty() {
        check::report_invalid(name, names::dns1123_label(name), &path.child("name"), errors);
    }
    check::required(container, "image", path, errors);
    let known = ["File", "FallbackToLogsOnError"];
    check::required_one_of(container, "terminationMessagePolicy", &known, path, errors);
    ports(container, path, errors);
    env::validate(container, path, errors);
    mounts::validate(container, pod.volumes, path, errors);
    check::required_one_of(container, "imagePullPolicy", &["Always", "IfNotPresent", "Never"], path, errors);
    resources::validate_container(at(container, "resources"), pod.claims, &path.child("resources"), errors);
    resources::validate_resize_policy(container, pod.spec, path, errors);
    let context = at(container, "securityContext");
    security::validate_container(context, pod.spec, &path.child("securityContext"), errors);
}

/// A pod's image must have no surrounding whitespace. Templates are exempt for compatibility.
pub(super) fn validate_image_trimmed(container: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let image = text(container, "image");
    if image.trim() != image {
        let detail = "must not have leading or trailing whitespace";
        errors.push(FieldError::invalid(path.child("image"), image, detail));
    }
}

/// Before Kubernetes 1.34, only a sidecar could have a restart policy (KEP-5307). Rules show that a newer release has
/// stored the object, because they are dropped otherwise.
fn has_policy_without_rules(container: &Value) -> bool {
    has(container, "restartPolicy") && !has(container, "restartPolicyRules")
}

/// Validates a container's own `restartPolicy` and `restartPolicyRules`.
fn restart_policy(container: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let rules = list(container, "restartPolicyRules");
    if has(container, "restartPolicy") {
        let policy = text(container, "restartPolicy");
        if !POLICIES.contains(&policy) {
            errors.push(FieldError::not_supported(path.child("restartPolicy"), policy, &POLICIES).since(35));
        }
    } else if !rules.is_empty() {
        let detail = "must specify restartPolicy when restart rules are used";
        errors.push(FieldError::required(path.child("restartPolicy"), detail));
    }
    let path = path.child("restartPolicyRules");
    if rules.len() > RULES_MAX {
        errors.push(FieldError::too_many(path, rules.len(), RULES_MAX));
    }
    for (i, rule) in rules.iter().enumerate() {
        restart_rule(rule, &path.index(i), errors);
    }
}

fn restart_rule(rule: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let action = text(rule, "action");
    let codes = at(rule, "exitCodes");
    let at_codes = path.child("exitCodes");
    if !ACTIONS.contains(&action) {
        errors.push(FieldError::not_supported(path.child("action"), action, &ACTIONS));
    }
    if codes.is_null() {
        errors.push(FieldError::required(at_codes, "must be specified"));
        return;
    }
    let operator = text(codes, "operator");
    let count = list(codes, "values").len();
    if !OPERATORS.contains(&operator) {
        errors.push(FieldError::not_supported(at_codes.child("operator"), operator, &OPERATORS));
    }
    if count > EXIT_CODES_MAX {
        errors.push(FieldError::too_many(at_codes.child("values"), count, EXIT_CODES_MAX));
    }
}

fn ports(container: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let path = path.child("ports");
    let mut seen: HashSet<&str> = HashSet::new();
    for (i, port) in list(container, "ports").iter().enumerate() {
        let item = path.index(i);
        let name = text(port, "name");
        if !name.is_empty() {
            let messages = names::port_name(name);
            if !messages.is_empty() {
                check::report_invalid(name, messages, &item.child("name"), errors);
            } else if seen.contains(&name) {
                errors.push(FieldError::duplicate(item.child("name"), name));
            } else {
                seen.insert(name);
            }
        }
        match int(port, "containerPort").unwrap_or_default() {
            0 => errors.push(FieldError::required(item.child("containerPort"), "")),
            number => check::port(number, &item.child("containerPort"), errors),
        }
        if let Some(number) = int(port, "hostPort").filter(|n| *n != 0) {
            check::port(number, &item.child("hostPort"), errors);
        }
        check::required_one_of(port, "protocol", &["SCTP", "TCP", "UDP"], &item, errors);
    }
}

/// Host ports must be unique across `containers`.
fn host_ports(containers: &[Value], path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let mut taken: HashSet<String> = HashSet::new();
    for (i, container) in containers.iter().enumerate() {
        let item = path.index(i);
        let ports = item.child("ports");
        for (j, port) in list(container, "ports").iter().enumerate() {
            let Some(number) = int(port, "hostPort").filter(|n| *n != 0) else { continue };
            let key = format!("{}/{}/{number}", text(port, "protocol"), text(port, "hostIP"));
            if taken.contains(&key) {
                errors.push(FieldError::duplicate(ports.index(j).child("hostPort"), key));
            } else {
                taken.insert(key);
            }
        }
    }
}

/// With `hostNetwork`, `hostPort` must equal `containerPort`. A template may omit it: it is defaulted in the
/// pod.
pub(super) fn validate_host_network_ports(
    spec: &Value,
    in_pod: bool,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    if !crate::view::flag(spec, "hostNetwork") {
        return;
    }
    let path = path.child("containers");
    for (i, container) in list(spec, "containers").iter().enumerate() {
        let item = path.index(i);
        let ports = item.child("ports");
        for (j, port) in list(container, "ports").iter().enumerate() {
            let host_port = int(port, "hostPort").unwrap_or_default();
            let container_port = int(port, "containerPort").unwrap_or_default();
            if (in_pod || host_port != 0) && host_port != container_port {
                let detail = "must match `containerPort` when `hostNetwork` is true";
                errors.push(FieldError::invalid(ports.index(j).child("hostPort"), host_port, detail));
            }
        }
    }
}
