//! The status of a PodCertificateRequest, which changes once: from pending to issued, denied or failed. The API
//! server also checks the signer's permission, and `notBefore` against its clock.

use coracle_api::{FieldError, FieldErrors, FieldPath, time};
use serde_json::Value;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;

use super::{LIFETIME_MIN_S, key};
use crate::kinds::counts::validate_conditions;
use crate::view::{at, has, int, list, text};

const OUTCOMES: [&str; 3] = ["Issued", "Denied", "Failed"];
const CONDITIONS: &str = "status.conditions";
const CHAIN: &str = "status.certificateChain";
const NOT_BEFORE: &str = "status.notBefore";
const NOT_AFTER: &str = "status.notAfter";
const REFRESH: &str = "status.beginRefreshAt";
/// Maximum size of the chain, as in kube-apiserver.
const CHAIN_BYTES_MAX: usize = 100 << 10;
/// Minimum distance of `beginRefreshAt` from both ends of the certificate's validity.
const REFRESH_MARGIN_S: i64 = 600;

/// Validates a status update, stopping after the first step with errors.
pub(super) fn validate(new: &Value, old: &Value, errors: &mut FieldErrors) {
    conditions(list(new, CONDITIONS), errors);
    if !errors.is_empty() {
        return;
    }
    let has_certificate =
        !text(new, CHAIN).is_empty() || [NOT_BEFORE, NOT_AFTER, REFRESH].iter().any(|field| has(new, field));
    let detail = match (outcome(old), outcome(new)) {
        (Some(_), _) if at(new, "status") == at(old, "status") => return,
        (Some(_), _) => "immutable after PodCertificateRequest is issued, denied, or failed",
        (None, Some("Issued")) => return errors.extend(issued(new).err().into_iter().flatten()),
        (None, _) if !has_certificate => return,
        (None, Some(_)) => {
            "non-condition status fields must be empty when denying or failing the PodCertificateRequest"
        }
        (None, None) => r#"status is immutable unless transitioning to "Issued", "Denied", or "Failed""#,
    };
    errors.push(FieldError::invalid_without_value("status", detail));
}

fn outcome(request: &Value) -> Option<&str> {
    list(request, CONDITIONS).first().map(|condition| text(condition, "type"))
}

fn conditions(conditions: &[Value], errors: &mut FieldErrors) {
    let mut has_outcome = false;
    for (i, condition) in conditions.iter().enumerate() {
        // kube-apiserver writes the index as a field.
        let path = |name: &str| format!("{CONDITIONS}.[{i}].{name}");
        let kind = text(condition, "type");
        let status = text(condition, "status");
        if !OUTCOMES.contains(&kind) {
            errors.push(FieldError::not_supported(path("type"), kind, &OUTCOMES));
            continue;
        }
        if std::mem::replace(&mut has_outcome, true) {
            let detail = r#"There may be at most one condition with type "Issued", "Denied", or "Failed""#;
            errors.push(FieldError::invalid(path("type"), kind, detail));
        }
        if status != "True" {
            errors.push(FieldError::not_supported(path("status"), status, &["True"]));
        }
    }
    validate_conditions(conditions, &FieldPath::new(CONDITIONS), errors);
}

