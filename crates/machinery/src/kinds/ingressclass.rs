//! `networking.k8s.io/v1 IngressClass`: who serves Ingresses that name it.

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::{Kind, ValidationStep, check, ingress, lifecycle, naming};
use crate::view::{at, has, text};

/// Bytes that the name of a controller may have.
const CONTROLLER_BYTES_MAX: usize = 250;

/// `networking.k8s.io/v1 IngressClass`.
pub(super) struct IngressClass;

impl Kind for IngressClass {
    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let (spec, path) = (at(object, "spec"), FieldPath::new("spec"));
        let (controller, place) = (text(spec, "controller"), path.child("controller"));
        if controller.len() > CONTROLLER_BYTES_MAX {
            errors.push(FieldError::too_long(place, CONTROLLER_BYTES_MAX));
        }
        naming::domain_prefixed_path(controller, &place, errors);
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

    fn is_changed(&self, new: &Value, old: &Value) -> bool {
        lifecycle::differs(new, old)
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
    ingress::local_reference(parameters, path, errors);
    let at_namespace = path.child("namespace");
    match (text(parameters, "scope"), has(parameters, "namespace")) {
        ("Namespace", false) => {
            let why = "`parameters.scope` is set to 'Namespace'";
            errors.push(FieldError::required(at_namespace, why));
        }
        ("Namespace", true) => {
            let namespace = text(parameters, "namespace");
            check::all(namespace, names::dns1123_label(namespace), &at_namespace, errors);
        }
        ("Cluster", true) => {
            let why = "`parameters.scope` is set to 'Cluster'";
            errors.push(FieldError::forbidden(at_namespace, why));
        }
        ("Cluster", false) => {}
        (other, _) => {
            let known = ["Cluster", "Namespace"];
            errors.push(FieldError::not_supported(path.child("scope"), other, &known));
        }
    }
}
