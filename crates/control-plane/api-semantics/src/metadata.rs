//! Preparation and validation of `metadata`, for all kinds.

use std::collections::HashSet;

use coracle_api::resource::split_api_version;
use coracle_api::{FieldError, FieldErrors, FieldPath, Resource, meta, names};
use serde_json::Value;

use crate::check::{self, IMMUTABLE};
use crate::view::{at, entries, flag, has, list, restore_field, text};

/// Maximum total size of an object's annotations, keys and values together.
pub(crate) const ANNOTATIONS_BYTES_MAX: usize = 256 * 1024;
static METADATA: FieldPath<'static> = FieldPath::new("metadata");
/// The API groups whose finalizers can have any name.
const UNQUALIFIED_FINALIZER_GROUPS: [&str; 6] = [
    "admissionregistration.k8s.io",
    "apiextensions.k8s.io",
    "apiregistration.k8s.io",
    "coordination.k8s.io",
    "node.k8s.io",
    "policy",
];
/// The fields that the metadata of a claim's template cannot have.
const NOT_IN_TEMPLATES: [&str; 13] = [
    "name",
    "generateName",
    "namespace",
    "selfLink",
    "uid",
    "resourceVersion",
    "generation",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "ownerReferences",
    "finalizers",
    "managedFields",
];
/// Fields that the server sets and clients do not.
const SERVER_SET: [&str; 6] =
    ["creationTimestamp", "deletionGracePeriodSeconds", "deletionTimestamp", "generation", "selfLink", "uid"];

/// Removes the server-set fields from a new object. A client can set the generation of a kind that does not count it.
pub fn clear_system_fields(object: &mut Value) {
    if let Some(metadata) = meta::metadata_mut(object) {
        for name in SERVER_SET.into_iter().filter(|name| *name != "generation") {
            metadata.remove(name);
        }
    }
}

/// Restores the server-set fields of an updated object. A UID or deletion fields that the client made up stay
/// as sent, so that [`validate_update`] rejects them.
pub(crate) fn restore_system_fields(new: &mut Value, old: &Value) {
    if meta::metadata_mut(new).is_none() {
        return;
    }
    let (Some(metadata), stored) = (new.get_mut("metadata"), at(old, "metadata")) else { return };
    for name in SERVER_SET {
        let stays = match name {
            "uid" => !text(metadata, name).is_empty(),
            "deletionTimestamp" => !has(stored, name),
            "deletionGracePeriodSeconds" => has(metadata, name),
            _ => false,
        };
        if !stays {
            restore_field(metadata, stored, name);
        }
    }
    if let Some(metadata) = metadata.as_object_mut() {
        metadata.remove("managedFields");
    }
}

/// Validates an object's metadata; `name_errors` validates its name.
pub(crate) fn validate(
    name_errors: &dyn Fn(&str) -> Vec<String>,
    resource: &Resource,
    object: &Value,
    errors: &mut FieldErrors,
) {
    validate_name(name_errors, object, errors);
    let namespace = meta::namespace(object);
    match (resource.is_namespaced(), namespace.is_empty()) {
        (true, true) => errors.push(FieldError::required(METADATA.child("namespace"), "")),
        (false, false) => {
            errors.push(FieldError::forbidden(METADATA.child("namespace"), "not allowed on this type"))
        }
        (true, false) => {
            check::report_invalid(
                namespace,
                names::dns1123_label(namespace),
                &METADATA.child("namespace"),
                errors,
            );
        }
        (false, true) => {}
    }
    check::not_negative(at(object, "metadata"), "generation", &METADATA, errors);
    common(object, errors);
    finalizers(object, errors);
}

