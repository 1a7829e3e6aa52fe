//! Restricts a container to a list of hosts. Its sockets, its lookups and its worker's requests all pass through here.
//!
//! # Invariants
//!
//! - Only allowed names are resolved. The node's name server answers from those lookups, and forwards none of the
//!   container's messages.
//! - A destination is allowed if its address is listed, or if an allowed name has resolved to it for this container.
//! - Whoever controls a name outside the cluster cannot open the cluster's addresses with it, nor private ones with a
//!   public name.
//! - NetworkPolicies and the egress rules apply in addition.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use coracle_allowed_hosts::AllowedHosts;
use coracle_util::lru::{self, LruCache};
use futures::future::BoxFuture;
use ipnet::Ipv4Net;
use parking_lot::Mutex;

use super::{Fabric, lookup_without_dns};
use crate::dns::{self, Transport};
use crate::error::Error;
use crate::names::{Answer, Names, Resolution};
use crate::pod::Pod;
use crate::proxied_names::is_public_name;
use crate::resolver::Resolver;

/// Maximum resolved destinations per container. The least recently used is forgotten, and must be looked up again.
const RESOLVED_MAX: usize = 1024;
/// Ranges besides those of RFC 1918 in which providers have internal services, such as metadata services: shared
/// addresses (RFC 6598), protocol assignments (RFC 6890), and Azure's host.
const PROVIDER_RANGES: [Ipv4Net; 3] = [
    Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 10),
    Ipv4Net::new_assert(Ipv4Addr::new(192, 0, 0, 0), 24),
    Ipv4Net::new_assert(Ipv4Addr::new(168, 63, 129, 16), 32),
];
/// The first segments of an IPv6 address that NAT64 translates to the IPv4 address in its last ones (RFC 6052).
const NAT64_PREFIX: [u16; 6] = [0x64, 0xff9b, 0, 0, 0, 0];

/// One container's allowed hosts, and the addresses that their names have resolved to.
#[derive(Debug)]
pub(crate) struct Allowlist {
    pod: Arc<Pod>,
    pub(crate) hosts: AllowedHosts,
    /// By address and port, where `None` stands for all ports.
    resolved: Mutex<LruCache<(IpAddr, Option<u16>), Scope>>,
}

/// Which addresses a name can open, from the fewest to the most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    /// A public name opens public addresses outside the cluster.
    Public,
    /// A name such as `db.internal` also opens private ones.
    Site,
    /// A name that the cluster defines opens any.
    Cluster,
}

impl Allowlist {
    pub(crate) fn new(pod: &Arc<Pod>, hosts: AllowedHosts) -> Arc<Self> {
        Arc::new(Self { pod: Arc::clone(pod), hosts, resolved: Mutex::new(lru::new(RESOLVED_MAX)) })
    }

    fn insert(&self, address: IpAddr, port: Option<u16>, scope: Scope) {
        let key = (address.to_canonical(), port);
        let mut resolved = self.resolved.lock();
        let widest = resolved.peek(&key).map_or(scope, |earlier| scope.max(*earlier));
        resolved.insert(key, widest);
    }

    /// `None` if no allowed name has resolved to this destination.
    fn scope_of(&self, to: SocketAddr) -> Option<Scope> {
        let mut resolved = self.resolved.lock();
        let at_port = resolved.get(&(to.ip(), Some(to.port()))).copied();
        let at_all_ports = resolved.get(&(to.ip(), None)).copied();
        at_port.max(at_all_ports)
    }
}

impl Fabric {
    /// Checks that a container may connect or send to `to`, whose address is canonical.
    pub(super) fn check_allowed(&self, allowlist: &Allowlist, to: SocketAddr) -> Result<(), Error> {
        if allowlist.hosts.allows_address(to) {
            return Ok(());
        }
        let is_external = || self.is_external(to) && self.routes().datagram_service(&to).is_none();
        let reason = match allowlist.scope_of(to) {
            Some(Scope::Cluster) => return Ok(()),
            Some(Scope::Site) if is_external() => return Ok(()),
            Some(Scope::Public) if is_external() && is_public(to.ip()) => return Ok(()),
            Some(_) => "an allowed name resolves to a private or cluster address that is not an allowed host",
            None => "not an allowed host",
        };
        Err(Error::AccessDenied { to, reason: reason.into() })
    }

