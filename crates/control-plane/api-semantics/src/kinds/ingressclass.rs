//! `networking.k8s.io/v1 IngressClass`: names the controller of the Ingresses that use the class.

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::{Kind, ValidationStep, check, ingress, lifecycle, naming};
use crate::view::{at, has, text};

/// Maximum length of `spec.controller`.
const CONTROLLER_BYTES_MAX: usize = 250;

/// `networking.k8s.io/v1 IngressClass`.
pub(super) struct IngressClass;

impl Kind for IngressClass {
    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let spec = at(object, "spec");
        let path = FieldPath::new("spec");
        let controller = text(spec, "controller");
        let at_controller = path.child("controller");
        if controller.len() > CONTROLLER_BYTES_MAX {
            errors.push(FieldError::too_long(at_controller, CONTROLLER_BYTES_MAX));
        }
        naming::validate_domain_prefixed_path(controller, &at_controller, errors);
        if has(spec, "parameters") {
            parameters(at(spec, "parameters"), &path.child("parameters"), errors);
        }
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        check::immutable(new, old, "spec.controller", errors);
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn bumps_generation(&self, new: &Value, old: &Value) -> bool {
        lifecycle::content_differs(new, old)
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        &[
            ValidationStep::MetadataChanges,
            ValidationStep::Changes,
            ValidationStep::Metadata,
            ValidationStep::Fields,
        ]
    }
}

fn parameters(parameters: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    ingress::validate_local_reference(parameters, path, errors);
    let at_namespace = path.child("namespace");
    match (text(parameters, "scope"), has(parameters, "namespace")) {
        ("Namespace", false) => {
            let detail = "`parameters.scope` is set to 'Namespace'";
            errors.push(FieldError::required(at_namespace, detail));
        }
        ("Namespace", true) => {
            let namespace = text(parameters, "namespace");
            check::report_invalid(namespace, names::dns1123_label(namespace), &at_namespace, errors);
        }
        ("Cluster", true) => {
            let detail = "`parameters.scope` is set to 'Cluster'";
            errors.push(FieldError::forbidden(at_namespace, detail));
        }
        ("Cluster", false) => {}
        (other, _) => {
            let known = ["Cluster", "Namespace"];
            errors.push(FieldError::not_supported(path.child("scope"), other, &known));
        }
    }
}
