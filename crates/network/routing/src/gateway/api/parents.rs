//! What routes attach to: Gateways of our classes and their ListenerSets, in the order in which they win conflicts.

use std::net::IpAddr;

use coracle_host_ownership::owners::Claimant;
use coracle_objects::gateway::GROUP;
use ipnet::IpNet;

use super::addresses::{self, Assignments};
use super::conditions::Fault;
use super::objects::{Gateway, GatewayClass, ListenerSet, ListenerSpec, ObjectRef, Objects};
use super::references::{Purpose, Reasons, Referrer, Resolver};
use crate::gateway::table::Reference;

const CLIENT_CERTIFICATE: Reasons =
    Reasons { wrong_kind: "InvalidClientCertificateRef", invalid: "InvalidClientCertificateRef" };

/// A Gateway, or one of its ListenerSets.
#[derive(Clone)]
pub(super) struct Parent<'a> {
    pub(super) gateway: &'a Gateway,
    /// `None` for the Gateway itself.
    pub(super) set: Option<&'a ListenerSet>,
    /// Why it is not accepted; its listeners are then ignored.
    pub(super) rejection: Option<Fault>,
    /// Where the Gateway listens; `None` stands for the nodes' own addresses.
    pub(super) addresses: Vec<Option<IpAddr>>,
    /// Its class's address range.
    pub(super) range: Option<IpNet>,
    /// Whether its addresses or range are invalid, so that it keeps its published pool address.
    pub(super) keeps_published: bool,
    /// Whether it requests a node's address, which it then shares with Gateways that request none.
    has_node_address: bool,
    /// The client certificate that the Gateway presents to backends.
    pub(super) client_certificate: Result<Option<Reference>, Fault>,
}

/// All parents, the oldest first. A ListenerSet counts as no older than its Gateway, and follows it.
pub(super) fn collect<'a>(objects: &'a Objects, resolver: &mut Resolver<'_>) -> Vec<Parent<'a>> {
    let assignments = Assignments::new(objects, resolver.lookup);
    let mut parents = Vec::new();
    for (gateway, class) in objects.our_gateways() {
        let parent = Parent::from_gateway(gateway, class, &assignments, resolver);
        let sets = objects
            .listener_sets
            .iter()
            .filter(|set| parent.matches_reference(&set.spec.parent_ref, set.namespace()));
        parents.extend(sets.map(|set| parent.with_set(set, resolver)));
        parents.push(parent);
    }
    parents.sort_by_key(|parent| {
        let gateway = parent.gateway.conflict_rank();
        let set = parent.set.map(|set| set.conflict_rank());
        (gateway.0.max(set.and_then(|set| set.0)), gateway, set)
    });
    parents
}

/// Why a class of ours is not accepted.
pub(super) fn class_rejection(class: &GatewayClass) -> Option<Fault> {
    let message = "Parameters are not supported: remove parametersRef from the GatewayClass";
    let parameters = class.spec.parameters_ref.as_ref().map(|_| Fault::new("InvalidParameters", message));
    parameters.or_else(|| addresses::address_pool(class).err())
}

impl<'a> Parent<'a> {
    fn from_gateway(
        gateway: &'a Gateway,
        class: &GatewayClass,
        assignments: &Assignments<'_>,
        resolver: &mut Resolver<'_>,
    ) -> Self {
        let addresses = assignments.addresses(gateway, class);
        let range = addresses::address_pool(class);
        let parameters =
            gateway.spec.infrastructure.parameters_ref.as_ref().map(|_| {
                Fault::new("InvalidParameters", "Parameters are not supported: remove parametersRef")
            });
        let from = Referrer { kind: "Gateway", namespace: gateway.namespace() };
        let certificate = gateway.spec.tls.backend.client_certificate_ref.as_ref();
        let certificate =
            certificate.map(|to| resolver.certificate(from, to, Purpose::Identity, CLIENT_CERTIFICATE));
        Self {
            gateway,
            set: None,
            rejection: class_rejection(class).or(parameters).or_else(|| addresses.clone().err()),
            has_node_address: addresses
                .iter()
                .flatten()
                .flatten()
                .any(|address| resolver.lookup.is_node_address(*address)),
            keeps_published: addresses.is_err() && !matches!(range, Ok(None)),
            addresses: addresses.unwrap_or_default(),
            range: range.ok().flatten(),
            client_certificate: certificate.transpose(),
        }
    }

    fn with_set(&self, set: &'a ListenerSet, resolver: &Resolver<'_>) -> Self {
        let allowed = &self.gateway.spec.allowed_listeners.namespaces;
        let rejection = if resolver.allows_namespace(allowed, self.gateway.namespace(), set.namespace()) {
            self.rejection.as_ref().map(|_| Fault::new("ParentNotAccepted", "The Gateway is not accepted"))
        } else {
            Some(Fault::new("NotAllowed", "The Gateway's allowedListeners do not include this namespace"))
        };
        Self { set: Some(set), rejection, ..self.clone() }
    }

    pub(super) fn referrer(&self) -> Referrer<'a> {
        match self.set {
            Some(set) => Referrer { kind: "ListenerSet", namespace: set.namespace() },
            None => Referrer { kind: "Gateway", namespace: self.gateway.namespace() },
        }
    }

    /// An object in `namespace` that uses a host through this parent.
    pub(super) fn claimant(&self, namespace: &'a str) -> Claimant<'a> {
        Claimant { namespace, gateway_namespace: self.gateway.namespace() }
    }

    pub(super) fn listeners(&self) -> &'a [ListenerSpec] {
        self.set.map_or(&self.gateway.spec.listeners, |set| &set.spec.listeners)
    }

    /// Whether a reference of an object in the namespace `local` names this parent.
    pub(super) fn matches_reference(&self, reference: &ObjectRef, local: &str) -> bool {
        let Referrer { kind, namespace } = self.referrer();
        let name = self.set.map_or(self.gateway.name(), |set| set.name());
        reference.name == name && reference.is(GROUP, kind) && reference.namespace_or(local) == namespace
    }

    pub(super) fn shares_address_with(&self, other: &Self) -> bool {
        let meets = |a: &Self, b: &Self| a.has_node_address && b.addresses.contains(&None);
        meets(self, other)
            || meets(other, self)
            || self.addresses.iter().any(|address| other.addresses.contains(address))
    }

    pub(super) fn shares_gateway_with(&self, other: &Self) -> bool {
        std::ptr::eq(self.gateway, other.gateway)
    }
}
