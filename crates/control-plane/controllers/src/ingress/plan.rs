//! Ingresses: publishes the gateways' addresses in the status and reports problems as events. The
//! IngressClass `coracle` is created once a node runs a gateway.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;

use coracle_host_ownership::nginx::is_canary;
use coracle_host_ownership::served;
use coracle_host_ownership::served::IS_DEFAULT_CLASS;
use coracle_objects::action::{Plan, Severity, Write};
use coracle_objects::gateway::nodes::GatewayNode;
use coracle_objects::gateway::{API_HOST, APPS_DOMAIN, APPS_HTTPS, CLASS, CONTROLLER, INGRESS_PORTS};
use coracle_objects::object;
use coracle_routing::gateway::htpasswd::Passwords;
use coracle_routing::gateway::ingress;
use coracle_routing::gateway::table::Reference;
use k8s_openapi::api::core::v1::{Secret, Service};
use k8s_openapi::api::networking::v1::{
    HTTPIngressPath, Ingress, IngressClass, IngressClassSpec, IngressLoadBalancerIngress,
    IngressLoadBalancerStatus, IngressPortStatus, IngressStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::issuer::domain::Domain;

/// Maximum nodes listed in a status. A larger cluster has a load balancer or DNS in front.
const ADDRESSES_MAX: usize = 16;
/// `error` of a port that a node could not open.
const PORT_UNAVAILABLE: &str = "gateway.coracle.dev/PortUnavailable";

/// What the decision about one Ingress depends on.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// The Ingress.
    pub ingress: Arc<Ingress>,
    /// All classes.
    pub classes: Vec<Arc<IngressClass>>,
    /// The nodes that serve a gateway, ordered by name.
    pub nodes: Vec<GatewayNode>,
    /// Those of its backends that exist.
    pub services: Vec<Arc<Service>>,
    /// The name of each unusable Secret, and the reason.
    pub unusable_secrets: Vec<(String, String)>,
    /// Its [`ingress::password_secret`], if that exists.
    pub passwords: Option<Arc<Secret>>,
    /// The Ingresses that share one of its [`route_keys`].
    pub conflicting: Vec<Arc<Ingress>>,
}

