//! Resolves backend references and their BackendTLSPolicies. A port with an invalid policy gets no requests:
//! there is no fallback to plain text.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Service, ServicePort as PortSpec};

use super::conditions::Fault;
use super::objects::{BackendTlsPolicy, Gateway, ObjectRef, Objects};
use super::parents::Parent;
use super::references::{Purpose, Reasons, Referrer, Resolver};
use crate::gateway::table::{BackendTls, ServicePort, Trust};

const AUTHORITY: Reasons = Reasons { wrong_kind: "InvalidKind", invalid: "InvalidCACertificateRef" };
/// Values of `appProtocol` that select HTTP/2: the standard one, and those that Istio has made common.
const HTTP2: [&str; 3] = ["kubernetes.io/h2c", "grpc", "http2"];

/// All BackendTLSPolicies, the oldest first.
pub(super) struct Policies<'a> {
    pub(super) all: Vec<ResolvedPolicy<'a>>,
    /// By namespace and name of a Service.
    by_service: HashMap<(&'a str, &'a str), Vec<Targeting<'a>>>,
}

/// The index of a policy, and the name of the port that it is for.
type Targeting<'a> = (usize, Option<&'a str>);

/// A policy and its resolution results.
pub(super) struct ResolvedPolicy<'a> {
    pub(super) object: &'a BackendTlsPolicy,
    /// The Gateways whose routes reference one of its targets, by namespace and name.
    pub(super) ancestors: BTreeMap<(&'a str, &'a str), Ancestor>,
}

/// A policy's status for one Gateway.
#[derive(Default)]
pub(super) struct Ancestor {
    pub(super) rejection: Option<Fault>,
    pub(super) unresolved: Option<Fault>,
}

/// The port that a route's reference names. Its TLS is up to [`Policies::apply`].
pub(super) fn service_port(
    from: Referrer<'_>,
    to: &ObjectRef,
    resolver: &Resolver<'_>,
) -> Result<(ServicePort, Arc<Service>), Fault> {
    if !to.is("", "Service") {
        let message = format!("A backend must be a Service, not kind {} of group {:?}", to.kind, to.group);
        return Err(Fault::new("InvalidKind", message));
    }
    resolver.check_reference_grant(from, to)?;
    let namespace = to.namespace_or(from.namespace);
    let name = &to.name;
    let port = to.port.unwrap_or_default();
    let fault = |reason, problem: &str| Fault::new(reason, format!("Service {namespace}/{name} {problem}"));
    let service =
        resolver.lookup.service(namespace, name).ok_or_else(|| fault("BackendNotFound", "was not found"))?;
    // It could lead into another namespace without a grant (CVE-2021-25740).
    if service.spec.as_ref().is_some_and(|spec| spec.type_.as_deref() == Some("ExternalName")) {
        return Err(fault("InvalidKind", "is of type ExternalName"));
    }
    let spec = tcp_port(&service, port)
        .ok_or_else(|| fault("BackendNotFound", &format!("has no TCP port {port}")))?;
    let is_http2 = from.kind == "GRPCRoute"
        || spec.app_protocol.as_deref().is_some_and(|protocol| HTTP2.contains(&protocol));
    Ok((
        ServicePort { namespace: namespace.to_owned(), name: name.clone(), port, is_http2, tls: None },
        service,
    ))
}

fn tcp_port(service: &Service, number: u16) -> Option<&PortSpec> {
    ports(service).find(|port| {
        port.port == i32::from(number) && port.protocol.as_deref().is_none_or(|protocol| protocol == "TCP")
    })
}

fn ports(service: &Service) -> impl Iterator<Item = &PortSpec> {
    service.spec.iter().flat_map(|spec| spec.ports.iter().flatten())
}

impl<'a> Policies<'a> {
    pub(super) fn new(objects: &'a Objects) -> Self {
        let mut all: Vec<_> = objects
            .policies
            .iter()
            .map(|object| ResolvedPolicy { object, ancestors: BTreeMap::new() })
            .collect();
        all.sort_by_key(|policy| policy.object.conflict_rank());
        let mut by_service: HashMap<_, Vec<_>> = HashMap::new();
        for (index, object) in all.iter().map(|policy| policy.object).enumerate() {
            for target in object.spec.target_refs.iter().filter(|target| target.is("", "Service")) {
                let key = (object.namespace(), target.name.as_str());
                by_service.entry(key).or_default().push((index, target.section_name.as_deref()));
            }
        }
        Self { all, by_service }
    }

