//! The client identity that is used to enforce connection limits.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

/// An address within a group. Groups get equal shares of a listener, and addresses equal shares of their group,
/// so neither more pods nor more addresses enlarge a tenant's share.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Client {
    pub(super) group: Key,
    pub(super) address: Key,
}

/// One level of the hierarchy that connections are counted in.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum Key {
    Listener(u64),
    Unidentified,
    Group(Arc<str>),
    Address(IpAddr),
}

impl Client {
    /// A member of a group, such as a namespace or a user. An IPv6 /64 counts as one address.
    #[must_use]
    pub fn new(group: impl Into<Arc<str>>, address: IpAddr) -> Self {
        Self { group: Key::Group(group.into()), address: address_key(address) }
    }

    /// A client that has yet to present its credentials. The oldest such connection always makes way for a new
    /// one, so that administrators get the chance to identify themselves even at an attacker's address.
    #[must_use]
    pub fn unidentified(address: IpAddr) -> Self {
        Self { group: Key::Unidentified, address: address_key(address) }
    }
}

fn address_key(address: IpAddr) -> Key {
    Key::Address(match address.to_canonical() {
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & !u128::from(u64::MAX)).into(),
        v4 => v4,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ipv6_network_is_one_client() {
        let key = |text: &str| address_key(text.parse().unwrap());
        assert_eq!(key("2001:db8::1"), key("2001:db8::2"));
        assert_ne!(key("2001:db8::1"), key("2001:db8:0:1::1"));
        assert_eq!(key("::ffff:192.0.2.1"), key("192.0.2.1"));
        assert_ne!(key("::ffff:192.0.2.1"), key("::ffff:192.0.2.2"));
    }
}
