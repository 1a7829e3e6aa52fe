//! `admissionregistration.k8s.io/v1` webhook configurations, and the client config of any webhook.

use std::collections::HashSet;

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::expressions::DeclaredVariables;
use super::{Kind, ValidationStep, check, lifecycle, match_rules, naming, selector};
use crate::view::{at, has, int, list, text};

/// The allowed range of `timeoutSeconds`.
const TIMEOUT_S: std::ops::RangeInclusive<i64> = 1..=30;
/// Versions of reviews that this server can send.
const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];
const SIDE_EFFECTS: [&str; 2] = ["None", "NoneOnDryRun"];
const FORM: &str = "; desired format: https://host[/path]";

/// A mutating or validating webhook configuration.
pub(super) struct Configuration {
    mutating: bool,
}

/// `MutatingWebhookConfiguration`.
pub(super) static MUTATING: Configuration = Configuration { mutating: true };
/// `ValidatingWebhookConfiguration`.
pub(super) static VALIDATING: Configuration = Configuration { mutating: false };

impl Kind for Configuration {
    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let path = FieldPath::new("webhooks");
        let mut seen = HashSet::new();
        for (i, one) in list(object, "webhooks").iter().enumerate() {
            let item = path.index(i);
            webhook(one, self.mutating, &item, errors);
            let versions = list(one, "admissionReviewVersions");
            let at_versions = item.child("admissionReviewVersions");
            if versions.is_empty() {
                let detail = format!("must specify one of {}", REVIEW_VERSIONS.join(", "));
                errors.push(FieldError::required(at_versions, detail));
            } else {
                validate_review_versions(versions, false, &at_versions, errors);
            }
            let name = text(one, "name");
            if !name.is_empty() && !seen.insert(name) {
                errors.push(FieldError::duplicate(item.child("name"), name));
            }
        }
    }

    fn has_generation(&self) -> bool {
        true
    }

    fn bumps_generation(&self, new: &Value, old: &Value) -> bool {
        lifecycle::content_differs(new, old)
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        ValidationStep::AS_CREATE
    }
}

fn webhook(webhook: &Value, mutating: bool, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    naming::validate_fully_qualified(text(webhook, "name"), &path.child("name"), errors);
    let at_rules = path.child("rules");
    for (i, rule) in list(webhook, "rules").iter().enumerate() {
        match_rules::validate_rule(rule, &at_rules.index(i), errors);
    }
    check::one_of(webhook, "failurePolicy", &match_rules::FAILURE_POLICIES, path, errors);
    check::one_of(webhook, "matchPolicy", &match_rules::MATCH_POLICIES, path, errors);
    if !has(webhook, "sideEffects") {
        let detail = format!("must specify one of {}", SIDE_EFFECTS.join(", "));
        errors.push(FieldError::required(path.child("sideEffects"), detail));
    }
    check::one_of(webhook, "sideEffects", &SIDE_EFFECTS, path, errors);
    if let Some(seconds) = int(webhook, "timeoutSeconds").filter(|s| !TIMEOUT_S.contains(s)) {
        let detail = "the timeout value must be between 1 and 30 seconds";
        errors.push(FieldError::invalid(path.child("timeoutSeconds"), seconds, detail));
    }
    for name in ["namespaceSelector", "objectSelector"] {
        selector::validate(at(webhook, name), &path.child(name), errors);
    }
    if mutating {
        check::one_of(webhook, "reinvocationPolicy", &["IfNeeded", "Never"], path, errors);
    }
    validate_client_config(at(webhook, "clientConfig"), &path.child("clientConfig"), errors);
    let known = DeclaredVariables::request(false);
    match_rules::validate_conditions(
        list(webhook, "matchConditions"),
        &known,
        &path.child("matchConditions"),
        errors,
    );
}

/// Whether this server can send reviews of a version.
pub(super) fn is_supported_version(version: &Value) -> bool {
    version.as_str().is_some_and(|version| REVIEW_VERSIONS.contains(&version))
}

