//! The preparation and validation steps of a write, common to all kinds.

use std::collections::HashSet;

use coracle_api::schema::Schema;
use coracle_api::{FieldErrors, Resource, Version, meta, names};
use serde_json::Value;

use super::{Kind, ValidationStep, metadata, pod};
use crate::{defaults, view};

/// Prepares a new object for storage. Schema defaults are already applied; the caller sets the name, UID and
/// timestamps.
pub fn prepare_create(rules: &dyn Kind, schema: &Schema, object: &mut Value) {
    metadata::clear_system_fields(object);
    meta::set(object, "managedFields", Value::Null);
    if rules.has_status() {
        defaults::reset_field(object, "status", schema);
    }
    rules.default(object);
    pod::drop_stop_signals(object);
    rules.prepare_create(object);
    defaults::nullify_empty_lists(object, schema);
    if rules.has_generation() {
        meta::set(object, "generation", 1);
    }
}

/// Prepares an updated object for storage.
pub fn prepare_update(rules: &dyn Kind, schema: &Schema, new: &mut Value, old: &Value) {
    metadata::restore_system_fields(new, old);
    if rules.has_status() {
        view::restore_field(new, old, "status");
    }
    defaults::apply(new, schema);
    rules.default(new);
    pod::drop_stop_signals(new);
    let submitted = rules.counts_undone_changes().then(|| new.clone());
    rules.prepare_update(new, old);
    defaults::nullify_empty_lists(new, schema);
    update_generation(rules, new, old);

    if let Some(mut submitted) = submitted {
        defaults::nullify_empty_lists(&mut submitted, schema);
        if rules.bumps_generation(&submitted, old) {
            meta::set(new, "generation", meta::generation(old).saturating_add(1));
        }
    }
}

/// Prepares a status update for storage. No defaulting is needed: the status was defaulted before managed
/// fields were tracked, and the rest comes from the stored object.
pub fn prepare_status(rules: &dyn Kind, schema: &Schema, new: &mut Value, old: &Value) {
    metadata::restore_system_fields(new, old);
    // A status update cannot change `deletionTimestamp`.
    if let Some(metadata) = new.get_mut("metadata") {
        view::restore_field(metadata, view::at(old, "metadata"), "deletionTimestamp");
    }
    let names: Vec<String> =
        new.as_object().into_iter().chain(old.as_object()).flat_map(|o| o.keys().cloned()).collect();
    for name in names.iter().filter(|n| !matches!(n.as_str(), "metadata" | "status")) {
        view::restore_field(new, old, name);
    }
    rules.prepare_status_update(new, old);
    defaults::nullify_empty_lists(new, schema);
}

/// Prepares an update of a subresource other than the status for storage.
pub fn prepare_subresource(
    rules: &dyn Kind,
    schema: &Schema,
    subresource: &str,
    new: &mut Value,
    old: &Value,
) {
    pod::drop_stop_signals(new);
    rules.prepare_subresource_update(subresource, new, old);
    metadata::restore_system_fields(new, old);
    defaults::apply(new, schema);
    rules.default(new);
    update_generation(rules, new, old);
}

/// Increments `metadata.generation` if the desired state changed.
fn update_generation(rules: &dyn Kind, new: &mut Value, old: &Value) {
    if !rules.has_generation() {
        return;
    }
    if rules.bumps_generation(new, old) {
        meta::set(new, "generation", meta::generation(old).saturating_add(1));
    } else if let Some(metadata) = new.get_mut("metadata") {
        view::restore_field(metadata, view::at(old, "metadata"), "generation");
    }
}

/// Validates a new object and returns all errors.
pub fn validate_create(
    rules: &dyn Kind,
    resource: &Resource,
    version: Version,
    object: &Value,
) -> FieldErrors {
    let mut errors = Vec::new();
    let steps = rules.create_validation_steps();
    for step in steps {
        match step {
            ValidationStep::Metadata | ValidationStep::MetadataChanges => {
                metadata::validate(&|name| rules.name_errors(name), resource, object, &mut errors);
                metadata::validate_qualified_finalizers(resource, object, &mut errors);
            }
            ValidationStep::Fields => rules.validate(object, &mut errors),
            ValidationStep::Changes => rules.validate_create(object, &mut errors),
        }
    }
    retain_release(version, &mut errors);

    // Whatever the kind allows, the name must be usable as a URL path segment.
    if errors.is_empty() && steps.contains(&ValidationStep::Metadata) {
        metadata::validate_name(&|name| path_segment_errors(object, name), object, &mut errors);
    } else if errors.is_empty() {
        metadata::validate(&|name| path_segment_errors(object, name), resource, object, &mut errors);
    }
    errors
}

