//! NetworkPolicies: which pods of a node are isolated, and what their policies let through, with every
//! selector resolved to addresses. A pure function of policies, namespaces and pods.
//!
//! A pod is isolated for a direction if a policy of its namespace selects it for that direction, and then
//! only what one of these policies allows may pass; policies are additive. Pods in the host's network are
//! neither isolated nor selected as peers: theirs are addresses of nodes.
//!
//! Traffic that is always allowed has no rules: replies, a pod's traffic to itself, and traffic from its own
//! node. SCTP rules are passed on, although no node's network carries SCTP.

mod scope;
#[cfg(test)]
mod tests;

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;

use coracle_objects::object::{Labels, annotation, selects};
use coracle_objects::well_known::MIRROR;
use coracle_objects::work::{WorkLimit, decoded_size};
use ipnet::IpNet;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::networking::v1::{
    IPBlock, NetworkPolicy, NetworkPolicyEgressRule, NetworkPolicyIngressRule, NetworkPolicyPeer,
    NetworkPolicyPort, NetworkPolicySpec,
};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde::{Deserialize, Serialize};

pub use self::scope::{PeerScope, peer_scopes};
use crate::services::{Protocol, port_number, protocol};

/// The work for one policy on one node, in steps such as matching a pod against a small selector. Rules
/// beyond it allow nothing, so the selected pods stay isolated.
const STEPS_MAX: usize = 2_000_000;
/// The addresses, port ranges and allowances of all policies of a namespace on one node, with the same effect. A node
/// rejects a routing update of more than 32 MiB as a whole.
const NAMESPACE_ENTRIES_MAX: usize = 500_000;
/// The steps charged for an address, a port range or an allowance in the result.
const RESULT_STEPS: usize = 8;
/// Matching a selector takes a step for every so many bytes of its decoded size.
const SELECTOR_BYTES_PER_STEP: usize = 1024;

/// The rules that a node enforces for its pods.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rules {
    /// The namespaces that have a policy, sorted. A pod there that is missing from `pods` has not been
    /// observed yet.
    pub namespaces: Vec<String>,
    /// The node's pods in these namespaces, by namespace and name.
    pub pods: Vec<PodRules>,
    /// Peer sets, which rules reference by index.
    pub peers: Vec<Peers>,
    /// The namespaces and names of the policies that are too large, and allow less than they specify.
    pub truncated: Vec<(String, String)>,
}

/// The rules for one pod.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodRules {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub name: String,
    /// The pod's uid in the node's runtime.
    pub uid: String,
    /// The allowed ingress; `None` if the pod is not isolated.
    pub ingress: Option<Vec<Allowance>>,
    /// The allowed egress; `None` if the pod is not isolated.
    pub egress: Option<Vec<Allowance>>,
}

/// Allows traffic with a set of peers on some ports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Allowance {
    /// An index into [`Rules::peers`].
    pub peers: u32,
    /// The destination ports; empty allows all ports and protocols.
    pub ports: Vec<PortRange>,
}

/// An inclusive port range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortRange {
    /// Transport protocol.
    pub protocol: Protocol,
    /// The lowest.
    pub first: u16,
    /// The highest.
    pub last: u16,
}

/// A set of addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Peers {
    /// Whether it matches every address, regardless of the other fields.
    pub everybody: bool,
    /// Pod addresses, sorted.
    pub addresses: Vec<IpAddr>,
    /// IP blocks.
    pub blocks: Vec<Block>,
}

/// An `ipBlock`: a CIDR with exceptions.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Block {
    /// The range.
    #[serde(with = "crate::cidr")]
    pub range: IpNet,
    /// The excluded CIDRs.
    #[serde(with = "crate::cidr::list")]
    pub except: Vec<IpNet>,
}

