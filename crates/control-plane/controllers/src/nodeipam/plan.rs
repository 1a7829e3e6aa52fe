//! Node IPAM: allocates each node a pod CIDR from the cluster CIDR.
//!
//! Allocations are read from the Nodes, so there is no other state: a node keeps its CIDR for life, and
//! deleting the node frees it. A Node gets none until a kubelet reports its status, since its creator may
//! want to set one. One plan serves all nodes that lack a CIDR; plans must not be made concurrently.
//!
//! Nodes with a small pod capacity get a small CIDR, so that a large fleet fits.

use std::collections::BTreeMap;
use std::sync::Arc;

use coracle_objects::action::{Plan, Severity, Write};
use coracle_objects::cluster_defaults::SMALL_NODE_PODS;
use coracle_objects::object;
use coracle_objects::reason::Reason;
use ipnet::Ipv4Net;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use serde_json::json;

const SMALL_MASK: u8 = 24;

/// The address pool for pod CIDRs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range {
    /// The cluster CIDR.
    pub cluster: Ipv4Net,
    /// The prefix length of a node's CIDR, unless its pod capacity is small.
    pub node_mask: u8,
}

/// The nodes and the range.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// Every node.
    pub nodes: Vec<Arc<Node>>,
    /// The pool to allocate from.
    pub range: Range,
}

/// Plans a pod CIDR for every registered node that has none.
#[must_use]
pub fn plan(snapshot: &Snapshot, _now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let taken = snapshot.nodes.iter().flat_map(|node| pod_cidrs(node)).filter_map(|range| range.parse().ok());
    let mut free = FreeRanges::of(snapshot.range.cluster, taken);
    for node in snapshot.nodes.iter().filter(|node| pod_cidrs(node).is_empty() && is_registered(node)) {
        if object::is_deleting(&node.metadata) {
            continue;
        }
        let name = object::name(&node.metadata);
        let mask = snapshot.range.node_mask;
        let Some(range) = free.allocate(if is_small(node) { mask.max(SMALL_MASK) } else { mask }) else {
            let message = format!("Node {name} status is now: CIDRNotAvailable");
            let regarding = object::reference(&**node);
            plan.event(regarding, Severity::Warning, "CIDRNotAvailable", message);
            continue;
        };
        plan.add_reason(Reason::AssignsPodRange { node: name.to_string(), range: range.to_string() });
        let range = range.to_string();
        let patch = json!({
            "metadata": { "uid": node.metadata.uid },
            "spec": { "podCIDR": range, "podCIDRs": [range] },
        });
        plan.write(Write::merge(&**node, patch));
    }
    plan
}

/// The unallocated addresses, as a map from each gap's start to its exclusive end.
struct FreeRanges(BTreeMap<u64, u64>);

impl FreeRanges {
    fn of(cluster: Ipv4Net, taken: impl Iterator<Item = Ipv4Net>) -> Self {
        let bounds = |range: Ipv4Net| {
            (u64::from(range.network().to_bits()), u64::from(range.broadcast().to_bits()) + 1)
        };
        let (mut next, end) = bounds(cluster);
        let mut gaps = BTreeMap::new();
        let mut taken: Vec<(u64, u64)> = taken.map(bounds).chain([(end, end)]).collect();
        taken.sort_unstable();
        for (first, behind) in taken {
            if next < first.min(end) {
                gaps.insert(next, first.min(end));
            }
            next = next.max(behind);
        }
        Self(gaps)
    }

    /// Allocates the first free CIDR of this prefix length.
    fn allocate(&mut self, mask: u8) -> Option<Ipv4Net> {
        let size = 1_u64 << 32_u8.checked_sub(mask)?;
        let (&gap, &end) = self.0.iter().find(|(gap, end)| gap.next_multiple_of(size) + size <= **end)?;
        let first = gap.next_multiple_of(size);
        self.0.remove(&gap);
        self.0.extend([(gap, first), (first + size, end)].into_iter().filter(|(from, to)| from < to));
        Ipv4Net::new(u32::try_from(first).ok()?.into(), mask).ok()
    }
}

fn is_small(node: &Node) -> bool {
    let pods = node.status.as_ref().and_then(|status| status.capacity.as_ref()?.get("pods")?.0.parse().ok());
    pods.is_some_and(|pods: u32| pods <= SMALL_NODE_PODS)
}

