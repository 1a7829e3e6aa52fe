//! The cluster DNS table: Services, headless Services, endpoint hostnames, named ports and ExternalName
//! aliases. It is part of the routing snapshot and backs both guest lookups (`fabric::lookup`) and wire
//! queries (`dns`). Names are fully qualified; search domains are applied by the pod's resolver.
//!
//! They follow the [specification](https://github.com/kubernetes/dns/blob/master/docs/specification.md) of
//! Kubernetes, version 1.1.0.

use std::net::IpAddr;
use std::sync::Arc;

use coracle_cri::network::v1::Protocol;
use rpds::HashTrieMapSync;

use crate::custom_names::CustomNames;

/// Maximum length of an ExternalName chain, which breaks cycles.
const ALIASES_MAX: usize = 8;
/// The label, under the cluster domain, of the TXT record with the specification's version.
pub(crate) const VERSION_LABEL: &[u8] = b"dns-version";

/// The cluster's names. Clones share the data of Services.
#[derive(Debug, Default, Clone)]
pub(crate) struct Names {
    /// Lower case, without leading or trailing dots.
    domain: String,
    /// The SOA serial, derived from the sync generation and truncated to 32 bits.
    serial: u32,
    namespaces: HashTrieMapSync<String, HashTrieMapSync<String, ServiceNames>>,
    /// Namespace and name of the built-in DNS Service, if any.
    server: Option<(String, String)>,
    /// Takes precedence over the names of Services.
    pub(crate) custom: Arc<CustomNames>,
}

/// The DNS data of one Service.
#[derive(Debug, Default, Clone)]
pub(crate) struct ServiceNames {
    /// Empty for a headless Service, which resolves to its endpoints.
    pub(crate) cluster_ips: Vec<IpAddr>,
    pub(crate) external_name: Option<String>,
    pub(crate) ports: Vec<PortNames>,
}

/// A Service port and its endpoints.
#[derive(Debug, Clone)]
pub(crate) struct PortNames {
    /// Lower case; may be empty.
    pub(crate) name: String,
    pub(crate) protocol: Protocol,
    /// The port at the cluster IPs; 0 if this entry only lists endpoints.
    pub(crate) port: u16,
    pub(crate) endpoints: Vec<NamedEndpoint>,
}

/// An endpoint as published in DNS.
#[derive(Debug, Clone)]
pub(crate) struct NamedEndpoint {
    pub(crate) address: IpAddr,
    /// 0 if it has no port.
    pub(crate) port: u16,
    /// Lower case. If empty, the dashed address is the label.
    pub(crate) hostname: Box<str>,
}

/// The result of looking up a name.
#[derive(Debug)]
pub(crate) enum Answer<'a> {
    /// The name exists and resolves to these hosts. Empty if it only has names below it.
    Hosts(Vec<Host<'a>>),
    /// The name is in the cluster zone but does not exist.
    NxDomain,
    /// The name is outside the cluster zone and must be resolved upstream.
    External,
}

/// An address and port that a name resolves to.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Host<'a> {
    pub(crate) address: IpAddr,
    /// 0 if there is no known port.
    pub(crate) port: u16,
    /// `None` for a Service's own address.
    endpoint: Option<&'a NamedEndpoint>,
}

/// The result of a lookup after following aliases.
#[derive(Debug)]
pub(crate) struct Resolution<'a> {
    /// The chain of ExternalName targets, in lower case and without trailing dots.
    pub(crate) aliases: Vec<String>,
    /// The answer for the last alias, or for the name itself if there is none.
    pub(crate) answer: Answer<'a>,
}

