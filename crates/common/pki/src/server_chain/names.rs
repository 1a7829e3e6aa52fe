//! The names in a certificate: whether they cover a server, and whether an issuer's name constraints allow them.

use std::net::IpAddr;

use rustls::pki_types::ServerName;
use x509_parser::asn1_rs::{Any, FromDer as _};
use x509_parser::extensions::{GeneralName, GeneralSubtree, NameConstraints, ParsedExtension, X509Extension};
use x509_parser::prelude::X509Certificate;

use super::ChainError;

/// The number of names times the number of constraints that one issuer may require. More make the chain invalid.
const COMPARISONS_MAX: usize = 250_000;
/// An error counts this many names or more instead of listing them.
const LISTED_NAMES_MAX: usize = 100;

pub(super) fn alternative_names<'c>(certificate: &'c X509Certificate<'_>) -> &'c [GeneralName<'c>] {
    match certificate.subject_alternative_name() {
        Ok(Some(names)) => &names.value.general_names,
        // Parsing has rejected a malformed extension.
        Ok(None) | Err(_) => &[],
    }
}

/// Checks that a subject alternative name covers `server`. The common name never does.
pub(super) fn check_server_name(
    leaf: &X509Certificate<'_>,
    server: &ServerName<'_>,
) -> Result<(), ChainError> {
    let host = server.to_str();
    let is_address = matches!(server, ServerName::IpAddress(_));
    let names = alternative_names(leaf);
    let candidates = names.iter().filter_map(|name| match name {
        GeneralName::DNSName(name) if !is_address => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) if is_address => Some(address(bytes)?.to_string()),
        _ => None,
    });
    let candidates: Vec<String> = candidates.collect();
    if candidates.iter().any(|candidate| covers(candidate, &host)) {
        return Ok(());
    }

    let mut common_names = leaf.subject().iter_common_name().filter_map(|name| name.as_str().ok());
    Err(ChainError::Name(match candidates.len() {
        0 if names.is_empty() && common_names.any(|name| covers(name, &host)) => {
            "certificate relies on legacy Common Name field, use SANs instead".to_owned()
        }
        0 if is_address => {
            format!("cannot validate certificate for {host} because it doesn't contain any IP SANs")
        }
        0 => format!("certificate is not valid for any names, but wanted to match {host}"),
        count @ LISTED_NAMES_MAX.. => {
            format!("certificate is valid for {count} names, but none matched {host}")
        }
        _ => format!("certificate is valid for {}, not {host}", candidates.join(", ")),
    }))
}

/// Whether `pattern`, whose first label may be a wildcard, matches `host`.
fn covers(pattern: &str, host: &str) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host);
    match (pattern.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((_, parent))) => domain.eq_ignore_ascii_case(parent),
        _ => pattern.eq_ignore_ascii_case(host),
    }
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Whether no name constraint was lost. x509-parser skips a list of subtrees that it cannot parse, and those after it.
pub(super) fn is_fully_parsed(extension: &X509Extension<'_>) -> bool {
    let ParsedExtension::NameConstraints(constraints) = extension.parsed_extension() else { return true };
    let Ok((_, sequence)) = Any::from_der(extension.value) else { return false };
    let mut rest = sequence.data;
    for subtrees in constraints.permitted_subtrees.iter().chain(&constraints.excluded_subtrees) {
        let Ok((next, _)) = Any::from_der(rest) else { return false };
        if subtrees.iter().any(|subtree| matches!(subtree.base, GeneralName::Invalid(..))) {
            return false;
        }
        rest = next;
    }
    rest.is_empty()
}

/// Whether all constraints are on kinds of names that [`check_constraints`] enforces.
pub(super) fn are_understood(constraints: &NameConstraints<'_>) -> bool {
    let subtrees = constraints.permitted_subtrees.iter().chain(&constraints.excluded_subtrees).flatten();
    subtrees.map(|subtree| &subtree.base).all(|base| describe(base).is_some())
}

/// Checks all names of the certificates `below` an issuer, and not only the one that the client asked for.
pub(super) fn check_constraints(
    issuer: &X509Certificate<'_>,
    below: &[&X509Certificate<'_>],
) -> Result<(), ChainError> {
    let Some(constraints) = issuer.name_constraints().map_err(|_| ChainError::Malformed)? else {
        return Ok(());
    };
    let permitted = constraints.value.permitted_subtrees.as_deref().unwrap_or_default();
    let excluded = constraints.value.excluded_subtrees.as_deref().unwrap_or_default();
    let names: Vec<_> = below.iter().flat_map(|certificate| alternative_names(certificate)).collect();
    if names.len().saturating_mul(permitted.len() + excluded.len()) > COMPARISONS_MAX {
        return Err(ChainError::TooManyChecks);
    }

    for name in names {
        let Some((kind, text)) = describe(name) else { continue };
        if matches!(name, GeneralName::DNSName(name) if name.split('.').any(str::is_empty)) {
            return Err(ChainError::Name(format!("cannot parse dnsName {text:?}")));
        }
        if let Some(base) = of_same_kind(excluded, name).find(|base| may_be_within(name, base)) {
            let (_, base) = describe(base).unwrap_or_default();
            return Err(ChainError::NameConstraint(format!(
                "{kind} {text:?} is excluded by constraint {base:?}"
            )));
        }
        let mut allowed = of_same_kind(permitted, name).peekable();
        if allowed.peek().is_some() && !allowed.any(|base| is_within(name, base)) {
            return Err(ChainError::NameConstraint(format!(
                "{kind} {text:?} is not permitted by any constraint"
            )));
        }
    }
    Ok(())
}

fn of_same_kind<'a>(
    subtrees: &'a [GeneralSubtree<'a>],
    name: &'a GeneralName<'a>,
) -> impl Iterator<Item = &'a GeneralName<'a>> {
    let kind = std::mem::discriminant(name);
    subtrees.iter().map(|subtree| &subtree.base).filter(move |base| std::mem::discriminant(*base) == kind)
}