/// The pod fields that policies depend on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pod {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its uid in the node's runtime. Not trustworthy: a mirror pod's comes from an annotation.
    pub uid: String,
    /// Its labels.
    pub labels: Labels,
    /// The node that it is bound to; may be empty.
    pub node: String,
    /// Its IPs. Empty once it has finished, since another pod may reuse them.
    pub addresses: Vec<IpAddr>,
    /// Ports with names.
    pub ports: Vec<(String, Protocol, u16)>,
    /// `hostNetwork`.
    pub host_network: bool,
}

/// Computes the rules for the pods of `node`. Deterministic for a given order of policies.
pub fn rules<P, N>(policies: &[P], namespaces: &[N], pods: &[&Pod], node: &str) -> Rules
where
    P: Borrow<NetworkPolicy>,
    N: Borrow<core::Namespace>,
{
    let mut by_namespace: BTreeMap<&str, Vec<(&str, &NetworkPolicySpec)>> = BTreeMap::new();
    for policy in policies {
        let policy: &NetworkPolicy = policy.borrow();
        let namespace = policy.metadata.namespace.as_deref().unwrap_or_default();
        let name = policy.metadata.name.as_deref().unwrap_or_default();
        by_namespace.entry(namespace).or_default().extend(policy.spec.as_ref().map(|spec| (name, spec)));
    }
    let is_enforced = |pod: &Pod| {
        pod.node == node && !pod.host_network && by_namespace.contains_key(pod.namespace.as_str())
    };
    let own = pods.iter().copied().filter(|pod| is_enforced(pod));
    let mut own: Vec<(&Pod, PodRules)> = own.map(|pod| (pod, unisolated(pod))).collect();
    own.sort_by(|(a, _), (b, _)| (&a.namespace, &a.name).cmp(&(&b.namespace, &b.name)));

    let mut resolver = PeerResolver::new(namespaces, pods);
    let mut truncated = Vec::new();
    for neighbours in own.chunk_by_mut(|(a, _), (b, _)| a.namespace == b.namespace) {
        let Some(namespace) = neighbours.first().map(|(pod, _)| pod.namespace.clone()) else { continue };
        resolver.entries = WorkLimit::new(NAMESPACE_ENTRIES_MAX);
        for (name, spec) in by_namespace.get(namespace.as_str()).into_iter().flatten() {
            let selector = spec.pod_selector.as_ref();
            let is_selected = |pod: &Pod| selector.is_none_or(|one| selects(one, Some(&pod.labels)));
            let mut selected: Vec<_> = neighbours.iter_mut().filter(|(pod, _)| is_selected(pod)).collect();
            if !selected.is_empty() {
                resolver.apply_policy(&mut selected, spec, &namespace);
                truncated.extend(
                    (resolver.limit.is_exceeded() || resolver.entries.is_exceeded())
                        .then(|| (namespace.clone(), (*name).to_owned())),
                );
            }
        }
    }
    Rules {
        namespaces: by_namespace.keys().map(ToString::to_string).collect(),
        pods: own.into_iter().map(|(_, rules)| rules).collect(),
        peers: resolver.sets,
        truncated,
    }
}

/// The rules of a pod that no policy selects.
fn unisolated(pod: &Pod) -> PodRules {
    PodRules {
        namespace: pod.namespace.clone(),
        name: pod.name.clone(),
        uid: pod.uid.clone(),
        ..PodRules::default()
    }
}

/// Resolves selectors and interns the resulting peer sets.
struct PeerResolver<'a> {
    namespaces: HashMap<&'a str, Option<&'a Labels>>,
    /// Pods without `hostNetwork`, by namespace, since most rules concern only one namespace.
    pods: BTreeMap<&'a str, Vec<&'a Pod>>,
    sets: Vec<Peers>,
    positions: HashMap<Peers, u32>,
    /// The steps that remain for the current policy.
    limit: WorkLimit,
    /// The entries that remain for the current namespace.
    entries: WorkLimit,
}

