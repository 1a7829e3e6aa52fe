//! Counts of matching pods per topology domain: the nodes that share a label's value, such as a zone or a
//! host. Inter-pod affinity and topology spread need them for every pod, and consecutive pods tend to make
//! the same query. Results are therefore cached and updated incrementally.
//!
//! A cached result must always equal a fresh count: any change that cannot be applied incrementally
//! invalidates it.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use coracle_objects::device;
use coracle_objects::node_selector::matches_required;
use coracle_objects::object::{Labels, selects};
use coracle_objects::taint::tolerates;
use k8s_openapi::api::core::v1::{PodAffinityTerm, PodSpec, Toleration};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use super::node_info::NodeInfo;
use super::pod_info::{PodInfo, TermEffect};

/// Size of the LRU query cache. Each entry costs a selector match whenever a pod is added or removed.
const QUERIES_MAX: usize = 256;

/// The labels of namespaces, by name.
pub(super) type Namespaces = HashMap<String, Labels>;

/// Selects pods by their namespace and labels.
#[derive(Debug, Clone, PartialEq)]
pub struct PodSelector {
    /// `None` selects no pod.
    labels: Option<LabelSelector>,
    namespaces: Vec<String>,
    namespace_selector: Option<LabelSelector>,
}

/// Which pods are counted, on which nodes, by which label.
#[derive(Debug, Clone, PartialEq)]
pub struct Query {
    /// A pod must match all of them.
    pub selectors: Vec<PodSelector>,
    /// The label of nodes whose values are the domains.
    pub topology_key: String,
    /// For topology spread, which also leaves out terminating pods and knows the domains without any pod.
    pub eligible: Option<EligibleNodes>,
}

/// The nodes over which pods are spread.
#[derive(Debug, Clone, PartialEq)]
pub struct EligibleNodes {
    /// Labels that they must have.
    pub labels: Vec<String>,
    /// They must satisfy its node selector and node affinity.
    pub affinity: Option<Box<PodSpec>>,
    /// Their taints must be tolerated by these.
    pub tolerations: Option<Vec<Toleration>>,
    /// The pods' namespace. Devices that the pods cannot use do not count, since their domains would stay empty.
    pub namespace: String,
    /// Whether the pods [opt in](device::opts_in) to devices.
    pub allows_devices: bool,
}

/// Pods by domain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DomainCounts {
    /// Domains without a pod are left out.
    pods: HashMap<String, usize>,
    /// How many domains have each number of pods.
    histogram: BTreeMap<usize, usize>,
    /// How many domains the eligible nodes have; 0 for a query that names none.
    domains: usize,
}

/// An affinity or anti-affinity term, and the pods that have it in common.
#[derive(Debug)]
pub struct SharedTerm {
    /// What the term does to a new pod that it matches.
    pub effect: TermEffect,
    /// The pods that the term matches.
    pub selector: PodSelector,
    /// The term's topology key.
    pub topology_key: String,
    /// The pods that have the term, per domain.
    pub owners: Arc<DomainCounts>,
}

/// The cached query results, most recently used first, and the affinity terms of all pods.
#[derive(Debug, Default)]
pub(super) struct Topology {
    cache: VecDeque<(Query, Arc<DomainCounts>)>,
    terms: Vec<SharedTerm>,
}

impl PodSelector {
    /// The selector of one of `owner`'s affinity terms. Defaults to the owner's namespace.
    pub fn from_term(term: &PodAffinityTerm, owner: &PodInfo) -> Self {
        let mut namespaces = term.namespaces.clone().unwrap_or_default();
        if namespaces.is_empty() && term.namespace_selector.is_none() {
            namespaces.push(owner.namespace().to_owned());
        }
        Self {
            labels: term.label_selector.clone(),
            namespaces,
            namespace_selector: term.namespace_selector.clone(),
        }
    }

