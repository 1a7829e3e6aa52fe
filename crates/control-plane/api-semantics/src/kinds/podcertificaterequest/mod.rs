//! `certificates.k8s.io/v1 PodCertificateRequest`: a node's request for a certificate for one of its pods. The
//! spec is immutable, and the status is written once.

mod key;
mod status;

use coracle_api::{FieldError, FieldErrors, FieldPath, names};
use serde_json::Value;

use super::{Kind, check, naming};
use crate::metadata::ANNOTATIONS_BYTES_MAX;
use crate::view::{at, entries, int, object_mut, set_default, text};

/// The shortest lifetime of a certificate.
pub(super) const LIFETIME_MIN_S: i64 = 3600;
/// The default `maxExpirationSeconds`, and the maximum for signers in `kubernetes.io`.
const DAY_S: i64 = 24 * 3600;
/// Maximum length of the UIDs in the spec.
const UID_BYTES_MAX: usize = 128;
const FIELDS: [&str; 3] = ["spec.signerName", "spec.podName", "spec.nodeName"];

/// `certificates.k8s.io/v1 PodCertificateRequest`.
pub(super) struct PodCertificateRequest;

impl Kind for PodCertificateRequest {
    fn default(&self, object: &mut Value) {
        if let Some(spec) = object_mut(object, "spec") {
            set_default(spec, "maxExpirationSeconds", || DAY_S.into());
        }
    }

    fn validate_create(&self, object: &Value, errors: &mut FieldErrors) {
        let spec = at(object, "spec");
        let path = FieldPath::new("spec");
        let signer = text(spec, "signerName");
        naming::validate_signer(signer, &path.child("signerName"), errors);
        validate_user_annotations(spec, "unverifiedUserAnnotations", &path, errors);
        let subjects =
            [("podName", "podUID"), ("serviceAccountName", "serviceAccountUID"), ("nodeName", "nodeUID")];
        for (name_field, uid_field) in subjects {
            let name = text(spec, name_field);
            check::report_invalid(name, names::dns1123_subdomain(name), &path.child(name_field), errors);
            match text(spec, uid_field).len() {
                0 => errors.push(FieldError::invalid(path.child(uid_field), "", "must not be empty")),
                1..=UID_BYTES_MAX => {}
                _ => errors.push(FieldError::too_long(path.child(uid_field), UID_BYTES_MAX)),
            }
        }
        let seconds = int(spec, "maxExpirationSeconds").unwrap_or(DAY_S);
        let max = lifetime_max_s(signer);
        if !(LIFETIME_MIN_S..=max).contains(&seconds) {
            let detail = format!("must be in the range [{LIFETIME_MIN_S}, {max}]");
            errors.push(FieldError::invalid(path.child("maxExpirationSeconds"), seconds, detail));
        }
        errors.extend(key::requested_key(object).err());
    }

    fn validate_update(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        check::immutable(new, old, "spec", errors);
    }

    fn prepare_status_update(&self, new: &mut Value, old: &Value) {
        if let Some(metadata) = new.get_mut("metadata") {
            for name in ["labels", "annotations", "finalizers", "ownerReferences"] {
                crate::view::restore_field(metadata, at(old, "metadata"), name);
            }
        }
    }

    fn validate_status(&self, new: &Value, old: &Value, errors: &mut FieldErrors) {
        status::validate(new, old, errors);
    }

    fn has_status(&self) -> bool {
        true
    }

    fn field_names(&self) -> &'static [&'static str] {
        &FIELDS
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(&'static str, String)> {
        FIELDS.map(|path| (path, text(object, path).to_owned())).into()
    }
}

/// The longest lifetime that can be requested from a signer.
pub(super) fn lifetime_max_s(signer: &str) -> i64 {
    let domain = signer.split_once('/').map_or(signer, |(domain, _)| domain);
    if domain == "kubernetes.io" || domain.ends_with(".kubernetes.io") { DAY_S } else { 91 * DAY_S }
}

/// Validates the annotations in the field `name`, which a pod passes to its signer.
pub(super) fn validate_user_annotations(
    parent: &Value,
    name: &str,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    let path = path.child(name);
    let mut size = 0;
    for (key, value) in entries(parent, name) {
        size += key.len() + value.as_str().map_or(0, str::len);
        let key = key.to_lowercase();
        let mut messages = names::qualified_name(&key);
        if messages.is_empty() && !key.contains('/') {
            messages.push("must be a domain-prefixed key (such as \"acme.io/foo\")".to_owned());
        }
        check::report_invalid(&key, messages, &path, errors);
    }
    if size > ANNOTATIONS_BYTES_MAX {
        errors.push(FieldError::too_long(path, ANNOTATIONS_BYTES_MAX));
    }
}