/// The host and path pairs of an Ingress. Each pair is served by only one Ingress.
pub fn route_keys(ingress: &Ingress) -> Vec<String> {
    let key = |(host, path): (&str, &HTTPIngressPath)| {
        format!("{host}{} ({})", path.path.as_deref().unwrap_or("/"), path.path_type)
    };
    served::paths(ingress).map(key).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Plans the status update and warning events of one Ingress.
#[must_use]
pub fn plan(snapshot: &Snapshot) -> Plan {
    let ingress = &*snapshot.ingress;
    let mut plan = Plan::default();
    let ours = addresses(&snapshot.nodes);
    let balancer = ingress.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let published = balancer.and_then(|balancer| balancer.ingress.as_deref()).unwrap_or_default();
    let is_served = served::is_served(ingress, &snapshot.classes);
    // For another controller's Ingress, only clear a status that we wrote.
    let is_stale = if is_served { published != ours } else { !published.is_empty() && published == ours };
    if is_stale {
        let load_balancer = IngressLoadBalancerStatus { ingress: is_served.then_some(ours) };
        let status = Some(IngressStatus { load_balancer: Some(load_balancer) });
        plan.write(Write::update_status(&Ingress { status, ..ingress.clone() }));
    }
    let problems = if is_served { problems(snapshot) } else { missing_class(snapshot).into_iter().collect() };
    for (reason, message) in problems {
        plan.event(object::reference(ingress), Severity::Warning, reason, message);
    }
    plan
}

/// Creates the IngressClass if a gateway runs and the name is free. With `wants_default`, it is the default unless
/// another is. It publishes the cluster's `domain` to gateways and the App controller.
#[must_use]
pub fn plan_class(
    classes: &[Arc<IngressClass>],
    has_gateway: bool,
    wants_default: bool,
    domain: Option<&Domain>,
) -> Plan {
    let mut plan = Plan::default();
    if let Some(existing) = classes.iter().find(|class| object::name(&class.metadata) == CLASS) {
        let class = with_domain(IngressClass::clone(existing), domain);
        if class != **existing {
            plan.write(Write::update(&class));
        }
    } else if has_gateway {
        let is_default = wants_default
            && !classes
                .iter()
                .any(|class| object::annotation(&class.metadata, IS_DEFAULT_CLASS) == Some("true"));
        let annotations = Some([(IS_DEFAULT_CLASS.to_owned(), is_default.to_string())].into());
        let class = IngressClass {
            metadata: ObjectMeta { name: Some(CLASS.to_owned()), annotations, ..ObjectMeta::default() },
            spec: Some(IngressClassSpec { controller: Some(CONTROLLER.to_owned()), parameters: None }),
        };
        plan.write(Write::create(&with_domain(class, domain)));
    }
    plan
}

/// Without a domain, the annotations stay, so that one server without the flag cannot release the API host.
fn with_domain(mut class: IngressClass, domain: Option<&Domain>) -> IngressClass {
    if let Some(domain) = domain {
        let annotations = class.metadata.annotations.get_or_insert_default();
        annotations.insert(API_HOST.to_owned(), domain.api_host());
        annotations.insert(APPS_DOMAIN.to_owned(), domain.to_string());
        annotations.insert(APPS_HTTPS.to_owned(), true.to_string());
    }
    class
}

/// The nodes that have opened the ports of Ingresses, or tried to. Each has the port for HTTP, then that for HTTPS.
/// If the node has additional ports on 127.0.0.1, they follow in the same order.
fn addresses(nodes: &[GatewayNode]) -> Vec<IngressLoadBalancerIngress> {
    let address = |node: &GatewayNode| {
        let port = |requested: u16| {
            let open = *node.ports.node.get(&requested)?;
            let error = open.is_none().then(|| PORT_UNAVAILABLE.to_owned());
            Some(IngressPortStatus {
                port: open.unwrap_or(requested).into(),
                protocol: "TCP".to_owned(),
                error,
            })
        };
        let local_port = |requested: u16| {
            let port = i32::from(*node.ports.localhost.get(&requested)?);
            Some(IngressPortStatus { port, protocol: "TCP".to_owned(), error: None })
        };
        let mut ports = INGRESS_PORTS.into_iter().map(port).collect::<Option<Vec<_>>>()?;
        ports.extend(INGRESS_PORTS.into_iter().map_while(local_port));
        Some(IngressLoadBalancerIngress {
            ip: Some(node.address.to_string()),
            hostname: None,
            ports: Some(ports),
        })
    };
    nodes.iter().filter_map(address).take(ADDRESSES_MAX).collect()
}

fn problems(snapshot: &Snapshot) -> Vec<(&'static str, String)> {
    let ingress = &*snapshot.ingress;
    let service = |_: &str, name: &str| {
        snapshot.services.iter().find(|service| object::name(&service.metadata) == name).cloned()
    };
    let translated = ingress::translate(ingress, &service).problems.into_iter();
    let mut problems: Vec<_> = translated.map(|problem| (problem.reason, problem.message)).collect();
    for (name, error) in &snapshot.unusable_secrets {
        problems.push((
            "CertificateNotUsable",
            format!("Secret {name} {error}; serving a self-signed certificate instead"),
        ));
    }
    problems.extend(password_problem(snapshot));
    let mut seen = BTreeSet::new();
    let others = snapshot
        .conflicting
        .iter()
        .filter(|other| seen.insert((&other.metadata.namespace, &other.metadata.name)));
    let others = others.map(|other| &**other).filter(|other| served::is_served(other, &snapshot.classes));
    if is_canary(ingress) {
        let local = others.filter(|other| other.metadata.namespace == ingress.metadata.namespace);
        let (canaries, primaries): (Vec<_>, Vec<_>) = local.partition(|other| is_canary(other));
        problems.extend(canary_problems(ingress, &primaries));
        problems.extend(conflicts(ingress, canaries.into_iter()));
    } else {
        problems.extend(conflicts(ingress, others.filter(|other| !is_canary(other))));
    }
    problems
}

fn password_problem(snapshot: &Snapshot) -> Option<(&'static str, String)> {
    let Reference { kind, name, .. } = ingress::password_secret(&snapshot.ingress)?;
    let closed = |cause: &dyn Display| format!("Secret {name} {cause}; all requests are rejected with 503");
    let message = match snapshot.passwords.as_deref().map(|secret| Passwords::from_secret(secret, kind)) {
        None => closed(&"does not exist"),
        Some(Err(error)) => closed(&error),
        Some(Ok(Passwords { ignored: 0, .. })) => return None,
        Some(Ok(Passwords { ignored, .. })) => {
            format!(
                "Secret {name} has entries with an unsupported or too expensive password hash: {ignored} ignored"
            )
        }
    };
    Some(("AuthSecretNotUsable", message))
}

fn canary_problems(canary: &Ingress, primaries: &[&Ingress]) -> impl Iterator<Item = (&'static str, String)> {
    let served: BTreeSet<String> = primaries.iter().flat_map(|primary| route_keys(primary)).collect();
    let unmatched = route_keys(canary).into_iter().find(|key| !served.contains(key)).map(|key| {
        (
            "PrimaryNotFound",
            format!("{key} gets no traffic: no primary Ingress in this namespace has that path"),
        )
    });
    let ignored = primaries.iter().find_map(|primary| ingress::ignored_access_control(canary, primary));
    let ignored = ignored.map(|name| {
        (
            "IgnoredAccessControl",
            format!("the canary gets no traffic: its primary Ingress does not have the same {name}"),
        )
    });
    unmatched.into_iter().chain(ignored)
}

/// Reports the paths that go to older Ingresses.
fn conflicts<'a>(
    ingress: &Ingress,
    others: impl Iterator<Item = &'a Ingress>,
) -> Vec<(&'static str, String)> {
    let mut own: BTreeSet<String> = route_keys(ingress).into_iter().collect();
    let mut problems = Vec::new();
    for other in others.filter(|other| ingress::conflict_rank(other) < ingress::conflict_rank(ingress)) {
        for key in route_keys(other).into_iter().filter(|key| own.remove(key)) {
            let namespace = other.metadata.namespace.as_deref();
            let name = object::name(&other.metadata);
            let message =
                format!("{key} is served by the older Ingress {}/{name}", namespace.unwrap_or_default());
            problems.push(("Conflict", message));
        }
    }
    problems
}

