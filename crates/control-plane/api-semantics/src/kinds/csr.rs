//! `certificates.k8s.io/v1 CertificateSigningRequest`. The API server fills in the requester and the
//! timestamps of conditions.

use std::collections::HashSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coracle_api::csr::decode_pem;
use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::Value;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::error::X509Error;
use x509_parser::pem::Pem;
use x509_parser::prelude::FromDer;

use super::{Kind, ValidationStep, check, naming};
use crate::view::{at, int, list, list_mut, restore_field, text};

/// The minimum `expirationSeconds`.
const LIFETIME_MIN_S: i64 = 600;
/// The supported key usages.
const USAGES: [&str; 23] = [
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
];
/// A signer name that v1 no longer accepts.
const LEGACY_SIGNER: &str = "kubernetes.io/legacy-unknown";
/// The conditions that are set through the `approval` subresource.
const DECISIONS: [&str; 2] = ["Approved", "Denied"];
/// Conditions that must be `True` and cannot be removed.
const FINAL: [&str; 3] = ["Approved", "Denied", "Failed"];

/// `certificates.k8s.io/v1 CertificateSigningRequest`.
pub(super) struct CertificateSigningRequest;

impl Kind for CertificateSigningRequest {
    fn prepare_update(&self, new: &mut Value, old: &Value) {
        restore_field(new, old, "spec");
    }

    fn prepare_status_update(&self, new: &mut Value, old: &Value) {
        for decision in DECISIONS {
            let before: Vec<Value> = conditions_of_type(old, decision).cloned().collect();
            if before.len() != conditions_of_type(new, decision).count() {
                continue;
            }
            let now = list_mut(new, "status.conditions").iter_mut().filter(|c| text(c, "type") == decision);
            for (slot, kept) in now.zip(before) {
                *slot = kept;
            }
        }
    }

    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let spec = at(object, "spec");
        let path = FieldPath::new("spec");
        if let Err(detail) = verify_request(text(spec, "request")) {
            errors.push(FieldError::invalid(path.child("request"), at(spec, "request").clone(), detail));
        }
        usages(list(spec, "usages"), &path.child("usages"), errors);
        let signer = text(spec, "signerName");
        if signer == LEGACY_SIGNER {
            let detail = "the legacy signerName is not allowed via this API version";
            errors.push(FieldError::invalid(path.child("signerName"), signer, detail));
        } else {
            naming::validate_signer(signer, &path.child("signerName"), errors);
        }
        if let Some(seconds) = int(spec, "expirationSeconds").filter(|s| *s < LIFETIME_MIN_S) {
            let detail =
                format!("may not specify a duration less than {LIFETIME_MIN_S} seconds (10 minutes)");
            errors.push(FieldError::invalid(path.child("expirationSeconds"), seconds, detail));
        }
    }

    fn validate_status(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        conditions(new, errors);
        let path = FieldPath::new("status");
        let at_certificate = path.child("certificate");
        let certificate = text(new, "status.certificate");
        let before = text(old, "status.certificate");
        if let Err(detail) = check_certificates(certificate) {
            errors.push(FieldError::invalid(at_certificate, "<certificate data>", detail));
        }
        none_removed(new, old, errors);
        decisions_unchanged(new, old, errors);
        if certificate != before && !before.is_empty() {
            let detail = "updates may not modify existing certificate content";
            errors.push(FieldError::forbidden(at_certificate, detail));
        }
    }

    /// An `approval` may add `Approved` or `Denied`, which must be `True`, are mutually exclusive and cannot be
    /// removed.
    fn validate_subresource_update(
        &self,
        _subresource: &str,
        new: &Value,
        old: &Value,
        errors: &mut FieldErrors,
    ) {
        conditions(new, errors);
        none_removed(new, old, errors);
    }

    fn has_status(&self) -> bool {
        true
    }

    fn name_errors(&self, _name: &str) -> Vec<String> {
        Vec::new()
    }

    fn field_names(&self) -> &'static [&'static str] {
        &["spec.signerName"]
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(&'static str, String)> {
        vec![("spec.signerName", text(object, "spec.signerName").to_owned())]
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        ValidationStep::AS_CREATE_THEN_CHANGES
    }
}

/// Checks that a PEM certificate request parses and is signed with its own key.
fn verify_request(encoded: &str) -> Result<(), String> {
    let pem = decode_pem(encoded).map_err(|e| e.to_string())?;
    let (rest, request) = X509CertificationRequest::from_der(&pem.contents).map_err(|e| e.to_string())?;
    if !rest.is_empty() {
        return Err("asn1: syntax error: trailing data".to_owned());
    }
    match request.verify_signature() {
        // The signer may support an algorithm that cannot be verified here.
        Ok(()) | Err(X509Error::SignatureUnsupportedAlgorithm) => Ok(()),
        Err(detail) => Err(detail.to_string()),
    }
}

/// Checks that `status.certificate` is empty or holds only PEM certificates.
fn check_certificates(encoded: &str) -> Result<(), String> {
    if encoded.is_empty() {
        return Ok(());
    }
    let bytes = STANDARD.decode(encoded).map_err(|e| e.to_string())?;
    let mut count = 0;
    for pem in Pem::iter_from_buffer(&bytes) {
        let pem = pem.map_err(|e| e.to_string())?;
        if pem.label != "CERTIFICATE" {
            return Err(format!("only CERTIFICATE PEM blocks are allowed, found {:?}", pem.label));
        }
        pem.parse_x509().map_err(|e| e.to_string())?;
        count += 1;
    }
    if count == 0 {
        return Err("must contain at least one CERTIFICATE PEM block".to_owned());
    }
    Ok(())
}

