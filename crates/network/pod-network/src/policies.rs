//! The NetworkPolicies from a sync: which local pods are isolated, and what traffic they are allowed. Part of
//! the routing snapshot, so a new connection obeys the latest sync.
//!
//! Label selectors are resolved elsewhere; this module sees only addresses and ports.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::sync::Arc;

use coracle_cri::network::v1::{self as wire, Protocol};
use ipnet::IpNet;

use crate::error::Error;
use crate::pod::AttachSpec;

/// The standard DNS port.
pub(crate) const DNS_PORT: u16 = 53;

/// The policies that apply to this node's pods.
#[derive(Debug, Default)]
pub(crate) struct Policies {
    /// Namespaces that have a policy, each with its pods by name.
    namespaces: HashMap<String, HashMap<String, PodPolicy>>,
}

/// Rules for the directions in which a pod is isolated.
#[derive(Debug)]
struct PodPolicy {
    /// Distinguishes the pod from others that had the same name.
    uid: String,
    ingress: Option<Vec<Rule>>,
    egress: Option<Vec<Rule>>,
}

#[derive(Debug)]
struct Rule {
    peers: Arc<Peers>,
    /// Empty: every port of every protocol.
    ports: Vec<(Protocol, RangeInclusive<u16>)>,
}

#[derive(Debug)]
struct Peers {
    allow_all: bool,
    addresses: HashSet<IpAddr>,
    /// `ipBlock`s: a CIDR and its `except` list.
    blocks: Vec<(IpNet, Vec<IpNet>)>,
}

/// The direction of traffic, relative to the pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Ingress,
    Egress,
}

/// The attributes of a connection or datagram that one pod's policies match on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Flow {
    pub(crate) direction: Direction,
    /// The address of the other end.
    pub(crate) peer: IpAddr,
    pub(crate) protocol: Protocol,
    /// The destination port, in either direction.
    pub(crate) port: u16,
}

/// The result of evaluating policies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Allowed,
    Denied,
    /// The namespace has policies, but the last sync did not include this pod.
    Undecided,
}

impl Policies {
    /// Parses the policies of a sync request.
    pub(crate) fn build(request: &wire::Policies) -> Result<Self, Error> {
        let peers =
            request.peers.iter().map(|set| parse_peers(set).map(Arc::new)).collect::<Result<Vec<_>, _>>()?;
        let read = |isolation: &Option<wire::Isolation>| {
            isolation.as_ref().map(|isolation| parse_rules(isolation, &peers)).transpose()
        };
        let mut namespaces: HashMap<String, HashMap<String, PodPolicy>> =
            request.namespaces.iter().map(|name| (name.clone(), HashMap::new())).collect();
        for pod in &request.pods {
            let policy =
                PodPolicy { uid: pod.uid.clone(), ingress: read(&pod.ingress)?, egress: read(&pod.egress)? };
            namespaces.entry(pod.namespace.clone()).or_default().insert(pod.name.clone(), policy);
        }
        Ok(Self { namespaces })
    }

    /// Whether any of the pod's traffic could be denied.
    pub(crate) fn may_restrict(&self, pod: &AttachSpec) -> bool {
        let is_isolated = |policy: &PodPolicy| policy.ingress.is_some() || policy.egress.is_some();
        self.namespace_policies(pod).is_some_and(|pods| pod_policy(pods, pod).is_none_or(is_isolated))
    }

    /// Evaluates a flow against a local pod's policies.
    pub(crate) fn evaluate(&self, pod: &AttachSpec, flow: &Flow) -> Verdict {
        self.verdict(pod, flow.direction, |rule| rule.allows(flow))
    }

    /// Evaluates whether a pod may resolve external names, which can leak data. It may if it can reach the
    /// cluster's name server or, if users run their own, the DNS port of any peer.
    pub(crate) fn evaluate_external_dns(&self, pod: &AttachSpec, server: Option<IpAddr>) -> Verdict {
        self.verdict(pod, Direction::Egress, |rule| {
            let allows_dns =
                rule.matches_port(Protocol::Udp, DNS_PORT) || rule.matches_port(Protocol::Tcp, DNS_PORT);
            allows_dns && server.is_none_or(|server| rule.peers.contains(&server))
        })
    }

    /// Evaluates whether a pod may connect to a TCP port of a host whose address is unknown.
    pub(crate) fn evaluate_egress_anywhere(&self, pod: &AttachSpec, port: u16) -> Verdict {
        let is_everything = |(range, except): &(IpNet, Vec<IpNet>)| {
            matches!(range, IpNet::V4(range) if range.prefix_len() == 0) && except.is_empty()
        };
        self.verdict(pod, Direction::Egress, |rule| {
            rule.matches_port(Protocol::Tcp, port)
                && (rule.peers.allow_all || rule.peers.blocks.iter().any(is_everything))
        })
    }

