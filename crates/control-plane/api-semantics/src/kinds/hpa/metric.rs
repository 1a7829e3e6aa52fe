//! Validation of an autoscaler's metrics: each has exactly the source that its type names, with a valid
//! target.

use coracle_api::quantity::Quantity;
use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::super::{check, naming, resource};
use super::{ApiVersionRule, reference};
use crate::view::{at, has, int, text};

/// The metric types, sorted by name.
const TYPES: [&str; 5] = ["ContainerResource", "External", "Object", "Pods", "Resource"];
/// The source field of each type, in validation order.
const FIELDS: [(&str, &str); 5] = [
    ("Object", "object"),
    ("External", "external"),
    ("Pods", "pods"),
    ("Resource", "resource"),
    ("ContainerResource", "containerResource"),
];

/// Validates a `MetricSpec`.
pub(super) fn validate(metric: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let kind = text(metric, "type");
    let at_type = path.child("type");
    if kind.is_empty() {
        errors.push(FieldError::required(at_type, "must specify a metric source type"));
    }
    if !TYPES.contains(&kind) {
        errors.push(FieldError::not_supported(at_type, kind, &TYPES));
    }
    let present: Vec<&str> =
        FIELDS.into_iter().map(|(_, field)| field).filter(|field| has(metric, field)).collect();
    if let Some(field) = present.first() {
        source(field, at(metric, field), &path.child(field), errors);
    }
    let expected = FIELDS.into_iter().find(|(name, _)| *name == kind).map_or("", |(_, field)| field);
    if expected.is_empty() {
        // Reported a second time, as in kube-apiserver.
        errors.push(FieldError::not_supported(at_type, kind, &TYPES));
    } else if !present.contains(&expected) {
        let detail = "must populate information for the given metric source";
        errors.push(FieldError::required(path.child(expected), detail));
    }
    if present.len() > 1 {
        for field in present.iter().filter(|field| **field != expected) {
            let detail = "must populate the given metric source only";
            errors.push(FieldError::forbidden(path.child(field), detail));
        }
    }
}

fn source(field: &str, source: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let target = at(source, "target");
    let at_target = path.child("target");
    match field {
        "object" => {
            reference(
                at(source, "describedObject"),
                ApiVersionRule::Any,
                &path.child("describedObject"),
                errors,
            );
            identifier(source, path, errors);
            metric_target(target, &at_target, errors);
            if !has(target, "value") && !has(target, "averageValue") {
                let detail = "must set either a target value or averageValue";
                errors.push(FieldError::required(at_target.child("averageValue"), detail));
            }
        }
        "external" => {
            identifier(source, path, errors);
            metric_target(target, &at_target, errors);
            if !has(target, "value") && !has(target, "averageValue") {
                let detail = "must set either a target value for metric or a per-pod target";
                errors.push(FieldError::required(at_target.child("averageValue"), detail));
            }
            if has(target, "value") && has(target, "averageValue") {
                let detail = "may not set both a target value for metric and a per-pod target";
                errors.push(FieldError::forbidden(at_target.child("value"), detail));
            }
        }
        "pods" => {
            identifier(source, path, errors);
            metric_target(target, &at_target, errors);
            if !has(target, "averageValue") {
                let detail = "must specify a positive target averageValue";
                errors.push(FieldError::required(at_target.child("averageValue"), detail));
            }
        }
        _ => resource_source(field, source, path, errors),
    }
}

fn resource_source(field: &str, source: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let target = at(source, "target");
    let at_target = path.child("target");
    let name = text(source, "name");
    let is_of_container = field == "containerResource";
    if name.is_empty() {
        errors.push(FieldError::required(path.child("name"), "must specify a resource name"));
    } else if is_of_container {
        resource::validate_container_name(name, &path.child("name"), errors);
    }
    let container = text(source, "container");
    if is_of_container && container.is_empty() {
        errors.push(FieldError::required(path.child("container"), "must specify a container"));
    } else if is_of_container {
        check::report_invalid(container, names::dns1123_label(container), &path.child("container"), errors);
    }
    metric_target(target, &at_target, errors);
    match (has(target, "averageUtilization"), has(target, "averageValue")) {
        (false, false) => {
            let detail = "must set either a target raw value or a target utilization";
            errors.push(FieldError::required(at_target.child("averageUtilization"), detail));
        }
        (true, true) => {
            let detail = "may not set both a target raw value and a target utilization";
            errors.push(FieldError::forbidden(at_target.child("averageValue"), detail));
        }
        _ => {}
    }
}

fn identifier(source: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let at_metric = path.child("metric");
    naming::validate_path_segment(
        text(source, "metric.name"),
        "must specify a metric name",
        &at_metric.child("name"),
        errors,
    );
}

fn metric_target(target: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let kind = text(target, "type");
    if kind.is_empty() {
        errors.push(FieldError::required(path.child("type"), "must specify a metric target type"));
    }
    if !matches!(kind, "Utilization" | "Value" | "AverageValue") {
        let detail = "must be either Utilization, Value, or AverageValue";
        errors.push(FieldError::invalid(path.child("type"), kind, detail));
    }
    for name in ["value", "averageValue"] {
        if has(target, name) && !is_positive(at(target, name)) {
            let value = at(target, name).clone();
            errors.push(FieldError::invalid(path.child(name), value, "must be positive"));
        }
    }
    if let Some(percent) = int(target, "averageUtilization").filter(|percent| *percent < 1) {
        errors.push(FieldError::invalid(path.child("averageUtilization"), percent, "must be greater than 0"));
    }
}

fn is_positive(quantity: &Value) -> bool {
    Quantity::from_value(quantity).is_ok_and(|quantity| !quantity.is_zero() && !quantity.is_negative())
}