/// The table's entry for one name.
enum Entry<'a> {
    Answer(Answer<'a>),
    Alias(&'a str),
}

/// Which endpoints or ports of a Service a name selects.
#[derive(Clone, Copy)]
enum Selector<'a> {
    All,
    /// The endpoint with this label.
    Endpoint(&'a str),
    /// The port with this name and protocol.
    Port(&'a str, Protocol),
}

impl Names {
    /// Creates an empty table for a sync generation.
    pub(crate) fn new(domain: &str, generation: u64) -> Self {
        let domain = domain.trim_matches('.').to_ascii_lowercase();
        let mut names = Self { domain, ..Self::default() };
        names.set_generation(generation);
        names
    }

    pub(crate) fn set_generation(&mut self, generation: u64) {
        // Generations are timestamps in microseconds, DNS serials in seconds.
        self.serial = (generation / 1_000_000) as u32;
    }

    pub(crate) fn add(&mut self, namespace: &str, service: &str, names: ServiceNames) {
        if !self.namespaces.contains_key(namespace) {
            self.namespaces.insert_mut(namespace.to_owned(), HashTrieMapSync::default());
        }
        if let Some(services) = self.namespaces.get_mut(namespace) {
            services.insert_mut(service.to_owned(), names);
        }
    }

    pub(crate) fn remove(&mut self, namespace: &str, service: &str) {
        let Some(services) = self.namespaces.get_mut(namespace) else { return };
        services.remove_mut(service);
        if services.is_empty() {
            self.namespaces.remove_mut(namespace);
        }
    }

    /// Sets the built-in DNS Service.
    pub(crate) fn set_dns_service(&mut self, namespace: &str, service: &str) {
        self.server = Some((namespace.to_owned(), service.to_owned()));
    }

    /// The cluster domain, without leading or trailing dots; empty until it is set.
    pub(crate) fn domain(&self) -> &str {
        &self.domain
    }

    /// The zone's SOA serial.
    pub(crate) fn serial(&self) -> u32 {
        self.serial
    }

    /// The fully qualified name of the built-in DNS Service.
    pub(crate) fn dns_service_name(&self) -> Option<String> {
        let (namespace, service) = self.server.as_ref()?;
        Some(format!("{service}.{namespace}.svc.{}", self.domain))
    }

    /// The cluster IP of the built-in DNS Service; `None` if users run their own name servers.
    pub(crate) fn dns_service_ip(&self) -> Option<IpAddr> {
        let (namespace, service) = self.server.as_ref()?;
        self.service(namespace, service)?.cluster_ips.first().copied()
    }

    /// Resolves a fully qualified name, given in lower case and without its trailing dot.
    pub(crate) fn resolve(&self, name: &str) -> Resolution<'_> {
        let mut aliases: Vec<String> = Vec::new();
        loop {
            let current = aliases.last().map_or(name, String::as_str);
            let rewritten = self.custom.rewrite(current);
            match self.entry(rewritten.as_deref().unwrap_or(current)) {
                // A rewrite is invisible to clients, unless its target has to be resolved upstream.
                Entry::Answer(Answer::External) => {
                    aliases.extend(rewritten);
                    return Resolution { aliases, answer: Answer::External };
                }
                Entry::Answer(answer) => return Resolution { aliases, answer },
                Entry::Alias(_) if aliases.len() >= ALIASES_MAX => {
                    return Resolution { aliases, answer: Answer::NxDomain };
                }
                Entry::Alias(target) => {
                    aliases.push(target.trim_end_matches('.').to_ascii_lowercase());
                }
            }
        }
    }

    /// Reverse lookup: the name of the Service with this address, or else of each endpoint. Scans the whole
    /// table, which takes a millisecond for about 100,000 endpoints.
    pub(crate) fn reverse_lookup(&self, address: IpAddr) -> Vec<String> {
        let mut names = Vec::new();
        for (namespace, services) in &self.namespaces {
            for (service, known) in services {
                let suffix = || format!("{service}.{namespace}.svc.{}", self.domain);
                if known.cluster_ips.contains(&address) {
                    return vec![suffix()];
                }
                let endpoints = known.ports.iter().flat_map(|port| &port.endpoints);
                let mut matching = endpoints.filter(|endpoint| endpoint.address == address);
                names.extend(matching.next().map(|endpoint| format!("{}.{}", endpoint.label(), suffix())));
            }
        }
        names.sort_unstable();
        names
    }

    /// The namespace and name of the Service that a fully qualified name would belong to.
    pub(crate) fn service_of(&self, name: &str) -> Option<(String, String)> {
        let rewritten = self.custom.rewrite(name);
        let name = rewritten.as_deref().unwrap_or(name);
        let mut labels = name.strip_suffix(&self.domain)?.strip_suffix(".svc.")?.rsplit('.');
        let namespace = labels.next()?;
        let service = labels.next()?;
        // They become part of an API request.
        let is_valid = |label: &str| {
            !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        };
        (is_valid(namespace) && is_valid(service)).then(|| (namespace.to_owned(), service.to_owned()))
    }

    /// Whether a pod in `namespace` probably means a cluster name by `name`, even if that does not exist yet.
    pub(crate) fn is_short_name(&self, namespace: &str, name: &str) -> bool {
        let is_namespace = |label: &str| label == namespace || self.namespaces.contains_key(label);
        match name.split('.').collect::<Vec<_>>()[..] {
            [_, last] => is_namespace(last) || self.has_service(namespace, last),
            [_, _, last] => is_namespace(last),
            _ => false,
        }
    }

    pub(crate) fn has_service(&self, namespace: &str, service: &str) -> bool {
        self.service(namespace, service).is_some()
    }

    pub(crate) fn has_endpoints(&self, namespace: &str, service: &str) -> bool {
        self.service(namespace, service)
            .is_some_and(|service| service.ports.iter().any(|port| !port.endpoints.is_empty()))
    }

    fn service(&self, namespace: &str, service: &str) -> Option<&ServiceNames> {
        self.namespaces.get(namespace)?.get(service)
    }

    fn entry(&self, name: &str) -> Entry<'_> {
        if name == crate::egress::HOST_NAME {
            let host = Host { address: crate::egress::HOST_ADDRESS, port: 0, endpoint: None };
            return Entry::Answer(Answer::Hosts(vec![host]));
        }
        if let Some(addresses) = self.custom.addresses(name) {
            let hosts = addresses.iter().map(|&address| Host { address, port: 0, endpoint: None });
            return Entry::Answer(Answer::Hosts(hosts.collect()));
        }
        if self.domain.is_empty() {
            return Entry::Answer(Answer::External);
        }
        if name == self.domain {
            return Entry::Answer(Answer::Hosts(Vec::new()));
        }
        match name.strip_suffix(&self.domain).and_then(|rest| rest.strip_suffix('.')) {
            Some(relative) => self.relative_entry(relative),
            None => Entry::Answer(Answer::External),
        }
    }

    /// Looks up a name relative to the cluster domain.
    fn relative_entry(&self, name: &str) -> Entry<'_> {
        let labels: Vec<&str> = name.split('.').collect();
        let (selector, service, namespace) = match labels.as_slice() {
            // These have no records, except the TXT record that `dns` adds.
            ["svc" | "pod" | "dns-version"] | [_, "pod"] => return Entry::Answer(Answer::Hosts(Vec::new())),
            [namespace, "svc"] if self.namespaces.contains_key(*namespace) => {
                return Entry::Answer(Answer::Hosts(Vec::new()));
            }
            // Any address resolves, whether or not a pod has it (`pods insecure`).
            [address, _, "pod"] => {
                let host = parse_dashed_ip(address).map(|address| Host { address, port: 0, endpoint: None });
                return Entry::Answer(host.map_or(Answer::NxDomain, |host| Answer::Hosts(vec![host])));
            }
            ["ns", "dns"] => match &self.server {
                Some((namespace, service)) => (Selector::All, service.as_str(), namespace.as_str()),
                None => return Entry::Answer(Answer::NxDomain),
            },
            [service, namespace, "svc"] => (Selector::All, *service, *namespace),
            [host, service, namespace, "svc"] => (Selector::Endpoint(host), *service, *namespace),
            [port, protocol, service, namespace, "svc"] => {
                match (port.strip_prefix('_'), parse_protocol(protocol)) {
                    (Some(port), Some(protocol)) => (Selector::Port(port, protocol), *service, *namespace),
                    _ => return Entry::Answer(Answer::NxDomain),
                }
            }
            _ => return Entry::Answer(Answer::NxDomain),
        };
        match (self.service(namespace, service), selector) {
            (Some(ServiceNames { external_name: Some(target), .. }), Selector::All) => Entry::Alias(target),
            (Some(names), _) => match names.hosts(selector) {
                hosts if hosts.is_empty() => Entry::Answer(Answer::NxDomain),
                hosts => Entry::Answer(Answer::Hosts(hosts)),
            },
            (None, _) => Entry::Answer(Answer::NxDomain),
        }
    }
}