    fn verdict(&self, pod: &AttachSpec, direction: Direction, allows: impl Fn(&Rule) -> bool) -> Verdict {
        let Some(pods) = self.namespace_policies(pod) else { return Verdict::Allowed };
        let Some(policy) = pod_policy(pods, pod) else { return Verdict::Undecided };
        let rules = match direction {
            Direction::Ingress => &policy.ingress,
            Direction::Egress => &policy.egress,
        };
        match rules {
            Some(rules) if !rules.iter().any(&allows) => Verdict::Denied,
            _ => Verdict::Allowed,
        }
    }

    /// The pod policies of the pod's namespace; `None` if it has no policies or the pod uses `hostNetwork`.
    fn namespace_policies(&self, pod: &AttachSpec) -> Option<&HashMap<String, PodPolicy>> {
        self.namespaces.get(&pod.namespace).filter(|_| !pod.host_network)
    }
}

fn pod_policy<'a>(pods: &'a HashMap<String, PodPolicy>, pod: &AttachSpec) -> Option<&'a PodPolicy> {
    pods.get(&pod.pod_name).filter(|policy| policy.uid == pod.pod_uid)
}

impl Rule {
    fn allows(&self, flow: &Flow) -> bool {
        self.matches_port(flow.protocol, flow.port) && self.peers.contains(&flow.peer)
    }

    fn matches_port(&self, protocol: Protocol, port: u16) -> bool {
        self.ports.is_empty() || self.ports.iter().any(|(of, ports)| *of == protocol && ports.contains(&port))
    }
}

impl Peers {
    fn contains(&self, address: &IpAddr) -> bool {
        let is_within = |(range, except): &(IpNet, Vec<IpNet>)| {
            range.contains(address) && !except.iter().any(|part| part.contains(address))
        };
        self.allow_all || self.addresses.contains(address) || self.blocks.iter().any(is_within)
    }
}

fn parse_peers(set: &wire::Peers) -> Result<Peers, Error> {
    let block = |block: &wire::IpBlock| -> Result<(IpNet, Vec<IpNet>), Error> {
        Ok((parse(&block.range)?, parse_all(&block.except)?))
    };
    Ok(Peers {
        allow_all: set.everybody,
        addresses: parse_all::<IpAddr>(&set.addresses)?.into_iter().collect(),
        blocks: set.blocks.iter().map(block).collect::<Result<_, Error>>()?,
    })
}

fn parse_rules(isolation: &wire::Isolation, peers: &[Arc<Peers>]) -> Result<Vec<Rule>, Error> {
    let rule = |rule: &wire::PolicyRule| -> Result<Rule, Error> {
        let unknown =
            || Error::InvalidRequest(format!("network policy refers to unknown peer set {}", rule.peers));
        let position = usize::try_from(rule.peers).map_err(|_| unknown())?;
        let peers = peers.get(position).cloned().ok_or_else(unknown)?;
        Ok(Rule { peers, ports: rule.ports.iter().map(parse_ports).collect::<Result<_, Error>>()? })
    };
    isolation.rules.iter().map(rule).collect()
}

fn parse_ports(range: &wire::PortRange) -> Result<(Protocol, RangeInclusive<u16>), Error> {
    let invalid = || Error::InvalidRequest(format!("invalid port range {} to {}", range.first, range.last));
    let number = |port: u32| u16::try_from(port).map_err(|_| invalid());
    Ok((range.protocol(), number(range.first)?..=number(range.last)?))
}

fn parse<T: FromStr>(text: &str) -> Result<T, Error> {
    text.parse().map_err(|_| Error::InvalidRequest(format!("invalid IP address or CIDR {text:?}")))
}

