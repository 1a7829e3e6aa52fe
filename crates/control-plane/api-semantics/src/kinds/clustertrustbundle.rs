//! `certificates.k8s.io/v1 ClusterTrustBundle`: a set of trust anchors, optionally those of one signer.

use std::collections::BTreeMap;

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::{Kind, ValidationStep, check, naming};
use crate::view::text;

/// Maximum size of `spec.trustBundle`, as in kube-apiserver.
const BUNDLE_BYTES_MAX: usize = 1 << 20;
const BUNDLE: &str = "spec.trustBundle";
const SIGNER: &str = "spec.signerName";

/// `certificates.k8s.io/v1 ClusterTrustBundle`.
pub(super) struct ClusterTrustBundle;

impl Kind for ClusterTrustBundle {
    fn validate(&self, object: &Value, errors: &mut FieldErrors) {
        let signer = text(object, SIGNER);
        let prefix = text(object, "metadata.generateName");
        let name = text(object, "metadata.name");
        if !prefix.is_empty() {
            // Random characters will follow, so it may end in a dash.
            let completed =
                prefix.strip_suffix('-').map_or_else(|| prefix.to_owned(), |rest| format!("{rest}a"));
            let path = FieldPath::new("metadata.generateName");
            check::report_invalid(prefix, name_errors(signer, &completed), &path, errors);
        }
        if !name.is_empty() {
            check::report_invalid(name, name_errors(signer, name), &FieldPath::new("metadata.name"), errors);
        }
        if !signer.is_empty() {
            naming::validate_signer(signer, &FieldPath::new(SIGNER), errors);
        }
        let bundle = text(object, BUNDLE);
        if bundle.len() > BUNDLE_BYTES_MAX {
            errors.push(FieldError::too_long(BUNDLE, BUNDLE_BYTES_MAX));
            return;
        }
        let invalid = |detail| FieldError::invalid(BUNDLE, "<value omitted>", detail);
        errors.extend(bundle_errors(bundle).into_iter().map(invalid));
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        if text(new, SIGNER) != text(old, SIGNER) {
            errors.push(FieldError::invalid(SIGNER, text(new, SIGNER), check::IMMUTABLE));
        }
    }

    fn update_validation_steps(&self) -> &'static [ValidationStep] {
        ValidationStep::AS_CREATE_THEN_CHANGES
    }

    /// Valid names depend on the signer, so they are checked with the other fields.
    fn name_errors(&self, _name: &str) -> Vec<String> {
        Vec::new()
    }

    fn field_names(&self) -> &'static [&'static str] {
        &[SIGNER]
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(&'static str, String)> {
        vec![(SIGNER, text(object, SIGNER).to_owned())]
    }
}

/// Validates a bundle's name: that of the signer `example.com/a` must start with `example.com:a:`.
pub(super) fn name_errors(signer: &str, name: &str) -> Vec<String> {
    if signer.is_empty() && name.contains(':') {
        return vec!["ClusterTrustBundle without signer name must not have \":\" in its name".to_owned()];
    }
    let prefix = if signer.is_empty() { String::new() } else { format!("{}:", signer.replace('/', ":")) };
    match name.strip_prefix(&prefix) {
        Some(rest) => names::dns1123_subdomain(rest),
        None => {
            vec![format!("ClusterTrustBundle for signerName {signer} must be named with prefix {prefix}")]
        }
    }
}

/// Checks that the text holds one or more distinct CA certificates, and no other PEM blocks.
fn bundle_errors(bundle: &str) -> Vec<String> {
    let blocks = match pem::parse_many(bundle) {
        Ok(blocks) if blocks.is_empty() => {
            return vec!["at least one trust anchor must be provided".to_owned()];
        }
        Ok(blocks) => blocks,
        Err(error) => return vec![format!("invalid PEM data: {error}")],
    };
    let errors =
        blocks.iter().enumerate().filter_map(|(i, block)| Some(format!("entry {i} {}", defect(block)?)));
    let errors: Vec<String> = errors.collect();
    if !errors.is_empty() {
        return errors;
    }
    let mut positions: BTreeMap<&[u8], Vec<String>> = BTreeMap::new();
    for (i, block) in blocks.iter().enumerate() {
        positions.entry(block.contents()).or_default().push(i.to_string());
    }
    let repeated = positions.into_values().filter(|all| all.len() > 1);
    repeated.map(|all| format!("duplicate trust anchor (indices [{}])", all.join(" "))).collect()
}

/// Why a block is not a trust anchor.
fn defect(block: &pem::Pem) -> Option<String> {
    if block.tag() != "CERTIFICATE" {
        return Some(format!("has bad block type: {}", block.tag()));
    }
    let defect = match x509_parser::parse_x509_certificate(block.contents()) {
        _ if block.headers().iter().next().is_some() => "has PEM block headers",
        Ok(([], certificate)) if certificate.is_ca() => return None,
        Ok(([], _)) => "does not have the CA bit set",
        _ => "does not parse as X.509",
    };
    Some(defect.to_owned())
}
