//! `networking.k8s.io/v1 Ingress`.

use std::collections::HashSet;

use coracle_api::{FieldError, FieldErrors, FieldPath, meta, names};
use serde_json::Value;

use super::{Kind, ValidationStep, check, naming};
use crate::view::{at, has, int, list, text};

/// The legacy annotation that `spec.ingressClassName` replaces.
const CLASS: &str = "kubernetes.io/ingress.class";
/// What a path may not contain, and may not end with.
const BANNED: [&str; 5] = ["//", "/./", "/../", "%2f", "%2F"];
const BANNED_ENDS: [&str; 2] = ["/..", "/."];

/// `networking.k8s.io/v1 Ingress`.
pub(super) struct Ingress;

impl Kind for Ingress {
    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let spec = at(object, "spec");
        let path = FieldPath::new("spec");
        let rules = list(spec, "rules");
        if rules.is_empty() && !has(spec, "defaultBackend") {
            let detail = "either `defaultBackend` or `rules` must be specified";
            errors.push(FieldError::invalid(path, Value::Null, detail));
        }
        if has(spec, "defaultBackend") {
            backend(at(spec, "defaultBackend"), &path.child("defaultBackend"), errors);
        }
        let at_rules = path.child("rules");
        for (i, rule) in rules.iter().enumerate() {
            self::rule(rule, &at_rules.index(i), errors);
        }
        let at_tls = path.child("tls");
        for (i, tls) in list(spec, "tls").iter().enumerate() {
            let item = at_tls.index(i);
            let hosts = item.child("hosts");
            for (j, name) in list(tls, "hosts").iter().enumerate() {
                domain(name.as_str().unwrap_or_default(), &hosts.index(j), errors);
            }
            let secret = text(tls, "secretName");
            if !secret.is_empty() {
                check::report_invalid(
                    secret,
                    names::dns1123_subdomain(secret),
                    &item.child("secretName"),
                    errors,
                );
            }
        }
        if has(spec, "ingressClassName") {
            let class = text(spec, "ingressClassName");
            check::report_invalid(
                class,
                names::dns1123_subdomain(class),
                &path.child("ingressClassName"),
                errors,
            );
        }
    }

    fn validate_create(&self, object: &Value, errors: &mut FieldErrors) {
        let Some(class) = meta::annotation(object, CLASS) else { return };
        if has(object, "spec.ingressClassName") && text(object, "spec.ingressClassName") != class {
            let detail = "must match `ingressClassName` when both are specified";
            errors.push(FieldError::invalid(format!("annotations.{CLASS}"), class, detail));
        }
    }

    fn validate_status(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        let points = "status.loadBalancer.ingress";
        let existing: HashSet<&str> = list(old, points).iter().map(|point| text(point, "ip")).collect();
        let status = FieldPath::new("status");
        let balancer = status.child("loadBalancer");
        let path = balancer.child("ingress");
        for (i, point) in list(new, points).iter().enumerate() {
            let item = path.index(i);
            let ip = text(point, "ip");
            let host = text(point, "hostname");
            if !ip.is_empty() {
                check::ip(ip, &existing, &item.child("ip"), errors);
            }
            if !host.is_empty() {
                check::report_invalid(host, names::dns1123_subdomain(host), &item.child("hostname"), errors);
                check::not_an_ip(host, &item.child("hostname"), errors);
            }
        }
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        if meta::annotation(object, CLASS).is_none() || has(object, "spec.ingressClassName") {
            return Vec::new();
        }
        vec![format!("annotation {CLASS:?} is deprecated, please use 'spec.ingressClassName' instead")]
    }

    fn warnings_on_update(&self, _new: &Value, _old: &Value) -> Vec<String> {
        Vec::new()
    }

    fn has_status(&self) -> bool {
        true
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        &[ValidationStep::MetadataChanges, ValidationStep::Metadata, ValidationStep::Fields]
    }

    fn has_generation(&self) -> bool {
        true
    }
}

