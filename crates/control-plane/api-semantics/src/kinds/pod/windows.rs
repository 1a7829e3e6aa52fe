//! Validation that depends on `spec.os`, and of Windows-only settings.

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::containers;
use crate::check;
use crate::view::{at, flag, has, text};

const SYSTEMS: [&str; 2] = ["linux", "windows"];
/// Fields that a Windows pod must not set, in reporting order.
const POD_FORBIDDEN: [&str; 15] = [
    "securityContext.appArmorProfile",
    "securityContext.seLinuxOptions",
    "hostUsers",
    "hostPID",
    "hostIPC",
    "securityContext.seccompProfile",
    "securityContext.fsGroup",
    "securityContext.fsGroupChangePolicy",
    "securityContext.sysctls",
    "shareProcessNamespace",
    "securityContext.runAsUser",
    "securityContext.runAsGroup",
    "securityContext.supplementalGroups",
    "securityContext.supplementalGroupsPolicy",
    "securityContext.seLinuxChangePolicy",
];
/// Fields that its containers must not set.
const CONTAINER_FORBIDDEN: [&str; 10] = [
    "securityContext.appArmorProfile",
    "securityContext.seLinuxOptions",
    "securityContext.seccompProfile",
    "securityContext.capabilities",
    "securityContext.readOnlyRootFilesystem",
    "securityContext.privileged",
    "securityContext.allowPrivilegeEscalation",
    "securityContext.procMount",
    "securityContext.runAsUser",
    "securityContext.runAsGroup",
];
const OPTIONS: &str = "securityContext.windowsOptions";
const HOST_PROCESS: &str = "securityContext.windowsOptions.hostProcess";
/// Maximum size of `gmsaCredentialSpec`, in KiB.
const CREDENTIALS_KIB_MAX: usize = 64;
/// The exclusive limit on the length of a user's domain.
const DOMAIN_BYTES: usize = 256;
/// The longest name of a user in a domain, in bytes.
const USER_BYTES_MAX: usize = 104;
/// Maximum length of a NetBIOS domain name, in characters.
const NETBIOS_MAX: usize = 15;
const NOT_IN_USERS: &str = "\"/\\:;|=,+*?<>@[]";
const NOT_IN_NETBIOS: &str = "\\/:*?\"<>|";

/// Rejects fields that the pod's operating system does not support.
pub(super) fn validate_os_fields(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if !has(spec, "os") {
        return;
    }
    let at_os = path.child("os");
    let (pod, container, detail): (&[&str], &[&str], &str) = match text(spec, "os.name") {
        "" => return errors.push(FieldError::required(at_os.child("name"), "")),
        "linux" => (&[OPTIONS], &[OPTIONS], "windows options cannot be set for a linux pod"),
        "windows" => (&POD_FORBIDDEN, &CONTAINER_FORBIDDEN, "cannot be set for a windows pod"),
        other => return errors.push(FieldError::not_supported(at_os, other, &SYSTEMS)),
    };
    for name in pod.iter().filter(|name| has(spec, name)) {
        errors.push(FieldError::forbidden(path.child(name), detail));
    }
    containers::for_each(spec, path, &mut |one, path| {
        for name in container.iter().filter(|name| has(one, name)) {
            errors.push(FieldError::forbidden(path.child(name), detail));
        }
    });
}

/// Either all or none of a pod's containers are HostProcess containers, and they require `hostNetwork`.
pub(super) fn validate_host_process(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let pod_level = at(spec, HOST_PROCESS).as_bool();
    let mut all = 0;
    let mut hosted = 0;
    containers::for_each(spec, path, &mut |container, path| {
        let own = at(container, HOST_PROCESS).as_bool();
        if let (Some(own), Some(pod_level)) = (own, pod_level)
            && own != pod_level
        {
            let detail =
                format!("pod hostProcess value must be identical if both are specified, was {pod_level}");
            errors.push(FieldError::invalid(path.child(HOST_PROCESS), own, detail));
        }
        all += 1;
        hosted += usize::from(own.or(pod_level) == Some(true));
    });
    if hosted == 0 {
        return;
    }
    if hosted != all {
        let detail =
            "If pod contains any hostProcess containers then all containers must be HostProcess containers";
        errors.push(FieldError::invalid(path, "", detail));
    }
    if !flag(spec, "hostNetwork") {
        let detail = "hostNetwork must be true if pod contains any hostProcess containers";
        errors.push(FieldError::invalid(path.child("hostNetwork"), false, detail));
    }
}