/// Returns the kind and the text of a name or a constraint, unless constraints on that kind are ignored.
fn describe(name: &GeneralName<'_>) -> Option<(&'static str, String)> {
    match name {
        GeneralName::DNSName(text) => Some(("DNS name", (*text).to_owned())),
        GeneralName::RFC822Name(text) => Some(("email address", (*text).to_owned())),
        GeneralName::URI(text) => Some(("URI", (*text).to_owned())),
        GeneralName::IPAddress(bytes) => {
            // A constraint is an address followed by its mask.
            let (network, mask) = bytes.split_at(bytes.len() / 2);
            let prefix: u32 = mask.iter().map(|byte| byte.count_ones()).sum();
            let subnet = || Some(format!("{}/{prefix}", address(network)?));
            let text = address(bytes).map(|address| address.to_string()).or_else(subnet);
            Some(("IP address", text.unwrap_or_default()))
        }
        _ => None,
    }
}

/// Whether `name` is certainly in the subtree `base`.
fn is_within(name: &GeneralName<'_>, base: &GeneralName<'_>) -> bool {
    match (name, base) {
        (GeneralName::RFC822Name(address), GeneralName::RFC822Name(base)) if base.contains('@') => {
            address == base
        }
        (_, GeneralName::DNSName(base) | GeneralName::RFC822Name(base) | GeneralName::URI(base)) => {
            domain(name).is_some_and(|name| is_in_domain(name, base))
        }
        (GeneralName::IPAddress(address), GeneralName::IPAddress(subnet)) => {
            let (network, mask) = subnet.split_at(subnet.len() / 2);
            let mut bytes = address.iter().zip(network).zip(mask);
            subnet.len() == 2 * address.len() && bytes.all(|((one, other), mask)| one & mask == other & mask)
        }
        _ => false,
    }
}

/// Whether `name` can stand for something in the subtree `base`.
fn may_be_within(name: &GeneralName<'_>, base: &GeneralName<'_>) -> bool {
    match (name, base) {
        (GeneralName::DNSName(pattern), GeneralName::DNSName(host)) => {
            is_within(name, base) || covers(pattern, host)
        }
        (GeneralName::IPAddress(_), _) => is_within(name, base),
        (GeneralName::RFC822Name(address), GeneralName::RFC822Name(base)) if base.contains('@') => {
            domain(name).is_none() || address.eq_ignore_ascii_case(base)
        }
        _ => domain(name).is_none() || is_within(name, base),
    }
}

/// The domain name that constraints apply to. `None` if an email address or a URI is not in its plainest form.
fn domain<'a>(name: &GeneralName<'a>) -> Option<&'a str> {
    let is_plain =
        |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._+".contains(&byte));
    let host = match *name {
        GeneralName::DNSName(name) => return Some(name),
        GeneralName::RFC822Name(address) => address.split_once('@').filter(|(local, _)| is_plain(local))?.1,
        GeneralName::URI(uri) => {
            let (_, rest) = uri.split_once("://").filter(|(scheme, _)| is_plain(scheme))?;
            let authority = rest.split(['/', '?', '#']).next()?;
            authority
                .rsplit_once(':')
                .filter(|(_, port)| port.parse::<u16>().is_ok())
                .map_or(authority, |(host, _)| host)
        }
        _ => return None,
    };
    let is_domain = is_plain(host) && !host.split('.').any(str::is_empty) && host.parse::<IpAddr>().is_err();
    is_domain.then_some(host)
}

/// A leading dot in `base` stands for at least one more label.
fn is_in_domain(name: &str, base: &str) -> bool {
    let Some(front) = name.len().checked_sub(base.len()) else { return false };
    let (front, suffix) = name.as_bytes().split_at(front);
    let is_at_label = base.is_empty() || base.starts_with('.') || front.is_empty() || front.ends_with(b".");
    is_at_label && suffix.eq_ignore_ascii_case(base.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use GeneralName::{RFC822Name, URI};

    #[test]
    fn constrains_the_domains_of_uris_and_email_addresses() {
        for (name, base, certainly, possibly) in [
            (URI("spiffe://a.example:8/ns/b"), URI("example"), true, true),
            (URI("spiffe://other/a.example"), URI("example"), false, false),
            (URI("spiffe://a.example:x@other/"), URI("example"), false, true),
            (URI("urn:a"), URI("example"), false, true),
            (RFC822Name("a@b.example"), RFC822Name(".example"), true, true),
            (RFC822Name("a@b.example"), RFC822Name("c@b.example"), false, false),
            (RFC822Name("\"c\"@b.example"), RFC822Name("c@b.example"), false, true),
        ] {
            assert_eq!(
                (is_within(&name, &base), may_be_within(&name, &base)),
                (certainly, possibly),
                "{name}"
            );
        }
    }
}
