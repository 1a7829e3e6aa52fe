//! Values by pattern of host names, found in as many lookups as a name has labels.

use std::collections::HashMap;

use coracle_plan::gateway::table::Host;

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
    let domains = name.match_indices('.').filter(|(at, _)| *at > 0).map(|(at, _)| &name[at + 1..]);
    let one_label = domains.clone().take(1).map(Pattern::OneLabel);
    [Pattern::Exact(name)]
        .into_iter()
        .chain(one_label)
        .chain(domains.map(Pattern::Subdomain))
        .chain([Pattern::Any])
}

/// See the module.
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