/// Reports a class that does not exist, as in manifests written for another controller.
fn missing_class(snapshot: &Snapshot) -> Option<(&'static str, String)> {
    let name = served::class_name(&snapshot.ingress)?;
    let exists = snapshot.classes.iter().any(|class| object::name(&class.metadata) == name);
    let advice = format!("use class {CLASS}, or create the IngressClass with spec.controller {CONTROLLER}");
    (!exists && !snapshot.nodes.is_empty())
        .then(|| ("ClassNotFound", format!("IngressClass {name} not found: {advice}")))
}

#[cfg(test)]
mod tests {
    use coracle_objects::action::Action;
    use coracle_objects::gateway::nodes::OpenPorts;
    use serde_json::{Value, json};

    use super::*;

    fn ingress(name: &str, class: &str) -> Ingress {
        let path = json!({"path": "/", "pathType": "Prefix", "backend": {"service": {"name": "web", "port": {"number": 80}}}});
        let spec =
            json!({"ingressClassName": class, "rules": [{"host": "a.test", "http": {"paths": [path]}}]});
        serde_json::from_value(json!({"metadata": {"namespace": "n", "name": name}, "spec": spec})).unwrap()
    }

    fn created(plan: &Plan) -> Value {
        match plan.writes().next() {
            Some(Write::Create { object, .. } | Write::Update { object, .. }) => object.clone(),
            _ => Value::Null,
        }
    }

