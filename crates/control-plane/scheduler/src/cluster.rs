//! The scheduler cache: the nodes and their pods, including assumed ones. Updates are incremental; only
//! iterating over the nodes scales with the cluster's size.
//!
//! A scheduled pod is *assumed* to be on its node before the API confirms it. Once the binding is written,
//! the assumption has a deadline, after which its resources are freed.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use coracle_api::Version;
use coracle_objects::object::Labels;
use k8s_openapi::api::core::v1::{Node, Pod};

use super::framework::NodeChange;
use super::label_index::LabelIndex;
use super::node_info::NodeInfo;
use super::pod_info::{self, PodInfo, TermEffect, Uid};
use super::storage::Storage;
use super::topology::{DomainCounts, Namespaces, PodSelector, Query, Topology};

/// How long a written binding may remain unconfirmed. Informers lag by milliseconds; a
/// confirmation that takes this long will not come.
pub const ASSUMED_TTL: Duration = Duration::from_secs(30);
/// Up to this many pods are counted again in every cycle. The counts of larger groups are cached.
const UNCACHED_PODS_MAX: usize = 64;

/// The scheduler's cache of the cluster.
#[derive(Debug, Default)]
pub struct Cluster {
    version: Version,
    nodes: Vec<NodeInfo>,
    index: HashMap<Arc<str>, usize>,
    /// The number of `nodes` whose Node object is known.
    node_count: usize,
    pods: HashMap<Uid, Placed>,
    by_label: LabelIndex,
    /// Written, unconfirmed bindings by deadline.
    deadlines: BTreeSet<(Duration, Uid)>,
    /// The number of nodes that have each image.
    image_nodes: HashMap<String, usize>,
    /// In a `RefCell`, since queries cache their results.
    topology: RefCell<Topology>,
    namespaces: Namespaces,
    storage: Storage,
    /// Preemptors and their nominated nodes.
    nominated: HashMap<Uid, (Arc<PodInfo>, Arc<str>)>,
}

/// A pod that has a node.
#[derive(Debug)]
struct Placed {
    info: Arc<PodInfo>,
    node: Arc<str>,
    state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// The API has confirmed the binding.
    Confirmed,
    /// Its binding is being written.
    Assumed,
    /// Its binding was written.
    Written { deadline: Duration },
}

impl Cluster {
    /// An empty cluster that emulates a Kubernetes release.
    pub fn new(version: Version) -> Self {
        Self { version, ..Self::default() }
    }

    /// The emulated release.
    pub fn version(&self) -> Version {
        self.version
    }

    /// How many nodes there are.
    pub fn len(&self) -> usize {
        self.node_count
    }

    /// Whether there is no node.
    pub fn is_empty(&self) -> bool {
        self.node_count == 0
    }

    /// A node, if its object is known.
    pub fn node(&self, name: &str) -> Option<&NodeInfo> {
        self.index.get(name).map(|at| &self.nodes[*at]).filter(|info| info.node().is_some())
    }

    /// Iterates over all nodes from `offset`, wrapping around. The order only changes when nodes are added or
    /// removed.
    pub fn nodes_from(&self, offset: usize) -> impl Iterator<Item = &NodeInfo> {
        let start = offset.checked_rem(self.nodes.len()).unwrap_or(0);
        let (before, after) = self.nodes.split_at(start);
        after.iter().chain(before).filter(|info| info.node().is_some())
    }

    /// The number of nodes that have an image.
    pub fn nodes_with_image(&self, image: &str) -> usize {
        self.image_nodes.get(image).copied().unwrap_or(0)
    }

    /// Counts pods by topology domain. Drop the result before the cluster changes, or it must be copied.
    pub fn count_pods(&self, query: Query) -> Arc<DomainCounts> {
        self.topology.borrow_mut().counts(query, self.nodes_from(0), &self.namespaces)
    }

    /// Like [`Self::count_pods`], and faster for small groups, but [`DomainCounts::min_count`] is meaningless.
    pub fn count_pods_for_scoring(&self, query: Query) -> Arc<DomainCounts> {
        let required = query.selectors.first().and_then(PodSelector::required_labels);
        let candidates = required
            .and_then(|(namespace, labels)| self.by_label.candidates(namespace, labels, UNCACHED_PODS_MAX));
        let Some(candidates) = candidates else { return self.count_pods(query) };
        let pods = candidates.into_iter().filter_map(|uid| {
            let placed = self.pods.get(uid)?;
            Some((&*placed.info, self.node(&placed.node)?))
        });
        Arc::new(query.count_among(pods, &self.namespaces))
    }

