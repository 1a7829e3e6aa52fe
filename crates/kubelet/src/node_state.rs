//! What is known of the node. The part that finds something out notes it here; others read it, or wait for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use coracle_plan::kubelet::NodeFacts;
use coracle_plan::kubelet::eviction::Pressures;
use parking_lot::RwLock;
use tokio::sync::watch;

use crate::config::Config;

/// The state of one kubelet's node.
pub(crate) struct NodeState {
    /// The Node's uid; another after it was deleted behind our back, none before there is one.
    pub(crate) uid: watch::Sender<String>,
    /// Whether runtime and network can take sandboxes.
    pub(crate) ready: watch::Sender<bool>,
    /// Whether the stored Node says so, by this kubelet's own word.
    pub(crate) reported_ready: watch::Sender<bool>,
    /// What the node runs out of.
    pub(crate) pressures: watch::Sender<Pressures>,
    /// Whether the machine is about to stop.
    pub(crate) shutting_down: watch::Sender<bool>,
    /// Whether it has started without an API server, and has not heard from one since.
    pub(crate) standalone: AtomicBool,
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
            shutting_down: watch::Sender::new(false),
            standalone: AtomicBool::new(false),
            facts: RwLock::new(Arc::new(facts)),
        }
    }

    /// Whether nobody is there to ask, so that what is remembered is used without waiting.
    pub(crate) fn is_standalone(&self) -> bool {
        self.standalone.load(Ordering::Relaxed)
    }

    /// What pods can learn of the node, and what they are admitted by.
    pub(crate) fn facts(&self) -> Arc<NodeFacts> {
        Arc::clone(&self.facts.read())
    }

    /// Changes what is known of the node.
    pub(crate) fn update_facts(&self, change: impl FnOnce(&mut NodeFacts)) {
        let mut facts = self.facts.write();
        change(Arc::make_mut(&mut *facts));
    }
}
