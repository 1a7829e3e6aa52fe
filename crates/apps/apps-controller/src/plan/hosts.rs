//! Chooses the hosts of a service, decides which of them it may have, and derives their URLs.
//!
//! Kubernetes accepts a conflicting Ingress, and the gateway prefers the older one. A host that another Ingress serves is
//! therefore left out, so that an older App cannot take it.
//!
//! `*.localhost` needs no DNS, but works only on a gateway's machine. For other machines, there is a default host
//! under the administrator's domain, or else one that contains a gateway's address.

use coracle_apps_types::{App, Issuer, names};
use coracle_host_ownership::nginx::is_canary;
use coracle_host_ownership::owners::{Claimant, HostOwners};
use coracle_host_ownership::{claims, served};
use coracle_images::Digest;
use coracle_objects::gateway::nodes::GatewayNode;
use coracle_objects::gateway::{APPS_DOMAIN, APPS_HTTPS, CLASS, INGRESS_PORTS};
use coracle_objects::object;
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::snapshot::Routing;

const LOCALHOST: &str = "localhost";
/// A public DNS service that resolves `NAME.192-0-2-1.sslip.io` to 192.0.2.1.
const ADDRESS_DOMAIN: &str = "sslip.io";

/// The hosts of a service. It is empty for other types.
#[derive(Debug, Default)]
pub(super) struct Hosts {
    pub(super) all: Vec<Host>,
    /// Those that the cluster has chosen. They are retained while the spec has hosts.
    pub(super) defaults: Vec<String>,
    /// The issuer in the spec, or else the cluster's default.
    pub(super) issuer: Option<Issuer>,
}

#[derive(Debug)]
pub(super) struct Host {
    pub(super) name: String,
    /// Why the App may not have it. The message does not identify other namespaces or their objects.
    pub(super) conflict: Option<String>,
    /// The Secret for its certificate, if it needs one.
    pub(super) secret: Option<String>,
    /// Its HTTPS and HTTP URLs, with the default ports if there is no gateway.
    pub(super) urls: [String; 2],
}

impl Hosts {
    pub(super) fn new(app: &App, routing: &Routing) -> Self {
        let route_claims = routing.route_claims.overlapping(&candidate_hosts(app, routing));
        let owners = claims::host_owners(&routing.ingresses, &routing.classes, route_claims);
        let conflict = |host: &str| conflict(app, routing, &owners, host);

        let choose = |[short, long]: [String; 2]| if conflict(&short).is_none() { short } else { long };
        let mut defaults: Vec<_> = missing_defaults(app, routing).into_iter().map(choose).collect();
        // The earlier hosts may be in use, so they continue to work.
        defaults.extend_from_slice(&app.status.default_hosts);

        let issuer = issuer(app, routing);
        let host = |name: &String| Host {
            name: name.clone(),
            conflict: conflict(name),
            secret: needs_certificate(issuer, name).then(|| certificate_secret(app, name)),
            urls: urls(name, routing.gateway.as_ref()),
        };
        let all =
            if app.spec.hosts.is_empty() { &defaults } else { &app.spec.hosts }.iter().map(host).collect();
        Self { all, defaults, issuer }
    }

    /// The hosts that the Ingress has.
    pub(super) fn routed(&self) -> impl Iterator<Item = &Host> {
        self.all.iter().filter(|host| host.conflict.is_none())
    }

    /// The `Host` header of health checks and scheduled requests.
    pub(super) fn main(&self) -> Option<String> {
        self.routed().next().map(|host| host.name.replace('*', "any"))
    }

    /// The URL of the first host: HTTPS if it has a certificate, and otherwise HTTP.
    pub(super) fn url(&self) -> Option<String> {
        let host = self.routed().next()?;
        let [https, http] = &host.urls;
        Some(if host.secret.is_some() { https } else { http }.clone())
    }
}

/// Every host that a plan may choose, so that the snapshot can include the Ingresses that overlap with them.
pub(crate) fn candidate_hosts(app: &App, routing: &Routing) -> Vec<String> {
    if !app.spec.hosts.is_empty() {
        return app.spec.hosts.clone();
    }
    let mut hosts = missing_defaults(app, routing).concat();
    hosts.extend_from_slice(&app.status.default_hosts);
    hosts
}

/// The issuer of an App's certificates.
pub(crate) fn issuer(app: &App, routing: &Routing) -> Option<Issuer> {
    app.spec.issuer.or(requires_https(routing).then_some(Issuer::Acme))
}

