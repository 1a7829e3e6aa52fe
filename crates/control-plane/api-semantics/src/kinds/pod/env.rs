//! Validation of a container's environment, and of downward API references.

use std::cell::LazyCell;
use std::collections::HashMap;

use coracle_api::quantity::Quantity;
use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::containers;
use crate::check;
use crate::view::{at, has, list, present_fields, text};

/// The sources in `valueFrom`.
const SOURCES: [&str; 5] = ["fieldRef", "resourceFieldRef", "configMapKeyRef", "secretKeyRef", "fileKeyRef"];
/// The downward API fields available to environment variables.
const FIELDS: [&str; 9] = [
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];
/// The downward API fields available to volumes.
pub(super) const VOLUME_FIELDS: [&str; 5] =
    ["metadata.annotations", "metadata.labels", "metadata.name", "metadata.namespace", "metadata.uid"];
/// Field labels that are recognized but available to neither.
const OTHER_FIELDS: [&str; 3] = ["spec.restartPolicy", "spec.schedulerName", "status.phase"];
const RESOURCES: [&str; 6] = [
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];
/// The allowed divisors for memory, storage and huge pages.
const BYTE_DIVISORS: [&str; 13] =
    ["1", "1k", "1M", "1G", "1T", "1P", "1E", "1Ki", "1Mi", "1Gi", "1Ti", "1Pi", "1Ei"];
const ONE_SOURCE: &str = "may not have more than one field specified at a time";

/// Validates `env` and `envFrom`.
pub(super) fn validate(container: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let at_env = path.child("env");
    for (i, variable) in list(container, "env").iter().enumerate() {
        let item = at_env.index(i);
        let name = check::required(variable, "name", &item, errors);
        if !name.is_empty() {
            check::report_invalid(name, names::env_var_name(name), &item.child("name"), errors);
        }
        if has(variable, "valueFrom") {
            value_from(variable, &item.child("valueFrom"), errors);
        }
    }
    env_from(container, &path.child("envFrom"), errors);
}

fn env_from(container: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    for (i, source) in list(container, "envFrom").iter().enumerate() {
        let item = path.index(i);
        let prefix = text(source, "prefix");
        if !prefix.is_empty() {
            check::report_invalid(prefix, names::env_var_name(prefix), &item.child("prefix"), errors);
        }
        let given = present_fields(source, &["configMapRef", "secretRef"]);
        for kind in &given {
            let at_field = item.child(kind);
            let name = check::required(at(source, kind), "name", &at_field, errors);
            if !name.is_empty() {
                check::report_invalid(name, names::dns1123_subdomain(name), &at_field.child("name"), errors);
            }
        }
        let detail = match given.len() {
            0 => "must specify one of: `configMapRef` or `secretRef`",
            1 => continue,
            _ => ONE_SOURCE,
        };
        errors.push(FieldError::invalid(path, "", detail));
    }
}

fn value_from(variable: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let source = at(variable, "valueFrom");
    let given = present_fields(source, &SOURCES);
    for kind in &given {
        let reference = at(source, kind);
        let at_field = path.child(kind);
        match *kind {
            "fieldRef" => validate_field_reference(reference, &FIELDS, &at_field, errors),
            "resourceFieldRef" => validate_resource_reference(reference, false, &at_field, errors),
            "fileKeyRef" => file_reference(reference, &at_field, errors),
            _ => key_reference(reference, &at_field, errors),
        }
    }
    let detail = match given.len() {
        0 => {
            let common = "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef`";
            errors.push(FieldError::invalid(path, "", format!("{common} or `secretKeyRef`")).before(35));
            errors.push(
                FieldError::invalid(path, "", format!("{common}, `secretKeyRef` or `fileKeyRef`")).since(35),
            );
            return;
        }
        _ if !text(variable, "value").is_empty() => "may not be specified when `value` is not empty",
        1 => return,
        _ => ONE_SOURCE,
    };
    errors.push(FieldError::invalid(path, "", detail));
}

/// A key of a ConfigMap or Secret.
fn key_reference(reference: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let name = text(reference, "name");
    check::report_invalid(name, names::dns1123_subdomain(name), &path.child("name"), errors);
    let key = check::required(reference, "key", path, errors);
    if !key.is_empty() {
        check::report_invalid(key, names::config_map_key(key), &path.child("key"), errors);
    }
}

/// A variable in a file of one of the pod's volumes.
fn file_reference(reference: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let key = check::required(reference, "key", path, errors);
    if !key.is_empty() {
        check::report_invalid(key, names::env_var_name(key), &path.child("key"), errors);
    }
    let volume = check::required(reference, "volumeName", path, errors);
    if !volume.is_empty() {
        check::report_invalid(volume, names::dns1123_label(volume), &path.child("volumeName"), errors);
    }
    let file = check::required(reference, "path", path, errors);
    check::no_backsteps(file, &path.child("path"), errors);
}