/// Validates a non-empty list of review versions. Unless `allow_unknown`, this server must support at least
/// one.
pub(super) fn validate_review_versions(
    versions: &[Value],
    allow_unknown: bool,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let mut seen = HashSet::new();
    for (i, version) in versions.iter().enumerate() {
        let version = version.as_str().unwrap_or_default();
        if seen.insert(version) {
            check::report_invalid(version, names::dns1035_label(version), &path.index(i), errors);
        } else {
            errors.push(FieldError::invalid(path.index(i), version, "duplicate version"));
        }
    }
    if !allow_unknown && !versions.iter().any(is_supported_version) {
        let detail = format!("must include at least one of {}", REVIEW_VERSIONS.join(", "));
        errors.push(FieldError::invalid(path, versions.to_vec(), detail));
    }
}

/// Validates a `WebhookClientConfig`: a URL or a Service.
pub(super) fn validate_client_config(config: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    match (has(config, "url"), has(config, "service")) {
        (true, false) => url(text(config, "url"), &path.child("url"), errors),
        (false, true) => service(at(config, "service"), &path.child("service"), errors),
        _ => errors.push(FieldError::required(path, "exactly one of url or service is required")),
    }
}

/// The components of a URL that webhook validation needs.
#[derive(Debug, PartialEq, Eq)]
struct UrlParts<'a> {
    scheme: &'a str,
    user: Option<&'a str>,
    host: &'a str,
    query: &'a str,
    fragment: &'a str,
}

impl<'a> UrlParts<'a> {
    fn parse(url: &'a str) -> Result<Self, String> {
        if url.chars().any(char::is_control) {
            return Err("net/url: invalid control character in URL".to_owned());
        }
        let (rest, fragment) = url.split_once('#').unwrap_or((url, ""));
        let (scheme, rest) = match rest.split_once(':') {
            Some(("", _)) => return Err("missing protocol scheme".to_owned()),
            Some((scheme, rest)) if is_scheme(scheme) => (scheme, rest),
            _ => ("", rest),
        };
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let authority = rest.strip_prefix("//").map(|rest| rest.split('/').next().unwrap_or_default());
        if scheme.is_empty() && authority.is_none() && rest.split('/').next().is_some_and(|s| s.contains(':'))
        {
            return Err("first path segment in URL cannot contain colon".to_owned());
        }
        let authority = authority.unwrap_or_default();
        let (user, host) = match authority.rsplit_once('@') {
            Some((user, host)) => (Some(user), host),
            None => (None, authority),
        };
        if let Some(odd) = host.chars().find(|c| matches!(c, ' ' | '\\' | '^' | '`' | '{' | '}' | '|')) {
            return Err(format!("invalid character {:?} in host name", odd.to_string()));
        }
        let after = host.rsplit_once(']').map_or(host, |(_, after)| after);
        let port = after.split_once(':').map_or("", |(_, port)| port);
        if !port.bytes().all(|b| b.is_ascii_digit()) {
            return Err(format!("invalid port {:?} after host", format!(":{port}")));
        }
        Ok(Self { scheme, user, host, query, fragment })
    }
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'+' | b'-' | b'.'))
}

fn url(url: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    let parts = match UrlParts::parse(url) {
        Ok(parts) => parts,
        Err(detail) => {
            let detail = format!("url must be a valid URL: parse {url:?}: {detail}{FORM}");
            errors.push(FieldError::required(path, detail));
            return;
        }
    };
    if !parts.scheme.eq_ignore_ascii_case("https") {
        let detail = format!("'https' is the only allowed URL scheme{FORM}");
        errors.push(FieldError::invalid(path, parts.scheme, detail));
    }
    if parts.host.is_empty() {
        errors.push(FieldError::invalid(path, parts.host, format!("host must be specified{FORM}")));
    }
    if let Some(user) = parts.user {
        errors.push(FieldError::invalid(path, user, "user information is not permitted in the URL"));
    }
    if !parts.fragment.is_empty() {
        errors.push(FieldError::invalid(path, parts.fragment, "fragments are not permitted in the URL"));
    }
    if !parts.query.is_empty() {
        errors.push(FieldError::invalid(path, parts.query, "query parameters are not permitted in the URL"));
    }
}