/// The name of the Secret for a host's certificate. The digest separates, for example, `a-b.test` from `a.b.test`.
#[must_use]
pub fn certificate_secret(app: &App, host: &str) -> String {
    format!("{}-tls-{:.10}", object::name(&app.metadata), Digest::of(host.as_bytes()).to_hex())
}

/// The candidates for the default hosts that an App should have and does not. Once it has a host for other machines, only
/// `--domain` adds another.
fn missing_defaults(app: &App, routing: &Routing) -> Vec<[String; 2]> {
    let current = &app.status.default_hosts;
    let is_reachable = current.iter().any(|host| !is_local(host));
    if !app.spec.hosts.is_empty() || (is_reachable && !requires_https(routing)) {
        return Vec::new();
    }
    let mut candidates = default_candidates(app, routing);
    if !current.is_empty() {
        candidates.retain(|pair| !pair.iter().any(|host| is_local(host) || current.contains(host)));
    }
    candidates
}

/// For each default domain, `NAME.DOMAIN` and its fallback `NAME.NAMESPACE.DOMAIN`.
fn default_candidates(app: &App, routing: &Routing) -> Vec<[String; 2]> {
    let name = object::name(&app.metadata);
    let namespace = namespace(&app.metadata);
    let domains = default_domains(app, routing).into_iter();
    domains.map(|domain| [format!("{name}.{domain}"), format!("{name}.{namespace}.{domain}")]).collect()
}

/// The domain for other machines, if there is one, and then `localhost`.
fn default_domains(app: &App, routing: &Routing) -> Vec<String> {
    let configured = class_annotation(routing, APPS_DOMAIN).map(str::to_owned);
    // The cluster's CA does not sign public names.
    let has_public_names = app.spec.issuer != Some(Issuer::Cluster);
    let gateway = routing.gateway.as_ref().map(|gateway| gateway.address).or(routing.dormant_gateway);
    let public = match gateway {
        Some(address) if configured.is_none() && has_public_names && !address.is_loopback() => {
            Some(format!("{}.{ADDRESS_DOMAIN}", address.to_string().replace(['.', ':'], "-")))
        }
        _ => configured,
    };

    match public {
        None => vec![LOCALHOST.to_owned()],
        // ACME cannot secure a host below `localhost`.
        Some(domain) if domain == LOCALHOST || (requires_https(routing) && has_public_names) => vec![domain],
        Some(domain) => vec![domain, LOCALHOST.to_owned()],
    }
}

fn requires_https(routing: &Routing) -> bool {
    class_annotation(routing, APPS_HTTPS) == Some("true")
}

fn class_annotation<'a>(routing: &'a Routing, key: &str) -> Option<&'a str> {
    let class = routing.classes.iter().find(|class| object::name(&class.metadata) == CLASS)?;
    object::annotation(&class.metadata, key)
}

fn conflict(app: &App, routing: &Routing, owners: &HostOwners, host: &str) -> Option<String> {
    let own_namespace = namespace(&app.metadata);
    if let Err(denial) = owners.check(host, Claimant::namespace(own_namespace)) {
        return Some(format!("host {host} is not available: {denial}"));
    }
    let is_serving = |ingress: &Ingress| {
        !is_canary(ingress)
            && served::paths(ingress)
                .any(|(own, path)| own == host && path.path.as_deref().unwrap_or("/") == "/")
            && served::is_served(ingress, &routing.classes)
            && owners.check(host, Claimant::namespace(namespace(&ingress.metadata))).is_ok()
    };
    let serving: Vec<_> = routing.ingresses.iter().filter(|ingress| is_serving(ingress)).collect();

    // An Ingress that was added later does not take the host away. One of an earlier App is about to be deleted.
    let is_own = |ingress: &Ingress| {
        namespace(&ingress.metadata) == own_namespace
            && object::label(&ingress.metadata, names::APP_LABEL) == app.metadata.name.as_deref()
    };
    if serving.iter().any(|ingress| is_own(ingress)) {
        return None;
    }
    let other = &serving.first()?.metadata;
    Some(match namespace(other) == own_namespace {
        true => format!("host {host} is already used by Ingress {own_namespace}/{}", object::name(other)),
        false => format!("host {host} is already used by an Ingress in another namespace"),
    })
}

/// No ACME server can validate a name below `localhost`.
fn needs_certificate(issuer: Option<Issuer>, host: &str) -> bool {
    issuer.is_some_and(|issuer| issuer == Issuer::Cluster || !is_local(host))
}

/// A wildcard becomes `www`.
fn urls(host: &str, gateway: Option<&GatewayNode>) -> [String; 2] {
    let [http, https] = INGRESS_PORTS;
    [("https", https), ("http", http)].map(|(scheme, default)| {
        let name = host.replace('*', "www");
        match gateway.and_then(|gateway| open_port(gateway, host, default)) {
            Some(port) if port != default => format!("{scheme}://{name}:{port}/"),
            _ => format!("{scheme}://{name}/"),
        }
    })
}