    /// The terms of existing pods that match `pod`: the effect and topology key of each, and where its owners are.
    pub fn matching_terms(&self, pod: &PodInfo) -> Vec<(TermEffect, String, Arc<DomainCounts>)> {
        let topology = self.topology.borrow();
        let terms = topology.terms().iter().filter(|term| self.selects(&term.selector, pod));
        terms.map(|term| (term.effect, term.topology_key.clone(), Arc::clone(&term.owners))).collect()
    }

    /// Whether a selector matches a pod, using the cached namespace labels.
    pub fn selects(&self, selector: &PodSelector, pod: &PodInfo) -> bool {
        selector.matches(pod, &self.namespaces)
    }

    /// Claims, volumes and classes.
    pub fn storage(&self) -> &Storage {
        &self.storage
    }

    /// Mutable access to claims, volumes and classes.
    pub fn storage_mut(&mut self) -> &mut Storage {
        &mut self.storage
    }

    /// Nominates a node for a preemptor, reserving its resources there.
    pub fn nominate(&mut self, pod: &Arc<PodInfo>, node: Arc<str>) {
        self.nominated.insert(Arc::clone(&pod.uid), (Arc::clone(pod), node));
    }

    /// Removes a pod's nomination.
    pub fn remove_nomination(&mut self, uid: &str) {
        self.nominated.remove(uid);
    }

    /// A pod's nominated node.
    pub fn nominated_node(&self, uid: &str) -> Option<&Arc<str>> {
        self.nominated.get(uid).map(|(_, node)| node)
    }

    /// A copy of the node with its nominated pods of equal or higher priority added; `None` if there are
    /// none.
    pub fn with_nominated(&self, node: &NodeInfo, pod: &PodInfo) -> Option<NodeInfo> {
        let mut full = None;
        for (other, nominated_node) in self.nominated.values() {
            if nominated_node == node.name() && other.uid != pod.uid && other.priority >= pod.priority {
                full.get_or_insert_with(|| node.clone()).add_pod(Arc::clone(other));
            }
        }
        full
    }

    /// Records the labels of a namespace; `None` when it is deleted.
    pub fn set_namespace(&mut self, name: &str, labels: Option<Labels>) {
        let before = match labels {
            Some(labels) => self.namespaces.insert(name.to_owned(), labels),
            None => self.namespaces.remove(name),
        };
        if before.as_ref() != self.namespaces.get(name) {
            self.topology.get_mut().invalidate_namespace_selectors();
        }
    }

    /// Whether the pod has a node, or is assumed to.
    pub fn has_pod(&self, uid: &str) -> bool {
        self.pods.contains_key(uid)
    }

    /// Adds or updates a node. Returns the changes that may affect scheduling.
    pub fn set_node(&mut self, node: &Arc<Node>) -> NodeChange {
        let Some(name) = node.metadata.name.as_deref() else { return NodeChange::NONE };
        let at = self.slot(name);
        let info = &mut self.nodes[at];
        let change = NodeChange::between(info.node(), node);
        let before: Vec<String> = info.images().keys().cloned().collect();
        if info.node().is_none() {
            self.node_count += 1;
        }
        match change {
            NodeChange::NONE => info.set_node(Some(Arc::clone(node))),
            _ => self.move_node(at, Some(Arc::clone(node))),
        }
        for image in self.nodes[at].images().keys() {
            *self.image_nodes.entry(image.clone()).or_default() += 1;
        }
        self.forget_images(&before);
        change
    }

    /// Removes a deleted Node. Its pods remain until they are deleted too.
    pub fn remove_node(&mut self, name: &str) {
        let Some(&at) = self.index.get(name) else { return };
        let info = &mut self.nodes[at];
        if info.node().is_none() {
            return;
        }
        let images: Vec<String> = info.images().keys().cloned().collect();
        self.move_node(at, None);
        self.node_count -= 1;
        self.forget_images(&images);
        self.drop_if_empty(at);
    }

    /// Adds or updates a pod that the API shows as bound. Returns its previous entry.
    pub fn set_pod(&mut self, info: Arc<PodInfo>) -> Option<Arc<PodInfo>> {
        let node: Arc<str> = info.node_name().map(Arc::from)?;
        let known = self.remove_pod(&info.uid);
        self.place(info, node, State::Confirmed);
        known
    }