/// Validates an update and returns all errors. As in kube-apiserver, metadata errors are reported by the
/// generic validation and again by the kind's.
pub fn validate_update(
    rules: &dyn Kind,
    resource: &Resource,
    version: Version,
    new: &Value,
    old: &Value,
) -> FieldErrors {
    let mut errors = common_update_errors(resource, new, old);
    for step in rules.update_validation_steps() {
        match step {
            ValidationStep::Metadata => {
                metadata::validate(&|name| rules.name_errors(name), resource, new, &mut errors);
                metadata::validate_qualified_finalizers(resource, new, &mut errors);
            }
            ValidationStep::MetadataChanges => metadata_changes(resource, new, old, &mut errors),
            ValidationStep::Fields => rules.validate_changed(new, old, &mut errors),
            ValidationStep::Changes => rules.validate_update(new, old, &mut errors),
        }
    }
    retain_release(version, &mut errors);
    ratchet(rules, old, &mut errors);
    errors
}

/// Validates a status update and returns all errors.
pub fn validate_status(
    rules: &dyn Kind,
    resource: &Resource,
    version: Version,
    new: &Value,
    old: &Value,
) -> FieldErrors {
    let mut errors = common_update_errors(resource, new, old);
    metadata_changes(resource, new, old, &mut errors);
    rules.validate_status(new, old, &mut errors);
    retain_release(version, &mut errors);
    errors
}

/// Validates an update of a subresource other than the status, and returns all errors.
pub fn validate_subresource(
    rules: &dyn Kind,
    resource: &Resource,
    version: Version,
    subresource: &str,
    new: &Value,
    old: &Value,
) -> FieldErrors {
    let mut errors = common_update_errors(resource, new, old);
    metadata_changes(resource, new, old, &mut errors);
    rules.validate_subresource_update(subresource, new, old, &mut errors);
    retain_release(version, &mut errors);
    ratchet(rules, old, &mut errors);
    errors
}

/// Drops the errors of rules that the emulated release does not have.
fn retain_release(version: Version, errors: &mut FieldErrors) {
    errors.retain(|error| error.releases.contains(&version));
}

/// Drops errors that `old` already had, so an object stored under laxer rules can still be updated.
fn ratchet(rules: &dyn Kind, old: &Value, errors: &mut FieldErrors) {
    if errors.is_empty() {
        return;
    }
    let mut existing = FieldErrors::new();
    rules.validate(old, &mut existing);
    rules.validate_create(old, &mut existing);
    if !existing.is_empty() {
        let existing: HashSet<String> = existing.iter().map(ToString::to_string).collect();
        errors.retain(|error| !existing.contains(&error.to_string()));
    }
}

/// The update validation common to all kinds.
fn common_update_errors(resource: &Resource, new: &Value, old: &Value) -> FieldErrors {
    let mut errors = Vec::new();
    metadata::validate(&|name| path_segment_errors(new, name), resource, new, &mut errors);
    metadata::validate_update(resource, new, old, &mut errors);
    errors
}

/// Validates the name or the `generateName` of an object as a segment of a URL path.
fn path_segment_errors(object: &Value, name: &str) -> Vec<String> {
    let is_prefix = name != coracle_api::meta::name(object);
    if is_prefix { metadata::path_segment_prefix(name) } else { names::path_segment(name) }
}

fn metadata_changes(resource: &Resource, new: &Value, old: &Value, errors: &mut FieldErrors) {
    metadata::validate_update(resource, new, old, errors);
    metadata::validate_qualified_finalizers(resource, new, errors);
}

/// Whether two objects differ in more than metadata and status.
pub(super) fn content_differs(new: &Value, old: &Value) -> bool {
    let (Some(a), Some(b)) = (new.as_object(), old.as_object()) else { return new != old };
    let is_content = |name: &str| !matches!(name, "metadata" | "status" | "apiVersion" | "kind");
    a.iter().filter(|(name, _)| is_content(name)).any(|(name, value)| b.get(name) != Some(value))
        || b.keys().any(|name| is_content(name) && !a.contains_key(name))
}
