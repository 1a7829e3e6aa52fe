//! Validation of volume sources, mostly shared by pod volumes and PersistentVolumes.

use std::collections::HashSet;

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::env::{VOLUME_FIELDS, validate_field_reference, validate_resource_reference};
use super::{certificates, disks};
use crate::check;
use crate::kinds::{naming, persistentvolumeclaim};
use crate::view::{at, int, list, present_fields, text};

/// The source types of a pod volume, in the order that decides which is reported as a second source. A volume
/// without one defaults to `emptyDir`.
pub(in crate::kinds) const VOLUME_SOURCES: [&str; 30] = [
    "emptyDir",
    "hostPath",
    "gitRepo",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "secret",
    "nfs",
    "iscsi",
    "glusterfs",
    "flocker",
    "persistentVolumeClaim",
    "rbd",
    "cinder",
    "cephfs",
    "quobyte",
    "downwardAPI",
    "fc",
    "flexVolume",
    "configMap",
    "azureFile",
    "vsphereVolume",
    "photonPersistentDisk",
    "portworxVolume",
    "azureDisk",
    "storageos",
    "projected",
    "scaleIO",
    "csi",
    "ephemeral",
    "image",
];
/// The values of `hostPath.type`.
const HOST_PATH_TYPES: [&str; 8] =
    ["", "BlockDevice", "CharDevice", "Directory", "DirectoryOrCreate", "File", "FileOrCreate", "Socket"];
/// The required fields of each source type.
const REQUIRED: [(&str, &[&str]); 14] = [
    ("awsElasticBlockStore", &["volumeID"]),
    ("azureDisk", &["diskName", "diskURI"]),
    ("azureFile", &["secretName", "shareName"]),
    ("cinder", &["volumeID"]),
    ("flexVolume", &["driver"]),
    ("gcePersistentDisk", &["pdName"]),
    ("gitRepo", &["repository"]),
    ("glusterfs", &["endpoints", "path"]),
    ("image", &["reference"]),
    ("persistentVolumeClaim", &["claimName"]),
    ("photonPersistentDisk", &["pdID"]),
    ("portworxVolume", &["volumeID"]),
    ("scaleIO", &["gateway", "system", "volumeName"]),
    ("vsphereVolume", &["volumePath"]),
];
/// The source types of a projected volume.
const PROJECTIONS: [&str; 6] =
    ["secret", "configMap", "downwardAPI", "serviceAccountToken", "clusterTrustBundle", "podCertificate"];

/// Validates a volume's source of type `kind`.
pub(in crate::kinds) fn validate_volume_source(
    kind: &str,
    volume: &Value,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    // `gcePersistentDisk` is reported as `persistentDisk`, as in kube-apiserver.
    let path = &path.child(if kind == "gcePersistentDisk" { "persistentDisk" } else { kind });
    let source = at(volume, kind);
    for name in REQUIRED.iter().filter(|(known, _)| *known == kind).flat_map(|(_, names)| *names) {
        check::required(source, name, path, errors);
    }
    match kind {
        "emptyDir" => {
            let limit = at(source, "sizeLimit");
            if coracle_api::quantity::Quantity::from_value(limit).is_ok_and(|limit| limit.is_negative()) {
                let detail = "SizeLimit field must be a valid resource quantity";
                errors.push(FieldError::forbidden(path.child("sizeLimit"), detail));
            }
        }
        "secret" => files(source, "secretName", path, errors),
        "configMap" => files(source, "name", path, errors),
        "hostPath" => host_path(source, path, errors),
        "nfs" => nfs(source, path, errors),
        "rbd" | "cephfs" => {
            if list(source, "monitors").is_empty() {
                errors.push(FieldError::required(path.child("monitors"), ""));
            }
            if kind == "rbd" {
                check::required(source, "image", path, errors);
            }
        }
        "gitRepo" => check::descending_path(text(source, "directory"), &path.child("directory"), errors),
        "local" => {
            let location = check::required(source, "path", path, errors);
            check::no_backsteps(location, &path.child("path"), errors);
        }
        "downwardAPI" => {
            check::file_mode(source, "defaultMode", path, errors);
            list(source, "items").iter().for_each(|file| downward_file(file, path, errors));
        }
        "projected" => {
            check::file_mode(source, "defaultMode", path, errors);
            projected(source, path, errors);
        }
        "csi" => naming::validate_csi_driver(text(source, "driver"), &path.child("driver"), errors),
        "ephemeral" => persistentvolumeclaim::validate_template(source, path, errors),
        "image" => {
            check::one_of(source, "pullPolicy", &["Always", "IfNotPresent", "Never"], path, errors);
        }
        _ => disks::validate(kind, source, path, errors),
    }
}

