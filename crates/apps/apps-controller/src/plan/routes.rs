//! The Service and the Ingress of a service, and the state of each host.

use coracle_apps_types::pod::PORT_NAME;
use coracle_apps_types::{ConditionStatus, HostStatus, Issuer, condition, names, reason};
use coracle_host_ownership::claim_times::CLAIMED_AT;
use coracle_images::Digest;
use coracle_objects::gateway::{CLASS, ISSUED_DIGEST, ISSUER, tls_field_path};
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::api::networking::v1::{
    HTTPIngressPath, HTTPIngressRuleValue, Ingress, IngressBackend, IngressRule, IngressServiceBackend,
    IngressSpec, IngressTLS, ServiceBackendPort,
};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::access::{self, Annotations, SSL_REDIRECT};
use super::changes::{Changes, set_annotation};
use super::context::Context;
use super::hosts::Host;
use super::snapshot::Problem;
use super::status::{self, State};
use super::{preview_routes, workloads};

/// On an issued certificate's Secret: its issuer. A certificate that a user has provided lacks it.
const ISSUER_NAME: &str = "cert-manager.io/issuer-name";
/// The reasons of the events that explain a missing certificate.
const ISSUANCE_FAILURES: [&str; 4] = ["CannotIssue", "IssuingFailed", "OrderDelayed", "HostConflict"];
/// How long after the creation of its Ingress an App waits for a gateway to open its ports, in seconds.
const GATEWAY_START_S: i64 = 10;

/// Brings the Service and the Ingress up to date, and deletes the certificates of removed hosts.
pub(super) fn sync(context: &Context<'_>, changes: &mut Changes<'_>) {
    let snapshot = context.snapshot;
    if context.hosts.all.is_empty() {
        changes.remove(snapshot.service.as_deref());
    } else {
        changes.ensure(snapshot.service.as_deref(), |live| service(context, live));
    }
    // Annotations can restrict access, and must still be there when the App is a service again.
    let is_annotated =
        snapshot.ingress.as_deref().is_some_and(|live| context.owns(live) && has_user_annotations(live));
    let annotations = access::annotations(context);
    preview_routes::sync(context, changes, &annotations);
    // A preview gets its hosts only once their protected paths have routes.
    let is_held = changes.writes_kind("Ingress");
    if context.hosts.all.is_empty() && !is_annotated {
        changes.remove(snapshot.ingress.as_deref());
    } else {
        let live = snapshot.ingress.as_deref();
        if live.is_some() || !is_held {
            changes.ensure(live, |live| ingress(context, live, annotations));
        }
    }

    // The issuer would replace a certificate while the Ingress still asks for it.
    if changes.writes_kind("Ingress") {
        return;
    }
    for secret in snapshot.secrets.iter().filter(|secret| is_issued(secret)) {
        if context.hosts.all.iter().all(|host| host.secret != secret.metadata.name) {
            changes.remove(Some(&**secret));
        }
    }
}

fn has_user_annotations(ingress: &Ingress) -> bool {
    access::user_annotations(ingress)
        .iter()
        .any(|(key, value)| key != ISSUER && key != CLAIMED_AT && !(key == SSL_REDIRECT && value == "true"))
}

/// Whether a Secret still has the certificate that the issuer stored, rather than a user's.
fn is_issued(secret: &Secret) -> bool {
    let chain = secret.data.as_ref().and_then(|data| data.get("tls.crt"));
    chain.is_some_and(|chain| {
        object::annotation(&secret.metadata, ISSUED_DIGEST) == Some(&Digest::of(&chain.0).to_hex())
    })
}

/// The state of each host.
pub(super) fn host_statuses(context: &Context<'_>, changes: &Changes<'_>) -> Vec<HostStatus> {
    let status = |host: &Host| {
        let earlier = context.app.status.hosts.iter().find(|earlier| earlier.name == host.name);
        let earlier = earlier.map_or(&[][..], |earlier| &earlier.conditions);

        let routed = route_state(context, changes, host);
        let urls = if routed.status == ConditionStatus::True { host.urls.to_vec() } else { Vec::new() };
        let mut conditions = vec![status::condition(context, earlier, condition::ROUTED, routed)];
        if let Some(secret) = &host.secret
            && host.conflict.is_none()
        {
            let state = certificate_state(context, secret);
            conditions.push(status::condition(context, earlier, condition::CERTIFICATE_READY, state));
        }
        HostStatus { name: host.name.clone(), urls, secret_name: host.secret.clone(), conditions }
    };
    context.hosts.all.iter().map(status).collect()
}

/// Until when the App waits for a gateway, if it does.
pub(super) fn gateway_deadline(context: &Context<'_>) -> Option<Timestamp> {
    let created = context.snapshot.ingress.as_ref()?.metadata.creation_timestamp.as_ref()?;
    let deadline = object::after(created.0, GATEWAY_START_S);
    (context.snapshot.routing.dormant_gateway.is_some() && context.now < deadline).then_some(deadline)
}