/// Whether a kubelet has written the node's status.
fn is_registered(node: &Node) -> bool {
    let Some(status) = node.status.as_ref() else { return false };
    let version = status.node_info.as_ref().map(|info| info.kubelet_version.as_str());
    version.is_some_and(|version| !version.is_empty()) || status.conditions.iter().flatten().next().is_some()
}

/// A node's pod CIDRs.
#[must_use]
pub fn pod_cidrs(node: &Node) -> Vec<&str> {
    let Some(spec) = node.spec.as_ref() else { return Vec::new() };
    let listed: Vec<&str> = spec.pod_cidrs.iter().flatten().map(String::as_str).collect();
    if listed.is_empty() {
        spec.pod_cidr.as_deref().filter(|range| !range.is_empty()).into_iter().collect()
    } else {
        listed
    }
}

#[cfg(test)]
mod tests {
    use coracle_objects::action::Patch;
    use k8s_openapi::api::core::v1::{NodeSpec, NodeStatus, NodeSystemInfo};

    use super::*;
    use crate::testing::{at, meta};

    fn node(name: &str, range: Option<&str>) -> Arc<Node> {
        let spec = NodeSpec {
            pod_cidr: range.map(str::to_owned),
            pod_cidrs: range.map(|range| vec![range.to_owned()]),
            ..NodeSpec::default()
        };
        let info = NodeSystemInfo { kubelet_version: "v1".to_owned(), ..NodeSystemInfo::default() };
        let status = NodeStatus { node_info: Some(info), ..NodeStatus::default() };
        Arc::new(Node { metadata: meta(name), spec: Some(spec), status: Some(status) })
    }

    fn given(nodes: Vec<Arc<Node>>, cluster: &str, node_mask: u8) -> (Vec<String>, usize) {
        let range = Range { cluster: cluster.parse().unwrap(), node_mask };
        let plan = plan(&Snapshot { nodes, range }, at(0));
        let given = plan
            .writes()
            .map(|write| match write {
                Write::Patch { patch: Patch::Merge(body), .. } => {
                    body["spec"]["podCIDR"].as_str().unwrap().to_owned()
                }
                other => panic!("unexpected {other:?}"),
            })
            .collect();
        (given, plan.actions.len())
    }

    #[test]
    fn allocates_first_free_cidrs() {
        let nodes = vec![
            node("a", Some("10.128.0.0/18")),
            node("b", None),
            node("c", Some("10.128.128.0/18")),
            node("d", None),
        ];
        let (given, _) = given(nodes, "10.128.0.0/9", 18);
        assert_eq!(given, ["10.128.64.0/18", "10.128.192.0/18"]);
    }

    #[test]
    fn avoids_overlap_with_cidrs_of_other_sizes() {
        let nodes = vec![node("a", Some("10.128.0.0/16")), node("b", None)];
        assert_eq!(given(nodes, "10.128.0.0/9", 18).0, ["10.129.0.0/18"]);
    }

    #[test]
    fn low_capacity_nodes_get_small_cidrs() {
        let taking = |pods: &str| {
            let mut node = (*node(pods, None)).clone();
            node.status.as_mut().unwrap().capacity = serde_json::from_value(json!({ "pods": pods })).unwrap();
            Arc::new(node)
        };
        let nodes = vec![
            node("other", Some("192.168.0.0/24")),
            taking("250"),
            taking("5k"),
            taking("251"),
            taking("110"),
        ];
        let expected = ["10.128.0.0/24", "10.128.64.0/18", "10.128.128.0/18", "10.128.1.0/24"];
        assert_eq!(given(nodes, "10.128.0.0/9", 18).0, expected);
        assert_eq!(given(vec![taking("250"); 10_000], "10.128.0.0/9", 18).0.len(), 10_000);
    }

    #[test]
    fn skips_nodes_without_kubelet() {
        let created = Node { status: None, ..(*node("a", None)).clone() };
        let registered = Node {
            status: Some(NodeStatus { node_info: Some(NodeSystemInfo::default()), ..NodeStatus::default() }),
            ..created.clone()
        };
        let nodes = vec![Arc::new(created), Arc::new(registered)];
        assert_eq!(given(nodes, "10.128.0.0/9", 18), (Vec::new(), 0));
    }

    #[test]
    fn reports_cidr_exhaustion() {
        let nodes = vec![node("a", None), node("b", None)];
        let (given, actions) = given(nodes, "10.128.0.0/24", 24);
        assert_eq!((given.len(), actions), (1, 2));
    }
}