fn service(service: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    // kube-apiserver swaps these two field names in its errors, and clients see that.
    for (name, reported) in [("namespace", "name"), ("name", "namespace")] {
        if text(service, name).is_empty() {
            errors.push(FieldError::required(path.child(reported), ""));
        }
    }
    let port = int(service, "port").unwrap_or_default();
    let detail = names::port_number(port);
    if !detail.is_empty() {
        let detail = format!("port is not valid: {}", detail.join(","));
        errors.push(FieldError::invalid(path.child("port"), port, detail));
    }
    service_path(text(service, "path"), &path.child("path"), errors);
}

/// Validates the URL path of a service reference: each segment is a DNS subdomain.
fn service_path(target: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    match target {
        "" | "/" => return,
        "//" => {
            errors.push(FieldError::invalid(path, target, "segment[0] may not be empty"));
            return;
        }
        _ => {}
    }
    if !target.starts_with('/') {
        errors.push(FieldError::invalid(path, target, "must start with a '/'"));
    }
    let mut rest = target.chars();
    rest.next();
    let steps = rest.as_str();
    for (i, step) in steps.strip_suffix('/').unwrap_or(steps).split('/').enumerate() {
        if step.is_empty() {
            let detail = format!("segment[{i}] may not be empty");
            errors.push(FieldError::invalid(path, target, detail));
            continue;
        }
        for detail in names::dns1123_subdomain(step) {
            errors.push(FieldError::invalid(path, target, format!("segment[{i}]: {detail}")));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn errors_of(config: &Value) -> Vec<String> {
        let mut errors = FieldErrors::new();
        validate_client_config(config, &FieldPath::new("c"), &mut errors);
        errors.into_iter().map(|error| error.path).collect()
    }

    #[test]
    fn webhook_requires_either_url_or_service() {
        let rows = [
            (json!({"url": "https://dock.example/sniff"}), vec![]),
            (json!({"url": "http://dock.example/x"}), vec!["c.url"]),
            (json!({"url": "https://u:p@dock.example/?q#f"}), vec!["c.url"; 3]),
            (json!({"url": "https://dock example"}), vec!["c.url"]),
            (json!({"url": "/x"}), vec!["c.url"; 2]),
            (json!({}), vec!["c"]),
            (json!({"url": "https://x.example", "service": {}}), vec!["c"]),
            (
                json!({"service": {"name": "", "namespace": "", "path": "no-slash", "port": 70000}}),
                vec!["c.service.name", "c.service.namespace", "c.service.port", "c.service.path"],
            ),
            (json!({"service": {"name": "a", "port": 443}}), vec!["c.service.name"]),
            (json!({"service": {"name": "a", "namespace": "b", "path": "/x/", "port": 443}}), vec![]),
            (
                json!({"service": {"name": "a", "namespace": "b", "path": "/x//Y", "port": 1}}),
                vec!["c.service.path"; 2],
            ),
        ];
        for (config, expected) in rows {
            assert_eq!(errors_of(&config), expected, "{config}");
        }
        let parts = UrlParts::parse("https://u@[::1]:443/p?q#f").unwrap();
        assert_eq!((parts.user, parts.host, parts.query), (Some("u"), "[::1]:443", "q"));
    }

    #[test]
    fn reports_all_webhook_errors() {
        let object = json!({"webhooks": [
            {"name": "short.name", "clientConfig": {"url": "https://x.example"}, "sideEffects": "Some",
                "admissionReviewVersions": ["v9"], "timeoutSeconds": 0},
            {"name": "a.b.c", "clientConfig": {"url": "https://x.example"}, "sideEffects": "None",
                "admissionReviewVersions": ["v1", "v1"]},
            {"name": "a.b.c", "clientConfig": {"url": "https://x.example"}}]});
        let mut errors = FieldErrors::new();
        VALIDATING.validate(&object, &mut errors);
        let fields: Vec<&str> = errors.iter().map(|error| error.path.as_str()).collect();
        assert_eq!(
            fields,
            [
                "webhooks[0].name",
                "webhooks[0].sideEffects",
                "webhooks[0].timeoutSeconds",
                "webhooks[0].admissionReviewVersions",
                "webhooks[1].admissionReviewVersions[1]",
                "webhooks[2].sideEffects",
                "webhooks[2].admissionReviewVersions",
                "webhooks[2].name",
            ]
        );
    }
}