    fn snapshot(ingress: Ingress) -> Snapshot {
        let node = |address: &str, ports| GatewayNode {
            address: address.parse().unwrap(),
            ports: OpenPorts::parse(ports),
        };
        Snapshot {
            ingress: Arc::new(ingress),
            classes: vec![Arc::new(
                serde_json::from_value(created(&plan_class(&[], true, true, None))).unwrap(),
            )],
            nodes: vec![node("192.0.2.1", "80=8080,443="), node("192.0.2.2", "")],
            ..Snapshot::default()
        }
    }

    fn reasons(snapshot: &Snapshot) -> Vec<&'static str> {
        let reason = |action| if let Action::Event { reason, .. } = action { Some(reason) } else { None };
        plan(snapshot).actions.into_iter().filter_map(reason).collect()
    }

    #[test]
    fn status_lists_serving_nodes_until_class_changes() {
        let written = created(&plan(&snapshot(ingress("a", CLASS))));
        let ports = json!([{"port": 8080, "protocol": "TCP"}, {"port": 443, "protocol": "TCP", "error": PORT_UNAVAILABLE}]);
        assert_eq!(
            written["status"]["loadBalancer"]["ingress"],
            json!([{"ip": "192.0.2.1", "ports": ports}])
        );
        let settled: Ingress = serde_json::from_value(written).unwrap();
        assert_eq!(created(&plan(&snapshot(settled.clone()))), Value::Null);
        let mut moved = Ingress { status: settled.status, ..ingress("a", "other") };
        assert_eq!(created(&plan(&snapshot(moved.clone())))["status"], json!({"loadBalancer": {}}));
        moved.status =
            serde_json::from_value(json!({"loadBalancer": {"ingress": [{"ip": "203.0.113.1"}]}})).unwrap();
        assert_eq!(created(&plan(&snapshot(moved))), Value::Null, "owned by another controller");
    }

    #[test]
    fn events_report_misconfiguration() {
        let conflicting = ["a", "b"].map(|name| Arc::new(ingress(name, CLASS))).to_vec();
        let unusable_secrets = vec![("tls".to_owned(), "does not exist".to_owned())];
        let younger =
            Snapshot { conflicting: conflicting.clone(), unusable_secrets, ..snapshot(ingress("b", CLASS)) };
        assert_eq!(reasons(&younger), ["BackendNotFound", "CertificateNotUsable", "Conflict"]);
        assert_eq!(reasons(&Snapshot { conflicting, ..snapshot(ingress("a", CLASS)) }), ["BackendNotFound"]);
        assert_eq!(reasons(&snapshot(ingress("a", "nginx"))), ["ClassNotFound"]);
    }

    #[test]
    fn creates_class_with_gateway_and_preserves_existing_default() {
        assert_eq!(created(&plan_class(&[], false, true, None)), Value::Null);
        let other = json!({"metadata": {"name": "other", "annotations": {IS_DEFAULT_CLASS: "true"}}});
        let combined =
            created(&plan_class(&[Arc::new(serde_json::from_value(other).unwrap())], true, true, None));
        assert_eq!(combined["metadata"]["annotations"][IS_DEFAULT_CLASS], "false");
    }

    #[test]
    fn events_report_canaries_without_effect() {
        let annotated = |name, keys: &[&str]| {
            let pairs = keys.iter().map(|key| (format!("nginx.ingress.kubernetes.io/{key}"), "1".to_owned()));
            let mut ingress = ingress(name, CLASS);
            ingress.metadata.annotations = Some(pairs.collect());
            ingress
        };
        let canary = annotated("b", &["canary", "limit-rps"]);
        let primary = annotated("c", &["limit-rps"]);
        for (own, others, expected) in [
            (&canary, vec![], Some("PrimaryNotFound")),
            (&canary, vec![primary.clone()], None),
            (&canary, vec![annotated("a", &[])], Some("IgnoredAccessControl")),
            (&canary, vec![primary.clone(), annotated("a", &["canary"])], Some("Conflict")),
            (&primary, vec![canary.clone()], None),
        ] {
            let conflicting = others.into_iter().map(Arc::new).collect();
            let reasons = reasons(&Snapshot { conflicting, ..snapshot(own.clone()) });
            assert_eq!(reasons, ["BackendNotFound"].into_iter().chain(expected).collect::<Vec<_>>());
        }
    }
}
