//! Simulates the Nodes that clients, such as autoscalers, create with KWOK's annotation. Each gets the kubelet
//! of a fake node until it is deleted or loses the annotation.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use anyhow::Result;
use coracle_client::{Delta, Informer};
use coracle_kubelet::{FAKE_NODES_MAX, FakeNodes};
use coracle_objects::object;
use coracle_server::test_controls::NodePowerStates;
use coracle_util::clock::Clock;
use k8s_openapi::api::core::v1::Node;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::nodes::run_fake;

/// The annotation that KWOK manages nodes by, and its value.
const ANNOTATION: (&str, &str) = ("kwok.x-k8s.io/node", "fake");

/// The simulated Nodes that were created through the API.
pub(crate) struct KwokNodes {
    fake: Arc<FakeNodes>,
    power_states: NodePowerStates,
    clock: Clock,
    /// The index and the kubelet of each node, by name.
    running: HashMap<String, (u16, AbortOnDropHandle<Result<()>>)>,
    /// Indexes, and so addresses, that no node has had.
    unused: Range<u16>,
    /// Indexes of deleted nodes. They are reused last, since pods outlive their node for a while.
    released: VecDeque<u16>,
}

impl KwokNodes {
    /// The indexes below `first_index` belong to the cluster's own fake nodes.
    pub(crate) fn new(
        fake: Arc<FakeNodes>,
        first_index: u16,
        power_states: NodePowerStates,
        clock: Clock,
    ) -> Self {
        let running = HashMap::new();
        let released = VecDeque::new();
        Self { fake, power_states, clock, running, unused: first_index..FAKE_NODES_MAX, released }
    }

    /// Starts and stops kubelets as `nodes` change, until `stop`.
    pub(crate) async fn run(mut self, nodes: Informer<Node>, stop: &CancellationToken) {
        let (key, value) = ANNOTATION;
        let nodes = nodes.filtered(move |node| object::annotation(&node.metadata, key) == Some(value));
        let mut changes = nodes.subscribe();
        while let Some(Some(change)) = stop.run_until_cancelled(changes.next()).await {
            match change {
                Delta::Added(node) => self.start(node, stop.child_token()),
                Delta::Updated { .. } => {}
                Delta::Deleted(node) => self.stop(object::name(&node.metadata)),
            }
        }
    }

    fn start(&mut self, node: Arc<Node>, stop: CancellationToken) {
        let name = object::name(&node.metadata).to_owned();
        // A node of this process has a kubelet already.
        if self.power_states.contains(&name) {
            return;
        }
        let Some(index) = self.unused.next().or_else(|| self.released.pop_front()) else {
            tracing::warn!(%name, "failed to simulate node: the limit is {FAKE_NODES_MAX} fake nodes");
            return;
        };
        let fake = Arc::clone(&self.fake);
        let power = self.power_states.add(name.clone());
        let kubelet =
            run_fake(move || fake.adopt(Arc::clone(&node), index), power, (self.clock.clone(), stop));
        self.running.insert(name, (index, AbortOnDropHandle::new(tokio::spawn(kubelet))));
    }

    fn stop(&mut self, name: &str) {
        if let Some((index, _kubelet)) = self.running.remove(name) {
            self.power_states.remove(name);
            self.released.push_back(index);
        }
    }
}
