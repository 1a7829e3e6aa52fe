//! `core/v1 Namespace`: it carries its own name as a label and the finalizer `kubernetes`, which
//! the namespace controller removes through the `finalize` subresource.

use coracle_api::{FieldError, FieldErrors, FieldPath, meta, names};
use serde_json::{Value, json};

use super::{Kind, ValidationStep, check, metadata};
use crate::view::{list, object_mut, restore_field, text};

const LABEL: &str = "kubernetes.io/metadata.name";

/// `core/v1 Namespace`.
pub(super) struct Namespace;

impl Kind for Namespace {
    fn default(&self, object: &mut Value) {
        let name = meta::name(object).to_owned();
        if name.is_empty() {
            return; // It is generated later; what is read has the label.
        }
        if let Some(labels) = object_mut(object, "metadata.labels") {
            labels.insert(LABEL.to_owned(), name.into());
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        let has = list(object, "spec.finalizers").iter().any(|f| f == "kubernetes");
        if let (false, Some(spec)) = (has, object_mut(object, "spec")) {
            let finalizers = spec.entry("finalizers").or_insert_with(|| json!([]));
            if let Some(finalizers) = finalizers.as_array_mut() {
                finalizers.push("kubernetes".into());
            }
        }
        if let Some(object) = object.as_object_mut() {
            object.insert("status".to_owned(), json!({"phase": "Active"}));
        }
    }

    fn prepare_update(&self, new: &mut Value, old: &Value) {
        restore_field(new, old, "spec");
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        // The error path has no index, as in kube-apiserver.
        let spec = FieldPath::new("spec");
        let path = spec.child("finalizers");
        for name in list(object, "spec.finalizers").iter().filter_map(Value::as_str) {
            finalizer(name, &path, errors);
        }
    }

    fn validate_status(&self, new: &Value, _old: &Value, errors: &mut FieldErrors) {
        let (phase, detail) = if meta::is_deleting(new) {
            ("Terminating", "may only be 'Terminating' if `deletionTimestamp` is not empty")
        } else {
            ("Active", "may only be 'Active' if `deletionTimestamp` is empty")
        };
        let actual = text(new, "status.phase");
        if actual != phase {
            errors.push(FieldError::invalid("status.Phase", actual, detail));
        }
    }

    fn validate_subresource_update(
        &self,
        _subresource: &str,
        new: &Value,
        _old: &Value,
        errors: &mut FieldErrors,
    ) {
        let spec = FieldPath::new("spec");
        let path = spec.child("finalizers");
        for (i, name) in list(new, "spec.finalizers").iter().filter_map(Value::as_str).enumerate() {
            finalizer(name, &path.index(i), errors);
        }
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        &[ValidationStep::Metadata, ValidationStep::Fields, ValidationStep::MetadataChanges]
    }

    fn has_status(&self) -> bool {
        true
    }

    fn name_errors(&self, name: &str) -> Vec<String> {
        names::dns1123_label(name)
    }

    fn field_names(&self) -> &'static [&'static str] {
        &["status.phase"]
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(&'static str, String)> {
        vec![("status.phase", text(object, "status.phase").to_owned())]
    }
}

fn finalizer(name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    check::report_invalid(name, names::qualified_name(name), path, errors);
    metadata::validate_qualified_finalizer(name, path, errors);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finalizers_and_phases_are_checked() {
        let actual = |check: &dyn Fn(&mut FieldErrors)| {
            let mut errors = FieldErrors::new();
            check(&mut errors);
            errors.into_iter().map(|e| e.path).collect::<Vec<_>>()
        };
        let namespace =
            json!({"spec": {"finalizers": ["kubernetes", "foo", "a b"]}, "status": {"phase": "Terminating"}});
        assert_eq!(actual(&|errors| Namespace.validate(&namespace, errors)), ["spec.finalizers"; 3]);
        assert_eq!(
            actual(
                &|errors| Namespace.validate_subresource_update("finalize", &namespace, &namespace, errors)
            ),
            ["spec.finalizers[1]", "spec.finalizers[2]", "spec.finalizers[2]"]
        );
        assert_eq!(
            actual(&|errors| Namespace.validate_status(&namespace, &namespace, errors)),
            ["status.Phase"]
        );
        let mut dying = namespace.clone();
        dying["metadata"] = json!({"deletionTimestamp": "2030-01-01T00:00:00Z"});
        assert!(actual(&|errors| Namespace.validate_status(&dying, &namespace, errors)).is_empty());
    }
}