/// Validates `name` and `generateName`.
pub(crate) fn validate_name(
    name_errors: &dyn Fn(&str) -> Vec<String>,
    object: &Value,
    errors: &mut FieldErrors,
) {
    let name = meta::name(object);
    let prefix = meta::generate_name(object);
    if !prefix.is_empty() {
        // Kubernetes replaces a trailing dash and the character before it, so a name of any length can be a prefix.
        let mut masked = prefix.to_owned();
        if masked.len() > 1 && masked.ends_with('-') {
            masked.pop();
            masked.pop();
            masked.push('a');
        }
        check::report_invalid(prefix, name_errors(&masked), &METADATA.child("generateName"), errors);
    }
    if name.is_empty() {
        errors.push(FieldError::required(METADATA.child("name"), "name or generateName is required"));
    } else {
        check::report_invalid(name, name_errors(name), &METADATA.child("name"), errors);
    }
}

/// Validates the beginning of a URL path segment. Unlike a whole segment, it can be `.` or `..`.
pub(crate) fn path_segment_prefix(prefix: &str) -> Vec<String> {
    if matches!(prefix, "." | "..") { Vec::new() } else { names::path_segment(prefix) }
}

/// Returns the validation messages for a string.
type Rule = fn(&str) -> Vec<String>;

/// Validates the metadata of an embedded resource, which needs no name. Error paths are relative to that
/// resource.
pub(crate) fn validate_embedded(object: &Value, errors: &mut FieldErrors) {
    let rules: [(&str, Rule); 3] = [
        ("generateName", path_segment_prefix),
        ("name", names::path_segment),
        ("namespace", names::dns1123_label),
    ];
    for (name, rule) in rules {
        let value = text(at(object, "metadata"), name);
        if !value.is_empty() {
            check::report_invalid(value, rule(value), &METADATA.child(name), errors);
        }
    }
    common(object, errors);
    finalizers(object, errors);
}

/// Validates the `metadata` at `path` of a claim's template, which can have only labels and annotations.
pub(crate) fn validate_template(metadata: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    validate_annotations(metadata, path, errors);
    validate_labels(metadata, path, errors);
    for name in NOT_IN_TEMPLATES.into_iter().filter(|name| has(metadata, name)) {
        // `uid` is reported as `uID`, as in kube-apiserver.
        errors.push(FieldError::forbidden(
            path.child(if name == "uid" { "uID" } else { name }),
            "cannot be set",
        ));
    }
}

/// Rejects changes to immutable metadata, and validates the mutable fields.
pub(crate) fn validate_update(resource: &Resource, new: &Value, old: &Value, errors: &mut FieldErrors) {
    if meta::is_deleting(old) {
        let stored: HashSet<&str> = meta::finalizers(old).into_iter().collect();
        let added: Vec<&str> = meta::finalizers(new).into_iter().filter(|f| !stored.contains(f)).collect();
        if !added.is_empty() {
            let detail = format!(
                "no new finalizers can be added if the object is being deleted, found new finalizers []string{{{}}}",
                added.iter().map(|f| format!("{f:?}")).collect::<Vec<_>>().join(", ")
            );
            errors.push(FieldError::forbidden(METADATA.child("finalizers"), detail));
        }
    }
    let metadata = at(new, "metadata");
    let stored = at(old, "metadata");
    let namespace = resource.is_namespaced().then_some("namespace");
    for name in ["name"].into_iter().chain(namespace).chain(["uid"]) {
        let new = text(metadata, name);
        let old = text(stored, name);
        if new != old {
            errors.push(FieldError::invalid(METADATA.child(name), new, IMMUTABLE));
        }
    }
    for name in ["deletionTimestamp", "deletionGracePeriodSeconds"] {
        if metadata.get(name) != stored.get(name) {
            errors.push(FieldError::invalid(METADATA.child(name), at(metadata, name).clone(), IMMUTABLE));
        }
    }
    common(new, errors);
}

/// Validation common to create and update.
fn common(object: &Value, errors: &mut FieldErrors) {
    let metadata = at(object, "metadata");
    validate_labels(metadata, &METADATA, errors);
    validate_annotations(metadata, &METADATA, errors);
    owners(metadata, errors);
}

/// Validates the labels of the `metadata` at `path`.
pub(crate) fn validate_labels(metadata: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    validate_label_map(at(metadata, "labels"), &path.child("labels"), errors);
}