/// The port that serves `requested` at the address that the host resolves to.
fn open_port(gateway: &GatewayNode, host: &str, requested: u16) -> Option<u16> {
    match gateway.ports.localhost.get(&requested) {
        Some(port) if is_local(host) => Some(*port),
        _ => *gateway.ports.node.get(&requested)?,
    }
}

fn is_local(host: &str) -> bool {
    host.rsplit('.').next() == Some(LOCALHOST)
}

fn namespace(metadata: &ObjectMeta) -> &str {
    metadata.namespace.as_deref().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use coracle_host_ownership::index::ClaimIndex;
    use coracle_host_ownership::owners::Claim;
    use coracle_objects::gateway::nodes::OpenPorts;
    use serde_json::json;

    use super::*;

    #[test]
    fn default_hosts_work_from_other_machines_if_the_gateway_does() {
        let domain = json!({APPS_DOMAIN: "a.test"});
        let production = json!({APPS_DOMAIN: "a.test", APPS_HTTPS: "true"});
        for (address, annotations, expected, expected_issuer) in [
            ("127.1.2.1", json!({}), "localhost", None),
            ("192.0.2.1", json!({}), "192-0-2-1.sslip.io localhost", None),
            ("192.0.2.1", domain, "a.test localhost", None),
            ("192.0.2.1", production, "a.test", Some(Issuer::Acme)),
        ] {
            let class = json!({"metadata": {"name": CLASS, "annotations": annotations}});
            let routing = Routing {
                gateway: Some(GatewayNode { address: address.parse().unwrap(), ports: OpenPorts::default() }),
                classes: vec![Arc::new(serde_json::from_value(class).unwrap())],
                ..Routing::default()
            };
            assert_eq!(default_domains(&App::default(), &routing).join(" "), expected);
            assert_eq!(issuer(&App::default(), &routing), expected_issuer);
        }
    }

    #[test]
    fn a_route_of_another_namespace_takes_a_host() {
        let claims = [("other", "a.test"), ("other", "*.b.test"), ("default", "c.test")];
        let claims = claims.map(|(namespace, name)| Claim {
            since: 0,
            claimant: Claimant::namespace(namespace),
            name: name.to_owned(),
        });
        let routing =
            Routing { route_claims: Arc::new(ClaimIndex::new(claims.into())), ..Routing::default() };
        let mut app = App::default();
        app.metadata.namespace = Some("default".to_owned());
        app.spec.hosts = ["a.test", "www.b.test", "c.test", "d.test"].map(str::to_owned).into();

        let hosts = Hosts::new(&app, &routing);
        let routed: Vec<_> = hosts.routed().map(|host| host.name.as_str()).collect();
        assert_eq!(routed, ["c.test", "d.test"]);
    }

    #[test]
    fn a_new_domain_adds_a_default_host() {
        let annotations = json!({APPS_DOMAIN: "a.test", APPS_HTTPS: "true"});
        let class = json!({"metadata": {"name": CLASS, "annotations": annotations}});
        let routing =
            Routing { classes: vec![Arc::new(serde_json::from_value(class).unwrap())], ..Routing::default() };
        let mut app = App::default();
        app.metadata.name = Some("shop".to_owned());
        app.metadata.namespace = Some("default".to_owned());
        app.status.default_hosts = vec!["shop.localhost".to_owned()];

        for _ in 0..2 {
            let hosts = Hosts::new(&app, &routing);
            assert_eq!(hosts.defaults, ["shop.a.test", "shop.localhost"]);
            assert_eq!(hosts.url().unwrap(), "https://shop.a.test/");
            app.status.default_hosts = hosts.defaults;
        }
    }

    #[test]
    fn urls_use_the_ports_at_the_address_that_the_host_resolves_to() {
        let both = "80=80,443=443,localhost:80=1,localhost:443=2";
        for (host, ports, expected) in [
            ("a.localhost", "80=80,443=8443", "https://a.localhost:8443/ http://a.localhost/"),
            ("a.localhost", both, "https://a.localhost:2/ http://a.localhost:1/"),
            ("*.a.test", both, "https://www.a.test/ http://www.a.test/"),
        ] {
            let gateway = GatewayNode { address: [127, 1, 2, 1].into(), ports: OpenPorts::parse(ports) };
            assert_eq!(urls(host, Some(&gateway)).join(" "), expected);
        }
    }
}
