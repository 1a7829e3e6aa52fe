//! Which listeners are served: their protocols, certificates and route kinds, and their conflicts.
//!
//! Gateways may share addresses. Listeners of different Gateways with the same address, port and host name are merged
//! if they differ in nothing but their certificates; of any others that cannot be told apart, the older wins.

use coracle_host_ownership::owners::HostOwners;
use coracle_objects::gateway::GROUP;

use super::conditions::Fault;
use super::hosts;
use super::objects::{ListenerSpec, ObjectRef};
use super::parents::Parent;
use super::references::{Purpose, Reasons, Referrer, Resolver};
use crate::gateway::table::{Host, Reference, ServerTls};

const CERTIFICATE: Reasons =
    Reasons { wrong_kind: "InvalidCertificateRef", invalid: "InvalidCertificateRef" };
const AUTHORITY: Reasons =
    Reasons { wrong_kind: "InvalidCACertificateKind", invalid: "InvalidCACertificateRef" };

/// A listener and its validation results.
pub(super) struct ResolvedListener<'a> {
    /// Index of its Gateway or ListenerSet among the parents.
    pub(super) parent: usize,
    pub(super) spec: &'a ListenerSpec,
    pub(super) host: Host,
    /// The kinds of routes that may attach.
    pub(super) kinds: Vec<&'static str>,
    /// `None` where TLS is not terminated.
    pub(super) tls: Option<ServerTls>,
    /// The first reference that could not be resolved.
    pub(super) unresolved: Option<Fault>,
    /// Why it is not served.
    pub(super) rejection: Option<Fault>,
}

/// The listeners of all accepted parents, in the order of the parents.
pub(super) fn collect<'a>(
    parents: &[Parent<'a>],
    owners: &HostOwners,
    resolver: &mut Resolver<'_>,
) -> Vec<ResolvedListener<'a>> {
    let mut listeners: Vec<ResolvedListener<'a>> = Vec::new();
    for (index, parent) in parents.iter().enumerate().filter(|(_, parent)| parent.rejection.is_none()) {
        for spec in parent.listeners() {
            let mut listener = ResolvedListener::new(index, parent, spec, resolver);
            let mut served = listeners.iter().filter(|older| older.is_served() && older.parent != index);
            let conflict = served.find_map(|older| conflict(older, &listener, parents));
            listener.rejection =
                conflict.or_else(|| ownership_fault(spec, parent, owners)).or(listener.rejection);
            listeners.push(listener);
        }
        let first = listeners.len() - parent.listeners().len();
        reject_mutual_conflicts(&mut listeners[first..], parents);
    }
    listeners
}

/// Why a listener may not have its host name. One without a name is checked through its routes.
fn ownership_fault(spec: &ListenerSpec, parent: &Parent<'_>, owners: &HostOwners) -> Option<Fault> {
    let name = spec.hostname.as_deref()?;
    let denial = owners.check(name, parent.claimant(parent.referrer().namespace)).err()?;
    Some(Fault::new("HostnameConflict", format!("Hostname {name} is not served: {denial}")))
}

/// Among the listeners of one object none is older, and the specification forbids picking a winner.
fn reject_mutual_conflicts(listeners: &mut [ResolvedListener<'_>], parents: &[Parent<'_>]) {
    let conflict_of = |listener: &ResolvedListener<'_>| {
        let mut others =
            listeners.iter().filter(|other| other.is_served() && !std::ptr::eq(*other, listener));
        others.find_map(|other| conflict(other, listener, parents))
    };
    let conflicts: Vec<_> = listeners.iter().map(conflict_of).collect();
    for (listener, conflict) in listeners.iter_mut().zip(conflicts) {
        listener.rejection = conflict.or(listener.rejection.take());
    }
}