fn usages(usages: &[Value], path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if usages.is_empty() {
        errors.push(FieldError::required(path, ""));
    }
    let names = || usages.iter().map(|usage| usage.as_str().unwrap_or_default()).enumerate();
    for (i, usage) in names().filter(|(_, usage)| !USAGES.contains(usage)) {
        errors.push(FieldError::not_supported(path.index(i), usage, &USAGES));
    }
    let mut seen = HashSet::new();
    for (i, usage) in names() {
        if !seen.insert(usage) {
            errors.push(FieldError::duplicate(path.index(i), usage));
        }
    }
}

fn conditions_of_type<'a>(request: &'a Value, kind: &'a str) -> impl Iterator<Item = &'a Value> {
    list(request, "status.conditions").iter().filter(move |condition| text(condition, "type") == kind)
}

fn conditions(request: &Value, errors: &mut FieldErrors) {
    let status = FieldPath::new("status");
    let path = status.child("conditions");
    let mut seen: HashSet<&str> = HashSet::new();
    for (i, condition) in list(request, "status.conditions").iter().enumerate() {
        let item = path.index(i);
        let kind = text(condition, "type");
        if kind.is_empty() {
            errors.push(FieldError::required(item.child("type"), ""));
        }
        let known: &[&str] = if FINAL.contains(&kind) { &["True"] } else { &["False", "True", "Unknown"] };
        check::required_one_of(condition, "status", known, &item, errors);
        let other = match kind {
            "Approved" => "Denied",
            "Denied" => "Approved",
            _ => "",
        };
        if !other.is_empty() && seen.contains(other) {
            let detail = "Approved and Denied conditions are mutually exclusive";
            errors.push(FieldError::invalid(path, "Denied", detail));
        }
        if !seen.insert(kind) {
            errors.push(FieldError::duplicate(item.child("type"), kind));
        }
    }
}

fn none_removed(new: &Value, old: &Value, errors: &mut FieldErrors) {
    for kind in FINAL {
        if conditions_of_type(new, kind).count() < conditions_of_type(old, kind).count() {
            let detail = format!("updates may not remove a condition of type {kind:?}");
            errors.push(FieldError::forbidden("status.conditions", detail));
        }
    }
}

/// A status update may neither add nor change `Approved` or `Denied`.
fn decisions_unchanged(new: &Value, old: &Value, errors: &mut FieldErrors) {
    for kind in DECISIONS {
        let now = conditions_of_type(new, kind).count();
        let before = conditions_of_type(old, kind).count();
        let verb = if now > before {
            "add"
        } else if now == before && !conditions_of_type(new, kind).eq(conditions_of_type(old, kind)) {
            "modify"
        } else {
            continue;
        };
        let detail = format!("updates may not {verb} a condition of type {kind:?}");
        errors.push(FieldError::forbidden("status.conditions", detail));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn with(conditions: Value) -> Value {
        json!({"status": {"conditions": conditions}})
    }

    fn fields(errors: &FieldErrors) -> Vec<&str> {
        errors.iter().map(|error| error.path.as_str()).collect()
    }

    #[test]
    fn validates_usages_and_signer() {
        let object = json!({"spec": {"request": "aGVsbG8=", "signerName": "plain", "usages": [],
            "expirationSeconds": 599}});
        let mut errors = FieldErrors::new();
        CertificateSigningRequest.validate(&object, &mut errors);
        assert_eq!(
            fields(&errors),
            ["spec.request", "spec.usages", "spec.signerName", "spec.expirationSeconds"]
        );
        let mut errors = FieldErrors::new();
        usages(&[json!("any"), json!("any"), json!("steal")], &FieldPath::new("u"), &mut errors);
        assert_eq!(fields(&errors), ["u[2]", "u[1]"]);
    }

    fn validate_approval(new: &Value, old: &Value) -> FieldErrors {
        let mut errors = FieldErrors::new();
        CertificateSigningRequest.validate_subresource_update("approval", new, old, &mut errors);
        errors
    }

    #[test]
    fn approval_is_final_and_set_only_through_subresource() {
        let approved = with(json!([{"type": "Approved", "status": "True"}]));
        let none = with(json!([]));
        let both =
            with(json!([{"type": "Approved", "status": "True"}, {"type": "Denied", "status": "True"}]));
        let unsure = with(json!([{"type": "Approved", "status": "False"}]));
        assert_eq!(fields(&validate_approval(&approved, &none)), [""; 0]);
        assert_eq!(fields(&validate_approval(&none, &approved)), ["status.conditions"]);
        assert_eq!(fields(&validate_approval(&both, &approved)), ["status.conditions"]);
        assert_eq!(fields(&validate_approval(&unsure, &approved)), ["status.conditions[0].status"]);
        for (new, old, expected) in [
            (&approved, &none, 1),
            (&none, &approved, 1),
            (&approved, &approved, 0),
            (&with(json!([{"type": "Done", "status": "False"}])), &none, 0),
        ] {
            let mut errors = FieldErrors::new();
            CertificateSigningRequest.validate_status(new, old, &mut errors);
            assert_eq!(errors.len(), expected, "{new} after {old}");
        }
    }

    #[test]
    fn status_update_preserves_approval_conditions() {
        let old = with(json!([{"type": "Approved", "status": "True", "reason": "Seen"}]));
        let mut new = with(json!([{"type": "Approved", "status": "True"}]));
        CertificateSigningRequest.prepare_status_update(&mut new, &old);
        assert_eq!(new, old);
        assert!(check_certificates("aGVsbG8=").is_err() && check_certificates("").is_ok());
    }
}