/// Validates a map of labels.
pub(crate) fn validate_label_map(labels: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    for (key, value) in labels.as_object().into_iter().flatten() {
        check::report_invalid(key, names::qualified_name(key), path, errors);
        let value = value.as_str().unwrap_or_default();
        check::report_invalid(value, names::label_value(value), path, errors);
    }
}

/// Validates the annotations of the `metadata` at `path`.
pub(crate) fn validate_annotations(metadata: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let path = path.child("annotations");
    let mut size = 0;
    for (key, value) in entries(metadata, "annotations") {
        size += key.len() + value.as_str().map_or(0, str::len);
        check::report_invalid(key, names::qualified_name(&key.to_lowercase()), &path, errors);
    }
    if size > ANNOTATIONS_BYTES_MAX {
        errors.push(FieldError::too_long(path, ANNOTATIONS_BYTES_MAX));
    }
}

fn finalizers(object: &Value, errors: &mut FieldErrors) {
    let path = METADATA.child("finalizers");
    let all = meta::finalizers(object);
    for name in &all {
        check::report_invalid(name, names::qualified_name(name), &path, errors);
    }
    if all.contains(&"orphan") && all.contains(&"foregroundDeletion") {
        let detail = "finalizer orphan and foregroundDeletion cannot be both set";
        errors.push(FieldError::invalid(path, at(object, "metadata.finalizers").clone(), detail));
    }
}

/// Finalizers of most built-in kinds must be standard or fully qualified; custom resources are exempt.
pub(crate) fn validate_qualified_finalizers(resource: &Resource, object: &Value, errors: &mut FieldErrors) {
    if resource.schema.is_empty() || UNQUALIFIED_FINALIZER_GROUPS.contains(&&*resource.group) {
        return;
    }
    let path = METADATA.child("finalizers");
    for (i, name) in meta::finalizers(object).iter().enumerate() {
        validate_qualified_finalizer(name, &path.index(i), errors);
    }
}

/// A finalizer must be a standard one or have a domain prefix.
pub(crate) fn validate_qualified_finalizer(name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if !name.contains('/') && !matches!(name, "kubernetes" | "orphan" | "foregroundDeletion") {
        let detail = "name is neither a standard finalizer name nor is it fully qualified";
        errors.push(FieldError::invalid(path, name, detail));
    }
}

/// Validates `ownerReferences`. Error paths have no index, as in kube-apiserver.
fn owners(metadata: &Value, errors: &mut FieldErrors) {
    let path = METADATA.child("ownerReferences");
    let mut first: Option<String> = None;
    let mut others: usize = 0;
    for reference in list(metadata, "ownerReferences") {
        owner(reference, &path, errors);
        if !flag(reference, "controller") {
            continue;
        }
        let name = format!("{}/{}", text(reference, "kind"), text(reference, "name"));
        match &first {
            None => first = Some(name),
            Some(_) if others == check::LARGE_ERRORS_MAX => {}
            Some(first) => {
                others += 1;
                let detail = format!(
                    "Only one reference can have Controller set to true. Found \"true\" in references for {first} and {name}"
                );
                errors.push(FieldError::invalid(path, at(metadata, "ownerReferences").clone(), detail));
            }
        }
    }
}

fn owner(reference: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let api_version = text(reference, "apiVersion");
    let version = split_api_version(api_version).map(|(_, version)| version).unwrap_or_default();
    if version.is_empty() {
        errors.push(FieldError::invalid(path.child("apiVersion"), api_version, "version must not be empty"));
    }
    for name in ["kind", "name", "uid"] {
        if text(reference, name).is_empty() {
            errors.push(FieldError::invalid(path.child(name), "", "must not be empty"));
        }
    }
    if api_version == "v1" && text(reference, "kind") == "Event" {
        let detail = "/v1, Kind=Event is disallowed from being an owner";
        errors.push(FieldError::invalid(path, reference.clone(), detail));
    }
}
