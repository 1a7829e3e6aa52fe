//! Validation of names in fields other than `metadata.name`: drivers, signers, controllers and so on.

use coracle_api::{FieldError, FieldErrors, FieldPath, names};

use super::check;

/// Minimum number of dot-separated segments in a fully qualified name.
const QUALIFIED_PARTS_MIN: usize = 3;
/// Maximum length of a CSI driver name.
const DRIVER_BYTES_MAX: usize = 63;
/// Maximum length of the path in a signer name: `<namespace>.<name>`.
const SIGNER_PATH_BYTES_MAX: usize = names::SUBDOMAIN_BYTES_MAX + names::LABEL_BYTES_MAX + 1;
const PATH_RULE: &str = "Invalid path (e.g. regex used for validation is '[A-Za-z0-9/\\-._~%!$&'()*+,;=:]+')";

/// A name of at least three parts, such as that of a webhook.
pub(super) fn validate_fully_qualified(name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if name.is_empty() {
        errors.push(FieldError::required(path, ""));
        return;
    }
    let detail = names::dns1123_subdomain(name);
    if !detail.is_empty() {
        errors.push(FieldError::invalid(path, name, detail.join(",")));
    } else if name.split('.').count() < QUALIFIED_PARTS_MIN {
        let detail = "should be a domain with at least three segments separated by dots";
        errors.push(FieldError::invalid(path, name, detail));
    }
}

/// A domain name of at least two segments, with an optional trailing dot.
pub(super) fn validate_fqdn(name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if name.is_empty() {
        errors.push(FieldError::required(path, ""));
    }
    let name = name.strip_suffix('.').unwrap_or(name);
    let detail = names::dns1123_subdomain(name);
    if !detail.is_empty() {
        errors.push(FieldError::invalid(path, name, detail.join(",")));
        return;
    }
    if !name.contains('.') {
        let detail = "should be a domain with at least two segments separated by dots";
        errors.push(FieldError::invalid(path, name, detail));
    }
    for label in name.split('.') {
        let detail = names::dns1123_label(label);
        if !detail.is_empty() {
            errors.push(FieldError::invalid(path, label, detail.join(",")));
        }
    }
}

/// A domain, a slash and a path, such as the name of a controller.
pub(super) fn validate_domain_prefixed_path(name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if name.is_empty() {
        errors.push(FieldError::required(path, ""));
        return;
    }
    let parts = name.split_once('/').filter(|(host, rest)| !host.is_empty() && !rest.is_empty());
    let Some((host, rest)) = parts else {
        let detail = "must be a domain-prefixed path (such as \"acme.io/foo\")";
        errors.push(FieldError::invalid(path, name, detail));
        return;
    };
    check::report_invalid(host, names::dns1123_subdomain(host), path, errors);
    let allowed = |b: u8| b.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:".contains(&b);
    if !rest.bytes().all(allowed) {
        errors.push(FieldError::invalid(path, rest, PATH_RULE));
    }
}

/// The name of a signer: a domain of two or more parts, a slash and a path of subdomains.
pub(super) fn validate_signer(name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if name.is_empty() {
        errors.push(FieldError::required(path, ""));
        return;
    }
    let parts = name.split_once('/').filter(|(_, rest)| !rest.contains('/'));
    let Some((domain, rest)) = parts else {
        let detail = "must be a fully qualified domain and path of the form 'example.com/signer-name'";
        errors.push(FieldError::invalid(path, name, detail));
        return;
    };
    if domain.len() > names::SUBDOMAIN_BYTES_MAX {
        errors.push(FieldError::too_long(path, names::SUBDOMAIN_BYTES_MAX));
    }
    labels(domain, names::dns1123_label, path, errors);
    if !domain.contains('.') {
        let detail = "should be a domain with at least two segments separated by dots";
        errors.push(FieldError::invalid(path, domain, detail));
    }
    labels(rest, names::dns1123_subdomain, path, errors);
    let max = names::SUBDOMAIN_BYTES_MAX + SIGNER_PATH_BYTES_MAX + 1;
    if name.len() > max {
        errors.push(FieldError::too_long(path, max));
    }
}

/// Reports only the first invalid dot-separated label; later ones would repeat the message.
fn labels(text: &str, rule: fn(&str) -> Vec<String>, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    for label in text.split('.') {
        let detail = rule(label);
        if !detail.is_empty() {
            for detail in detail {
                errors.push(FieldError::invalid(path, text, format!("validating label {label:?}: {detail}")));
            }
            return;
        }
    }
}

/// The name of a CSI driver.
pub(super) fn validate_csi_driver(name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if name.is_empty() {
        errors.push(FieldError::required(path, ""));
        return;
    }
    if name.len() > DRIVER_BYTES_MAX {
        errors.push(FieldError::too_long(path, DRIVER_BYTES_MAX));
    }
    check::report_invalid(name, names::dns1123_subdomain(&name.to_lowercase()), path, errors);
}

/// The name of a storage class's provisioner.
pub(super) fn validate_provisioner(name: &str, path: &FieldPath<'_>, errors: &mut FieldErrors) {
    if name.is_empty() {
        errors.push(FieldError::required(path, ""));
    } else {
        check::report_invalid(name, names::qualified_name(&name.to_lowercase()), path, errors);
    }
}

/// A required string that must be usable as a URL path segment.
pub(super) fn validate_path_segment(
    text: &str,
    missing: &str,
    path: &FieldPath<'_>,
    errors: &mut FieldErrors,
) {
    if text.is_empty() {
        errors.push(FieldError::required(path, missing));
    } else {
        check::report_invalid(text, names::path_segment(text), path, errors);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn messages(rule: fn(&str, &FieldPath<'_>, &mut FieldErrors), text: &str) -> usize {
        let mut errors = FieldErrors::new();
        rule(text, &FieldPath::new("x"), &mut errors);
        errors.len()
    }

    #[test]
    fn validates_names_by_type() {
        type Rule = fn(&str, &FieldPath<'_>, &mut FieldErrors);
        let rows: [(Rule, &str, usize); 19] = [
            (validate_fully_qualified, "a.b.c", 0),
            (validate_fully_qualified, "short.name", 1),
            (validate_fully_qualified, "A.b.c", 1),
            (validate_fully_qualified, "", 1),
            (validate_fqdn, "a.example.", 0),
            (validate_fqdn, "single", 1),
            (validate_fqdn, "a_b.c", 1),
            (validate_domain_prefixed_path, "a.example/pilot", 0),
            (validate_domain_prefixed_path, "pilot", 1),
            (validate_domain_prefixed_path, "A.example/pi lot", 2),
            (validate_signer, "nobody.example/none", 0),
            (validate_signer, "Bad.Example/x", 1),
            (validate_signer, "plain", 1),
            (validate_signer, "one/x", 1),
            (validate_signer, "a.b/c/d", 1),
            (validate_csi_driver, "Tar.example", 0),
            (validate_csi_driver, "Bad_Name", 1),
            (validate_csi_driver, "", 1),
            (validate_provisioner, "a b", 1),
        ];
        for (rule, text, expected) in rows {
            assert_eq!(messages(rule, text), expected, "{text}");
        }
    }
}