    /// Pods of one namespace.
    pub fn in_namespace(namespace: &str, labels: Option<LabelSelector>) -> Self {
        Self { labels, namespaces: vec![namespace.to_owned()], namespace_selector: None }
    }

    /// The namespace and labels that every matching pod has, if the selector has only one namespace.
    pub(super) fn required_labels(&self) -> Option<(&str, &Labels)> {
        let ([namespace], None) = (&self.namespaces[..], &self.namespace_selector) else { return None };
        Some((namespace.as_str(), self.labels.as_ref()?.match_labels.as_ref()?))
    }

    pub(super) fn matches(&self, pod: &PodInfo, namespaces: &Namespaces) -> bool {
        let namespace = pod.namespace();
        let by_labels = |selector| selects(selector, namespaces.get(namespace));
        (self.namespaces.iter().any(|listed| listed == namespace)
            || self.namespace_selector.as_ref().is_some_and(by_labels))
            && self.labels.as_ref().is_some_and(|desired| selects(desired, pod.pod.metadata.labels.as_ref()))
    }
}

impl Query {
    /// Counts the matches among `pods`, without determining the empty domains.
    pub(super) fn count_among<'a>(
        &self,
        pods: impl Iterator<Item = (&'a PodInfo, &'a NodeInfo)>,
        namespaces: &Namespaces,
    ) -> DomainCounts {
        let mut counts = DomainCounts::default();
        let matching = pods.filter(|(pod, _)| self.matches(pod, namespaces));
        matching.filter_map(|(_, node)| self.domain(node)).for_each(|domain| counts.add(domain, 1));
        counts
    }

    fn count<'a>(&self, nodes: impl Iterator<Item = &'a NodeInfo>, namespaces: &Namespaces) -> DomainCounts {
        let mut counts = DomainCounts::default();
        let mut domains = HashSet::new();
        for node in nodes {
            let pods = node.pods().filter(|pod| self.matches(pod, namespaces)).count();
            let is_desired = pods > 0 || self.eligible.is_some();
            let Some(domain) = is_desired.then(|| self.domain(node)).flatten() else { continue };
            counts.add(domain, isize::try_from(pods).unwrap_or(isize::MAX));
            if self.eligible.is_some() {
                domains.insert(domain);
            }
        }
        DomainCounts { domains: domains.len(), ..counts }
    }

    fn matches(&self, pod: &PodInfo, namespaces: &Namespaces) -> bool {
        self.selectors.iter().all(|selector| selector.matches(pod, namespaces))
            && (self.eligible.is_none() || pod.pod.metadata.deletion_timestamp.is_none())
    }

    fn domain<'a>(&self, node: &'a NodeInfo) -> Option<&'a str> {
        node.label(&self.topology_key).filter(|_| self.eligible.as_ref().is_none_or(|all| all.contains(node)))
    }
}

impl EligibleNodes {
    fn contains(&self, node: &NodeInfo) -> bool {
        let is_tolerated = |tolerations: &Vec<Toleration>| {
            let taints = node.taints().iter();
            taints
                .filter(|taint| matches!(taint.effect.as_str(), "NoSchedule" | "NoExecute"))
                .all(|taint| tolerations.iter().any(|toleration| tolerates(toleration, taint)))
        };
        self.labels.iter().all(|key| node.label(key).is_some())
            && self
                .affinity
                .as_ref()
                .is_none_or(|spec| node.node().is_some_and(|node| matches_required(spec, node)))
            && self.tolerations.as_ref().is_none_or(is_tolerated)
            && node
                .device()
                .is_none_or(|node| device::exclusion(node, &self.namespace, self.allows_devices).is_none())
    }
}

impl DomainCounts {
    /// The pods in one domain.
    pub fn get(&self, domain: &str) -> usize {
        self.pods.get(domain).copied().unwrap_or(0)
    }

    /// Whether no domain has a pod.
    pub fn is_empty(&self) -> bool {
        self.pods.is_empty()
    }

