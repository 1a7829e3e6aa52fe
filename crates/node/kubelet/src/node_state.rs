//! Node state shared between the kubelet's components, which update, read and watch it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use coracle_util::disk_fault::DiskFault;
use parking_lot::RwLock;
use tokio::sync::{Notify, watch};

use crate::config::Config;
use crate::metrics::KubeletMetrics;
use crate::plan::NodeFacts;
use crate::plan::eviction::Pressures;

/// The state of one kubelet's node.
pub(crate) struct NodeState {
    /// The Node's UID: empty before registration, new after the Node was deleted and re-registered.
    pub(crate) uid: watch::Sender<String>,
    /// Whether the runtime and the network are ready for sandboxes.
    pub(crate) ready: watch::Sender<bool>,
    /// Whether this kubelet has written Ready to the stored Node.
    pub(crate) reported_ready: watch::Sender<bool>,
    /// The node's pressure conditions.
    pub(crate) pressures: watch::Sender<Pressures>,
    /// Why the data directory cannot be written.
    pub(crate) disk_fault: watch::Sender<Option<DiskFault>>,
    /// Notified when a pod fails to start or stop in a way that a disk fault could explain.
    pub(crate) sync_failed: Notify,
    /// Why the node ignores the pods of a restored cluster.
    pub(crate) restore_hold: watch::Sender<Option<String>>,
    /// Whether the node is shutting down.
    pub(crate) shutting_down: watch::Sender<bool>,
    /// Whether the kubelet started without an API server and has not reached one since, or is in a restore hold.
    pub(crate) standalone: AtomicBool,
    /// `None` on a fake node, which has no endpoint to serve them.
    pub(crate) metrics: Option<Arc<KubeletMetrics>>,
    facts: RwLock<Arc<NodeFacts>>,
}

impl NodeState {
    pub(crate) fn new(config: &Config, reported_ready: watch::Sender<bool>) -> Self {
        let facts = NodeFacts {
            name: config.node_name.clone(),
            host_ips: vec![config.node_ip.to_string()],
            runtime_name: "coracle".to_owned(),
            ..NodeFacts::default()
        };
        Self {
            uid: watch::Sender::new(String::new()),
            ready: watch::Sender::new(false),
            reported_ready,
            pressures: watch::Sender::new(Pressures::default()),
            disk_fault: watch::Sender::new(None),
            sync_failed: Notify::new(),
            restore_hold: watch::Sender::new(None),
            shutting_down: watch::Sender::new(false),
            standalone: AtomicBool::new(false),
            metrics: config.is_real_node().then(Arc::default),
            facts: RwLock::new(Arc::new(facts)),
        }
    }

    /// Whether no API server has been reached yet, so that checkpoints are used without waiting.
    pub(crate) fn is_standalone(&self) -> bool {
        self.standalone.load(Ordering::Relaxed)
    }

    /// Whether the node is expected to run its pods without an API server: by its flag or label, or because
    /// it is doing so now.
    pub(crate) fn is_autonomous(&self, config: &Config) -> bool {
        self.is_standalone() || self.is_declared_autonomous(config)
    }

    /// Whether the node has the flag or the label, so that its pods are not replaced while it is offline.
    pub(crate) fn is_declared_autonomous(&self, config: &Config) -> bool {
        let has_label =
            || self.facts().object.as_deref().is_some_and(coracle_objects::autonomy::is_autonomous);
        config.settings.autonomous || has_label()
    }

    /// Node information used for the downward API and for pod admission.
    pub(crate) fn facts(&self) -> Arc<NodeFacts> {
        Arc::clone(&self.facts.read())
    }

    /// Modifies the node information.
    pub(crate) fn update_facts(&self, change: impl FnOnce(&mut NodeFacts)) {
        let mut facts = self.facts.write();
        change(Arc::make_mut(&mut *facts));
    }
}
