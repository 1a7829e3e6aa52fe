//! The scheduling framework: kube-scheduler's extension points as traits, and the plugins
//! that were registered for each. A plugin names itself, registers for its points, and says
//! which events may help a pod that it rejected. `Reserve`, `Permit` and `PostBind` are absent: no plugin of
//! kube-scheduler's usual ones needs them here.
//!
//! | point | question |
//! |---|---|
//! | `PreEnqueue` | may the pod enter the active queue? |
//! | `QueueSort` | which pod is next? |
//! | `PreFilter` | what is computed once per pod, and are only some nodes candidates? |
//! | `Filter` | can this node run the pod? |
//! | `PostFilter` | no node fits: what could make the pod schedulable? |
//! | `PreScore` | what is computed once per pod for the feasible nodes? |
//! | `Score`, normalization | how good is the node? |
//! | `PreBind`, `Bind` | which API writes bind the pod? |

use std::any::Any;
use std::borrow::Cow;
use std::cmp::Reverse;
use std::ops::BitOr;
use std::sync::Arc;
use std::time::Duration;

use coracle_objects::device::NAMESPACES;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::core::v1::PersistentVolume;

use super::cluster::Cluster;
use super::node_info::NodeInfo;
use super::pod_info::PodInfo;

/// The best score that a plugin gives a node; the worst is 0.
pub const SCORE_MAX: i64 = 100;

/// A scheduler plugin.
pub trait Plugin: Send + Sync {
    /// The name Kubernetes gives it.
    fn name(&self) -> &'static str;

    /// Registers for its extension points.
    fn register(&'static self, points: &mut ExtensionPoints);

    /// Events that may help a pod that this plugin rejected.
    fn interest(&self) -> EventMask {
        EventMask::NONE
    }

    /// The queueing hint: whether an event in [`Plugin::interest`] may make this pod schedulable.
    fn hint(&self, _pod: &PodInfo, _event: &ClusterEvent<'_>) -> bool {
        true
    }
}

/// Decides whether a pod may enter the active queue.
pub trait PreEnqueue: Plugin {
    /// An error keeps the pod gated until it is updated.
    fn pre_enqueue(&self, pod: &PodInfo) -> Result<(), Rejection>;
}

/// Orders the active queue.
pub trait QueueSort: Plugin {
    /// The sort key of a pod that became active at `since`; the lowest is next.
    fn rank(&self, pod: &PodInfo, since: Duration) -> Rank;
}

/// A pod's sort key in the queue.
pub type Rank = (Reverse<i32>, Duration);

/// Runs once per pod before filtering.
pub trait PreFilter: Plugin {
    /// An error rejects all nodes.
    fn pre_filter(
        &self,
        state: &mut CycleState,
        pod: &PodInfo,
        cluster: &Cluster,
    ) -> Result<PreFiltered, Rejection>;
}

/// What a [`PreFilter`] found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PreFiltered {
    /// All nodes are candidates.
    Any,
    /// Skip the plugin's [`Filter`] for this pod.
    Skip,
    /// Only these nodes are candidates.
    Only(Vec<Arc<str>>),
}

/// Decides whether a node can run the pod.
pub trait Filter: Plugin {
    /// An error rejects the node.
    fn filter(&self, state: &CycleState, pod: &PodInfo, node: &NodeInfo) -> Result<(), Rejection>;
}

/// Runs when no node is feasible.
pub trait PostFilter: Plugin {
    /// Returns text to append to the failure message; may be empty.
    fn post_filter(&self, pod: &PodInfo, cluster: &Cluster, rejections: &[(Arc<str>, Rejection)]) -> String;
}

/// Runs once per pod before the feasible nodes are scored.
pub trait PreScore: Plugin {
    /// [`PreScored::Skip`] when every node would score the same.
    fn pre_score(
        &self,
        state: &mut CycleState,
        pod: &PodInfo,
        nodes: &[&NodeInfo],
        cluster: &Cluster,
    ) -> PreScored;
}

/// What a [`PreScore`] found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PreScored {
    /// Score the nodes.
    Score,
    /// Skip the plugin's [`Score`] for this pod.
    Skip,
}

/// Scores a feasible node.
pub trait Score: Plugin {
    /// A number that [`Score::normalize`] brings to 0..=[`SCORE_MAX`].
    fn score(&self, state: &CycleState, pod: &PodInfo, node: &NodeInfo, cluster: &Cluster) -> i64;

    /// Brings the scores of all nodes into range.
    fn normalize(&self, _scores: &mut [i64]) {}
}