    /// The minimum count over the eligible domains; 0 if there are fewer than `domains_min`.
    pub fn min_count(&self, domains_min: usize) -> usize {
        if self.pods.len() < self.domains.max(domains_min) {
            return 0;
        }
        self.histogram.keys().next().copied().unwrap_or(0)
    }

    fn add(&mut self, domain: &str, change: isize) {
        let before = self.get(domain);
        let after = before.saturating_add_signed(change);
        match self.histogram.get_mut(&before) {
            Some(1) => _ = self.histogram.remove(&before),
            Some(domains) => *domains -= 1,
            None => {}
        }
        if after == 0 {
            self.pods.remove(domain);
        } else {
            self.pods.insert(domain.to_owned(), after);
            *self.histogram.entry(after).or_default() += 1;
        }
    }
}

impl Topology {
    /// Returns a query's counts, from the cache or by counting over `nodes`, which must be all nodes.
    pub(super) fn counts<'a>(
        &mut self,
        query: Query,
        nodes: impl Iterator<Item = &'a NodeInfo>,
        namespaces: &Namespaces,
    ) -> Arc<DomainCounts> {
        let cached = self.cache.iter().position(|(known, _)| *known == query);
        let counts = match cached.and_then(|at| self.cache.remove(at)) {
            Some((_, counts)) => counts,
            None => Arc::new(query.count(nodes, namespaces)),
        };
        self.cache.truncate(QUERIES_MAX - 1);
        self.cache.push_front((query, Arc::clone(&counts)));
        counts
    }

    pub(super) fn terms(&self) -> &[SharedTerm] {
        &self.terms
    }

    /// Clears the cache, after node labels or taints changed.
    pub(super) fn invalidate(&mut self) {
        self.cache.clear();
    }

    /// Drops the results that depend on namespace labels, after those changed.
    pub(super) fn invalidate_namespace_selectors(&mut self) {
        self.cache.retain(|(query, _)| {
            query.selectors.iter().all(|selector| selector.namespace_selector.is_none())
        });
    }

    /// Updates the counts for a pod added to (1) or removed from (-1) a node.
    pub(super) fn update(&mut self, pod: &PodInfo, node: &NodeInfo, change: isize, namespaces: &Namespaces) {
        for (query, counts) in self.cache.iter_mut().filter(|(query, _)| query.matches(pod, namespaces)) {
            if let Some(domain) = query.domain(node) {
                Arc::make_mut(counts).add(domain, change);
            }
        }
        for (term, effect) in pod.affinity_terms() {
            let Some(domain) = node.label(&term.topology_key) else { continue };
            let selector = PodSelector::from_term(term, pod);
            let all = &mut self.terms;
            let known = all.iter().position(|known| {
                known.effect == effect
                    && known.selector == selector
                    && known.topology_key == term.topology_key
            });
            let at = known.unwrap_or_else(|| {
                all.push(SharedTerm {
                    effect,
                    selector,
                    topology_key: term.topology_key.clone(),
                    owners: Arc::default(),
                });
                all.len() - 1
            });
            Arc::make_mut(&mut all[at].owners).add(domain, change);
            if all[at].owners.is_empty() {
                all.swap_remove(at);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cluster::Cluster;

    fn queries() -> Vec<Query> {
        let web = serde_json::from_value(json!({"matchLabels": {"app": "0"}})).unwrap();
        let selectors = vec![PodSelector::in_namespace("default", Some(web))];
        let eligible = EligibleNodes {
            labels: Vec::new(),
            affinity: None,
            tolerations: Some(Vec::new()),
            namespace: "default".to_owned(),
            allows_devices: false,
        };
        let query =
            |eligible| Query { selectors: selectors.clone(), topology_key: "zone".to_owned(), eligible };
        vec![query(None), query(Some(eligible))]
    }

    /// Applies a random change, chosen by `rng`.
    fn change(cluster: &mut Cluster, mut rng: impl FnMut(u64) -> u64) {
        let node = format!("n{}", rng(6));
        let pod = format!("p{}", rng(20));
        match rng(12) {
            0 => cluster.remove_node(&node),
            1 | 2 => {
                let taints = (rng(4) == 0).then(|| json!([{"key": "k", "effect": "NoSchedule"}]));
                let labels = json!({"zone": rng(3).to_string()});
                let node = json!({"metadata": {"name": node, "labels": labels}, "spec": {"taints": taints}});
                cluster.set_node(&Arc::new(serde_json::from_value(node).unwrap()));
            }
            3..=5 => _ = cluster.remove_pod(&pod),
            _ => {
                let term = json!({"topologyKey": "zone", "labelSelector": {}});
                let away =
                    json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
                let pod = json!({
                    "metadata": {
                        "uid": pod, "namespace": "default", "labels": {"app": rng(2).to_string()},
                        "deletionTimestamp": (rng(5) == 0).then_some("2026-01-01T00:00:00Z"),
                    },
                    "spec": {"nodeName": node, "containers": [], "affinity": (rng(2) == 0).then_some(away)},
                });
                cluster.set_pod(Arc::new(PodInfo::new(Arc::new(serde_json::from_value(pod).unwrap()))));
            }
        }
    }

    #[test]
    fn namespace_changes_invalidate_only_namespace_selectors() {
        let mut cluster = Cluster::default();
        let node = json!({"metadata": {"name": "n", "labels": {"zone": "a"}}});
        cluster.set_node(&Arc::new(serde_json::from_value(node).unwrap()));
        let pod = json!({
            "metadata": {"namespace": "default", "labels": {"app": "0"}},
            "spec": {"nodeName": "n", "containers": []},
        });
        cluster.set_pod(Arc::new(PodInfo::new(Arc::new(serde_json::from_value(pod).unwrap()))));
        let by_name = queries().remove(0);
        let mut by_label = by_name.clone();
        by_label.selectors[0].namespaces.clear();
        by_label.selectors[0].namespace_selector =
            Some(serde_json::from_value(json!({"matchLabels": {"team": "a"}})).unwrap());
        let cached = cluster.count_pods(by_name.clone());
        assert_eq!(cluster.count_pods(by_label.clone()).get("a"), 0);

        cluster.set_namespace("default", Some(Labels::from([("team".to_owned(), "a".to_owned())])));
        assert!(Arc::ptr_eq(&cached, &cluster.count_pods(by_name)));
        assert_eq!(cluster.count_pods(by_label).get("a"), 1);
    }

    #[test]
    fn cached_counts_match_recomputed_counts() {
        let mut cluster = Cluster::default();
        let mut seed = 7_u64;
        let mut fullest = 0;
        for step in 0..3000 {
            change(&mut cluster, |sides| {
                seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (seed >> 33) % sides
            });
            for query in queries() {
                let fresh = query.count(cluster.nodes_from(0), &Namespaces::new());
                fullest = fullest.max(fresh.min_count(1));
                assert_eq!(cluster.count_pods_for_scoring(query.clone()).pods, fresh.pods, "step {step}");
                assert_eq!(*cluster.count_pods(query), fresh, "step {step}");
            }
            let mut owners = DomainCounts::default();
            for node in cluster.nodes_from(0) {
                let repelling = node.pods().filter(|pod| !pod.anti_affinity().is_empty());
                repelling.for_each(|_| owners.add(node.label("zone").unwrap(), 1));
            }
            let any = PodInfo::new(Arc::new(
                serde_json::from_value(json!({"metadata": {"namespace": "default"}})).unwrap(),
            ));
            let cached = cluster.matching_terms(&any).pop().map(|(_, _, counts)| (*counts).clone());
            assert_eq!(cached.unwrap_or_default(), owners, "step {step}");
        }
        assert!(fullest > 1, "the changes never filled every domain");
    }
}