/// The state of a host that is about to be routed, unless another one is routed already.
pub(super) fn pending_route(context: &Context<'_>, changes: &Changes<'_>) -> Option<State> {
    let states: Vec<State> =
        context.hosts.all.iter().map(|host| route_state(context, changes, host)).collect();
    if states.iter().any(|state| state.status == ConditionStatus::True) {
        return None;
    }
    states.into_iter().find(|state| state.status == ConditionStatus::Unknown)
}

fn route_state(context: &Context<'_>, changes: &Changes<'_>, host: &Host) -> State {
    if let Some(message) = &host.conflict {
        return State::failed(Problem::new(reason::HOST_CONFLICT, message));
    }
    let ingress = context.snapshot.ingress.as_deref().filter(|ingress| context.owns(*ingress));
    let ingress = ingress.filter(|ingress| access::is_applied(context, ingress));
    let mut rules =
        ingress.iter().flat_map(|ingress| ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten()));
    if !rules.any(|rule| rule.host.as_ref() == Some(&host.name)) {
        return match changes.problem(|kind| kind == "Ingress") {
            Some(problem) => State::failed(problem),
            None => State::unknown(Problem::new(reason::STARTING, "waiting for the Ingress")),
        };
    }
    if gateway_deadline(context).is_some() {
        return State::unknown(Problem::new(reason::STARTING, "waiting for a gateway to open its ports"));
    }
    if context.snapshot.routing.gateway.is_none() {
        return State::failed(Problem::new(
            reason::NO_GATEWAY,
            "no gateway is running, its ports are in use, or it is on a device whose address is not published",
        ));
    }
    State::holds(reason::READY, "")
}

fn certificate_state(context: &Context<'_>, secret: &str) -> State {
    let routing = &context.snapshot.routing;
    let issuer = context.hosts.issuer.map(Issuer::annotation);
    let is_issued = routing.certificates.iter().any(|certificate| {
        let issued_by = object::annotation(&certificate.metadata, ISSUER_NAME);
        object::name(&certificate.metadata) == secret && (issued_by.is_none() || issued_by == issuer)
    });
    if is_issued {
        return State::holds(reason::READY, "");
    }

    let field_path = Some(tls_field_path(secret));
    let events = routing.events.iter().filter(|event| event.involved_object.field_path == field_path);
    let failures = events.filter_map(|event| {
        let reason = ISSUANCE_FAILURES.into_iter().find(|reason| event.reason.as_deref() == Some(reason))?;
        Some((event, reason))
    });
    match failures.max_by_key(|(event, _)| &event.last_timestamp) {
        Some((event, reason)) => {
            State::failed(Problem::new(reason, event.message.as_deref().unwrap_or_default()))
        }
        None => State::unknown(Problem::new(reason::ISSUING, "waiting for a certificate")),
    }
}

/// Other fields of an existing Service, such as its type, are left to users.
fn service(context: &Context<'_>, live: Option<&Service>) -> Service {
    let mut service = live.cloned().unwrap_or_else(|| {
        let port = ServicePort {
            name: Some(PORT_NAME.to_owned()),
            port: 80,
            target_port: Some(IntOrString::String(PORT_NAME.to_owned())),
            ..ServicePort::default()
        };
        Service {
            metadata: names::owned_metadata(context.app, context.name.to_owned()),
            spec: Some(ServiceSpec { ports: Some(vec![port]), ..ServiceSpec::default() }),
            status: None,
        }
    });
    service.spec.get_or_insert_default().selector = Some(workloads::selector(context));
    service
}

fn ingress(context: &Context<'_>, live: Option<&Ingress>, annotations: Annotations) -> Ingress {
    let port = ServiceBackendPort { name: Some(PORT_NAME.to_owned()), number: None };
    let service = IngressServiceBackend { name: context.name.to_owned(), port: Some(port) };
    let path = HTTPIngressPath {
        path: Some("/".to_owned()),
        path_type: "Prefix".to_owned(),
        backend: IngressBackend { service: Some(service), resource: None },
    };
    let mut hosts: Vec<String> = context.hosts.routed().map(|host| host.name.clone()).collect();
    // An Ingress needs a rule, and deleting it would lose its annotations.
    if hosts.is_empty() {
        hosts.push(format!("{}.invalid", object::uid(&context.app.metadata)));
    }
    let rules = hosts.into_iter().map(|host| IngressRule {
        host: Some(host),
        http: Some(HTTPIngressRuleValue { paths: vec![path.clone()] }),
    });
    let with_certificate = context.hosts.routed().filter(|host| host.secret.is_some());
    let tls: Vec<_> = with_certificate
        .map(|host| IngressTLS { hosts: Some(vec![host.name.clone()]), secret_name: host.secret.clone() })
        .collect();

    let mut ingress = live.cloned().unwrap_or_else(|| Ingress {
        metadata: names::owned_metadata(context.app, context.name.to_owned()),
        ..Ingress::default()
    });
    ingress.spec = Some(IngressSpec {
        ingress_class_name: Some(CLASS.to_owned()),
        rules: Some(rules.collect()),
        tls: (!tls.is_empty()).then_some(tls),
        default_backend: None,
    });
    ingress.metadata.annotations = Some(annotations);
    set_annotation(&mut ingress, ISSUER, context.hosts.issuer.map(|issuer| issuer.annotation().to_owned()));
    ingress
}