/// Validates the `windowsOptions` of a security context.
pub(super) fn validate_options(context: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let options = at(context, "windowsOptions");
    let path = path.child("windowsOptions");
    if let Some(name) = at(options, "gmsaCredentialSpecName").as_str() {
        check::report_invalid(
            name,
            names::dns1123_subdomain(name),
            &path.child("gmsaCredentialSpecName"),
            errors,
        );
    }
    if let Some(credentials) = at(options, "gmsaCredentialSpec").as_str() {
        let detail = match credentials.len() {
            0 => Some("gmsaCredentialSpec cannot be an empty string".to_owned()),
            bytes if bytes > CREDENTIALS_KIB_MAX * 1024 => {
                Some(format!("gmsaCredentialSpec size must be under {CREDENTIALS_KIB_MAX} KiB"))
            }
            _ => None,
        };
        let messages = detail.into_iter().collect();
        check::report_invalid(credentials, messages, &path.child("gmsaCredentialSpec"), errors);
    }
    if let Some(user) = at(options, "runAsUserName").as_str() {
        check::report_invalid(user, user_name(user), &path.child("runAsUserName"), errors);
    }
}

/// Validates `runAsUserName`: `user` or `domain\user`.
fn user_name(name: &str) -> Vec<String> {
    let only = |detail: &str| vec![format!("runAsUserName cannot {detail}")];
    if name.is_empty() {
        return only("be an empty string");
    }
    if name.chars().any(char::is_control) {
        return only("contain control characters");
    }
    let (domain, user) = match name.split_once('\\') {
        Some((_, user)) if user.contains('\\') => return only("contain more than one backslash"),
        Some((domain, user)) => (Some(domain), user),
        None => (None, name),
    };
    let mut out = Vec::new();
    if domain.is_some_and(|domain| domain.len() >= DOMAIN_BYTES) {
        out.push(format!("runAsUserName's Domain length must be under {DOMAIN_BYTES} characters"));
    }
    if domain.is_some_and(|domain| !is_netbios(domain) && !is_dns(domain)) {
        out.push("runAsUserName's Domain doesn't match the NetBios nor the DNS format".to_owned());
    }
    if user.is_empty() {
        out.push("runAsUserName's User cannot be empty".to_owned());
    } else if user.len() > USER_BYTES_MAX {
        out.push(format!("runAsUserName's User length must not be longer than {USER_BYTES_MAX} characters"));
    }
    if !user.is_empty() && user.chars().all(|c| matches!(c, '.' | ' ')) {
        out.push("runAsUserName's User cannot contain only periods or spaces".to_owned());
    }
    if user.contains(|c: char| NOT_IN_USERS.contains(c)) {
        out.push(format!("runAsUserName's User cannot contain the following characters: {NOT_IN_USERS}"));
    }
    out
}

fn is_netbios(domain: &str) -> bool {
    (1..=NETBIOS_MAX).contains(&domain.chars().count())
        && !domain.starts_with('.')
        && !domain.contains(|c: char| NOT_IN_NETBIOS.contains(c))
}

fn is_dns(domain: &str) -> bool {
    domain.split('.').all(|label| {
        let is_inner = |c: char| c.is_ascii_alphanumeric() || c == '-';
        (1..=names::LABEL_BYTES_MAX).contains(&label.len())
            && label.chars().all(is_inner)
            && !label.starts_with('-')
            && !label.ends_with('-')
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_windows_user_names() {
        let rows = [
            ("ContainerAdministrator", 0),
            ("NT AUTHORITY\\SYSTEM", 0),
            ("corp.example.com\\me", 0),
            ("", 1),
            ("a\nb", 1),
            ("a\\b\\c", 1),
            ("bad_domain_that_is_long\\me", 1),
            ("d\\", 1),
            ("...", 1),
            ("a:b", 1),
        ];
        for (name, count) in rows {
            assert_eq!(user_name(name).len(), count, "{name:?}");
        }
    }
}
