//! A map keyed by hostname pattern. Matching a name takes about one lookup per label.

use std::collections::BTreeMap;
use std::sync::Arc;

use coracle_routing::gateway::table::Host;
use rpds::HashTrieMapSync;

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

/// Values for exact, wildcard and catch-all host patterns. A clone shares the entries that it does not change.
#[derive(Debug, Clone)]
pub(super) struct HostMap<T> {
    exact: HashTrieMapSync<String, T>,
    one_label: HashTrieMapSync<String, T>,
    subdomain: HashTrieMapSync<String, T>,
    any: Option<Arc<T>>,
}

impl<T> Default for HostMap<T> {
    fn default() -> Self {
        Self {
            exact: HashTrieMapSync::default(),
            one_label: HashTrieMapSync::default(),
            subdomain: HashTrieMapSync::default(),
            any: None,
        }
    }
}

impl<T> HostMap<T> {
    pub(super) fn insert(&mut self, host: &Host, value: T) {
        match host {
            Host::Exact(name) => self.exact.insert_mut(name.clone(), value),
            Host::OneLabel(domain) => self.one_label.insert_mut(domain.clone(), value),
            Host::Subdomain(domain) => self.subdomain.insert_mut(domain.clone(), value),
            Host::Any => self.any = Some(Arc::new(value)),
        }
    }

    pub(super) fn remove_exact(&mut self, name: &str) {
        self.exact.remove_mut(name);
    }

    pub(super) fn get(&self, pattern: Pattern<'_>) -> Option<&T> {
        match pattern {
            Pattern::Exact(name) => self.exact.get(name),
            Pattern::OneLabel(domain) => self.one_label.get(domain),
            Pattern::Subdomain(domain) => self.subdomain.get(domain),
            Pattern::Any => self.any.as_deref(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.exact.is_empty() && self.one_label.is_empty() && self.subdomain.is_empty() && self.any.is_none()
    }
}

impl<T> HostMap<Arc<[T]>> {
    /// Groups values by host, in their order. Each group replaces the host's earlier entry.
    pub(super) fn insert_groups<'a>(&mut self, values: impl Iterator<Item = (&'a Host, T)>) {
        let mut groups: BTreeMap<&Host, Vec<T>> = BTreeMap::new();
        for (host, value) in values {
            groups.entry(host).or_default().push(value);
        }
        for (host, group) in groups {
            self.insert(host, group.into());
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
