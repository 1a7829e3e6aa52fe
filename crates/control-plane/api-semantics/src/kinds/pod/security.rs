//! Validation of pod and container security contexts.

use std::collections::HashSet;

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::{Map, Value};

use super::{containers, windows};
use crate::check;
use crate::view::{at, flag, has, list, text};

const PROFILES: [&str; 3] = ["Localhost", "RuntimeDefault", "Unconfined"];
/// The longest name of an AppArmor profile, in bytes.
const PROFILE_BYTES_MAX: usize = 4095;

/// Validates a pod's security context.
pub(super) fn validate_pod(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let context = at(spec, "securityContext");
    let path = path.child("securityContext");
    let has_pid_conflict = flag(spec, "shareProcessNamespace") && flag(spec, "hostPID");
    // Most contexts are empty.
    if !has_pid_conflict && context.as_object().is_none_or(Map::is_empty) {
        return;
    }
    for name in ["fsGroup", "runAsUser", "runAsGroup"] {
        check::user_or_group(context, name, &path, errors);
    }
    supplemental_groups(list(context, "supplementalGroups"), &path.child("supplementalGroups"), errors);
    if has_pid_conflict {
        let detail = "ShareProcessNamespace and HostPID cannot both be enabled";
        errors.push(FieldError::invalid(path.child("shareProcessNamespace"), true, detail));
    }
    sysctls(list(context, "sysctls"), spec, &path, errors);
    check::one_of(context, "fsGroupChangePolicy", &["Always", "OnRootMismatch"], &path, errors);
    seccomp(at(context, "seccompProfile"), &path.child("seccompProfile"), errors);
    windows::validate_options(context, &path, errors);
    app_armor(at(context, "appArmorProfile"), &path.child("appArmorProfile"), errors);
    check::one_of(context, "supplementalGroupsPolicy", &["Merge", "Strict"], &path, errors);
    // The other policy, MountOption, is behind a feature gate that is off.
    check::one_of(context, "seLinuxChangePolicy", &["Recursive"], &path, errors);
}

fn supplemental_groups(ids: &[Value], path: &FieldPath<'_>, errors: &mut FieldErrors) {
    for (i, id) in ids.iter().enumerate() {
        let id = id.as_i64().unwrap_or_default();
        for detail in names::in_range(id, 0, i64::from(i32::MAX)) {
            errors.push(FieldError::invalid(path.index(i), id, detail));
        }
    }
}

/// A pod with `hostUsers: false` must not use host namespaces or volume devices.
pub(super) fn validate_host_users(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if at(spec, "hostUsers") != &Value::Bool(false) {
        return;
    }
    let detail = "when `hostUsers` is false";
    // So spelled by kube-apiserver.
    for (name, reported) in [("hostNetwork", "hostNetwork"), ("hostPID", "HostPID"), ("hostIPC", "HostIPC")] {
        if flag(spec, name) {
            errors.push(FieldError::forbidden(path.child(reported), detail));
        }
    }
    containers::for_each(spec, path, &mut |container, path| {
        if !list(container, "volumeDevices").is_empty() {
            errors.push(FieldError::forbidden(path.child("volumeDevices"), detail));
        }
    });
}

/// Validates a container's security context; `spec` is the pod's.
pub(super) fn validate_container(
    context: &Value,
    spec: &Value,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    if context.is_null() {
        return;
    }
    for name in ["runAsUser", "runAsGroup"] {
        check::user_or_group(context, name, path, errors);
    }
    check::one_of(context, "procMount", &["Default", "Unmasked"], path, errors);
    if text(context, "procMount") == "Unmasked" && at(spec, "hostUsers") != &Value::Bool(false) {
        let detail = "`hostUsers` must be false to use `Unmasked`";
        errors.push(FieldError::invalid(path.child("procMount"), "Unmasked", detail));
    }
    seccomp(at(context, "seccompProfile"), &path.child("seccompProfile"), errors);
    if at(context, "allowPrivilegeEscalation") == &Value::Bool(false) {
        no_privilege_escalation(context, path, errors);
    }
    windows::validate_options(context, path, errors);
    app_armor(at(context, "appArmorProfile"), &path.child("appArmorProfile"), errors);
}