impl<'a> PeerResolver<'a> {
    fn new<N: Borrow<core::Namespace>>(namespaces: &'a [N], pods: &'a [&'a Pod]) -> Self {
        let named = namespaces.iter().filter_map(|one| {
            let namespace: &core::Namespace = one.borrow();
            Some((namespace.metadata.name.as_deref()?, namespace.metadata.labels.as_ref()))
        });
        let mut by_namespace: BTreeMap<&str, Vec<&Pod>> = BTreeMap::new();
        for pod in pods.iter().copied().filter(|pod| !pod.host_network) {
            by_namespace.entry(pod.namespace.as_str()).or_default().push(pod);
        }
        Self {
            namespaces: named.collect(),
            pods: by_namespace,
            sets: Vec::new(),
            positions: HashMap::new(),
            entries: WorkLimit::new(0),
            limit: WorkLimit::new(STEPS_MAX),
        }
    }

    /// Adds a policy's rules to the pods that it selects.
    fn apply_policy(
        &mut self,
        selected: &mut [&mut (&Pod, PodRules)],
        spec: &NetworkPolicySpec,
        namespace: &str,
    ) {
        self.limit = WorkLimit::new(STEPS_MAX);
        if has_policy_type(spec, "Ingress") {
            for (_, rules) in selected.iter_mut() {
                rules.ingress.get_or_insert_default();
            }
            for rule in spec.ingress.iter().flatten() {
                self.add_ingress(selected, rule, namespace);
            }
        }
        if has_policy_type(spec, "Egress") {
            let rules = spec.egress.iter().flatten();
            let out: Vec<Allowance> =
                rules.flat_map(|rule| self.egress_allowances(rule, namespace, selected.len())).collect();
            for (_, rules) in selected.iter_mut() {
                rules.egress.get_or_insert_default().extend(out.iter().cloned());
            }
        }
    }

    /// Adds an ingress rule. Named ports are resolved against each selected pod.
    fn add_ingress(
        &mut self,
        selected: &mut [&mut (&Pod, PodRules)],
        rule: &NetworkPolicyIngressRule,
        namespace: &str,
    ) {
        let listed = rule.ports.as_deref().unwrap_or_default();
        if !self.charge_results(listed.len() + 1, selected.len()) {
            return;
        }
        let peers = self.resolve(rule.from.as_deref(), namespace);
        let peers = self.intern(peers);
        for (pod, rules) in selected.iter_mut() {
            let ports: Vec<PortRange> =
                listed.iter().filter_map(|port| range(port).or_else(|| named_port(port, pod))).collect();
            if listed.is_empty() || !ports.is_empty() {
                rules.ingress.get_or_insert_default().push(Allowance { peers, ports });
            }
        }
    }

    /// Translates an egress rule for `copies` pods. Named ports are resolved against each destination pod.
    fn egress_allowances(
        &mut self,
        rule: &NetworkPolicyEgressRule,
        namespace: &str,
        copies: usize,
    ) -> Vec<Allowance> {
        let listed = rule.ports.as_deref().unwrap_or_default();
        if !self.charge_results(listed.len() + 1, copies) {
            return Vec::new();
        }
        let peers = self.resolve(rule.to.as_deref(), namespace);
        let lookup_steps = 1 + peers.blocks.iter().map(|block| 1 + block.except.len()).sum::<usize>();
        let mut allowances = Vec::new();
        for port in listed.iter().filter(|port| matches!(port.port, Some(IntOrString::String(_)))) {
            let mut by_number: BTreeMap<u16, (PortRange, BTreeSet<IpAddr>)> = BTreeMap::new();
            for pod in self.pods.values().flatten() {
                if !self.limit.charge(1 + pod.ports.len() / RESULT_STEPS) {
                    break;
                }
                let Some(range) = named_port(port, pod) else { continue };
                if !self.limit.charge(lookup_steps) {
                    break;
                }
                let matching = pod.addresses.iter().filter(|address| peers.contains(address));
                by_number.entry(range.first).or_insert_with(|| (range, BTreeSet::new())).1.extend(matching);
            }
            for (range, addresses) in by_number.into_values() {
                if !self.charge_results(addresses.len() + copies, 1) {
                    break;
                }
                let peers = Peers { addresses: addresses.into_iter().collect(), ..Peers::default() };
                allowances.push(Allowance { peers: self.intern(peers), ports: vec![range] });
            }
        }
        let ports: Vec<PortRange> = listed.iter().filter_map(range).collect();
        if listed.is_empty() || !ports.is_empty() {
            allowances.push(Allowance { peers: self.intern(peers), ports });
        }
        allowances
    }

    /// Resolves the peers of a rule in `namespace`. An empty list matches every address.
    fn resolve(&mut self, listed: Option<&[NetworkPolicyPeer]>, namespace: &str) -> Peers {
        let listed = listed.unwrap_or_default();
        let mut addresses: BTreeSet<IpAddr> = BTreeSet::new();
        let mut blocks = Vec::new();
        for peer in listed {
            match &peer.ip_block {
                Some(ip_block) => blocks.extend(block(ip_block)),
                None => self.add_selected(peer, namespace, &mut addresses),
            }
        }
        Peers { everybody: listed.is_empty(), addresses: addresses.into_iter().collect(), blocks }
    }

    /// Adds the addresses of the pods that a peer selects, as far as the limit allows.
    fn add_selected(&mut self, peer: &NetworkPolicyPeer, namespace: &str, addresses: &mut BTreeSet<IpAddr>) {
        let steps = 1 + decoded_size(peer) / SELECTOR_BYTES_PER_STEP;
        let selector = peer.pod_selector.as_ref();
        for (name, pods) in &self.pods {
            if !self.limit.charge(steps) {
                return;
            }
            if !self.matches_namespace(peer, name, namespace) {
                continue;
            }
            for pod in pods {
                let is_selected = selector.is_none_or(|one| selects(one, Some(&pod.labels)));
                if !self.limit.charge(steps + usize::from(is_selected) * RESULT_STEPS) {
                    return;
                }
                addresses.extend(pod.addresses.iter().filter(|_| is_selected));
            }
        }
    }

    /// Charges for `copies` of `entries` in the result, and returns whether they are within the limit.
    fn charge_results(&mut self, entries: usize, copies: usize) -> bool {
        let total = entries.saturating_mul(copies);
        self.limit.charge(total.saturating_mul(RESULT_STEPS)) && self.entries.charge(total)
    }

    /// Whether a peer of a policy in `namespace` may be a pod of the namespace called `name`.
    fn matches_namespace(&self, peer: &NetworkPolicyPeer, name: &str, namespace: &str) -> bool {
        match &peer.namespace_selector {
            Some(selector) => self.namespaces.get(name).is_some_and(|labels| selects(selector, *labels)),
            None => peer.pod_selector.is_some() && name == namespace,
        }
    }

    /// Interns a peer set and returns its index.
    fn intern(&mut self, peers: Peers) -> u32 {
        if let Some(position) = self.positions.get(&peers) {
            return *position;
        }
        let entries =
            peers.addresses.len() + peers.blocks.iter().map(|block| 1 + block.except.len()).sum::<usize>();
        if entries > 0 && !self.entries.charge(entries) {
            return self.intern(Peers::default());
        }
        // Memory runs out long before this overflows.
        let position = self.sets.len() as u32;
        self.sets.push(peers.clone());
        self.positions.insert(peers, position);
        position
    }
}

impl Peers {
    fn contains(&self, address: &IpAddr) -> bool {
        let is_within = |block: &Block| {
            block.range.contains(address) && !block.except.iter().any(|part| part.contains(address))
        };
        self.everybody || self.addresses.binary_search(address).is_ok() || self.blocks.iter().any(is_within)
    }
}

impl Pod {
    /// Represents the cluster's name server, which is not a pod, as the CoreDNS pod that policies expect.
    pub fn name_server(address: IpAddr) -> Self {
        let port = |name: &str, protocol| (name.to_owned(), protocol, 53);
        Self {
            namespace: "kube-system".to_owned(),
            name: "coredns".to_owned(),
            labels: Labels::from([("k8s-app".to_owned(), "kube-dns".to_owned())]),
            addresses: vec![address],
            ports: vec![port("dns", Protocol::Udp), port("dns-tcp", Protocol::Tcp)],
            ..Self::default()
        }
    }
}

impl From<&core::Pod> for Pod {
    fn from(pod: &core::Pod) -> Self {
        let meta = &pod.metadata;
        let spec = pod.spec.as_ref();
        let status = pod.status.as_ref();
        let phase = status.and_then(|status| status.phase.as_deref());
        let has_ended = matches!(phase, Some("Succeeded" | "Failed"));
        Self {
            namespace: meta.namespace.clone().unwrap_or_default(),
            name: meta.name.clone().unwrap_or_default(),
            // The node knows a mirror pod's static pod by its manifest hash.
            uid: annotation(meta, MIRROR).or(meta.uid.as_deref()).unwrap_or_default().to_owned(),
            labels: meta.labels.clone().unwrap_or_default(),
            node: spec.and_then(|spec| spec.node_name.clone()).unwrap_or_default(),
            addresses: status.filter(|_| !has_ended).map(addresses).unwrap_or_default(),
            ports: spec.map(named_ports).unwrap_or_default(),
            host_network: spec.and_then(|spec| spec.host_network).unwrap_or(false),
        }
    }
}

fn addresses(status: &core::PodStatus) -> Vec<IpAddr> {
    let listed = status.pod_ips.iter().flatten().map(|one| one.ip.as_str());
    let all: BTreeSet<IpAddr> =
        listed.chain(status.pod_ip.as_deref()).filter_map(|text| text.parse().ok()).collect();
    all.into_iter().collect()
}

pub(crate) fn named_ports(spec: &core::PodSpec) -> Vec<(String, Protocol, u16)> {
    // Sidecars are init containers that keep running, and may be the ones that listen.
    let sidecars = spec.init_containers.iter().flatten();
    let sidecars = sidecars.filter(|container| container.restart_policy.as_deref() == Some("Always"));
    let all = spec.containers.iter().chain(sidecars);
    all.flat_map(|container| container.ports.iter().flatten())
        .filter_map(|port| {
            Some((port.name.clone()?, protocol(port.protocol.as_deref())?, port_number(port.container_port)?))
        })
        .collect()
}

/// Whether a policy applies to a direction. Defaults `policyTypes` as the API server does.
fn has_policy_type(spec: &NetworkPolicySpec, direction: &str) -> bool {
    match spec.policy_types.as_deref() {
        Some(types) if !types.is_empty() => types.iter().any(|one| one == direction),
        _ => direction == "Ingress" || spec.egress.as_ref().is_some_and(|rules| !rules.is_empty()),
    }
}

/// Parses an `ipBlock`. An invalid exception fails closed: the whole block allows nothing.
fn block(block: &IPBlock) -> Option<Block> {
    let except = block.except.iter().flatten().map(|text| text.parse::<IpNet>().ok());
    Some(Block { range: block.cidr.parse().ok()?, except: except.collect::<Option<Vec<_>>>()? })
}

/// A rule's numeric port range, or all ports if it has no port; `None` for a named port.
fn range(port: &NetworkPolicyPort) -> Option<PortRange> {
    let protocol = protocol(port.protocol.as_deref())?;
    let (first, last) = match &port.port {
        None => (1, u16::MAX),
        Some(IntOrString::Int(first)) => {
            (port_number(*first)?, port_number(port.end_port.unwrap_or(*first))?)
        }
        Some(IntOrString::String(_)) => return None,
    };
    Some(PortRange { protocol, first, last })
}

/// Resolves a rule's named port against a pod.
fn named_port(port: &NetworkPolicyPort, pod: &Pod) -> Option<PortRange> {
    let Some(IntOrString::String(name)) = &port.port else { return None };
    let protocol = protocol(port.protocol.as_deref())?;
    let (.., number) = pod.ports.iter().find(|(known, of, _)| known == name && *of == protocol)?;
    Some(PortRange { protocol, first: *number, last: *number })
}
