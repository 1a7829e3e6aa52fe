//! Validation of remote disk and file system sources, shared by pods and PersistentVolumes.

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use crate::check;
use crate::view::{at, entries, flag, has, int, list, text};

/// The highest LUN or partition number.
const UNIT_MAX: i64 = 255;
/// Maximum length of `<volume name>:<iSCSI portal>`.
pub(in crate::kinds) const PORTAL_BYTES_MAX: usize = 64;
pub(in crate::kinds) const PORTAL_TOO_LONG: &str = "Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters if iscsi.initiatorName is specified.";
const PAIRS: &str = "must be a host:port pair or multiple pairs separated by commas";
/// The URI formats of Azure managed disks and of blob disks.
const MANAGED: &str =
    "/subscriptions/{sub-id}/resourcegroups/{group-name}/providers/microsoft.compute/disks/{disk-id}";
const BLOB: &str = "https://{account-name}.blob.core.windows.net/{container-name}/{disk-name}.vhd";

/// Validates a remote source; other kinds are ignored.
pub(super) fn validate(kind: &str, source: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    match kind {
        "gcePersistentDisk" | "awsElasticBlockStore" => {
            let partition = int(source, "partition").unwrap_or_default();
            if !(0..=UNIT_MAX).contains(&partition) {
                let detail = format!("must be between 1 and {UNIT_MAX}, inclusive");
                errors.push(FieldError::invalid(path.child("partition"), partition, detail));
            }
        }
        "azureDisk" => azure_disk(source, path, errors),
        "cinder" if has(source, "secretRef") => {
            check::required(at(source, "secretRef"), "name", &path.child("secretRef"), errors);
        }
        "fc" => fibre_channel(source, path, errors),
        "flexVolume" => flex(source, path, errors),
        "flocker" => flocker(source, path, errors),
        "iscsi" => iscsi(source, path, errors),
        "quobyte" => quobyte(source, path, errors),
        "storageos" => storage_os(source, path, errors),
        _ => {}
    }
}

fn azure_disk(source: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    check::one_of(source, "cachingMode", &["None", "ReadOnly", "ReadWrite"], path, errors);
    check::one_of(source, "kind", &["Dedicated", "Managed", "Shared"], path, errors);
    let uri = text(source, "diskURI");
    let (start, form) = match text(source, "kind") {
        "" => return,
        "Managed" => ("/subscriptions/", MANAGED),
        _ => ("https://", BLOB),
    };
    if !uri.starts_with(start) {
        errors.push(FieldError::not_supported(path.child("diskURI"), uri, &[form]));
    }
}

fn fibre_channel(source: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let targets = list(source, "targetWWNs");
    let ids = list(source, "wwids");
    let at_field = path.child("targetWWNs");
    match (targets.is_empty(), ids.is_empty()) {
        (true, true) => {
            let detail = "must specify either targetWWNs or wwids, but not both";
            errors.push(FieldError::required(at_field, detail));
        }
        (false, false) => {
            let detail = "targetWWNs and wwids can not be specified simultaneously";
            errors.push(FieldError::invalid(at_field, targets, detail));
        }
        _ => {}
    }
    if targets.is_empty() {
        return;
    }
    match int(source, "lun") {
        None => {
            let detail = "lun is required if targetWWNs is specified";
            errors.push(FieldError::required(path.child("lun"), detail));
        }
        Some(unit) => self::lun(unit, path, errors),
    }
}

fn lun(unit: i64, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    for detail in names::in_range(unit, 0, UNIT_MAX) {
        errors.push(FieldError::invalid(path.child("lun"), unit, detail));
    }
}

fn flex(source: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let options = path.child("options");
    for (key, _) in entries(source, "options") {
        let domain = key.split_once('/').map_or(key.as_str(), |(domain, _)| domain);
        let domain = format!(".{}", domain.to_lowercase());
        if domain.ends_with(".kubernetes.io") || domain.ends_with(".k8s.io") {
            let detail = "kubernetes.io and k8s.io namespaces are reserved";
            errors.push(FieldError::invalid(options.key(key), key.as_str(), detail));
        }
    }
}

fn flocker(source: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let name = text(source, "datasetName");
    match (name.is_empty(), text(source, "datasetUUID").is_empty()) {
        (true, true) => {
            errors.push(FieldError::required(path, "one of datasetName and datasetUUID is required"));
        }
        (false, false) => {
            let detail = "datasetName and datasetUUID can not be specified simultaneously";
            errors.push(FieldError::invalid(path, "resource", detail));
        }
        _ => {}
    }
    if name.contains('/') {
        errors.push(FieldError::invalid(path.child("datasetName"), name, "must not contain '/'"));
    }
}

fn iscsi(source: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    check::required(source, "targetPortal", path, errors);
    let target = check::required(source, "iqn", path, errors);
    if !target.is_empty() && !is_iscsi_name(target) {
        errors.push(FieldError::invalid(
            path.child("iqn"),
            target,
            "must be valid format starting with iqn, eui, or naa",
        ));
    }
    lun(int(source, "lun").unwrap_or_default(), path, errors);
    let authenticates = flag(source, "chapAuthDiscovery") || flag(source, "chapAuthSession");
    if authenticates && !has(source, "secretRef") {
        errors.push(FieldError::required(path.child("secretRef"), ""));
    }
    let initiator = text(source, "initiatorName");
    if has(source, "initiatorName") && !is_iscsi_name(initiator) {
        errors.push(FieldError::invalid(
            path.child("initiatorname"),
            initiator,
            "must be valid format starting with iqn, eui, or naa",
        ));
    }
}

