//! Resolves references to objects outside the Gateway API: Services, Namespaces and certificates. A
//! cross-namespace reference needs a ReferenceGrant; without one, the error does not reveal whether the
//! target exists.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use coracle_objects::gateway::GROUP;
use coracle_objects::object::selects;
use k8s_openapi::api::core::v1::{Namespace, Service};

use super::conditions::Fault;
use super::objects::{Namespaces, ObjectRef, ReferenceGrant};
use crate::gateway::table::{Reference, ReferenceKind};

/// Looks up objects outside the Gateway API.
pub trait Lookup {
    /// The Service of this name.
    fn service(&self, namespace: &str, name: &str) -> Option<Arc<Service>>;
    /// The Namespace of this name.
    fn namespace(&self, name: &str) -> Option<Arc<Namespace>>;
    /// Whether a Node has this address.
    fn is_node_address(&self, address: IpAddr) -> bool;
}

/// Whether gateways can use a certificate for a purpose; `None` if they do not have it.
pub type CertificateCheck<'a> = &'a dyn Fn(&Reference, Purpose) -> Option<bool>;

/// How a referenced certificate is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Purpose {
    /// The gateway's own identity: a Secret with `tls.crt` and `tls.key`.
    Identity,
    /// A CA for verifying peers: a ConfigMap or Secret with `ca.crt`.
    Authority,
}

/// The object that holds a reference.
#[derive(Clone, Copy)]
pub(super) struct Referrer<'a> {
    pub(super) kind: &'static str,
    pub(super) namespace: &'a str,
}

/// The reasons under which one field's faults are reported.
#[derive(Clone, Copy)]
pub(super) struct Reasons {
    pub(super) wrong_kind: &'static str,
    pub(super) invalid: &'static str,
}

/// Resolves references and collects the certificates that they are permitted to use.
pub(super) struct Resolver<'a> {
    pub(super) lookup: &'a dyn Lookup,
    pub(super) validity: CertificateCheck<'a>,
    pub(super) grants: &'a [Arc<ReferenceGrant>],
    pub(super) certificates: BTreeSet<Reference>,
}

impl Resolver<'_> {
    /// The certificate that `to` names, if `from` may use it and it is valid.
    pub(super) fn certificate(
        &mut self,
        from: Referrer<'_>,
        to: &ObjectRef,
        purpose: Purpose,
        reasons: Reasons,
    ) -> Result<Reference, Fault> {
        self.check_reference_grant(from, to)?;
        let kind = match (to.group.as_str(), to.kind.as_str(), purpose) {
            ("", "Secret", _) => ReferenceKind::Secret,
            ("", "ConfigMap", Purpose::Authority) => ReferenceKind::ConfigMap,
            (group, kind, _) => {
                let message = format!("Unsupported certificate reference: kind {kind} in group {group:?}");
                return Err(Fault::new(reasons.wrong_kind, message));
            }
        };
        let namespace = to.namespace_or(from.namespace).to_owned();
        let reference = Reference { kind, namespace, name: to.name.clone() };
        self.certificates.insert(reference.clone());
        let problem = match ((self.validity)(&reference, purpose), purpose) {
            (Some(true), _) => return Ok(reference),
            (Some(false), Purpose::Identity) => "does not contain a valid key pair in tls.crt and tls.key",
            (Some(false), Purpose::Authority) => "has no certificate in ca.crt",
            (None, _) => "was not found",
        };
        Err(Fault::new(reasons.invalid, format!("{} {}/{} {problem}", to.kind, reference.namespace, to.name)))
    }

    /// Rejects a reference into another namespace that has no ReferenceGrant for it.
    pub(super) fn check_reference_grant(&self, from: Referrer<'_>, to: &ObjectRef) -> Result<(), Fault> {
        let namespace = to.namespace_or(from.namespace);
        let is_source =
            |source: &ObjectRef| source.is(GROUP, from.kind) && source.namespace_or("") == from.namespace;
        let is_target = |target: &ObjectRef| {
            target.is(&to.group, &to.kind) && (target.name.is_empty() || target.name == to.name)
        };
        let allows = |grant: &Arc<ReferenceGrant>| {
            grant.namespace() == namespace
                && grant.spec.from.iter().any(is_source)
                && grant.spec.to.iter().any(is_target)
        };
        if namespace == from.namespace || self.grants.iter().any(allows) {
            return Ok(());
        }
        let message =
            format!("No ReferenceGrant allows the reference to {} {namespace}/{}", to.kind, to.name);
        Err(Fault::new("RefNotPermitted", message))
    }

    /// Whether an object in `own` that allows these namespaces allows `other`.
    pub(super) fn allows_namespace(&self, allowed: &Namespaces, own: &str, other: &str) -> bool {
        match (allowed.from.as_str(), &allowed.selector) {
            ("All", _) => true,
            ("Same", _) => own == other,
            ("Selector", Some(selector)) => self
                .lookup
                .namespace(other)
                .is_some_and(|namespace| selects(selector, namespace.metadata.labels.as_ref())),
            _ => false,
        }
    }
}
