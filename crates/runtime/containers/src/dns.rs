//! Applies a sandbox's DNS configuration: search domains for lookups, and an `/etc/resolv.conf` for programs
//! that have their own resolver.

use std::fmt::Write as _;

use coracle_cri::runtime::v1::DnsConfig;
use coracle_pod_network::Resolver;
use coracle_wasi::files::{MountPoint, MountSource, Ownership};

const PATH: &str = "/etc/resolv.conf";
/// The default of resolv.conf(5).
const NDOTS_DEFAULT: usize = 1;

/// Returns the search domains and `ndots` of a DNS configuration.
pub fn resolver(dns: &DnsConfig) -> Resolver {
    let ndots = dns.options.iter().rev().find_map(|option| option.strip_prefix("ndots:")?.parse().ok());
    Resolver { searches: dns.searches.clone(), ndots: ndots.unwrap_or(NDOTS_DEFAULT) }
}

/// Returns the mount for `/etc/resolv.conf`, read-only because the runtime's lookups do not consult it.
/// `None` if the configuration is empty or the container mounts its own.
pub(crate) fn resolv_conf_mount(dns: &DnsConfig, others: &[MountPoint]) -> Option<MountPoint> {
    let content = content(dns);
    let is_needed = !content.is_empty() && others.iter().all(|mount| mount.target != PATH);
    is_needed.then(|| MountPoint {
        target: PATH.to_owned(),
        source: MountSource::Text(content),
        writable: false,
        ownership: Ownership::default(),
        limit: None,
    })
}

fn content(dns: &DnsConfig) -> String {
    let mut text = String::new();
    // Writing to a String cannot fail.
    if !dns.searches.is_empty() {
        let _ = writeln!(text, "search {}", dns.searches.join(" "));
    }
    for server in &dns.servers {
        let _ = writeln!(text, "nameserver {server}");
    }
    if !dns.options.is_empty() {
        let _ = writeln!(text, "options {}", dns.options.join(" "));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolv_conf_matches_resolver_config() {
        let dns = DnsConfig {
            servers: vec!["10.0.0.10".to_owned(), "1.1.1.1".to_owned()],
            searches: vec!["ns.svc.cluster.local".to_owned(), "example.org".to_owned()],
            options: vec!["ndots:5".to_owned(), "edns0".to_owned(), "ndots:2".to_owned()],
        };
        assert_eq!(resolver(&dns), Resolver { searches: dns.searches.clone(), ndots: 2 });
        let mounted = resolv_conf_mount(&dns, &[]).unwrap();
        let MountSource::Text(text) = &mounted.source else { panic!("expected a text mount") };
        let expected = "search ns.svc.cluster.local example.org\nnameserver 10.0.0.10\nnameserver 1.1.1.1\n\
                        options ndots:5 edns0 ndots:2\n";
        assert_eq!(text, expected);
        assert!(resolv_conf_mount(&dns, &[mounted]).is_none());
        assert!(resolv_conf_mount(&DnsConfig::default(), &[]).is_none());
    }
}