impl ServiceNames {
    /// The selected hosts, one entry per address and port.
    fn hosts(&self, selector: Selector<'_>) -> Vec<Host<'_>> {
        let is_selected = |port: &&PortNames| match selector {
            Selector::Port(name, protocol) => port.name == name && port.protocol == protocol,
            Selector::All | Selector::Endpoint(_) => true,
        };
        let ports = self.ports.iter().filter(is_selected);
        if self.cluster_ips.is_empty() || matches!(selector, Selector::Endpoint(_)) {
            let endpoints = ports.flat_map(|port| &port.endpoints);
            let endpoints = endpoints.filter(|endpoint| match selector {
                Selector::Endpoint(name) => endpoint.has_label(name),
                Selector::All | Selector::Port(..) => true,
            });
            return endpoints.map(Host::from_endpoint).collect();
        }
        let own = |port: u16| {
            self.cluster_ips.iter().map(move |address| Host { address: *address, port, endpoint: None })
        };
        let hosts: Vec<Host<'_>> = ports.flat_map(|port| own(port.port)).collect();
        // The ports of a Service handled by another proxy are unknown.
        if hosts.is_empty() && matches!(selector, Selector::All) { own(0).collect() } else { hosts }
    }
}

impl NamedEndpoint {
    /// The endpoint's DNS label under its Service.
    fn label(&self) -> String {
        if !self.hostname.is_empty() {
            return self.hostname.to_string();
        }
        let dashed = self.address.to_string().replace(['.', ':'], "-");
        // A label must not end with a dash.
        if dashed.ends_with('-') { dashed + "0" } else { dashed }
    }