/// Whether a name is a valid iSCSI name: `iqn.<yyyy-mm>.<domain>:<text>`, `eui` or `naa`.
fn is_iscsi_name(name: &str) -> bool {
    let is_number = |rest: &str, len: usize| {
        let mut chars = rest.chars();
        chars.next().is_some() && chars.clone().count() == len && chars.all(|c| c.is_ascii_alphanumeric())
    };
    if let Some(rest) = name.strip_prefix("eui") {
        return is_number(rest, 16);
    }
    if let Some(rest) = name.strip_prefix("naa") {
        return is_number(rest, 32);
    }
    let Some((month, rest)) = name.strip_prefix("iqn.").and_then(|rest| rest.split_at_checked(7)) else {
        return false;
    };
    let is_month =
        month.bytes().enumerate().all(|(i, b)| if i == 4 { b == b'-' } else { b.is_ascii_digit() });
    let Some((domain, text)) = rest.strip_prefix('.').and_then(|rest| rest.split_once(':')) else {
        return false;
    };
    let is_domain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.');
    is_month
        && !domain.is_empty()
        && domain.bytes().all(is_domain)
        && !text.is_empty()
        && !text.contains([',', ';', '*', '&', '$', '|', ' ', '\t', '\n', '\r'])
}

fn quobyte(source: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    /// Maximum length of a tenant's UUID.
    const TENANT_BYTES_MAX: usize = 64;
    let registry = text(source, "registry");
    let is_pair = |pair: &str| {
        pair.rsplit_once(':').is_some_and(|(host, _)| !host.contains(':') || host.ends_with(']'))
    };
    if registry.is_empty() {
        errors.push(FieldError::required(path.child("registry"), PAIRS));
    } else if text(source, "tenant").len() > TENANT_BYTES_MAX {
        let detail = "must be a UUID and may not exceed a length of 64 characters";
        errors.push(FieldError::required(path.child("tenant"), detail));
    } else {
        for _ in registry.split(',').filter(|pair| !is_pair(pair)).take(check::LARGE_ERRORS_MAX) {
            errors.push(FieldError::invalid(path.child("registry"), registry, PAIRS));
        }
    }
    check::required(source, "volume", path, errors);
}

fn storage_os(source: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    check::required(source, "volumeName", path, errors);
    for name in ["volumeName", "volumeNamespace"] {
        let value = text(source, name);
        if !value.is_empty() {
            check::report_invalid(value, names::dns1123_label(value), &path.child(name), errors);
        }
    }
    if has(source, "secretRef") {
        check::required(at(source, "secretRef"), "name", &path.child("secretRef"), errors);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn validates_disk_identifiers() {
        let portal = |extra: Value| {
            let mut source =
                json!({"targetPortal": "192.0.2.1:3260", "iqn": "iqn.2026-01.org.example:disk", "lun": 0});
            source.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
            source
        };
        let rows = [
            ("awsElasticBlockStore", json!({"volumeID": "a", "partition": 256}), vec!["v.partition"]),
            ("azureDisk", json!({"kind": "Managed", "diskURI": "https://a"}), vec!["v.diskURI"]),
            ("azureDisk", json!({"kind": "Shared", "diskURI": "https://a"}), vec![]),
            ("fc", json!({}), vec!["v.targetWWNs"]),
            ("fc", json!({"targetWWNs": ["a"]}), vec!["v.lun"]),
            ("fc", json!({"wwids": ["a"]}), vec![]),
            ("flexVolume", json!({"options": {"a": "", "x.k8s.io/b": ""}}), vec!["v.options[x.k8s.io/b]"]),
            ("flocker", json!({}), vec!["v"]),
            ("flocker", json!({"datasetName": "a/b", "datasetUUID": "c"}), vec!["v", "v.datasetName"]),
            ("iscsi", portal(json!({})), vec![]),
            ("iscsi", portal(json!({"iqn": "eui.0123456789abcdef"})), vec![]),
            ("iscsi", portal(json!({"iqn": "disk", "lun": 256})), vec!["v.iqn", "v.lun"]),
            (
                "iscsi",
                portal(json!({"chapAuthSession": true, "initiatorName": "iqn.x"})),
                vec!["v.secretRef", "v.initiatorname"],
            ),
            ("quobyte", json!({"registry": "a:1,b"}), vec!["v.registry", "v.volume"]),
            (
                "storageos",
                json!({"volumeName": "A", "secretRef": {}}),
                vec!["v.volumeName", "v.secretRef.name"],
            ),
        ];
        for (kind, source, expected) in rows {
            let mut errors = FieldErrors::new();
            validate(kind, &source, &FieldPath::new("v"), &mut errors);
            let paths: Vec<&str> = errors.iter().map(|e| e.path.as_str()).collect();
            assert_eq!(paths, expected, "{kind} {source}");
        }
    }
}