/// Adds the actions that must precede the binding.
pub trait PreBind: Plugin {
    /// The actions run in order; a failure aborts the binding.
    fn pre_bind(&self, state: &CycleState, pod: &PodInfo, node: &str) -> Vec<Action>;
}

/// Binds the pod to its node.
pub trait Bind: Plugin {
    /// `None` leaves it to the next plugin.
    fn bind(&self, pod: &PodInfo, node: &str) -> Option<Action>;
}

/// Something that the driver carries out.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Create the pod's `binding` subresource.
    Bind {
        /// Namespace of the pod.
        namespace: String,
        /// Name of the pod.
        name: String,
        /// Uid of the pod, so that a successor of the same name is not bound in its stead.
        uid: Option<String>,
        /// The node.
        node: String,
    },
    /// Update a volume with a `claimRef` to the pod's claim.
    PreBindVolume {
        /// Its name.
        name: String,
        /// The whole object, at the version that was decided on.
        volume: Box<PersistentVolume>,
    },
    /// Set a claim's selected node, for its provisioner.
    SelectNode {
        /// Namespace of the claim.
        namespace: String,
        /// Name of the claim.
        claim: String,
        /// The uid that it must have.
        uid: Option<String>,
        /// The node.
        node: String,
    },
    /// Wait until the claims are bound.
    AwaitClaims {
        /// Their namespace.
        namespace: String,
        /// Their names.
        claims: Vec<String>,
    },
}

/// Why a pod cannot run, on a node or at all.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    /// The plugin that rejected it.
    pub plugin: &'static str,
    /// Whether removing other pods could help.
    pub resolvable: bool,
    /// The user-facing reasons.
    pub reasons: Vec<Cow<'static, str>>,
}

impl Rejection {
    /// A rejection that preemption might resolve.
    pub fn new(plugin: &'static str, reason: impl Into<Cow<'static, str>>) -> Self {
        Self { plugin, resolvable: true, reasons: vec![reason.into()] }
    }

    /// A rejection that preemption cannot resolve.
    pub fn unresolvable(plugin: &'static str, reason: impl Into<Cow<'static, str>>) -> Self {
        Self { resolvable: false, ..Self::new(plugin, reason) }
    }
}

/// Per-plugin state for one scheduling cycle.
#[derive(Default)]
pub struct CycleState {
    entries: Vec<(&'static str, Box<dyn Any + Send + Sync>)>,
}

impl CycleState {
    /// Stores a plugin's value, replacing any earlier one.
    pub fn write<T: Any + Send + Sync>(&mut self, plugin: &'static str, value: T) {
        self.entries.retain(|(name, _)| *name != plugin);
        self.entries.push((plugin, Box::new(value)));
    }

