//! In-place resize of the CPU and memory of a pod and its containers.

use coracle_api::quantity::Quantity;
use coracle_api::{FieldError, FieldErrors, FieldPath, meta};
use serde_json::Value;

use super::{MIRROR, qos_class};
use crate::view::{at, entries, has, list, list_mut, restore_field, text};

const LISTS: [&str; 2] = ["containers", "initContainers"];
const AMOUNTS: [&str; 2] = ["requests", "limits"];

fn names<'a>(spec: &'a Value, kind: &str) -> Vec<&'a str> {
    list(spec, kind).iter().map(|container| text(container, "name")).collect()
}

/// Copies the resources of `requested` into the pod. A container list that does not match the pod's is copied
/// whole, so that validation rejects it.
pub(super) fn prepare(pod: &mut Value, requested: &Value) {
    let (Some(spec), requested) = (pod.get_mut("spec"), at(requested, "spec")) else { return };
    if LISTS.iter().any(|kind| list(requested, kind).len() != list(spec, kind).len()) {
        *spec = requested.clone();
        return;
    }
    restore_field(spec, requested, "resources");
    for kind in LISTS {
        if names(spec, kind) != names(requested, kind) {
            restore_field(spec, requested, kind);
            continue;
        }
        for (container, requested) in list_mut(spec, kind).iter_mut().zip(list(requested, kind)) {
            restore_field(container, requested, "resources");
            restore_field(container, requested, "resizePolicy");
        }
    }
}

/// Validates a resize.
pub(super) fn validate(new: &Value, old: &Value, errors: &mut FieldErrors) {
    if meta::annotation(old, MIRROR).is_some() {
        *errors = vec![FieldError::forbidden("[]", "static pods cannot be resized")];
        return;
    }
    if text(old, "spec.os.name") == "windows" {
        *errors = vec![FieldError::forbidden("[]", "windows pods cannot be resized")];
        return;
    }
    let path = FieldPath::new("spec");
    let class = match text(old, "status.qosClass") {
        "" => qos_class(at(old, "spec")),
        reported => reported,
    };
    if class != qos_class(at(new, "spec")) {
        let detail = "Pod QOS Class may not change as a result of resizing";
        errors.push(FieldError::invalid(path, class, detail));
    }
    if !is_resizable(old) {
        errors.push(FieldError::forbidden(path, "Pod running on node without support for resize"));
    }
    let new = at(new, "spec");
    let old = at(old, "spec");
    pod_level(new, old, &path, errors);
    if !has_same_containers(new, old, &path, errors) {
        return;
    }
    for kind in ["initContainers", "containers"] {
        let lists = path.child(kind);
        for (i, (new, old)) in list(new, kind).iter().zip(list(old, kind)).enumerate() {
            let item = lists.index(i);
            no_removals(
                at(new, "resources"),
                at(old, "resources"),
                "resource",
                &item.child("resources"),
                errors,
            );
        }
    }
    for (new, old) in list(new, "containers").iter().zip(list(old, "containers")) {
        if changes_immutable(new, old) {
            errors.push(FieldError::forbidden(path, "only cpu and memory resources are mutable"));
        }
    }
    let lists = path.child("initContainers");
    for (i, (new, old)) in list(new, "initContainers").iter().zip(list(old, "initContainers")).enumerate() {
        init_container(new, old, &lists.index(i), errors);
    }
}

/// Whether the pod's node supports resizing, judged by whether a running container reports its resources.
fn is_resizable(pod: &Value) -> bool {
    let running = |status: &&Value| !at(status, "state.running").is_null();
    match list(pod, "status.containerStatuses").iter().find(running) {
        Some(status) => !at(status, "resources").is_null(),
        None => true,
    }
}

/// Validates changes to the pod-level resources.
fn pod_level(new: &Value, old: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let after = at(new, "resources");
    let before = at(old, "resources");
    let at_field = path.child("resources");
    if has(old, "resources") && !has(new, "resources") {
        errors.push(FieldError::forbidden(at_field, "pod-level resources cannot be removed"));
        return;
    }
    no_removals(after, before, "pod-level resource", &at_field, errors);
    if immutable_resources(after) != immutable_resources(before) {
        let detail = "only cpu and memory resources are mutable at pod-level";
        errors.push(FieldError::forbidden(path, detail));
    }
}

fn has_same_containers(new: &Value, old: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) -> bool {
    let before = errors.len();
    for kind in LISTS {
        let now = names(new, kind);
        let was = names(old, kind);
        let at_field = path.child(kind);
        if now.len() != was.len() {
            let detail = format!("{kind} may not be added or removed on resize");
            errors.push(FieldError::forbidden(at_field, detail));
            continue;
        }
        for (i, _) in now.iter().zip(&was).enumerate().filter(|(_, (now, was))| now != was) {
            let detail = format!("{kind} may not be renamed or reordered on resize");
            errors.push(FieldError::forbidden(at_field.index(i).child("name"), detail));
        }
    }
    errors.len() == before
}

/// Existing requests and limits must not be removed.
fn no_removals(new: &Value, old: &Value, what: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    for kind in AMOUNTS {
        if entries(old, kind).any(|(name, _)| at(new, kind).get(name).is_none()) {
            errors.push(FieldError::forbidden(path.child(kind), format!("{what} {kind} cannot be removed")));
        }
    }
}

/// Validates the resize of an init container. With a `RestartContainer` policy, only sidecars may be resized.
fn init_container(new: &Value, old: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if changes_immutable(new, old) {
        let detail = "only cpu and memory resources for init or sidecar containers are mutable";
        errors.push(FieldError::forbidden(path, detail));
    }
    let restarts =
        list(old, "resizePolicy").iter().any(|policy| text(policy, "restartPolicy") == "RestartContainer");
    let is_changed = at(new, "resources") != at(old, "resources");
    if is_changed && restarts && text(old, "restartPolicy") != "Always" {
        let detail = "non-sidecar init containers with a resize policy of RestartContainer cannot be resized";
        errors.push(FieldError::forbidden(path, detail));
    }
}

/// Whether a container changes in more than CPU and memory. Always true with resource claims, as in
/// kube-apiserver.
fn changes_immutable(new: &Value, old: &Value) -> bool {
    immutable_resources(at(new, "resources")) != immutable_resources(at(old, "resources"))
        || at(new, "resizePolicy") != at(old, "resizePolicy")
        || has(old, "resources.claims")
}

/// The requests and limits other than CPU and memory.
fn immutable_resources(resources: &Value) -> Vec<(&str, &String, Option<i128>)> {
    let all = AMOUNTS.into_iter().flat_map(|kind| {
        entries(resources, kind).map(move |(name, value)| (kind, name, Quantity::from_value(value).ok()))
    });
    all.filter(|(_, name, _)| !matches!(name.as_str(), "cpu" | "memory"))
        .map(|(kind, name, amount)| (kind, name, amount.map(|amount| amount.nano())))
        .collect()
}
