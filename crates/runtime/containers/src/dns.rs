//! Applies a sandbox's DNS configuration: search domains and nameservers for lookups, and an `/etc/resolv.conf` for
//! programs that have their own resolver.

use std::fmt::Write as _;

use coracle_cri::runtime::v1::DnsConfig;
use coracle_pod_network::Resolver;
use coracle_wasi::files::{MountPoint, MountSource, Ownership};

const PATH: &str = "/etc/resolv.conf";
/// The default of resolv.conf(5).
const NDOTS_DEFAULT: usize = 1;

/// Returns the settings for lookups. `custom` lists the servers that the pod has added to those of the cluster or the
/// node, separated by spaces.
pub fn resolver(dns: &DnsConfig, custom: &str) -> Resolver {
    let ndots = dns.options.iter().rev().find_map(|option| option.strip_prefix("ndots:")?.parse().ok());
    let custom: Vec<&str> = custom.split_whitespace().collect();
    let nameservers: Vec<_> = custom.iter().filter_map(|server| server.parse().ok()).collect();
    Resolver {
        searches: dns.searches.clone(),
        ndots: ndots.unwrap_or(NDOTS_DEFAULT),
        is_exclusive: !nameservers.is_empty()
            && dns.servers.first().map(String::as_str) == custom.first().copied(),
        nameservers,
    }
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
        let nameservers = vec!["1.1.1.1".parse().unwrap()];
        let additional =
            Resolver { searches: dns.searches.clone(), ndots: 2, nameservers, is_exclusive: false };
        assert_eq!(resolver(&dns, "1.1.1.1"), additional);
        assert!(resolver(&dns, "10.0.0.10 1.1.1.1").is_exclusive);
        assert!(!resolver(&DnsConfig::default(), "").is_exclusive);
        let mounted = resolv_conf_mount(&dns, &[]).unwrap();
        let MountSource::Text(text) = &mounted.source else { panic!("expected a text mount") };
        let expected = "search ns.svc.cluster.local example.org\nnameserver 10.0.0.10\nnameserver 1.1.1.1\n\
                        options ndots:5 edns0 ndots:2\n";
        assert_eq!(text, expected);
        assert!(resolv_conf_mount(&dns, &[mounted]).is_none());
        assert!(resolv_conf_mount(&DnsConfig::default(), &[]).is_none());
    }
}
