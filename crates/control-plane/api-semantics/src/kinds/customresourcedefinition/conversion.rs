//! Validation of `spec.conversion`. Error paths follow kube-apiserver's internal type, where the webhook's
//! settings are next to the strategy.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::Value;
use x509_parser::pem::Pem;

use super::super::{check, webhooks};
use super::is_established;
use crate::view::{at, list, text};

const STRATEGIES: [&str; 2] = ["None", "Webhook"];
const VERSIONS: &str = "webhook.conversionReviewVersions";
const BUNDLE: &str = "webhook.clientConfig.caBundle";

/// Validates a CRD's conversion settings at `path`; `old` is the stored CRD.
pub(super) fn validate(
    definition: &Value,
    old: Option<&Value>,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let conversion = at(definition, "spec.conversion");
    if conversion.is_null() {
        return;
    }
    check::required_one_of(conversion, "strategy", &STRATEGIES, path, errors);
    let client = at(conversion, "webhook.clientConfig");
    let at_client = path.child("webhookClientConfig");
    let versions = list(conversion, VERSIONS);
    let at_versions = path.child("conversionReviewVersions");
    if text(conversion, "strategy") != "Webhook" {
        let detail = "should not be set when strategy is not set to Webhook";
        if !client.is_null() {
            errors.push(FieldError::forbidden(at_client, detail));
        }
        if !versions.is_empty() {
            errors.push(FieldError::forbidden(at_versions, detail));
        }
        return;
    }
    if client.is_null() {
        errors.push(FieldError::required(at_client, "required when strategy is set to Webhook"));
    } else {
        webhooks::validate_client_config(client, &at_client, errors);
    }
    let bundle = text(conversion, BUNDLE);
    if old.is_some_and(requires_valid_ca_bundle)
        && let Some(detail) = ca_bundle_error(bundle)
    {
        errors.push(FieldError::invalid(at_client.child("caBundle"), bundle, detail));
    }
    if versions.is_empty() {
        errors.push(FieldError::required(at_versions, ""));
        return;
    }
    let before = old.map(|old| list(at(old, "spec.conversion"), VERSIONS)).unwrap_or_default();
    let allow_unknown = !before.is_empty() && !before.iter().any(webhooks::is_supported_version);
    webhooks::validate_review_versions(versions, allow_unknown, &at_versions, errors);
}

/// Whether the stored CRD is established with a valid or empty CA bundle. Only then must the new bundle be
/// valid.
fn requires_valid_ca_bundle(old: &Value) -> bool {
    is_established(old) && ca_bundle_error(text(at(old, "spec.conversion"), BUNDLE)).is_none()
}

/// Returns why a CA bundle is invalid; an empty one is valid.
fn ca_bundle_error(bundle: &str) -> Option<&'static str> {
    if bundle.is_empty() {
        return None;
    }
    let bytes = STANDARD.decode(bundle).unwrap_or_default();
    let blocks: Vec<Pem> = Pem::iter_from_buffer(&bytes).map_while(Result::ok).collect();
    let is_trusted = |block: &Pem| block.label == "CERTIFICATE" && block.parse_x509().is_ok();
    if blocks.is_empty() {
        Some("unable to load root certificates: unable to parse bytes as PEM block")
    } else if !blocks.iter().any(is_trusted) {
        Some("unable to load root certificates: no valid certificate authority data seen")
    } else {
        None
    }
}
