//! Names of the cluster, as cluster DNS has them: Services, headless Services, the hostnames of their endpoints,
//! named ports and ExternalName aliases. A table of the routing snapshot, which answers lookups of guests
//! (`fabric::lookup`) and queries (`dns`) alike. Names are absolute here: completing them is up to a pod's resolver.
//!
//! They follow the [specification](https://github.com/kubernetes/dns/blob/master/docs/specification.md) of
//! Kubernetes, version 1.1.0.

use std::collections::HashMap;
use std::net::IpAddr;

use coracle_cri::network::v1::Protocol;

/// ExternalName Services that are followed, so that a cycle of them ends.
const ALIASES_MAX: usize = 8;
/// Below the cluster's domain, the name of a text that tells the version of the specification.
pub(crate) const VERSION_LABEL: &[u8] = b"dns-version";

/// The cluster's names.
#[derive(Debug, Default)]
pub(crate) struct Names {
    /// Lower case, without dots at its ends.
    domain: String,
    /// Grows with every change, as far as 32 bits go.
    serial: u32,
    namespaces: HashMap<String, HashMap<String, ServiceNames>>,
    /// Namespace and name of the Service at which nodes answer queries, if there is one.
    server: Option<(String, String)>,
}

/// What one Service's names mean.
#[derive(Debug, Default, Clone)]
pub(crate) struct ServiceNames {
    /// Empty: headless, and its endpoints answer.
    pub(crate) cluster_ips: Vec<IpAddr>,
    pub(crate) external_name: Option<String>,
    pub(crate) ports: Vec<PortNames>,
}

/// A port of a Service, and who has it.
#[derive(Debug, Clone)]
pub(crate) struct PortNames {
    /// Lower case; may be empty.
    pub(crate) name: String,
    pub(crate) protocol: Protocol,
    /// The port at the cluster addresses. 0: this only lists endpoints.
    pub(crate) port: u16,
    pub(crate) endpoints: Vec<NamedEndpoint>,
}

/// An endpoint that names lead to.
#[derive(Debug, Clone)]
pub(crate) struct NamedEndpoint {
    pub(crate) address: IpAddr,
    /// 0 where it has none.
    pub(crate) port: u16,
    /// Lower case. Empty: its name is its address.
    pub(crate) hostname: Box<str>,
}

/// What a name means.
#[derive(Debug)]
pub(crate) enum Answer<'a> {
    /// The cluster has the name, and it leads to these; to nobody, where there are only names below it.
    Hosts(Vec<Host<'a>>),
    /// The cluster is responsible, and there is no such name.
    NxDomain,
    /// Not a name of the cluster: others have to be asked.
    External,
}

/// Somebody that a name leads to.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Host<'a> {
    pub(crate) address: IpAddr,
    /// 0 where it has none that could be told.
    pub(crate) port: u16,
    /// `None` for a Service's own address.
    endpoint: Option<&'a NamedEndpoint>,
}

/// A name after its aliases.
#[derive(Debug)]
pub(crate) struct Resolution<'a> {
    /// What each ExternalName Service on the way says, in lower case and without a final dot.
    pub(crate) aliases: Vec<String>,
    /// Of the last alias, if there are any.
    pub(crate) answer: Answer<'a>,
}

