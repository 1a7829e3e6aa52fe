//! Validation of a container's `volumeMounts` and `volumeDevices`.

use std::collections::{HashMap, HashSet};

use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::Value;

use crate::check;
use crate::view::{flag, has, list, text};

/// Validates mounts and devices; `volumes` are the pod's valid volumes.
pub(super) fn validate(
    container: &Value,
    volumes: &HashMap<&str, &Value>,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let mounts = path.child("volumeMounts");
    let mut seen: HashSet<&str> = HashSet::new();
    let others = VolumeUses::new(container, "volumeDevices", "devicePath");
    for (i, mount) in list(container, "volumeMounts").iter().enumerate() {
        let item = mounts.index(i);
        let name = check::required(mount, "name", &item, errors);
        if !volumes.contains_key(name) {
            errors.push(FieldError::not_found(item.child("name"), name));
        }
        let target = check::required(mount, "mountPath", &item, errors);
        if seen.contains(&target) {
            errors.push(FieldError::invalid(item.child("mountPath"), target, "must be unique"));
        }
        seen.insert(target);
        overlap(&others, name, target, &item.child("name"), &item.child("mountPath"), errors);
        sub_path(mount, &item, &mounts, errors);
        if has(mount, "mountPropagation") {
            propagation(container, mount, &mounts, errors);
        }
        if has(mount, "recursiveReadOnly") {
            recursive_read_only(mount, &mounts, errors);
        }
    }
    devices(container, volumes, &path.child("volumeDevices"), errors);
}

/// A volume or path must not be used by both a mount and a device.
fn overlap(
    others: &VolumeUses<'_>,
    name: &str,
    target: &str,
    at_name: &FieldPath<'_>,
    at_target: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    if others.names.contains(name) {
        let detail = format!("must not already exist in {}", others.kind);
        errors.push(FieldError::invalid(at_name, name, detail));
    }
    if others.targets.contains(target) {
        let detail = format!("must not already exist as a path in {}", others.kind);
        errors.push(FieldError::invalid(at_target, target, detail));
    }
}

/// The volume names and paths used by a container's mounts, or by its devices.
struct VolumeUses<'a> {
    kind: &'static str,
    names: HashSet<&'a str>,
    targets: HashSet<&'a str>,
}

impl<'a> VolumeUses<'a> {
    fn new(container: &'a Value, kind: &'static str, target: &str) -> Self {
        let all = list(container, kind);
        let texts = |name: &str| all.iter().map(|other| text(other, name)).collect();
        Self { kind, names: texts("name"), targets: texts(target) }
    }
}

/// Validates `subPath` and `subPathExpr`. Errors about their values have no index, as in kube-apiserver.
fn sub_path(mount: &Value, item: &FieldPath<'_>, mounts: &FieldPath<'_>, errors: &mut FieldErrors) {
    let sub = text(mount, "subPath");
    let expression = text(mount, "subPathExpr");
    check::descending_path(sub, &mounts.child("subPath"), errors);
    if !expression.is_empty() && !sub.is_empty() {
        let detail = "subPathExpr and subPath are mutually exclusive";
        errors.push(FieldError::invalid(item.child("subPathExpr"), expression, detail));
    }
    check::descending_path(expression, &mounts.child("subPathExpr"), errors);
}

fn propagation(container: &Value, mount: &Value, mounts: &FieldPath<'_>, errors: &mut FieldErrors) {
    check::one_of(mount, "mountPropagation", &["Bidirectional", "HostToContainer", "None"], mounts, errors);
    if text(mount, "mountPropagation") == "Bidirectional" && !flag(container, "securityContext.privileged") {
        let detail = "Bidirectional mount propagation is available only to privileged containers";
        errors.push(FieldError::forbidden(mounts.child("mountPropagation"), detail));
    }
}

fn recursive_read_only(mount: &Value, mounts: &FieldPath<'_>, errors: &mut FieldErrors) {
    let path = mounts.child("recursiveReadOnly");
    match text(mount, "recursiveReadOnly") {
        "Disabled" => {}
        "Enabled" | "IfPossible" => {
            if !flag(mount, "readOnly") {
                errors.push(FieldError::forbidden(path, "may only be specified when readOnly is true"));
            }
            if !matches!(text(mount, "mountPropagation"), "" | "None") {
                let detail = "may only be specified when mountPropagation is None or not specified";
                errors.push(FieldError::forbidden(path, detail));
            }
        }
        other => {
            let known = ["Disabled", "Enabled", "IfPossible"];
            errors.push(FieldError::not_supported(path, other, &known));
        }
    }
}

fn devices(
    container: &Value,
    volumes: &HashMap<&str, &Value>,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let all = list(container, "volumeDevices");
    if all.is_empty() {
        return;
    }
    let mut names: HashSet<&str> = HashSet::new();
    let mut targets: HashSet<&str> = HashSet::new();
    let others = VolumeUses::new(container, "volumeMounts", "mountPath");
    for (i, device) in all.iter().enumerate() {
        let item = path.index(i);
        let at_name = item.child("name");
        let name = check::required(device, "name", &item, errors);
        if names.contains(&name) {
            errors.push(FieldError::invalid(at_name, name, "must be unique"));
        }
        match volumes.get(name) {
            None => errors.push(FieldError::not_found(at_name, name)),
            Some(volume) if has(volume, "persistentVolumeClaim") || has(volume, "ephemeral") => {}
            Some(_) => {
                let detail =
                    "can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode";
                errors.push(FieldError::invalid(at_name, name, detail));
            }
        }
        let at_target = item.child("devicePath");
        let target = check::required(device, "devicePath", &item, errors);
        if targets.contains(&target) {
            errors.push(FieldError::invalid(at_target, target, "must be unique"));
        }
        if target.split('/').any(|part| part == "..") {
            errors.push(FieldError::invalid(at_target, target, "can not contain backsteps ('..')"));
        } else {
            targets.insert(target);
        }
        overlap(&others, name, target, &item.child("name"), &item.child("devicePath"), errors);
        if !name.is_empty() {
            names.insert(name);
        }
    }
}

/// An ephemeral container must not use `subPath` or `subPathExpr`.
pub(super) fn forbid_sub_paths(
    container: &Value,
    path: &FieldPath<'_>,
    detail: &str,
    errors: &mut FieldErrors,
) {
    let mounts = path.child("volumeMounts");
    for (i, mount) in list(container, "volumeMounts").iter().enumerate() {
        let item = mounts.index(i);
        for name in ["subPath", "subPathExpr"] {
            if !text(mount, name).is_empty() {
                errors.push(FieldError::forbidden(item.child(name), detail));
            }
        }
    }
}
