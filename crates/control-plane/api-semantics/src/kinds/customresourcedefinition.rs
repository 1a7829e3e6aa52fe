//! `apiextensions.k8s.io/v1 CustomResourceDefinition`: validation of names, versions and schemas, with their
//! defaults and CEL rules. A new CRD must pass every check; an update may keep some existing violations.

use std::collections::{BTreeMap, HashSet};

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::{Value, json};

use super::{Kind, ValidationStep, check, counts, lifecycle};
use crate::view::{at, flag, has, list, list_mut, object_mut, text};

mod approval;
mod conversion;
mod defaults;
mod fields;
mod formats;
mod keywords;
mod lists;
mod rules;
mod schema;
mod structural;
mod version;

pub use approval::api_approval_condition;
use version::Versions;

/// `apiextensions.k8s.io/v1 CustomResourceDefinition`.
pub(super) struct CustomResourceDefinition;

impl Kind for CustomResourceDefinition {
    fn default(&self, object: &mut Value) {
        let kind = text(object, "spec.names.kind").to_owned();
        if !kind.is_empty()
            && let Some(names) = object_mut(object, "spec.names")
        {
            for (name, default) in [("singular", kind.to_lowercase()), ("listKind", format!("{kind}List"))] {
                if names.get(name).is_none_or(|crd_names| crd_names.is_null() || crd_names == "") {
                    names.insert(name.to_owned(), default.into());
                }
            }
        }
        let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { return };
        spec.entry("conversion").or_insert_with(|| json!({"strategy": "None"}));
        for version in list_mut(object, "spec.versions") {
            if let Some(schema) = version.pointer_mut("/schema/openAPIV3Schema") {
                schema::normalize(schema);
                defaults::normalize_metadata(schema);
            }
        }
        if has(object, "status") && list(object, "status.storedVersions").is_empty() {
            record_storage_version(object);
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        let status =
            json!({"conditions": null, "acceptedNames": {"plural": "", "kind": ""}, "storedVersions": []});
        if let Some(object) = object.as_object_mut() {
            object.insert("status".to_owned(), status);
        }
        record_storage_version(object);
    }

    fn prepare_update(&self, new: &mut Value, _old: &Value) {
        record_storage_version(new);
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        metadata_name(object, errors);
        spec(object, None, errors);
        remaining_fields(object, None, errors);
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        spec(new, Some(old), errors);
        if is_established(old) {
            check::immutable(new, old, "spec.scope", errors);
            check::immutable(new, old, "spec.names.kind", errors);
        }
        check::immutable(new, old, "spec.group", errors);
        check::immutable(new, old, "spec.names.plural", errors);
        remaining_fields(new, Some(old), errors);
    }

    fn validate_status(&self, new: &Value, _old: &Value, errors: &mut FieldErrors) {
        accepted_names(new, errors);
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        // Field validation depends on the old object.
        &[ValidationStep::MetadataChanges, ValidationStep::Changes]
    }

    fn has_status(&self) -> bool {
        true
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn bumps_generation(&self, new: &Value, old: &Value) -> bool {
        lifecycle::content_differs(new, old)
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        self.warnings_on_update(object, &Value::Null)
    }

    fn warnings_on_update(&self, new: &Value, old: &Value) -> Vec<String> {
        let mut found = formats::unknown(new);
        let known = formats::unknown(old);
        let known: HashSet<&str> = known.into_iter().collect();
        found.retain(|format| !known.contains(format));
        found.into_iter().map(|format| format!("unrecognized format {format:?}")).collect()
    }
}

fn versions(definition: &Value) -> &[Value] {
    list(definition, "spec.versions")
}

fn is_established(definition: &Value) -> bool {
    counts::is_condition_true(at(definition, "status"), "Established")
}

/// Adds the storage version to `status.storedVersions`.
fn record_storage_version(definition: &mut Value) {
    let storage = versions(definition).iter().find(|version| flag(version, "storage"));
    let Some(name) = storage.map(|version| at(version, "name").clone()) else { return };
    let Some(status) = object_mut(definition, "status") else { return };
    crate::view::set_default(status, "storedVersions", || json!([]));
    if let Some(Value::Array(stored)) = status.get_mut("storedVersions")
        && !stored.contains(&name)
    {
        stored.push(name);
    }
}

/// A CRD must be named `<plural>.<group>`.
fn metadata_name(object: &Value, errors: &mut FieldErrors) {
    const NAMES: [&str; 2] = ["metadata.generateName", "metadata.name"];
    let expected = format!("{}.{}", text(object, "spec.names.plural"), text(object, "spec.group"));
    for (i, path) in NAMES.into_iter().enumerate() {
        let name = text(object, path);
        if !name.is_empty() && name != expected {
            // Reported with the other name errors, before those of the remaining metadata.
            let index = errors.iter().take_while(|error| NAMES[..=i].contains(&error.path.as_str())).count();
            let detail = "must be spec.names.plural+\".\"+spec.group";
            errors.insert(index, FieldError::invalid(path, name, detail));
        }
    }
}

/// Validates the spec; `old` is the stored definition.
fn spec(definition: &Value, old: Option<&Value>, errors: &mut FieldErrors) {
    let spec = at(definition, "spec");
    let path = FieldPath::new("spec");
    let group = text(spec, "group");
    let at_group = path.child("group");
    let messages = names::dns1123_subdomain(group);
    if group.is_empty() {
        errors.push(FieldError::required(at_group, ""));
    } else if !messages.is_empty() {
        errors.push(FieldError::invalid(at_group, group, messages.join(",")));
    } else if !group.contains('.') {
        errors.push(FieldError::invalid(at_group, group, "should be a domain with at least one dot"));
    }
    check::required_one_of(spec, "scope", &["Cluster", "Namespaced"], &path, errors);
    let versions = Versions::new(definition, old);
    versions.validate_each(&path, errors);
    let names = at(spec, "names");
    let at_names = path.child("names");
    for name in ["plural", "singular", "kind", "listKind"] {
        check::required(names, name, &at_names, errors);
    }
    all_names(names, &at_names, errors);
    versions.validate_common(&path, errors);
    let at_conversion = path.child("conversion");
    let strategy = text(spec, "conversion.strategy");
    if flag(spec, "preserveUnknownFields") && !matches!(strategy, "" | "None") {
        let detail = "must be None if spec.preserveUnknownFields is true";
        errors.push(FieldError::invalid(at_conversion.child("strategy"), strategy, detail));
    }
    conversion::validate(definition, old, &at_conversion, errors);
}

/// Validates the names that are set.
fn all_names(crd_names: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    for name in ["plural", "singular", "kind", "listKind"] {
        let value = text(crd_names, name);
        let is_mixed = matches!(name, "kind" | "listKind");
        let messages = names::dns1035_label(&if is_mixed { value.to_lowercase() } else { value.to_owned() });
        if !value.is_empty() && !messages.is_empty() {
            let prefix = if is_mixed { "may have mixed case, but should otherwise match: " } else { "" };
            errors.push(FieldError::invalid(
                path.child(name),
                value,
                format!("{prefix}{}", messages.join(",")),
            ));
        }
    }
    labels(crd_names, "shortNames", path, errors);
    let kind = text(crd_names, "kind");
    let list_kind = text(crd_names, "listKind");
    if !kind.is_empty() && kind == list_kind {
        let detail = "kind and listKind may not be the same";
        errors.push(FieldError::invalid(path.child("listKind"), list_kind, detail));
    }
    labels(crd_names, "categories", path, errors);
}

fn labels(crd_names: &Value, name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let at_list = path.child(name);
    for (i, value) in list(crd_names, name).iter().enumerate() {
        label(value.as_str().unwrap_or_default(), &at_list.index(i), errors);
    }
}

/// Validates a DNS-1035 label, joining all messages into one error.
fn label(value: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let messages = names::dns1035_label(value);
    if !messages.is_empty() {
        errors.push(FieldError::invalid(path, value, messages.join(",")));
    }
}

fn accepted_names(definition: &Value, errors: &mut FieldErrors) {
    let status = FieldPath::new("status");
    all_names(at(definition, "status.acceptedNames"), &status.child("acceptedNames"), errors);
}

/// Validates the status, the approval annotation and `preserveUnknownFields`; `old` is the stored CRD.
fn remaining_fields(definition: &Value, old: Option<&Value>, errors: &mut FieldErrors) {
    accepted_names(definition, errors);
    stored_versions(definition, errors);
    approval::validate(definition, old, errors);
    let preserves_unknown = |definition: &Value| flag(definition, "spec.preserveUnknownFields");
    if preserves_unknown(definition) && !old.is_some_and(preserves_unknown) {
        let detail = "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";
        errors.push(FieldError::invalid("spec.preserveUnknownFields", true, detail));
    }
}

/// Every stored version must stay in `spec.versions`, and the storage version must be among them.
fn stored_versions(definition: &Value, errors: &mut FieldErrors) {
    const PATH: &str = "status.storedVersions";
    let stored = list(definition, PATH);
    if stored.is_empty() {
        errors.push(FieldError::invalid(PATH, Value::Null, "must have at least one stored version"));
        return;
    }
    let mut left: BTreeMap<&str, usize> =
        stored.iter().enumerate().map(|(i, name)| (name.as_str().unwrap_or_default(), i)).collect();
    for version in versions(definition) {
        let name = text(version, "name");
        // For a duplicate version name the entry is already removed.
        if left.remove(name).is_none() && flag(version, "storage") {
            let detail = format!("must have the storage version {name}");
            errors.push(FieldError::invalid(PATH, version.clone(), detail));
        }
    }
    for (name, i) in left {
        let detail = format!(
            "missing from spec.versions; {name} was previously a storage version, and must remain in spec.versions \
             until a storage migration ensures no data remains persisted in {name} and removes {name} from \
             status.storedVersions"
        );
        errors.push(FieldError::invalid(format!("{PATH}[{i}]"), name, detail));
    }
}

#[cfg(test)]
mod tests;
