//! The kubelet's informers: its own Node, the pods bound to it, and Services.

use coracle_client::{Informer, Informers};
use coracle_objects::pod::node_name;
use k8s_openapi::api::core::v1::{Node, Pod, Service};

/// The informers of one kubelet. Cheap to clone.
#[derive(Clone)]
pub struct NodeInformers {
    pub(crate) node: Informer<Node>,
    pub(crate) pods: Informer<Pod>,
    pub(crate) services: Informer<Service>,
}

impl NodeInformers {
    /// Per-node views of the process's shared informers, which must outlive the kubelet.
    #[must_use]
    pub fn shared(informers: &Informers, name: &str) -> Self {
        Self {
            node: informers.get::<Node>().partition("name", |node| node.metadata.name.as_deref(), name),
            // The controllers have the same index.
            pods: informers.get::<Pod>().partition("node", node_name, name),
            services: informers.get(),
        }
    }

    /// Dedicated informers, filtered to what a node is authorized to read.
    pub(crate) fn node_scoped(informers: &Informers, name: &str) -> Self {
        Self::with_services(informers, name, informers.get())
    }

    /// Dedicated informers for the Node and its pods, and a shared one for Services.
    #[must_use]
    pub fn with_services(informers: &Informers, name: &str, services: Informer<Service>) -> Self {
        Self {
            node: informers.get_filtered(None, Some(&format!("metadata.name={name}"))),
            pods: informers.get_filtered(None, Some(&format!("spec.nodeName={name}"))),
            services,
        }
    }

    /// The pods that are bound to the node.
    #[must_use]
    pub fn pods(&self) -> Informer<Pod> {
        self.pods.clone()
    }
}
