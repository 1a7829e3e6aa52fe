//! Pod templates: what they share with pods, and what only templates have.

use coracle_api::{FieldError, FieldErrors, FieldPath, meta, names};
use serde_json::Value;

use super::{Kind, metadata, pod};
use crate::view::{at, list, text};

/// `core/v1 PodTemplate`.
pub(super) struct PodTemplate;

impl Kind for PodTemplate {
    fn default(&self, object: &mut Value) {
        if let Some(template) = object.get_mut("template") {
            set_defaults(template);
        }
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        validate(at(object, "template"), &FieldPath::new("template"), errors);
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn bumps_generation(&self, new: &Value, old: &Value) -> bool {
        new.get("template") != old.get("template")
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        pod::warnings(at(object, "template"), &FieldPath::new("template"))
    }
}

/// Applies defaults to a template's pod spec.
pub(super) fn set_defaults(template: &mut Value) {
    if let Some(spec) = template.get_mut("spec") {
        pod::default_spec(spec);
    }
}

/// Validates a pod template. Label and annotation errors have no `metadata` in their path, as in
/// kube-apiserver.
pub(super) fn validate(template: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    validate_metadata(template, path, errors);
    let spec = at(template, "spec");
    let at_spec = path.child("spec");
    pod::validate_spec(spec, pod::Owner::Template, &at_spec, errors);
    if !list(spec, "ephemeralContainers").is_empty() {
        let detail = "ephemeral containers not allowed in pod template";
        errors.push(FieldError::forbidden(at_spec.child("ephemeralContainers"), detail));
    }
}

/// Validates a template's labels and annotations.
pub(super) fn validate_metadata(template: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let metadata = at(template, "metadata");
    metadata::validate_labels(metadata, path, errors);
    metadata::validate_annotations(metadata, path, errors);
    pod::validate_annotations(metadata, at(template, "spec"), &path.child("annotations"), errors);
}

/// Returns the warnings for a new workload whose template is at `path`.
pub(super) fn warnings(object: &Value, path: &str) -> Vec<String> {
    let mut out = Vec::new();
    let messages = names::dns1123_label(meta::name(object));
    if !messages.is_empty() {
        out.push(format!(
            "metadata.name: this is used in Pod names and hostnames, which can result in surprising behavior; a DNS label is recommended: [{}]",
            messages.join(" ")
        ));
    }
    out.extend(pod::warnings(at(object, path), &FieldPath::new(path)));
    out
}

/// Returns the warnings for an updated workload; none unless its generation changed.
pub(super) fn warnings_on_update(new: &Value, old: &Value, path: &str) -> Vec<String> {
    if meta::generation(new) == meta::generation(old) {
        return Vec::new();
    }
    pod::warnings(at(new, path), &FieldPath::new(path))
}

/// Validates the template of a workload whose pods always restart. `noun` names the workload in errors.
pub(super) fn validate_long_running(
    template: &Value,
    noun: &str,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    if template.is_null() {
        errors.push(FieldError::required(path, ""));
        return;
    }
    validate(template, path, errors);
    require_restart_always(template, noun, path, errors);
}

/// Requires `restartPolicy: Always` and no `activeDeadlineSeconds`. `noun` names the workload in errors.
pub(super) fn require_restart_always(
    template: &Value,
    noun: &str,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let spec = path.child("spec");
    let policy = text(template, "spec.restartPolicy");
    if policy != "Always" {
        errors.push(FieldError::not_supported(spec.child("restartPolicy"), policy, &["Always"]));
    }
    if !at(template, "spec.activeDeadlineSeconds").is_null() {
        let detail = format!("activeDeadlineSeconds in {noun} is not Supported");
        errors.push(FieldError::forbidden(spec.child("activeDeadlineSeconds"), detail));
    }
}
