//! The watch of certificate copies, which an agent stops when it loses access to them.

use std::collections::HashSet;

use coracle_client::{Informer, Informers, Selection, Selections, Subscription};
use coracle_objects::autonomy::gets_gateway_certificates;
use coracle_objects::gateway::NAMESPACE;
use coracle_objects::object;
use k8s_openapi::api::core::v1::{Node, Secret};

/// Starts and stops the watch.
pub(super) struct SecretWatch {
    informers: Informers,
    node_name: String,
    /// Has this node while its labels deny access.
    revoked: Informer<Node>,
    /// `None` if the gateway does not use a node's credentials, and so cannot lose access.
    dedicated: Option<(Informer<Secret>, Selections)>,
}

impl SecretWatch {
    pub(super) fn new(informers: &Informers, node_name: &str, is_agent: bool) -> Self {
        let name = node_name.to_owned();
        let revoked = informers.get::<Node>().filtered(move |node: &Node| {
            object::name(&node.metadata) == name
                && !gets_gateway_certificates(|key| object::label(&node.metadata, key))
        });
        let dedicated = is_agent.then(|| informers.get_union::<Secret>());
        Self { informers: informers.clone(), node_name: node_name.to_owned(), revoked, dedicated }
    }

    /// Reports the node as added when it loses access, and as deleted when it regains access.
    pub(super) fn revocations(&self) -> Subscription<Node> {
        self.revoked.subscribe()
    }

    /// Whether the API server would deny the watch.
    pub(super) fn is_denied(&self) -> bool {
        self.dedicated.is_some() && self.revoked.get(None, &self.node_name).is_some()
    }

    /// Starts the watch unless it is running. Every call returns the same informer.
    pub(super) fn start(&self) -> Informer<Secret> {
        let Some((secrets, selections)) = &self.dedicated else { return self.informers.get_in(NAMESPACE) };
        let selection = Selection { namespace: Some(NAMESPACE.to_owned()), ..Selection::default() };
        selections.set(HashSet::from([selection]));
        secrets.clone()
    }

    /// Stops a denied watch, which deletes all Secrets from the informer. Otherwise, resumes it if it `is_needed`.
    pub(super) fn apply_access(&self, is_needed: bool) {
        if let Some((_, selections)) = self.dedicated.as_ref().filter(|_| self.is_denied()) {
            selections.set(HashSet::new());
        } else if is_needed {
            self.start();
        }
    }
}