fn issued(request: &Value) -> Result<(), FieldErrors> {
    let chain = text(request, CHAIN);
    if chain.len() > CHAIN_BYTES_MAX {
        return Err(vec![FieldError::too_long(CHAIN, CHAIN_BYTES_MAX)]);
    }
    let invalid = |detail: &str| vec![FieldError::invalid(CHAIN, chain, detail)];
    let blocks = pem::parse_many(chain).unwrap_or_default();
    let Some((leaf, intermediates)) = blocks.split_first() else {
        return Err(invalid("issued certificate chain must contain at least one certificate"));
    };
    if blocks.iter().any(|block| block.tag() != "CERTIFICATE") {
        return Err(invalid("issued certificate chain must consist entirely of CERTIFICATE PEM blocks"));
    }
    let Ok(([], leaf)) = parse_x509_certificate(leaf.contents()) else {
        return Err(invalid("leaf certificate does not parse as valid X.509"));
    };
    if key::requested_key(request).map_err(|error| vec![error])? != leaf.public_key().raw {
        return Err(invalid("leaf certificate was not issued to the requested public key"));
    }
    let mut errors = alternative_name_errors(&leaf);
    for path in [NOT_BEFORE, NOT_AFTER].into_iter().filter(|path| !has(request, path)) {
        errors.push(FieldError::required(path, "must be present and consistent with the issued certificate"));
    }
    if !has(request, REFRESH) {
        let detail = "must be present and in the range [notbefore+10min, notafter-10min]";
        errors.push(FieldError::required(REFRESH, detail));
    }
    if !errors.is_empty() {
        return Err(errors);
    }
    times(request, &leaf).map_err(|error| vec![error])?;
    if !intermediates.iter().all(|block| matches!(parse_x509_certificate(block.contents()), Ok(([], _)))) {
        return Err(invalid("intermediate certificate does not parse as valid X.509"));
    }
    Ok(())
}

fn alternative_name_errors(leaf: &X509Certificate<'_>) -> FieldErrors {
    let Ok(Some(names)) = leaf.subject_alternative_name() else { return FieldErrors::new() };
    let is_address =
        |name: &str| name.rsplit_once('@').is_some_and(|(user, host)| !user.is_empty() && !host.is_empty());
    let error = |name: &GeneralName<'_>| {
        let (name, detail) = match *name {
            GeneralName::DNSName("") => ("", "leaf certificate should not contain empty DNSName"),
            GeneralName::DNSName(name) if name.contains("..") => {
                (name, "leaf certificate's DNSName should not contain '..'")
            }
            GeneralName::DNSName(name) if name.starts_with('.') || name.ends_with('.') => {
                (name, "leaf certificate's DNSName should not start or end with '.'")
            }
            GeneralName::RFC822Name(name) if !is_address(name) => {
                (name, "leaf certificate should not contain invalid EmailAddress")
            }
            _ => return None,
        };
        Some(FieldError::invalid(CHAIN, name, detail))
    };
    names.value.general_names.iter().filter_map(error).collect()
}

/// Checks the status times against the certificate, and its lifetime against the spec.
fn times(request: &Value, leaf: &X509Certificate<'_>) -> Result<(), FieldError> {
    let seconds = |path| time::parse(text(request, path)).map(|time| time.as_second());
    let invalid = |path, detail: &str| Err(FieldError::invalid(path, text(request, path), detail));
    let start = leaf.validity().not_before.timestamp();
    let end = leaf.validity().not_after.timestamp();
    if seconds(NOT_BEFORE) != Some(start) {
        return invalid(NOT_BEFORE, "must be set to the NotBefore time encoded in the leaf certificate");
    }
    if seconds(NOT_AFTER) != Some(end) {
        return invalid(NOT_AFTER, "must be set to the NotAfter time encoded in the leaf certificate");
    }
    let lifetime = end - start;
    let max = int(request, "spec.maxExpirationSeconds").unwrap_or_default();
    if lifetime < LIFETIME_MIN_S {
        return Err(FieldError::invalid(CHAIN, lifetime, "leaf certificate lifetime must be >= 1 hour"));
    }
    if lifetime > max {
        let detail = format!("leaf certificate lifetime must be <= spec.maxExpirationSeconds ({max})");
        return Err(FieldError::invalid(CHAIN, lifetime, detail));
    }
    if seconds(REFRESH) < Some(start + REFRESH_MARGIN_S) {
        return invalid(REFRESH, "must be at least 10 minutes after status.notBefore");
    }
    if seconds(REFRESH) > Some(end - REFRESH_MARGIN_S) {
        return invalid(REFRESH, "must be at least 10 minutes before status.notAfter");
    }
    Ok(())
}
