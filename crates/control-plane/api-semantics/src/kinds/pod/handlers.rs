//! Validation of probes and lifecycle hooks.

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use crate::check;
use crate::view::{at, has, int, list, text};

/// The probes, in validation order.
pub(super) const PROBES: [&str; 3] = ["livenessProbe", "readinessProbe", "startupProbe"];
/// The handler types, in the order that decides which is reported as a second handler.
const HANDLERS: [&str; 5] = ["exec", "httpGet", "tcpSocket", "grpc", "sleep"];
const NUMBERS: [&str; 5] =
    ["initialDelaySeconds", "timeoutSeconds", "periodSeconds", "successThreshold", "failureThreshold"];

/// Validates a container's lifecycle hooks and probes; `spec` is the pod's.
pub(super) fn validate(container: &Value, spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let hooks = at(container, "lifecycle");
    let at_hooks = path.child("lifecycle");
    for name in ["postStart", "preStop"] {
        let hook = at(hooks, name);
        if !hook.is_null() {
            handler(hook, spec, &at_hooks.child(name), errors);
        }
    }
    for name in PROBES {
        let probe = at(container, name);
        if !probe.is_null() {
            self::probe(name, probe, spec, &path.child(name), errors);
        }
    }
}

fn probe(name: &str, probe: &Value, spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    handler(probe, spec, path, errors);
    for number in NUMBERS {
        check::not_negative(probe, number, path, errors);
    }
    let own_grace = int(probe, "terminationGracePeriodSeconds");
    let at_grace = path.child("terminationGracePeriodSeconds");
    if let Some(grace) = own_grace.filter(|grace| *grace <= 0) {
        errors.push(FieldError::invalid(at_grace, grace, "must be greater than 0"));
    }
    if name == "readinessProbe" {
        if let Some(grace) = own_grace {
            errors.push(FieldError::invalid(at_grace, grace, "must not be set for readinessProbes"));
        }
        return;
    }
    let threshold = int(probe, "successThreshold").unwrap_or(1);
    if threshold != 1 {
        errors.push(FieldError::invalid(path.child("successThreshold"), threshold, "must be 1"));
    }
}

fn handler(handler: &Value, spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let mut count = 0;
    for kind in HANDLERS.into_iter().filter(|kind| has(handler, kind)) {
        count += 1;
        let at_field = path.child(kind);
        if count > 1 {
            errors.push(FieldError::forbidden(at_field, "may not specify more than 1 handler type"));
        } else {
            action(kind, at(handler, kind), spec, &at_field, errors);
        }
    }
    if count == 0 {
        errors.push(FieldError::required(path, "must specify a handler type"));
    }
}

fn action(kind: &str, action: &Value, spec: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    match kind {
        "exec" => {
            if list(action, "command").is_empty() {
                errors.push(FieldError::required(path.child("command"), ""));
            }
        }
        "httpGet" => http_get(action, path, errors),
        "tcpSocket" => check::port_or_name(at(action, "port"), &path.child("port"), errors),
        "grpc" => check::port(int(action, "port").unwrap_or_default(), &path.child("port"), errors),
        _ => {
            let seconds = int(action, "seconds").unwrap_or_default();
            let grace = int(spec, "terminationGracePeriodSeconds");
            if let Some(grace) = grace.filter(|grace| seconds < 0 || seconds > *grace) {
                let detail =
                    format!("must be non-negative and less than terminationGracePeriodSeconds ({grace})");
                errors.push(FieldError::invalid(path, seconds, detail));
            }
        }
    }
}

fn http_get(action: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    check::required(action, "path", path, errors);
    check::port_or_name(at(action, "port"), &path.child("port"), errors);
    check::required_one_of(action, "scheme", &["HTTP", "HTTPS"], path, errors);
    for header in list(action, "httpHeaders") {
        let name = text(header, "name");
        check::report_invalid(name, names::http_header_name(name), &path.child("httpHeaders"), errors);
    }
}