/// A `fileKeyRef` must name an `emptyDir` volume of the pod.
pub(super) fn validate_file_key_volumes(spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let volumes = LazyCell::new(|| {
        let named = list(spec, "volumes").iter().map(|volume| (text(volume, "name"), volume));
        named.collect::<HashMap<_, _>>()
    });
    containers::for_each(spec, path, &mut |container, path| {
        let at_env = path.child("env");
        for (i, variable) in list(container, "env").iter().enumerate() {
            let reference = at(variable, "valueFrom.fileKeyRef");
            if reference.is_null() {
                continue;
            }
            let name = text(reference, "volumeName");
            let item = at_env.index(i);
            let source = item.child("valueFrom");
            let at_field = source.child("fileKeyRef");
            match volumes.get(name) {
                None => errors.push(FieldError::not_found(at_field.child("volumeName"), name)),
                Some(volume) if has(volume, "emptyDir") => {}
                Some(_) => {
                    let detail = "referenced volume must be of type emptyDir";
                    errors.push(FieldError::invalid(at_field.child("volumeName"), name, detail));
                }
            }
        }
    });
}

/// A reference to a field of the pod, which must be one of `known`.
pub(super) fn validate_field_reference(
    reference: &Value,
    known: &[&str],
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let version = check::required(reference, "apiVersion", path, errors);
    if version.is_empty() {
        return;
    }
    let field = check::required(reference, "fieldPath", path, errors);
    if field.is_empty() {
        return;
    }
    let mut unknown = |detail: String| {
        let detail = format!("error converting fieldPath: {detail}");
        errors.push(FieldError::invalid(path.child("fieldPath"), field, detail));
    };
    if version != "v1" {
        return unknown(format!("unsupported pod version: {version}"));
    }
    if let Some((map, key)) = subscript(field) {
        let messages = match map {
            "metadata.annotations" => names::qualified_name(&key.to_lowercase()),
            "metadata.labels" => names::qualified_name(key),
            _ => return unknown(format!("field label does not support subscript: {field}")),
        };
        return check::report_invalid(key, messages, path, errors);
    }
    // `spec.host` is the legacy name of `spec.nodeName`.
    let field = if field == "spec.host" { "spec.nodeName" } else { field };
    if known.contains(&field) {
        return;
    }
    if FIELDS.contains(&field) || VOLUME_FIELDS.contains(&field) || OTHER_FIELDS.contains(&field) {
        errors.push(FieldError::not_supported(path.child("fieldPath"), field, known));
    } else {
        unknown(format!("field label not supported: {field}"));
    }
}

/// The map and the key of `map['key']`.
fn subscript(field: &str) -> Option<(&str, &str)> {
    field.strip_suffix("']")?.split_once("['")
}

/// A reference to a container's resource; in a volume the container must be named.
pub(super) fn validate_resource_reference(
    reference: &Value,
    in_volume: bool,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let resource = text(reference, "resource");
    let has_pages = ["limits.hugepages-", "requests.hugepages-"].iter().any(|p| resource.starts_with(p));
    if in_volume && text(reference, "containerName").is_empty() {
        errors.push(FieldError::required(path.child("containerName"), ""));
    } else if resource.is_empty() {
        errors.push(FieldError::required(path.child("resource"), ""));
    } else if !RESOURCES.contains(&resource) && !has_pages {
        errors.push(FieldError::not_supported(path.child("resource"), resource, &RESOURCES));
    }
    divisor(reference, resource, path, errors);
}

fn divisor(reference: &Value, resource: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let Ok(divisor) = Quantity::from_value(at(reference, "divisor")) else { return };
    if divisor.is_zero() {
        return;
    }
    let shown = divisor.to_string();
    let bytes = "1, 1k, 1M, 1G, 1T, 1P, 1E, 1Ki, 1Mi, 1Gi, 1Ti, 1Pi, 1Ei are supported with the";
    let detail = match resource.split_once('.').map_or("", |(_, name)| name) {
        "cpu" if !matches!(shown.as_str(), "1" | "1m") => {
            "only divisor's values 1m and 1 are supported with the cpu resource".to_owned()
        }
        "memory" if !BYTE_DIVISORS.contains(&shown.as_str()) => {
            format!("only divisor's values {bytes} memory resource")
        }
        "ephemeral-storage" if !BYTE_DIVISORS.contains(&shown.as_str()) => {
            format!("only divisor's values {bytes} local ephemeral storage resource")
        }
        name if name.starts_with("hugepages-") && !BYTE_DIVISORS.contains(&shown.as_str()) => {
            format!("only divisor's values {bytes} hugepages resource")
        }
        _ => return,
    };
    errors.push(FieldError::invalid(path.child("divisor"), resource, detail));
}
