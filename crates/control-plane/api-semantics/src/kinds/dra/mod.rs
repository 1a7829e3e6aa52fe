//! `resource.k8s.io/v1`: the kinds of dynamic resource allocation (DRA).

use std::hash::Hash;

use coracle_api::{FieldError, FieldErrors, FieldPath, Version};
use serde_json::Value;

use super::{Kind, ValidationStep, check, lifecycle, metadata, resource};
use crate::view::{at, has, list, text};

mod allocation;
mod capacity;
mod claim;
mod counters;
mod device;
mod selector;
mod slice;
mod status;
mod taint;
mod taint_rule;

pub(super) use taint_rule::DeviceTaintRule;

/// `DeviceClass`.
pub(super) struct DeviceClass;

/// `ResourceClaim`.
pub(super) struct ResourceClaim;

/// `ResourceClaimTemplate`.
pub(super) struct ResourceClaimTemplate;

/// `ResourceSlice`.
pub(super) struct ResourceSlice;

impl Kind for DeviceClass {
    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let spec = at(object, "spec");
        let path = FieldPath::new("spec");
        selector::validate(list(spec, "selectors"), &path.child("selectors"), errors);
        let at_configs = path.child("config");
        for (i, config) in
            limit_items(list(spec, "config"), claim::CONFIGS_MAX, &at_configs, errors).iter().enumerate()
        {
            claim::validate_opaque_config(config, &at_configs.index(i), errors);
        }
        let name = text(spec, "extendedResourceName");
        if has(spec, "extendedResourceName") && !resource::is_extended(name) {
            let detail = "must be a valid extended resource name";
            errors.push(FieldError::invalid(path.child("extendedResourceName"), name, detail));
        }
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn bumps_generation(&self, new: &Value, old: &Value) -> bool {
        lifecycle::content_differs(new, old)
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        &[ValidationStep::Metadata, ValidationStep::MetadataChanges, ValidationStep::Fields]
    }
}

impl Kind for ResourceClaim {
    fn default(&self, object: &mut Value) {
        claim::default_counts(object, "spec.devices.requests");
    }

    fn prepare_status_update(&self, new: &mut Value, old: &Value) {
        status::drop_deallocated(new, old);
    }

    fn validate_create(&self, object: &Value, errors: &mut FieldErrors) {
        let path = FieldPath::new("spec");
        claim::validate_devices(at(object, "spec.devices"), &path.child("devices"), errors);
    }

    fn validate_changed(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        if new.get("spec") == old.get("spec") {
            return;
        }
        let mut found = FieldErrors::new();
        self.validate_create(new, &mut found);
        // Later releases report only that the spec is immutable.
        errors.extend(found.into_iter().map(|error| error.before(35)));
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        check::immutable(new, old, "spec", errors);
    }

    fn validate_status(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        status::validate(new, old, errors);
    }

    fn has_status(&self) -> bool {
        true
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        ValidationStep::AS_CREATE_THEN_CHANGES
    }
}

impl Kind for ResourceClaimTemplate {
    fn default(&self, object: &mut Value) {
        claim::default_counts(object, "spec.spec.devices.requests");
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let spec = at(object, "spec");
        let path = FieldPath::new("spec");
        metadata::validate_template(at(spec, "metadata"), &path.child("metadata"), errors);
        let at_spec = path.child("spec");
        claim::validate_devices(at(spec, "spec.devices"), &at_spec.child("devices"), errors);
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        check::immutable(new, old, "spec", errors);
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        ValidationStep::AS_CREATE_THEN_CHANGES
    }
}

impl Kind for ResourceSlice {
    fn view_for_ownership(&self, object: &Value, release: Version) -> Option<Value> {
        let mut view = object.clone();
        let spec = view.get_mut("spec")?.as_object_mut()?;
        // Only validation can tell empty lists from absent ones. 1.34 serializes `devices` in either case.
        let is_always_serialized = |name: &str| name == "devices" && release < Version::v1(35);
        spec.retain(|name, value| {
            is_always_serialized(name) || value.as_array().is_none_or(|list| !list.is_empty())
        });
        if is_always_serialized("devices") {
            spec.entry("devices").or_insert(Value::Null);
        }
        Some(view)
    }

    fn prepare_create(&self, object: &mut Value) {
        slice::drop_empty_lists(object);
    }

    fn prepare_update(&self, new: &mut Value, _old: &Value) {
        self.prepare_create(new);
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        slice::validate(at(object, "spec"), None, errors);
    }

    fn validate_changed(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        slice::validate(at(new, "spec"), Some(at(old, "spec")), errors);
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn bumps_generation(&self, new: &Value, old: &Value) -> bool {
        lifecycle::content_differs(new, old)
    }

    fn field_names(&self) -> &'static [&'static str] {
        &["spec.nodeName", "spec.driver"]
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(&'static str, String)> {
        self.field_names().iter().map(|name| (*name, text(object, name).to_owned())).collect()
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let driver = text(object, "spec.driver");
        let lower = driver.to_lowercase();
        if driver == lower {
            return Vec::new();
        }
        vec![format!(
            "spec.driver: driver names should be lowercase; {driver:?} contains uppercase characters"
        )]
    }
}

/// Returns `items`, or reports `TooMany` and returns none if there are more than `max`. An oversized list is
/// not validated further, since it may be meant to overload the server.
fn limit_items<'a, T>(items: &'a [T], max: usize, path: &FieldPath<'_>, errors: &mut FieldErrors) -> &'a [T] {
    if items.len() > max {
        errors.push(FieldError::too_many(path, items.len(), max));
        return &[];
    }
    items
}

/// Reports duplicate items. Called after the items themselves are validated.
fn unique<'a, K: Eq + Hash + Into<Value> + Copy>(
    items: &'a [Value],
    key: impl Fn(&'a Value) -> K,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    for i in check::duplicate_indices(items.iter().map(&key)) {
        errors.push(FieldError::duplicate(path.index(i), key(&items[i])));
    }
}

/// Reports the items whose `field` repeats that of an earlier one. Before Kubernetes 1.35, the path had the field.
fn unique_by(items: &[Value], field: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    for i in check::duplicate_indices(items.iter().map(|item| crate::view::text(item, field))) {
        let key = items.get(i).map(|item| crate::view::text(item, field)).unwrap_or_default();
        errors.push(FieldError::duplicate(path.index(i), key).since(35));
        errors.push(FieldError::duplicate(path.index(i).child(field), key).before(35));
    }
}

#[cfg(test)]
mod tests;
