//! Validation of the `clusterTrustBundle` and `podCertificate` sources of projected volumes.

use std::collections::HashSet;

use coracle_api::{FieldError, FieldErrors, FieldPath};
use serde_json::Value;

use crate::check;
use crate::kinds::podcertificaterequest::{LIFETIME_MIN_S, lifetime_max_s, validate_user_annotations};
use crate::kinds::{clustertrustbundle, naming, selector};
use crate::view::{at, has, int, text};

const KEY_TYPES: [&str; 6] = ["RSA3072", "RSA4096", "ECDSAP256", "ECDSAP384", "ECDSAP521", "ED25519"];

/// Validates a source of type `kind`; `taken` holds the paths of earlier files in the volume.
pub(super) fn validate<'a>(
    kind: &str,
    source: &'a Value,
    volume: &FieldPath<'_>,
    path: &FieldPath<'_>,
    taken: &mut HashSet<&'a str>,
    errors: &mut FieldErrors,
) {
    let files = if kind == "clusterTrustBundle" {
        trust_bundle(source, path, errors)
    } else {
        pod_certificate(source, path, errors)
    };
    for field in files {
        let target = text(source, field);
        check::unreserved_path(target, &path.child(field), errors);
        if !taken.insert(target) {
            errors.push(FieldError::invalid(volume, target, "conflicting duplicate paths"));
        }
    }
}

/// Returns the fields that name files.
fn trust_bundle(source: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) -> Vec<&'static str> {
    let labels = at(source, "labelSelector");
    let at_labels = path.child("labelSelector");
    match (has(source, "name"), has(source, "signerName")) {
        (true, true) => {
            errors.push(FieldError::invalid(
                path,
                source.clone(),
                "only one of name and signerName may be used",
            ));
        }
        (true, false) => {
            let name = text(source, "name");
            let at_name = path.child("name");
            if name.is_empty() {
                errors.push(FieldError::required(at_name, "must be a valid object name"));
            }
            let signer =
                name.rsplit_once(':').map(|(signer, _)| signer.replace(':', "/")).unwrap_or_default();
            for message in clustertrustbundle::name_errors(&signer, name) {
                let detail = format!("not a valid clustertrustbundlename: {message}");
                errors.push(FieldError::invalid(at_name, name, detail));
            }
            if !labels.is_null() {
                let detail = "labelSelector must be unset if name is specified";
                errors.push(FieldError::invalid(at_labels, labels.clone(), detail));
            }
        }
        (false, true) => {
            naming::validate_signer(text(source, "signerName"), &path.child("signerName"), errors);
            selector::validate(labels, &at_labels, errors);
        }
        (false, false) => {
            errors.push(FieldError::required(path, "either name or signerName must be specified"))
        }
    }
    check::required(source, "path", path, errors);
    vec!["path"]
}

/// Returns the fields that name files.
fn pod_certificate(source: &Value, path: &FieldPath<'_>, errors: &mut FieldErrors) -> Vec<&'static str> {
    let signer = text(source, "signerName");
    let key_type = text(source, "keyType");
    naming::validate_signer(signer, &path.child("signerName"), errors);
    validate_user_annotations(source, "userAnnotations", path, errors);
    if !KEY_TYPES.contains(&key_type) {
        errors.push(FieldError::not_supported(path.child("keyType"), key_type, &KEY_TYPES));
    }
    let max = lifetime_max_s(signer);
    if let Some(seconds) =
        int(source, "maxExpirationSeconds").filter(|seconds| !(LIFETIME_MIN_S..=max).contains(seconds))
    {
        let bound = if seconds > max { format!("<= {max}") } else { format!(">= {LIFETIME_MIN_S}") };
        let detail = format!("if provided, maxExpirationSeconds must be {bound}");
        errors.push(FieldError::invalid(path.child("maxExpirationSeconds"), seconds, detail));
    }
    let mut files = vec!["credentialBundlePath", "keyPath", "certificateChainPath"];
    files.retain(|field| !text(source, field).is_empty());
    if files.is_empty() {
        let detail = "specify at least one of credentialBundlePath, keyPath, and certificateChainPath";
        errors.push(FieldError::required(path, detail));
    }
    files
}
