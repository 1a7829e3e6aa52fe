//! Settings of individual agents, as kind's config file gives them.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use coracle_client::Api;
use coracle_kubelet::NodeMount;
use coracle_objects::gateway::SKIP_DEFAULTS;
use coracle_objects::storage::local_path::OVERCOMMIT;
use k8s_openapi::api::core::v1::{self as core, Node, Taint};
use kube::api::{ObjectMeta, PostParams};

use crate::port_mapping::PortMapping;

/// An agent with a custom name and a separate file system.
#[derive(Debug, Clone, Default)]
pub struct NodeSpec {
    /// The name of the Node.
    pub name: String,
    /// Additional labels.
    pub labels: BTreeMap<String, String>,
    /// Initial taints.
    pub taints: Vec<Taint>,
    /// The parts of the machine that `hostPath` volumes can reach. Other paths are private to the node.
    pub mounts: Vec<NodeMount>,
    /// Ports of the machine that are forwarded to the node.
    pub port_mappings: Vec<PortMapping>,
}

impl NodeSpec {
    /// Creates the Node before its kubelet starts. Kubelets may not set role labels, and no pod must be scheduled
    /// before the taints are in place.
    pub(crate) async fn register(&self, client: kube::Client) -> Result<()> {
        let name = Some(self.name.clone());
        let labels = Some(self.labels.clone());
        // kind binds claims of any size, and has neither the Gateway API nor a default IngressClass.
        let annotations =
            Some([OVERCOMMIT, SKIP_DEFAULTS].map(|key| (key.to_owned(), "true".to_owned())).into());
        let node = Node {
            metadata: ObjectMeta { name, labels, annotations, ..ObjectMeta::default() },
            spec: Some(core::NodeSpec { taints: Some(self.taints.clone()), ..Default::default() }),
            status: None,
        };
        let created = Api::<Node>::all(client).create(&PostParams::default(), &node).await;
        created.map(drop).with_context(|| format!("failed to create node {}", self.name))
    }
}
