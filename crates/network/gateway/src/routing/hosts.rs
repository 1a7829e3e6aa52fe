//! A map keyed by hostname pattern. Matching a name takes about one lookup per label.

use std::collections::HashMap;

use coracle_routing::gateway::table::Host;

/// A [`Host`] that borrows its text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pattern<'a> {
    Exact(&'a str),
    OneLabel(&'a str),
    Subdomain(&'a str),
    Any,
}

/// Every pattern that matches a name, the most specific first.
pub(super) fn patterns(name: &str) -> impl Iterator<Item = Pattern<'_>> {
    std::iter::successors(Some(Pattern::Exact(name)), |pattern| match *pattern {
        Pattern::Exact(name) => Some(after_dot(name, 1).map_or(Pattern::Any, Pattern::OneLabel)),
        Pattern::OneLabel(domain) => Some(Pattern::Subdomain(domain)),
        Pattern::Subdomain(domain) => Some(after_dot(domain, 0).map_or(Pattern::Any, Pattern::Subdomain)),
        Pattern::Any => None,
    })
}

/// What follows the first dot that has at least `skipped` bytes before it.
fn after_dot(name: &str, skipped: usize) -> Option<&str> {
    let at = name.as_bytes().get(skipped..)?.iter().position(|byte| *byte == b'.')?;
    name.get(skipped + at + 1..)
}

/// Values for exact, wildcard and catch-all host patterns.
#[derive(Debug)]
pub(super) struct HostMap<T> {
    exact: HashMap<String, Option<T>>,
    one_label: HashMap<String, Option<T>>,
    subdomain: HashMap<String, Option<T>>,
    any: Option<T>,
}

impl<T> Default for HostMap<T> {
    fn default() -> Self {
        Self { exact: HashMap::new(), one_label: HashMap::new(), subdomain: HashMap::new(), any: None }
    }
}

impl<T> HostMap<T> {
    pub(super) fn slot(&mut self, host: &Host) -> &mut Option<T> {
        match host {
            Host::Exact(name) => self.exact.entry(name.clone()).or_default(),
            Host::OneLabel(domain) => self.one_label.entry(domain.clone()).or_default(),
            Host::Subdomain(domain) => self.subdomain.entry(domain.clone()).or_default(),
            Host::Any => &mut self.any,
        }
    }

    pub(super) fn get(&self, pattern: Pattern<'_>) -> Option<&T> {
        match pattern {
            Pattern::Exact(name) => self.exact.get(name)?.as_ref(),
            Pattern::OneLabel(domain) => self.one_label.get(domain)?.as_ref(),
            Pattern::Subdomain(domain) => self.subdomain.get(domain)?.as_ref(),
            Pattern::Any => self.any.as_ref(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Pattern::{Any, Exact, OneLabel, Subdomain};
    use super::*;

    #[test]
    fn patterns_are_ordered_from_most_to_least_specific() {
        let of = |name| patterns(name).collect::<Vec<_>>();
        assert_eq!(of("a.b.c"), [Exact("a.b.c"), OneLabel("b.c"), Subdomain("b.c"), Subdomain("c"), Any]);
        assert_eq!(of(".b"), [Exact(".b"), Any], "a wildcard matches at least one character");
        assert_eq!(of(""), [Exact(""), Any]);
    }
}