    /// Applies the matching policy's TLS settings to `target`. A port's policy takes precedence over the
    /// whole Service's. Every policy of the Service gets the parent's Gateway as an ancestor. Returns `None`
    /// if the policy or the Gateway's client certificate is invalid, which their statuses report.
    pub(super) fn apply(
        &mut self,
        target: ServicePort,
        service: &Service,
        parent: &Parent<'a>,
        resolver: &mut Resolver<'_>,
    ) -> Result<Option<ServicePort>, Fault> {
        let key = (target.namespace.as_str(), target.name.as_str());
        let targeting = self.by_service.get(&key).map_or(&[][..], Vec::as_slice);
        let port = tcp_port(service, target.port);
        let first_for = |section: Option<&str>| {
            targeting.iter().position(|(_, target_section)| *target_section == section)
        };
        let chosen = first_for(port.and_then(|port| port.name.as_deref())).or_else(|| first_for(None));
        let mut tls = None;
        for (position, &(index, section)) in targeting.iter().enumerate() {
            let policy = &mut self.all[index];
            let settings = policy.resolve(parent.gateway, resolver);
            if first_for(section) != Some(position) {
                policy
                    .reject(parent.gateway, Fault::new("Conflicted", "An older policy has the same target"));
            } else if section.is_some() && ports(service).all(|port| port.name.as_deref() != section) {
                policy.reject(
                    parent.gateway,
                    Fault::new("TargetNotFound", "The Service has no port matching sectionName"),
                );
            } else if chosen == Some(position) {
                tls = Some(settings);
            }
        }
        match (tls, &parent.client_certificate) {
            (None, _)
                if port.is_some_and(|port| port.app_protocol.as_deref() == Some("kubernetes.io/wss")) =>
            {
                let message = format!("Service {}/{} requires TLS but has no BackendTLSPolicy", key.0, key.1);
                Err(Fault::new("UnsupportedProtocol", message))
            }
            (None, _) => Ok(Some(target)),
            (Some(Some(tls)), Ok(certificate)) => {
                let tls = Some(BackendTls { client_certificate: certificate.clone(), ..tls });
                Ok(Some(ServicePort { tls, ..target }))
            }
            (Some(_), _) => Ok(None),
        }
    }
}

impl<'a> ResolvedPolicy<'a> {
    /// Resolves the policy's TLS settings; `None` if it has no valid CA.
    fn resolve(&mut self, gateway: &'a Gateway, resolver: &mut Resolver<'_>) -> Option<BackendTls> {
        let validation = &self.object.spec.validation;
        let from = Referrer { kind: "BackendTLSPolicy", namespace: self.object.namespace() };
        let mut authorities = Vec::new();
        let ancestor = self.ancestor(gateway);
        for to in &validation.ca_certificate_refs {
            match resolver.certificate(from, to, Purpose::Authority, AUTHORITY) {
                Ok(authority) => authorities.push(authority),
                Err(fault) => _ = ancestor.unresolved.get_or_insert(fault),
            }
        }
        let trust = match validation.well_known_ca_certificates.as_deref() {
            Some("System") => Ok(Trust::System),
            Some(_) => Err(Fault::new("Invalid", "wellKnownCACertificates must be System")),
            None if authorities.is_empty() => Err(Fault::new(
                "NoValidCACertificate",
                "No valid CA certificate is available to verify backends",
            )),
            None => Ok(Trust::Authorities(authorities)),
        };
        let trust = trust.map_err(|fault| self.reject(gateway, fault)).ok()?;
        let names =
            validation.subject_alt_names.iter().filter_map(|name| name.hostname.clone().or(name.uri.clone()));
        let server_name = validation.hostname.clone();
        Some(BackendTls { server_name, trust, subject_alt_names: names.collect(), client_certificate: None })
    }

    fn reject(&mut self, gateway: &'a Gateway, fault: Fault) {
        self.ancestor(gateway).rejection.get_or_insert(fault);
    }

    fn ancestor(&mut self, gateway: &'a Gateway) -> &mut Ancestor {
        self.ancestors.entry((gateway.namespace(), gateway.name())).or_default()
    }
}