    /// Replaces a bound pod by a version that differs in nothing that is counted. The cache then shares the
    /// informer's copy, instead of retaining an older one.
    pub fn refresh_pod(&mut self, pod: &Arc<Pod>) {
        let Some(placed) = self.pods.get_mut(&pod_info::uid(pod)) else { return };
        Arc::make_mut(&mut placed.info).pod = Arc::clone(pod);
        if let Some(&at) = self.index.get(&placed.node) {
            self.nodes[at].refresh_pod(&placed.info);
        }
    }

    /// Assumes a pod to be on a node while its binding is being written.
    pub fn assume(&mut self, info: Arc<PodInfo>, node: Arc<str>) {
        self.remove_pod(&info.uid);
        self.place(info, node, State::Assumed);
    }

    /// The binding of an assumed pod was written.
    pub fn binding_written(&mut self, uid: &Uid, now: Duration) {
        let Some(placed) = self.pods.get_mut(uid) else { return };
        if placed.state == State::Assumed {
            let deadline = now + ASSUMED_TTL;
            placed.state = State::Written { deadline };
            self.deadlines.insert((deadline, Arc::clone(uid)));
        }
    }

    /// The binding of an assumed pod failed. A pod that the API has confirmed stays.
    pub fn forget_assumed(&mut self, uid: &Uid) -> bool {
        let assumed = self.pods.get(uid).is_some_and(|placed| placed.state != State::Confirmed);
        if assumed {
            self.remove_pod(uid);
        }
        assumed
    }

    /// Removes a deleted or finished pod.
    pub fn remove_pod(&mut self, uid: &str) -> Option<Arc<PodInfo>> {
        let placed = self.pods.remove(uid)?;
        self.by_label.remove(&placed.info);
        if let State::Written { deadline } = placed.state {
            self.deadlines.remove(&(deadline, Arc::clone(&placed.info.uid)));
        }
        if let Some(&at) = self.index.get(&placed.node) {
            self.topology.get_mut().update(&placed.info, &self.nodes[at], -1, &self.namespaces);
            self.nodes[at].remove_pod(uid);
            self.drop_if_empty(at);
        }
        Some(placed.info)
    }

    /// Removes and returns the assumed pods whose written bindings were not confirmed in time.
    pub fn expire(&mut self, now: Duration) -> Vec<Arc<PodInfo>> {
        let mut expired = Vec::new();
        while let Some((deadline, uid)) = self.deadlines.first().cloned() {
            if deadline > now {
                break;
            }
            self.deadlines.remove(&(deadline, Arc::clone(&uid)));
            expired.extend(self.remove_pod(&uid));
        }
        expired
    }

    /// When [`Cluster::expire`] next has something to do.
    pub fn next_deadline(&self) -> Option<Duration> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    fn place(&mut self, info: Arc<PodInfo>, node: Arc<str>, state: State) {
        self.nominated.remove(&info.uid);
        self.by_label.insert(&info);
        let at = self.slot(&node);
        self.nodes[at].add_pod(Arc::clone(&info));
        self.topology.get_mut().update(&info, &self.nodes[at], 1, &self.namespaces);
        self.pods.insert(Arc::clone(&info.uid), Placed { info, node, state });
    }

    /// Replaces a node's object by one that may be in other topology domains.
    fn move_node(&mut self, at: usize, node: Option<Arc<Node>>) {
        let topology = self.topology.get_mut();
        let info = &mut self.nodes[at];
        topology.invalidate();
        info.pods().for_each(|pod| topology.update(pod, info, -1, &self.namespaces));
        info.set_node(node);
        info.pods().for_each(|pod| topology.update(pod, info, 1, &self.namespaces));
    }

    fn slot(&mut self, name: &str) -> usize {
        if let Some(&at) = self.index.get(name) {
            return at;
        }
        let name: Arc<str> = name.into();
        self.nodes.push(NodeInfo::new(Arc::clone(&name)));
        self.index.insert(name, self.nodes.len() - 1);
        self.nodes.len() - 1
    }

    fn drop_if_empty(&mut self, at: usize) {
        let info = &self.nodes[at];
        if info.node().is_some() || info.pod_count() > 0 {
            return;
        }
        let gone = self.nodes.swap_remove(at);
        self.index.remove(gone.name());
        if let Some(moved) = self.nodes.get(at) {
            self.index.insert(Arc::clone(moved.name()), at);
        }
    }