    /// The plugin's value, if it stored one of this type.
    pub fn read<T: Any>(&self, plugin: &str) -> Option<&T> {
        let (_, value) = self.entries.iter().find(|(name, _)| *name == plugin)?;
        value.downcast_ref()
    }
}

/// The plugins of each extension point, in their order.
#[derive(Default)]
pub struct ExtensionPoints {
    pub(super) pre_enqueue: Vec<&'static dyn PreEnqueue>,
    pub(super) queue_sort: Option<&'static dyn QueueSort>,
    pub(super) pre_filter: Vec<&'static dyn PreFilter>,
    pub(super) filter: Vec<&'static dyn Filter>,
    pub(super) post_filter: Vec<&'static dyn PostFilter>,
    pub(super) pre_score: Vec<&'static dyn PreScore>,
    pub(super) score: Vec<(&'static dyn Score, i64)>,
    pub(super) pre_bind: Vec<&'static dyn PreBind>,
    pub(super) bind: Vec<&'static dyn Bind>,
}

/// A set of registered plugins.
pub struct Framework {
    plugins: Vec<&'static dyn Plugin>,
    pub(super) points: ExtensionPoints,
    interest: EventMask,
}

impl Framework {
    /// Registers `plugins`; see [`super::plugins::ALL`] for the default set.
    pub fn new(plugins: &[&'static dyn Plugin]) -> Self {
        let mut points = ExtensionPoints::default();
        let mut interest = EventMask::NONE;
        for plugin in plugins {
            plugin.register(&mut points);
            interest = interest | plugin.interest();
        }
        Self { plugins: plugins.to_vec(), points, interest }
    }

    /// Runs the `PreEnqueue` plugins.
    pub fn pre_enqueue(&self, pod: &PodInfo) -> Result<(), Rejection> {
        self.points.pre_enqueue.iter().try_for_each(|plugin| plugin.pre_enqueue(pod))
    }

    /// A pod's sort key in the queue; first come, first served without a [`QueueSort`].
    pub fn rank(&self, pod: &PodInfo, since: Duration) -> Rank {
        self.points.queue_sort.map_or((Reverse(0), since), |plugin| plugin.rank(pod, since))
    }

    /// Whether an event may help any pod at all.
    pub fn is_interested(&self, event: &ClusterEvent<'_>) -> bool {
        self.interest.intersects(event.kind())
    }

    /// Whether an event may help a pod that these plugins rejected. Always true if none did, which means that
    /// there were no nodes.
    pub fn may_help(&self, pod: &PodInfo, rejected_by: &[&'static str], event: &ClusterEvent<'_>) -> bool {
        rejected_by.is_empty()
            || self.plugins.iter().any(|plugin| {
                rejected_by.contains(&plugin.name())
                    && plugin.interest().intersects(event.kind())
                    && plugin.hint(pod, event)
            })
    }

    /// The `PreBind` and `Bind` actions for a pod, in order.
    pub fn binding_actions(&self, state: &CycleState, pod: &PodInfo, node: &str) -> Vec<Action> {
        let before = self.points.pre_bind.iter().flat_map(|plugin| plugin.pre_bind(state, pod, node));
        let bind = self.points.bind.iter().find_map(|plugin| plugin.bind(pod, node));
        before.chain(bind).collect()
    }
}

/// A cluster event that may make a pod schedulable.
#[derive(Debug)]
pub enum ClusterEvent<'a> {
    /// A node was added.
    NodeAdded(&'a NodeInfo),
    /// A node was updated; the set of changes is not empty.
    NodeUpdated(&'a NodeInfo, NodeChange),
    /// A pod was assigned to a node.
    PodAssigned(&'a PodInfo),
    /// A pod left its node or reduced its requests.
    PodLeft(&'a PodInfo),
    /// A claim (given by namespace and name), a volume or a class was added, updated or deleted.
    StorageChanged(Option<(&'a str, &'a str)>),
}

impl ClusterEvent<'_> {
    fn kind(&self) -> EventMask {
        match self {
            Self::NodeAdded(_) => EventMask::NODE_ADDED,
            Self::NodeUpdated(_, change) => change.0,
            Self::PodAssigned(_) => EventMask::POD_ASSIGNED,
            Self::PodLeft(_) => EventMask::POD_LEFT,
            Self::StorageChanged(_) => EventMask::STORAGE,
        }
    }
}

/// A set of kinds of events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EventMask(u8);

impl EventMask {
    /// No event.
    pub const NONE: Self = Self(0);
    /// A node was added.
    pub const NODE_ADDED: Self = Self(1);
    /// A node's allocatable resources changed.
    pub const NODE_ALLOCATABLE: Self = Self(2);
    /// A node's labels changed.
    pub const NODE_LABELS: Self = Self(4);
    /// A node's taints changed, or whether it is cordoned.
    pub const NODE_TAINTS: Self = Self(8);
    /// A pod left its node.
    pub const POD_LEFT: Self = Self(16);
    /// A pod was assigned to a node.
    pub const POD_ASSIGNED: Self = Self(32);
    /// A claim, a volume or a class was added, updated or deleted.
    pub const STORAGE: Self = Self(64);

    /// Whether the sets have a kind in common.
    pub const fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}

impl BitOr for EventMask {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// The changes of a node that affect scheduling.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeChange(EventMask);

impl NodeChange {
    /// No relevant change.
    pub const NONE: Self = Self(EventMask::NONE);
    /// It is new.
    pub const ADDED: Self = Self(EventMask::NODE_ADDED);

    /// Compares a node with its cached version.
    pub fn between(old: Option<&Node>, new: &Node) -> Self {
        let Some(old) = old else { return Self::ADDED };
        let mut change = EventMask::NONE;
        let allocatable = |node: &Node| node.status.as_ref().and_then(|status| status.allocatable.clone());
        if allocatable(old) != allocatable(new) {
            change = change | EventMask::NODE_ALLOCATABLE;
        }
        let served = |node: &Node| node.metadata.annotations.as_ref()?.get(NAMESPACES).cloned();
        if old.metadata.labels != new.metadata.labels || served(old) != served(new) {
            change = change | EventMask::NODE_LABELS;
        }
        let old = old.spec.as_ref();
        let new = new.spec.as_ref();
        let taints = old.and_then(|spec| spec.taints.as_ref()) != new.and_then(|spec| spec.taints.as_ref());
        let cordoned = old.and_then(|spec| spec.unschedulable) != new.and_then(|spec| spec.unschedulable);
        if taints || cordoned {
            change = change | EventMask::NODE_TAINTS;
        }
        Self(change)
    }
}