    fn has_label(&self, label: &str) -> bool {
        match &*self.hostname {
            "" => parse_dashed_ip(label) == Some(self.address),
            hostname => hostname == label,
        }
    }
}

impl<'a> Host<'a> {
    fn from_endpoint(endpoint: &'a NamedEndpoint) -> Self {
        Self { address: endpoint.address, port: endpoint.port, endpoint: Some(endpoint) }
    }

    /// The host's DNS label under the Service; `None` for the Service's own address.
    pub(crate) fn label(&self) -> Option<String> {
        self.endpoint.map(NamedEndpoint::label)
    }
}

/// Parses an address written with dashes in place of dots or colons.
fn parse_dashed_ip(label: &str) -> Option<IpAddr> {
    label.replace('-', ".").parse().or_else(|_| label.replace('-', ":").parse()).ok()
}

fn parse_protocol(label: &str) -> Option<Protocol> {
    match label {
        "_tcp" => Some(Protocol::Tcp),
        "_udp" => Some(Protocol::Udp),
        "_sctp" => Some(Protocol::Sctp),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{ip, names};
    use crate::resolver::Resolver;

    /// Resolves `name` as a pod in `namespace` would.
    fn look_up(names: &Names, name: &str, namespace: &str) -> String {
        let candidates = Resolver::for_namespace(namespace, names.domain()).candidates(name);
        let mut found = candidates.iter().map(|name| text(&names.resolve(name)));
        let last = found.next_back().unwrap();
        found.find(|found| !matches!(found.as_str(), "missing" | "" | "?")).unwrap_or(last)
    }

    fn text(resolution: &Resolution<'_>) -> String {
        let mut words: Vec<String> = resolution.aliases.iter().map(|alias| format!("-> {alias}")).collect();
        match &resolution.answer {
            Answer::Hosts(hosts) => words.extend(hosts.iter().map(|host| host.address.to_string())),
            Answer::NxDomain => words.push("missing".to_owned()),
            Answer::External => words.push("?".to_owned()),
        }
        words.join(" ")
    }

    #[test]
    fn resolves_names_like_cluster_dns() {
        let names = names();
        let cases = [
            ("web", "default", "10.0.0.9"),
            ("WEB", "default", "10.0.0.9"),
            ("web", "other", "?"),
            ("web.", "default", "?"),
            ("web.default", "other", "10.0.0.9"),
            ("web.default.svc", "other", "10.0.0.9"),
            ("web.default.svc.cluster.local", "other", "10.0.0.9"),
            ("web.default.svc.cluster.local.", "other", "10.0.0.9"),
            ("web.default.svc.", "other", "?"),
            ("nope.default.svc.cluster.local", "other", "missing"),
            ("cluster.local.", "other", ""),
            ("default.svc.cluster.local.", "other", ""),
            ("nowhere.svc.cluster.local.", "other", "missing"),
            ("notcluster.local", "other", "?"),
            ("db", "data", "10.128.0.2 10.128.0.3"),
            ("db.data", "default", "10.128.0.2 10.128.0.3"),
            ("db-0.db", "data", "10.128.0.2"),
            ("db-0.db.data.svc.cluster.local", "default", "10.128.0.2"),
            ("db-9.db.data.svc.cluster.local", "default", "missing"),
            ("10-128-0-3.db.data", "default", "10.128.0.3"),
            ("10-128-0-2.db.data.svc.cluster.local", "default", "missing"),
            ("_sql._tcp.db.data.svc.cluster.local", "default", "10.128.0.2 10.128.0.3"),
            ("_sql._udp.db.data.svc.cluster.local", "default", "missing"),
            ("sql.tcp.db.data.svc.cluster.local", "default", "missing"),
            ("10-1-2-3.default.pod.cluster.local", "other", "10.1.2.3"),
            ("fd00--7.default.pod", "other", "fd00::7"),
            ("web.default.pod.cluster.local", "other", "missing"),
            ("web-0.web.default.svc.cluster.local", "default", "missing"),
            ("out", "default", "-> example.org ?"),
            ("inward", "default", "-> web.default.svc.cluster.local 10.0.0.9"),
            ("below.out.default.svc.cluster.local", "default", "missing"),
            ("empty.default.svc.cluster.local", "default", "missing"),
            ("ns.dns.cluster.local", "default", "10.0.0.10 10.0.0.10"),
            ("example.org", "default", "?"),
            ("", "default", "?"),
            ("..", "default", "?"),
        ];
        for (name, namespace, expected) in cases {
            assert_eq!(look_up(&names, name, namespace), expected, "{name} in {namespace}");
        }
        let cycle = names.resolve("cycle.default.svc.cluster.local");
        assert!(matches!(cycle.answer, Answer::NxDomain) && cycle.aliases.len() == ALIASES_MAX);
    }

    #[test]
    fn resolves_addresses_to_names() {
        let names = names();
        for (address, expected) in [
            ("10.0.0.9", "web.default.svc.cluster.local"),
            ("10.128.0.2", "db-0.db.data.svc.cluster.local"),
            ("10.128.0.3", "10-128-0-3.db.data.svc.cluster.local"),
            ("10.128.0.4", ""),
        ] {
            assert_eq!(names.reverse_lookup(ip(address)).join(" "), expected, "{address}");
        }
        let endpoint = NamedEndpoint { address: ip("fd00::"), port: 1, hostname: "".into() };
        assert!(endpoint.label() == "fd00--0" && endpoint.has_label("fd00--0"));
    }

    #[test]
    fn short_names_end_in_a_namespace_or_a_service_of_the_pod() {
        let mut names = Names::new("cluster.local", 1);
        names.add("prod", "web", ServiceNames::default());
        for (namespace, name, expected) in [
            ("test", "db.prod", true),
            ("test", "db-0.db.prod", true),
            ("test", "db.test", true),
            ("prod", "web-0.web", true),
            ("test", "web-0.web", false),
            ("prod", "www.example.web", false),
            ("prod", "example.com", false),
        ] {
            assert_eq!(names.is_short_name(namespace, name), expected, "{name} in {namespace}");
        }
    }
}