/// Keys of a ConfigMap or Secret, as files.
fn files(source: &Value, name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    check::required(source, name, path, errors);
    check::file_mode(source, "defaultMode", path, errors);
    let items = path.child("items");
    for (i, item) in list(source, "items").iter().enumerate() {
        file(item, &items.index(i), errors);
    }
}

fn file(item: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    check::required(item, "key", path, errors);
    let target = check::required(item, "path", path, errors);
    check::unreserved_path(target, &path.child("path"), errors);
    check::file_mode(item, "mode", path, errors);
}

fn host_path(source: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let location = check::required(source, "path", path, errors);
    if location.is_empty() {
        return;
    }
    check::no_backsteps(location, &path.child("path"), errors);
    check::one_of(source, "type", &HOST_PATH_TYPES, path, errors);
}

fn nfs(source: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    check::required(source, "server", path, errors);
    let location = check::required(source, "path", path, errors);
    if !location.starts_with('/') {
        errors.push(FieldError::invalid(path.child("path"), location, "must be an absolute path"));
    }
}

/// Validates a downward API file. The error path has no index, as in kube-apiserver.
fn downward_file(file: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let target = check::required(file, "path", path, errors);
    check::unreserved_path(target, &path.child("path"), errors);
    let field = at(file, "fieldRef");
    let resource = at(file, "resourceFieldRef");
    match (field.is_null(), resource.is_null()) {
        (false, is_alone) => {
            validate_field_reference(field, &VOLUME_FIELDS, &path.child("fieldRef"), errors);
            if !is_alone {
                let detail = "fieldRef and resourceFieldRef can not be specified simultaneously";
                errors.push(FieldError::invalid(path, "resource", detail));
            }
        }
        (true, false) => validate_resource_reference(resource, true, &path.child("resourceFieldRef"), errors),
        (true, true) => {
            errors.push(FieldError::required(path, "one of fieldRef and resourceFieldRef is required"));
        }
    }
    check::file_mode(file, "mode", path, errors);
}

fn projected(source: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let sources = path.child("sources");
    let mut taken: HashSet<&str> = HashSet::new();
    for (i, part) in list(source, "sources").iter().enumerate() {
        let location = sources.index(i);
        let given = present_fields(part, &PROJECTIONS);
        for kind in &given {
            let source = at(part, kind);
            let here = location.child(kind);
            match *kind {
                "serviceAccountToken" => token(source, path, &here, errors),
                "clusterTrustBundle" | "podCertificate" => {
                    certificates::validate(kind, source, path, &here, &mut taken, errors);
                }
                _ => projection(kind, source, path, &here, &mut taken, errors),
            }
        }
        if given.len() > 1 {
            errors
                .push(FieldError::forbidden(location, "may not specify more than 1 volume type per source"));
        }
    }
}

/// Validates the files of one projected source; `taken` holds the paths of earlier files in the volume.
fn projection<'a>(
    kind: &str,
    source: &'a Value,
    volume: &FieldPath<'_>,
    path: &FieldPath<'_>,
    taken: &mut HashSet<&'a str>,
    errors: &mut FieldErrors,
) {
    let is_downward = kind == "downwardAPI";
    if !is_downward {
        check::required(source, "name", path, errors);
    }
    // The name may be repeated in an error per file, so truncate it to the longest valid one.
    let name = text(source, "name");
    let name = &name[..name.floor_char_boundary(names::SUBDOMAIN_BYTES_MAX)];
    let items = path.child("items");
    for (i, item) in list(source, "items").iter().enumerate() {
        if is_downward {
            downward_file(item, path, errors);
        } else {
            file(item, &items.index(i), errors);
        }
        let target = text(item, "path");
        if !target.is_empty() && !taken.insert(target) {
            let shown = if is_downward { target } else { name };
            errors.push(FieldError::invalid(volume, shown, "conflicting duplicate paths"));
        }
    }
}

/// Validates a token projection. Errors in its `path` are reported on the volume, as in kube-apiserver.
fn token(source: &Value, volume: &FieldPath<'_>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if let Some(seconds) = int(source, "expirationSeconds") {
        check::token_lifetime(seconds, &path.child("expirationSeconds"), errors);
    }
    let target = check::required(source, "path", volume, errors);
    check::unreserved_path(target, &volume.child("path"), errors);
}