/// Why `listener` conflicts with `served`. The message does not name `served`, which may belong to another
/// tenant.
fn conflict(
    served: &ResolvedListener<'_>,
    listener: &ResolvedListener<'_>,
    parents: &[Parent<'_>],
) -> Option<Fault> {
    let a = &parents[served.parent];
    let b = &parents[listener.parent];
    let port = served.spec.port;
    if listener.spec.port != port || listener.spec.protocol == "UDP" || !a.shares_address_with(b) {
        return None;
    }
    let has_tls =
        |listener: &ResolvedListener<'_>| matches!(listener.spec.protocol.as_str(), "HTTPS" | "TLS");
    let is_same_protocol = served.spec.protocol == listener.spec.protocol;
    let is_same_host = served.host == listener.host;
    if !is_same_protocol && (is_same_host || !has_tls(served) || !has_tls(listener)) {
        let message = format!("Another listener uses protocol {} on port {port}", served.spec.protocol);
        return Some(Fault::new("ProtocolConflict", message));
    }
    // A listener that is already invalid reports its own error instead.
    let can_merge = || {
        !a.shares_gateway_with(b)
            && (!listener.is_served() || served.client_validation() == listener.client_validation())
    };
    let message = || format!("Another listener uses this hostname on port {port}");
    (is_same_host && !can_merge()).then(|| Fault::new("HostnameConflict", message()))
}

impl<'a> ResolvedListener<'a> {
    fn new(index: usize, parent: &Parent<'_>, spec: &'a ListenerSpec, resolver: &mut Resolver<'_>) -> Self {
        let host = hosts::parse(spec.hostname.as_deref());
        let mut listener = Self {
            parent: index,
            spec,
            host,
            kinds: Vec::new(),
            tls: None,
            unresolved: None,
            rejection: None,
        };
        match spec.protocol.as_str() {
            "HTTP" => listener.choose_kinds(&["HTTPRoute", "GRPCRoute"]),
            "HTTPS" => {
                listener.choose_kinds(&["HTTPRoute", "GRPCRoute"]);
                listener.terminate_tls(parent, resolver);
            }
            "TLS" => {
                listener.choose_kinds(&["TLSRoute"]);
                if spec.tls.mode != "Passthrough" {
                    listener.terminate_tls(parent, resolver);
                }
            }
            other => {
                let message = format!("The protocol must be HTTP, HTTPS or TLS, not {other}");
                listener.rejection = Some(Fault::new("UnsupportedProtocol", message));
            }
        }
        listener
    }

    pub(super) fn is_served(&self) -> bool {
        self.rejection.is_none()
    }

    /// Its client CAs, and whether it allows unverified clients.
    fn client_validation(&self) -> Option<(&[Reference], bool)> {
        self.tls.as_ref().map(|tls| (tls.client_authorities.as_slice(), tls.allows_unverified_clients))
    }

    fn choose_kinds(&mut self, supported: &[&'static str]) {
        let requested = &self.spec.allowed_routes.kinds;
        let is_allowed = |kind: &&str| {
            requested.is_empty() || requested.iter().any(|route_kind| route_kind.is(GROUP, kind))
        };
        self.kinds = supported.iter().copied().filter(is_allowed).collect();
        if let Some(other) =
            requested.iter().find(|route_kind| !supported.iter().any(|kind| route_kind.is(GROUP, kind)))
        {
            let message = format!(
                "Listener protocol {} does not support route kind {}",
                self.spec.protocol, other.kind
            );
            self.unresolved = Some(Fault::new("InvalidRouteKinds", message));
        }
    }

    fn terminate_tls(&mut self, parent: &Parent<'_>, resolver: &mut Resolver<'_>) {
        let references = &self.spec.tls.certificate_refs;
        let certificates = self.resolve(parent.referrer(), references, Purpose::Identity, resolver);
        if certificates.is_empty() {
            let fault = Fault::new(CERTIFICATE.invalid, "The listener has no valid certificate");
            self.unresolved.get_or_insert(fault.clone());
            self.rejection = Some(Fault { reason: "Invalid", ..fault });
        }
        let mut tls = ServerTls { certificates, ..ServerTls::default() };
        let frontend = &parent.gateway.spec.tls.frontend;
        let settings = frontend.per_port.iter().find(|settings| settings.port == self.spec.port);
        let validation = &settings.map_or(&frontend.default, |settings| &settings.tls).validation;
        if let Some(validation) = validation.as_ref().filter(|_| self.spec.protocol == "HTTPS") {
            let from = Referrer { kind: "Gateway", namespace: parent.gateway.namespace() };
            tls.client_authorities =
                self.resolve(from, &validation.ca_certificate_refs, Purpose::Authority, resolver);
            tls.allows_unverified_clients = validation.mode == "AllowInsecureFallback";
            if tls.client_authorities.is_empty() {
                let message = "No valid CA certificate is available to verify clients";
                self.rejection = Some(Fault::new("NoValidCACertificate", message));
            }
        }
        self.tls = Some(tls);
    }

    /// Resolves certificate references. Returns the valid ones and records the first error.
    fn resolve(
        &mut self,
        from: Referrer<'_>,
        references: &[ObjectRef],
        purpose: Purpose,
        resolver: &mut Resolver<'_>,
    ) -> Vec<Reference> {
        let reasons = if purpose == Purpose::Identity { CERTIFICATE } else { AUTHORITY };
        let results = references.iter().map(|to| resolver.certificate(from, to, purpose, reasons));
        results
            .filter_map(|result| result.map_err(|fault| _ = self.unresolved.get_or_insert(fault)).ok())
            .collect()
    }
}
