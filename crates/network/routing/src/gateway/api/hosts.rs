//! Host names of listeners and routes: their intersection and their precedence.

use crate::gateway::table::Host;

/// The pattern of a `hostname` field; an absent one stands for all names.
pub(super) fn parse(hostname: Option<&str>) -> Host {
    let Some(hostname) = hostname else { return Host::Any };
    match hostname.strip_prefix("*.") {
        Some(domain) => Host::Subdomain(domain.to_owned()),
        None => Host::Exact(hostname.to_owned()),
    }
}

/// The names that both match. Two patterns are either nested or disjoint, so this is one of the two.
pub(super) fn intersection<'a>(a: &'a Host, b: &'a Host) -> Option<&'a Host> {
    if contains(a, b) { Some(b) } else { contains(b, a).then_some(a) }
}

/// A sort key that is greater for more specific patterns, whose routes take precedence.
pub(super) fn specificity(host: &Host) -> (bool, usize) {
    match host {
        Host::Exact(name) => (true, name.len()),
        Host::OneLabel(domain) | Host::Subdomain(domain) => (false, domain.len()),
        Host::Any => (false, 0),
    }
}

fn contains(outer: &Host, inner: &Host) -> bool {
    match (outer, inner) {
        (Host::Any, _) => true,
        _ if outer == inner => true,
        (Host::Subdomain(domain), Host::Exact(name) | Host::Subdomain(name)) => {
            name.strip_suffix(domain.as_str()).is_some_and(|labels| labels.ends_with('.'))
        }
        _ => false,
    }
}