/// Rejects the settings that contradict `allowPrivilegeEscalation: false`.
fn no_privilege_escalation(context: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if flag(context, "privileged") {
        let detail = "cannot set `allowPrivilegeEscalation` to false and `privileged` to true";
        errors.push(FieldError::invalid(path, context.clone(), detail));
    }
    let added = list(context, "capabilities.add").iter().filter(|added| **added == "CAP_SYS_ADMIN");
    for _ in added.take(check::LARGE_ERRORS_MAX) {
        let detail = "cannot set `allowPrivilegeEscalation` to false and `capabilities.Add` CAP_SYS_ADMIN";
        errors.push(FieldError::invalid(path, context.clone(), detail));
    }
}

/// Returns the host namespace field that must be off for a pod to set this sysctl.
fn sysctl_host_field(sysctl: &str) -> Option<&'static str> {
    // Sysctl names may also use slashes as separators.
    let name = sysctl.replace('/', ".");
    let ipc_prefixes = ["kernel.shm", "kernel.msg", "fs.mqueue."];
    if name.starts_with("net.") {
        Some("hostNetwork")
    } else if name == "kernel.sem" || ipc_prefixes.iter().any(|prefix| name.starts_with(prefix)) {
        Some("hostIPC")
    } else {
        None
    }
}

fn sysctls(all: &[Value], spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let path = path.child("sysctls");
    let mut seen: HashSet<&str> = HashSet::new();
    for (i, sysctl) in all.iter().enumerate() {
        let item = path.index(i);
        let name = text(sysctl, "name");
        let at_field = item.child("name");
        if name.is_empty() {
            errors.push(FieldError::required(at_field, ""));
        } else if !names::is_sysctl(name) {
            let detail = "must have at most 253 characters and match regex ^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$";
            errors.push(FieldError::invalid(at_field, name, detail));
        } else if seen.contains(&name) {
            errors.push(FieldError::duplicate(at_field, name));
        }
        if let Some(host) = sysctl_host_field(name).filter(|host| flag(spec, host)) {
            let detail = format!("may not be specified when '{host}' is true");
            errors.push(FieldError::invalid(at_field, name, detail));
        }
        seen.insert(name);
    }
}

fn seccomp(profile: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if profile.is_null() {
        return;
    }
    let ty = text(profile, "type");
    let local = path.child("localhostProfile");
    if ty.is_empty() {
        let detail = "type is required when seccompProfile is set";
        errors.push(FieldError::required(path.child("type"), detail));
    } else {
        check::one_of(profile, "type", &PROFILES, path, errors);
    }
    match (ty, at(profile, "localhostProfile").as_str()) {
        ("Localhost", Some(file)) => check::descending_path(file, &local, errors),
        ("Localhost", None) => {
            errors.push(FieldError::required(local, "must be set when seccomp type is Localhost"));
        }
        (_, Some(_)) => {
            let detail = "can only be set when seccomp type is Localhost";
            errors.push(FieldError::invalid(local, profile.clone(), detail));
        }
        (_, None) => {}
    }
}

fn app_armor(profile: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if profile.is_null() {
        return;
    }
    let local = path.child("localhostProfile");
    let name = text(profile, "localhostProfile");
    match text(profile, "type") {
        "" => {
            let detail = "type is required when appArmorProfile is set";
            errors.push(FieldError::required(path.child("type"), detail));
        }
        "Localhost" => {
            if name.trim() != name {
                errors.push(FieldError::invalid(local, name, "must not be padded with whitespace"));
            } else if name.is_empty() {
                errors.push(FieldError::required(local, "must be set when AppArmor type is Localhost"));
            }
            if name.len() > PROFILE_BYTES_MAX {
                errors.push(FieldError::too_long(local, PROFILE_BYTES_MAX));
            }
        }
        "RuntimeDefault" | "Unconfined" => {
            if has(profile, "localhostProfile") {
                let detail = "can only be set when AppArmor type is Localhost";
                errors.push(FieldError::invalid(local, name, detail));
            }
        }
        other => errors.push(FieldError::not_supported(path.child("type"), other, &PROFILES)),
    }
}
