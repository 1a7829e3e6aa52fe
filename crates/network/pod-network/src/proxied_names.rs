//! The external names that a pod has looked up, on a node with an HTTP proxy.
//!
//! Guests connect to addresses, but proxies and `NO_PROXY` decide by name. A site with a proxy often has no DNS for
//! external names either. Such a name gets a placeholder address, which stands for it in later connections.

use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use coracle_util::lru::{self, LruCache};
use serde::{Deserialize, Serialize};

/// The first byte of placeholders. The range is reserved (RFC 1112, section 4), so no host has such an address.
const PLACEHOLDER_NETWORK: u8 = 240;
/// Maximum names, and maximum addresses, per pod. The least recently used is forgotten, and must be looked up again.
const ENTRIES_MAX: usize = 256;
/// How long a name that did not resolve is not tried again. Each attempt can wait for an unreachable name server.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Top-level domains that are local to a machine, a site or a cluster. They include cloud metadata services.
const LOCAL_DOMAINS: [&str; 7] = ["arpa", "internal", "local", "localdomain", "localhost", "pod", "svc"];

/// What is known about a connection besides its address. It matters only if a proxy is used.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Intent {
    /// A guest's socket, which is for the name that last resolved to the address.
    Socket,
    /// A socket that may reach only certain addresses. A proxy could resolve a name to others.
    RestrictedSocket,
    /// A connection that the runtime opens to a host that it has checked.
    Host { name: String, is_plain_http: bool },
}

#[derive(Debug)]
pub(crate) struct ProxiedNames {
    by_address: LruCache<IpAddr, String>,
    /// For a name that did not resolve, its placeholder and the time of the last query, if there was one.
    by_name: LruCache<String, Option<(IpAddr, Option<Instant>)>>,
    placeholders: u32,
}

impl ProxiedNames {
    pub(crate) fn new() -> Self {
        Self { by_address: lru::new(ENTRIES_MAX), by_name: lru::new(ENTRIES_MAX), placeholders: 0 }
    }

    /// Records the result of a lookup.
    pub(crate) fn insert(&mut self, name: &str, addresses: &[IpAddr]) {
        self.by_name.insert(name.to_owned(), None);
        for address in addresses {
            self.by_address.insert(*address, name.to_owned());
        }
    }

    /// Records that a name did not resolve, and returns its placeholder. Only a query postpones the next one.
    pub(crate) fn insert_unresolved(&mut self, name: &str, queried_at: Option<Instant>) -> IpAddr {
        let earlier = self.by_name.get(name).copied().flatten();
        let address = earlier.map(|(address, _)| address).unwrap_or_else(|| {
            self.placeholders = self.placeholders.wrapping_add(1);
            let [_, high, middle, low] = self.placeholders.to_be_bytes();
            Ipv4Addr::new(PLACEHOLDER_NETWORK, high, middle, low).into()
        });
        let queried_at = queried_at.or(earlier.and_then(|(_, time)| time));
        self.by_name.insert(name.to_owned(), Some((address, queried_at)));
        self.by_address.insert(address, name.to_owned());
        address
    }

    /// Whether a name has failed to resolve recently.
    pub(crate) fn is_unresolved(&self, name: &str, now: Instant) -> bool {
        let queried_at = self.by_name.peek(name).copied().flatten().and_then(|(_, time)| time);
        queried_at.is_some_and(|time| now - time < RETRY_INTERVAL)
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.by_name.peek(name).is_some()
    }

    /// The name that most recently resolved to `address`.
    pub(crate) fn name_of(&mut self, address: IpAddr) -> Option<String> {
        self.by_address.get(&address).cloned()
    }
}

pub(crate) fn is_placeholder(address: IpAddr) -> bool {
    matches!(address, IpAddr::V4(v4) if v4.octets()[0] == PLACEHOLDER_NETWORK)
}

/// Whether a name can be written in a request to a proxy, which will not take it for an address.
pub(crate) fn is_host_name(name: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let last_label = name.rsplit('.').next().unwrap_or(name);
    name.split('.').all(is_label) && last_label.starts_with(|first: char| first.is_ascii_alphabetic())
}

/// Whether a proxy may be left to resolve a lowercase name that the node cannot check.
pub(crate) fn is_public_name(name: &str) -> bool {
    is_host_name(name) && name.rsplit_once('.').is_some_and(|(_, domain)| !LOCAL_DOMAINS.contains(&domain))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_query_marks_a_name_as_unresolved() {
        let mut names = ProxiedNames::new();
        let now = Instant::now();
        let placeholder = names.insert_unresolved("a.example", None);
        assert!(!names.is_unresolved("a.example", now));
        for queried_at in [Some(now), None] {
            assert_eq!(names.insert_unresolved("a.example", queried_at), placeholder);
            assert!(names.is_unresolved("a.example", now));
        }
        assert!(!names.is_unresolved("a.example", now + RETRY_INTERVAL));
    }

    #[test]
    fn proxies_resolve_no_addresses_and_no_local_names() {
        assert!(is_public_name("broker.example.com") && is_public_name("1.xn--p1ai"));
        let local = ["metadata", "metadata.google.internal", "a.localhost", "db.prod.svc", "a..com"];
        for name in local.into_iter().chain(["127.1", "0x7f.0x1", "a@b.com", "a\r\nb.com", "a:1/b.com"]) {
            assert!(!is_public_name(name), "{name}");
        }
    }
}
