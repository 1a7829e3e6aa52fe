//! Translates a pod's `dnsPolicy` and `dnsConfig` into CRI's DNS config.

use std::collections::HashSet;
use std::fs;

use coracle_cri::runtime::v1 as cri;
use k8s_openapi::api::core::v1::{PodDNSConfig, PodSpec};

use crate::config::Config;

/// The node's resolver config, for host-network pods and `dnsPolicy: Default`.
const RESOLV_CONF: &str = "/etc/resolv.conf";

/// The DNS config of a pod in `namespace`.
pub(crate) fn dns_config(config: &Config, namespace: &str, spec: &PodSpec) -> cri::DnsConfig {
    let mut dns = match spec.dns_policy.as_deref().unwrap_or("ClusterFirst") {
        "None" => cri::DnsConfig::default(),
        "ClusterFirstWithHostNet" => cluster_dns_config(config, namespace),
        "ClusterFirst" if spec.host_network != Some(true) => cluster_dns_config(config, namespace),
        // A missing file gives an empty config.
        _ => parse_resolv_conf(&fs::read_to_string(RESOLV_CONF).unwrap_or_default()),
    };
    if let Some(overrides) = &spec.dns_config {
        merge(&mut dns, overrides);
    }
    dns
}

fn cluster_dns_config(config: &Config, namespace: &str) -> cri::DnsConfig {
    let domain = &config.cluster_domain;
    cri::DnsConfig {
        servers: config.cluster_dns.iter().map(ToString::to_string).collect(),
        searches: vec![format!("{namespace}.svc.{domain}"), format!("svc.{domain}"), domain.clone()],
        options: vec!["ndots:5".to_owned()],
    }
}

/// Parses resolv.conf(5). The last search list wins.
fn parse_resolv_conf(text: &str) -> cri::DnsConfig {
    let mut dns = cri::DnsConfig::default();
    for line in text.lines() {
        let mut words = line.split_whitespace();
        let keyword = words.next().unwrap_or_default();
        let values = words.map(str::to_owned);
        match keyword {
            "nameserver" => dns.servers.extend(values.take(1)),
            "search" => dns.searches = values.collect(),
            "options" => dns.options = values.collect(),
            _ => {}
        }
    }
    dns
}

/// Merges a pod's `dnsConfig` in, without duplicates. The last option of each name wins.
fn merge(dns: &mut cri::DnsConfig, overrides: &PodDNSConfig) {
    let more = |all: &mut Vec<String>, overrides: &Option<Vec<String>>| {
        for one in overrides.iter().flatten() {
            if !all.contains(one) {
                all.push(one.clone());
            }
        }
    };
    more(&mut dns.servers, &overrides.nameservers);
    more(&mut dns.searches, &overrides.searches);
    dns.options.extend(overrides.options.iter().flatten().filter_map(|option| {
        let name = option.name.as_deref()?;
        Some(match option.value.as_deref().filter(|value| !value.is_empty()) {
            Some(value) => format!("{name}:{value}"),
            None => name.to_owned(),
        })
    }));
    let mut seen = HashSet::new();
    dns.options.reverse();
    dns.options.retain(|option| seen.insert(option.split(':').next().map(str::to_owned)));
    dns.options.reverse();
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn render_config(mut spec: Value) -> String {
        let config = Config { cluster_domain: "c.local".into(), ..Config::default() };
        spec["containers"] = json!([]);
        let dns = dns_config(&config, "ns", &serde_json::from_value(spec).unwrap());
        [dns.servers, dns.searches, dns.options].map(|list| list.join(" ")).join(" | ")
    }

    #[test]
    fn merges_dns_config_with_dns_policy() {
        let overrides = json!({"nameservers": ["1.1.1.1", "1.1.1.1"], "searches": ["svc.c.local", "example.org"],
            "options": [{"name": "ndots", "value": "2"}, {"name": "edns0"}]});
        let cases = [
            (json!({}), " | ns.svc.c.local svc.c.local c.local | ndots:5"),
            (
                json!({"hostNetwork": true, "dnsPolicy": "ClusterFirstWithHostNet"}),
                " | ns.svc.c.local svc.c.local c.local | ndots:5",
            ),
            (
                json!({"dnsConfig": overrides}),
                "1.1.1.1 | ns.svc.c.local svc.c.local c.local example.org | ndots:2 edns0",
            ),
            (
                json!({"dnsPolicy": "None", "dnsConfig": overrides}),
                "1.1.1.1 | svc.c.local example.org | ndots:2 edns0",
            ),
        ];
        for (spec, expected) in cases {
            assert_eq!(render_config(spec.clone()), expected, "{spec}");
        }
    }

    #[test]
    fn parses_node_resolv_conf() {
        let text = "# none\nsearch a b\nnameserver 10.1.1.1 \nnameserver\tfe80::1\nsearch b\n\
                    options rotate trust-ad\n";
        let dns = parse_resolv_conf(text);
        assert_eq!(dns.servers, ["10.1.1.1", "fe80::1"]);
        assert_eq!(dns.searches, ["b"]);
        assert_eq!(dns.options, ["rotate", "trust-ad"]);
    }
}