    /// Resolves a name if it is allowed, and lets the container reach its addresses.
    pub(crate) async fn lookup_allowed(
        &self,
        allowlist: &Allowlist,
        name: &str,
    ) -> Result<Vec<IpAddr>, Error> {
        let pod = &allowlist.pod;
        // These results reveal nothing and open nothing.
        if let Some(addresses) = lookup_without_dns(pod, name)?
            && (name.parse::<IpAddr>().is_ok()
                || addresses.iter().all(|address| pod.is_own_address(*address)))
        {
            return Ok(addresses);
        }

        let namespace = &pod.spec.namespace;
        let domain = self.routes().names.domain().to_owned();
        let mut failure = Error::NameNotFound(name.to_owned());
        for candidate in Resolver::for_namespace(namespace, &domain).candidates(name) {
            let ports = allowlist.hosts.ports_of(&candidate, namespace, &domain);
            if ports.is_empty() {
                continue;
            }
            let absolute = format!("{candidate}.");
            match self.lookup_from(pod, &absolute).await {
                Ok(addresses) => {
                    record(allowlist, &self.routes().names, &candidate, &addresses, &ports);
                    return Ok(addresses);
                }
                Err(Error::NameNotFound(_)) => {}
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Responds to a container's DNS message. `None` if it is not a query.
    pub(super) fn respond_allowed(
        &self,
        allowlist: Arc<Allowlist>,
        message: Vec<u8>,
        transport: Transport,
    ) -> BoxFuture<'static, Option<Vec<u8>>> {
        let fabric = self.clone();
        // Boxed, because a lookup can connect to the name server, whose future would then contain itself.
        Box::pin(async move {
            let absolute = format!("{}.", dns::queried_name(&message).unwrap_or_default());
            let found = fabric.lookup_allowed(&allowlist, &absolute).await;
            dns::respond_with_lookup(&message, transport, found)
        })
    }
}

/// Records the result of a lookup.
fn record(allowlist: &Allowlist, names: &Names, name: &str, addresses: &[IpAddr], ports: &[Option<u16>]) {
    let Resolution { aliases, answer } = names.resolve(name);
    let target = aliases.last().map_or(name, String::as_str);
    for address in addresses.iter().take(RESOLVED_MAX) {
        let scope = match &answer {
            // The cluster's names may have changed since the lookup.
            Answer::Hosts(hosts) if hosts.iter().any(|host| host.address == *address) => Scope::Cluster,
            Answer::External if !is_public_name(target) => Scope::Site,
            _ => Scope::Public,
        };
        for port in ports {
            allowlist.insert(*address, *port, scope);
        }
    }
}

/// Whether an address that pods may reach is on the internet.
fn is_public(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => {
            !v4.is_private()
                && !v4.is_link_local()
                && !PROVIDER_RANGES.iter().any(|range| range.contains(&v4))
        }
        IpAddr::V6(v6) if v6.segments().starts_with(&NAT64_PREFIX) => {
            is_public(Ipv4Addr::from_bits(v6.to_bits() as u32).into())
        }
        // Global unicast is 2000::/3.
        IpAddr::V6(v6) => v6.segments()[0] >> 13 == 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{ip, names, node_and_pod};

    // Threat model: Runs
    #[tokio::test]
    async fn external_names_open_no_internal_addresses() {
        let (fabric, net) = node_and_pod();
        let pod = fabric.local_pod(net.ip()).unwrap();
        let names = names();
        for (name, address, expected) in [
            ("a.example.com", "192.0.2.1", true),
            ("a.example.com", "2001:db8::1", true),
            ("a.example.com", "64:ff9b::c000:201", true),
            ("a.example.com", "10.0.0.9", false),
            ("a.example.com", "127.0.0.1", false),
            ("a.example.com", "169.254.0.1", false),
            ("a.example.com", "192.168.0.1", false),
            ("a.example.com", "100.64.0.1", false),
            ("a.example.com", "fd00::1", false),
            ("a.example.com", "64:ff9b::c0a8:1", false),
            ("db.internal", "192.168.0.1", true),
            ("db.internal", "10.0.0.9", false),
            ("web.default.svc.cluster.local", "10.0.0.9", true),
            ("inward.default.svc.cluster.local", "10.0.0.9", true),
            ("out.default.svc.cluster.local", "192.168.0.1", false),
            // The list has this address too.
            ("a.example.com", "172.16.0.1", true),
        ] {
            let allowlist = Allowlist::new(&pod, "172.16.0.1".parse().unwrap());
            record(&allowlist, &names, name, &[ip(address)], &[None]);
            let result = fabric.check_allowed(&allowlist, (ip(address), 443).into());
            assert_eq!(result.is_ok(), expected, "{name}: {address}");
        }
    }
}