    fn forget_images(&mut self, images: &[String]) {
        for image in images {
            if let Some(count) = self.image_nodes.get_mut(image) {
                *count -= 1;
                if *count == 0 {
                    self.image_nodes.remove(image);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use coracle_test_support::builders::{MakeNode, MakePod};

    use super::*;
    use crate::testing::MakePodExt as _;

    fn cpu(cluster: &Cluster, node: &str) -> i64 {
        cluster.node(node).unwrap().requested().milli_cpu
    }

    fn names(cluster: &Cluster, offset: usize) -> Vec<&str> {
        cluster.nodes_from(offset).map(|info| &**info.name()).collect()
    }

    #[test]
    fn resource_totals_track_pods() {
        let mut cluster = Cluster::default();
        cluster.set_node(&MakeNode::new("a").arc());
        cluster.set_pod(MakePod::new("p").req(&[("cpu", "1")]).node("a").info());
        cluster.set_pod(MakePod::new("q").req(&[("cpu", "2")]).node("a").info());
        assert_eq!(cpu(&cluster, "a"), 3000);
        cluster.set_pod(MakePod::new("q").req(&[("cpu", "500m")]).node("a").info());
        assert_eq!(cpu(&cluster, "a"), 1500);
        assert!(cluster.remove_pod("default/p").is_some());
        assert!(cluster.remove_pod("default/p").is_none());
        assert_eq!(cpu(&cluster, "a"), 500);
    }

    #[test]
    fn pods_may_be_known_before_their_node_and_outlive_it() {
        let mut cluster = Cluster::default();
        cluster.set_pod(MakePod::new("p").req(&[("cpu", "1")]).node("a").info());
        assert!(cluster.is_empty() && cluster.node("a").is_none());
        cluster.set_node(&MakeNode::new("a").arc());
        assert_eq!((cluster.len(), cpu(&cluster, "a")), (1, 1000));
        cluster.remove_node("a");
        assert!(cluster.is_empty() && names(&cluster, 0).is_empty());
        cluster.remove_pod("default/p");
        assert!(cluster.nodes.is_empty() && cluster.index.is_empty());
    }

    #[test]
    fn assumptions_are_confirmed_forgotten_or_expire() {
        let mut cluster = Cluster::default();
        cluster.set_node(&MakeNode::new("a").arc());
        let at = Duration::from_secs;
        let pod = MakePod::new("p").req(&[("cpu", "1")]);
        let uid = pod.clone().info().uid.clone();
        let assume = |cluster: &mut Cluster| {
            cluster.assume(pod.clone().info(), "a".into());
            assert_eq!(cpu(cluster, "a"), 1000);
        };
        assume(&mut cluster);
        assert!(cluster.forget_assumed(&uid));
        assert_eq!(cpu(&cluster, "a"), 0);

        assume(&mut cluster);
        assert_eq!(cluster.next_deadline(), None, "not before it is written");
        cluster.binding_written(&uid, at(5));
        assert_eq!(cluster.next_deadline(), Some(at(5) + ASSUMED_TTL));
        assert!(cluster.expire(at(5)).is_empty());
        assert_eq!(cluster.expire(at(5) + ASSUMED_TTL).len(), 1);
        assert_eq!(cpu(&cluster, "a"), 0);

        assume(&mut cluster);
        cluster.binding_written(&uid, at(5));
        cluster.set_pod(pod.clone().node("a").info());
        assert_eq!(cluster.next_deadline(), None);
        assert!(!cluster.forget_assumed(&uid), "confirmed");
        assert_eq!(cpu(&cluster, "a"), 1000);
    }

    #[test]
    fn iteration_starts_at_given_offset() {
        let mut cluster = Cluster::default();
        for name in ["a", "b", "c"] {
            cluster.set_node(&MakeNode::new(name).arc());
        }
        assert_eq!(names(&cluster, 0), ["a", "b", "c"]);
        assert_eq!(names(&cluster, 4), ["b", "c", "a"]);
        cluster.remove_node("a");
        assert_eq!(names(&cluster, 0), ["c", "b"]);
        assert!(cluster.node("c").is_some());
    }

    #[test]
    fn images_are_counted_over_nodes() {
        let mut cluster = Cluster::default();
        cluster.set_node(&MakeNode::new("a").image("x:1", 10).arc());
        cluster.set_node(&MakeNode::new("b").image("x:1", 10).arc());
        assert_eq!(cluster.nodes_with_image("x:1"), 2);
        cluster.set_node(&MakeNode::new("b").image("empty:1", 0).arc());
        assert!(cluster.node("b").unwrap().images().is_empty());
        assert_eq!(cluster.nodes_with_image("x:1"), 1);
        cluster.remove_node("a");
        assert_eq!(cluster.nodes_with_image("x:1"), 0);
    }
}