fn rule(rule: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let host = text(rule, "host");
    if !host.is_empty() {
        check::not_an_ip(host, &path.child("host"), errors);
        domain(host, &path.child("host"), errors);
    }
    if !has(rule, "http") {
        return;
    }
    let http = path.child("http");
    let at_paths = http.child("paths");
    let paths = list(rule, "http.paths");
    if paths.is_empty() {
        errors.push(FieldError::required(at_paths, ""));
    }
    for (i, one) in paths.iter().enumerate() {
        self::path(one, &at_paths.index(i), errors);
    }
}

/// Validates a host name, which may be a wildcard.
fn domain(host: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let rule = if host.contains('*') { names::wildcard_dns1123_subdomain } else { names::dns1123_subdomain };
    check::report_invalid(host, rule(host), path, errors);
}

fn path(one: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let at_path = path.child("path");
    let value = text(one, "path");
    let absolute = |errors: &mut FieldErrors| {
        if !value.starts_with('/') {
            errors.push(FieldError::invalid(at_path, value, "must be an absolute path"));
        }
    };
    match text(one, "pathType") {
        "" if !has(one, "pathType") => {
            errors.push(FieldError::required(path.child("pathType"), "pathType must be specified"));
            return;
        }
        "Exact" | "Prefix" => {
            absolute(errors);
            for banned in BANNED.into_iter().filter(|banned| value.contains(banned)) {
                errors.push(FieldError::invalid(at_path, value, format!("must not contain '{banned}'")));
            }
            for banned in BANNED_ENDS.into_iter().filter(|banned| value.ends_with(banned)) {
                errors.push(FieldError::invalid(at_path, value, format!("cannot end with '{banned}'")));
            }
        }
        "ImplementationSpecific" if value.is_empty() => {}
        "ImplementationSpecific" => absolute(errors),
        other => {
            let known = ["Exact", "ImplementationSpecific", "Prefix"];
            errors.push(FieldError::not_supported(path.child("pathType"), other, &known));
        }
    }
    backend(at(one, "backend"), &path.child("backend"), errors);
}

fn backend(backend: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let service = at(backend, "service");
    let resource = at(backend, "resource");
    match (service.is_null(), resource.is_null()) {
        (false, false) => {
            errors.push(FieldError::invalid(path, "", "cannot set both resource and service backends"));
        }
        (true, true) => {
            errors.push(FieldError::invalid(path, "", "resource or service backend is required"));
        }
        (true, false) => validate_local_reference(resource, &path.child("resource"), errors),
        (false, true) => self::service(service, path, errors),
    }
}

/// Validates a `TypedLocalObjectReference`.
pub(super) fn validate_local_reference(reference: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if has(reference, "apiGroup") {
        let group = text(reference, "apiGroup");
        check::report_invalid(group, names::dns1123_subdomain(group), &path.child("apiGroup"), errors);
    }
    naming::validate_path_segment(text(reference, "kind"), "", &path.child("kind"), errors);
    naming::validate_path_segment(text(reference, "name"), "", &path.child("name"), errors);
}

fn service(service: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let at_service = path.child("service");
    let name = check::required(service, "name", &at_service, errors);
    if !name.is_empty() {
        let invalid = |message| FieldError::invalid(at_service.child("name"), name, message);
        errors.extend(names::dns1123_label(name).into_iter().map(|message| invalid(message).since(36)));
        errors.extend(names::dns1035_label(name).into_iter().map(|message| invalid(message).before(36)));
    }
    let port = text(service, "port.name");
    let number = int(service, "port.number").unwrap_or_default();
    let at_port = at_service.child("port");
    match (port.is_empty(), number) {
        (true, 0) => errors.push(FieldError::required(path, "port name or number is required")),
        (true, number) => check::port(number, &at_port.child("number"), errors),
        (false, 0) => check::report_invalid(port, names::port_name(port), &at_port.child("name"), errors),
        (false, _) => {
            errors.push(FieldError::invalid(path, "", "cannot set both port name & port number"));
        }
    }
}