fn parse_all<T: FromStr>(texts: &[String]) -> Result<Vec<T>, Error> {
    texts.iter().map(|text| parse(text)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(namespace: &str, name: &str) -> AttachSpec {
        AttachSpec {
            namespace: namespace.into(),
            pod_name: name.into(),
            pod_uid: format!("uid-{name}"),
            ..AttachSpec::default()
        }
    }

    fn held(namespace: &str, name: &str, ingress: Option<wire::Isolation>) -> wire::PodPolicy {
        let namespace = namespace.into();
        let uid = format!("uid-{name}");
        wire::PodPolicy { namespace, name: name.into(), uid, ingress, egress: None }
    }

    /// `web` allows 10.128.0.9, and 192.0.2.0/24 except its first address, on port 80; `free` is not
    /// isolated.
    fn request() -> wire::Policies {
        let ports = vec![wire::PortRange { protocol: Protocol::Tcp.into(), first: 80, last: 81 }];
        let ingress = wire::Isolation { rules: vec![wire::PolicyRule { peers: 0, ports }] };
        let block = wire::IpBlock { range: "192.0.2.0/24".into(), except: vec!["192.0.2.0/32".into()] };
        wire::Policies {
            namespaces: vec!["default".into()],
            peers: vec![wire::Peers {
                everybody: false,
                addresses: vec!["10.128.0.9".into()],
                blocks: vec![block],
            }],
            pods: vec![held("default", "web", Some(ingress)), held("default", "free", None)],
        }
    }

    #[test]
    fn rules_apply_only_to_isolated_pods() {
        let policies = Policies::build(&request()).unwrap();
        let web = pod("default", "web");
        let new = pod("default", "new");
        let sharing = AttachSpec { host_network: true, ..new.clone() };
        let successor = AttachSpec { pod_uid: "other".into(), ..web.clone() };
        let rows = [
            (&web, "10.128.0.9", Protocol::Tcp, 80, Verdict::Allowed),
            (&web, "10.128.0.9", Protocol::Tcp, 81, Verdict::Allowed),
            (&web, "10.128.0.9", Protocol::Tcp, 82, Verdict::Denied),
            (&web, "10.128.0.9", Protocol::Udp, 80, Verdict::Denied),
            (&web, "10.128.0.8", Protocol::Tcp, 80, Verdict::Denied),
            (&web, "192.0.2.1", Protocol::Tcp, 80, Verdict::Allowed),
            (&web, "192.0.2.0", Protocol::Tcp, 80, Verdict::Denied),
            (&pod("default", "free"), "10.128.0.8", Protocol::Tcp, 80, Verdict::Allowed),
            (&pod("other", "web"), "10.128.0.8", Protocol::Tcp, 80, Verdict::Allowed),
            (&new, "10.128.0.9", Protocol::Tcp, 80, Verdict::Undecided),
            (&successor, "10.128.0.9", Protocol::Tcp, 80, Verdict::Undecided),
            (&sharing, "10.128.0.9", Protocol::Tcp, 80, Verdict::Allowed),
        ];
        for (pod, peer, protocol, port, want) in rows {
            let flow = Flow { direction: Direction::Ingress, peer: peer.parse().unwrap(), protocol, port };
            assert_eq!(policies.evaluate(pod, &flow), want, "{} {peer} {protocol:?} {port}", pod.pod_name);
        }
        let out = Flow {
            direction: Direction::Egress,
            peer: [10, 0, 0, 1].into(),
            protocol: Protocol::Tcp,
            port: 1,
        };
        assert_eq!(policies.evaluate(&web, &out), Verdict::Allowed);
        assert_eq!(Policies::default().evaluate(&new, &out), Verdict::Allowed);
    }

    // Threat model: Hostile DNS queries
    #[test]
    fn external_lookups_require_dns_egress() {
        let range = |port| wire::PortRange { protocol: Protocol::Udp.into(), first: port, last: port };
        let rule = |ports| wire::PolicyRule { peers: 0, ports };
        // The rules' peers are 10.128.0.9 and an external block.
        let there = Some([10, 128, 0, 9].into());
        let elsewhere = Some([10, 0, 0, 10].into());
        for (rules, server, want) in [
            (vec![], there, Verdict::Denied),
            (vec![rule(vec![range(443)])], there, Verdict::Denied),
            (vec![rule(vec![range(443)]), rule(vec![range(53)])], there, Verdict::Allowed),
            (vec![rule(vec![range(53)])], elsewhere, Verdict::Denied),
            (vec![rule(vec![range(53)])], None, Verdict::Allowed),
            (vec![rule(vec![])], there, Verdict::Allowed),
        ] {
            let mut request = request();
            request.pods[0].egress = Some(wire::Isolation { rules });
            let policies = Policies::build(&request).unwrap();
            assert_eq!(policies.evaluate_external_dns(&pod("default", "web"), server), want);
            assert_eq!(policies.evaluate_external_dns(&pod("default", "free"), server), Verdict::Allowed);
        }
    }

    #[test]
    fn pod_cannot_impersonate_a_pod_in_another_namespace() {
        let mut request = request();
        request.namespaces.push("other".into());
        request.pods.push(wire::PodPolicy { uid: "uid-web".into(), ..held("other", "impostor", None) });
        let policies = Policies::build(&request).unwrap();
        let flow = Flow {
            direction: Direction::Ingress,
            peer: [10, 128, 0, 8].into(),
            protocol: Protocol::Tcp,
            port: 80,
        };
        assert_eq!(policies.evaluate(&pod("default", "web"), &flow), Verdict::Denied);
    }

    #[test]
    fn rejects_invalid_policies() {
        let breakers: [fn(&mut wire::Policies); 4] = [
            |request| request.peers.clear(),
            |request| request.peers[0].addresses[0] = "ten".into(),
            |request| request.peers[0].blocks[0].except[0] = "10.0.0.0".into(),
            |request| request.pods[0].ingress.as_mut().unwrap().rules[0].ports[0].last = 70_000,
        ];
        for (index, breaker) in breakers.iter().enumerate() {
            let mut request = request();
            breaker(&mut request);
            assert!(matches!(Policies::build(&request), Err(Error::InvalidRequest(_))), "{index}");
        }
    }
}