/// What one name is in the table.
enum Entry<'a> {
    Answer(Answer<'a>),
    Alias(&'a str),
}

/// Which endpoints or ports of a Service a name means.
#[derive(Clone, Copy)]
enum Selector<'a> {
    All,
    /// One with this name.
    Endpoint(&'a str),
    /// Those with a port of this name and protocol.
    Port(&'a str, Protocol),
}

impl Names {
    /// No names yet, of a sync's generation.
    pub(crate) fn new(domain: &str, generation: u64) -> Self {
        let domain = domain.trim_matches('.').to_ascii_lowercase();
        // Generations follow the clock in microseconds, serial numbers of DNS do in seconds.
        let serial = (generation / 1_000_000) as u32;
        Self { domain, serial, ..Self::default() }
    }

    pub(crate) fn add(&mut self, namespace: &str, service: &str, names: ServiceNames) {
        self.namespaces.entry(namespace.to_owned()).or_default().insert(service.to_owned(), names);
    }

    /// Says at which Service nodes answer queries.
    pub(crate) fn set_server(&mut self, namespace: &str, service: &str) {
        self.server = Some((namespace.to_owned(), service.to_owned()));
    }

    /// The suffix of the cluster's names, without dots at its ends; empty before there is one.
    pub(crate) fn domain(&self) -> &str {
        &self.domain
    }

    /// The version of the table, as secondary name servers would ask for it.
    pub(crate) fn serial(&self) -> u32 {
        self.serial
    }

    /// The absolute name of the Service at which nodes answer queries.
    pub(crate) fn server(&self) -> Option<String> {
        let (namespace, service) = self.server.as_ref()?;
        Some(format!("{service}.{namespace}.svc.{}", self.domain))
    }

    /// Where pods send queries; nowhere, where users run name servers of their own.
    pub(crate) fn server_address(&self) -> Option<IpAddr> {
        let (namespace, service) = self.server.as_ref()?;
        self.service(namespace, service)?.cluster_ips.first().copied()
    }

    /// What an absolute name means, given without its final dot and in lower case.
    pub(crate) fn resolve(&self, name: &str) -> Resolution<'_> {
        let mut aliases: Vec<String> = Vec::new();
        loop {
            match self.entry(aliases.last().map_or(name, String::as_str)) {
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

    /// The absolute names of whoever has an address: of its Service, or else of each endpoint. This looks at the
    /// whole table, a millisecond's work for some 100,000 endpoints.
    pub(crate) fn reverse(&self, address: IpAddr) -> Vec<String> {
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

    fn service(&self, namespace: &str, service: &str) -> Option<&ServiceNames> {
        self.namespaces.get(namespace)?.get(service)
    }

    fn entry(&self, name: &str) -> Entry<'_> {
        if name == crate::egress::HOST_NAME {
            let host = Host { address: crate::egress::HOST_ADDRESS, port: 0, endpoint: None };
            return Entry::Answer(Answer::Hosts(vec![host]));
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

    /// A name relative to the cluster's domain.
    fn relative_entry(&self, name: &str) -> Entry<'_> {
        let labels: Vec<&str> = name.split('.').collect();
        let (selector, service, namespace) = match labels.as_slice() {
            // There are only names below these, but for a text that `dns` knows.
            ["svc" | "pod" | "dns-version"] | [_, "pod"] => return Entry::Answer(Answer::Hosts(Vec::new())),
            [namespace, "svc"] if self.namespaces.contains_key(*namespace) => {
                return Entry::Answer(Answer::Hosts(Vec::new()));
            }
            // Of any address, whoever has it.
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
    /// Each of them once for each port that it has.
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
        // Nothing is known of the ports of a Service that another proxy serves.
        if hosts.is_empty() && matches!(selector, Selector::All) { own(0).collect() } else { hosts }
    }
}

impl NamedEndpoint {
    /// What it is called below its Service.
    fn label(&self) -> String {
        if !self.hostname.is_empty() {
            return self.hostname.to_string();
        }
        let dashed = self.address.to_string().replace(['.', ':'], "-");
        // No label may end so.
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

    /// What it is called below the Service; `None` where the Service itself is meant.
    pub(crate) fn label(&self) -> Option<String> {
        self.endpoint.map(NamedEndpoint::label)
    }
}

/// The address that a label stands for, with dashes for its dots or colons.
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

    /// What a pod of the namespace finds.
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
    fn answers_as_cluster_dns_does() {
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
    fn addresses_have_names() {
        let names = names();
        for (address, expected) in [
            ("10.0.0.9", "web.default.svc.cluster.local"),
            ("10.128.0.2", "db-0.db.data.svc.cluster.local"),
            ("10.128.0.3", "10-128-0-3.db.data.svc.cluster.local"),
            ("10.128.0.4", ""),
        ] {
            assert_eq!(names.reverse(ip(address)).join(" "), expected, "{address}");
        }
        let endpoint = NamedEndpoint { address: ip("fd00::"), port: 1, hostname: "".into() };
        assert!(endpoint.label() == "fd00--0" && endpoint.has_label("fd00--0"));
    }
}
