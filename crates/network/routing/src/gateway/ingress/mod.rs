//! Translates Ingresses (`networking.k8s.io/v1`) to routes: classes, hosts, path types and their precedence,
//! default backends and TLS. An error affects only that part of that Ingress, and is reported as a
//! [`Problem`].

mod access;
mod annotations;
mod canary;
mod external_auth;
mod foreign;
mod hosts;
mod paths;
mod reader;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coracle_host_ownership::claims;
use coracle_host_ownership::nginx::{is_canary, www_counterpart};
use coracle_host_ownership::served::{HOSTS_MAX, PATHS_MAX, all_paths, is_served, paths};
use coracle_objects::object;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::{HTTPIngressPath, Ingress, IngressBackend, IngressClass};

pub use self::access::{access_annotations, ignored_access_control, password_secret};
use self::annotations::Annotations;
pub use self::foreign::service_protection;
use self::hosts::Hosts;
use self::paths::Path;
pub use self::paths::Precedence;
pub use self::reader::Problem;
use super::ownership::retain_permitted;
use super::pattern::Patterns;
use super::table::{
    Backend, BackendTls, Canary, Filter, Host, Matcher, PathChange, PathMatch, Redirect, Reference,
    ReferenceKind, Route, Rule, RuleSource, ServicePort, Table, Trust,
};
use coracle_host_ownership::owners::HostOwners;

/// The name of the informer index with [`service_index_keys`].
pub const BY_SERVICE: &str = "service";

/// The response status for a missing backend, as in ingress-nginx.
const NO_BACKEND: u16 = 503;

/// A route for this path belongs to an ACME client, and is not redirected to HTTPS by default.
const ACME_CHALLENGES: &str = "/.well-known/acme-challenge";

/// Maximum problems reported per Ingress.
const PROBLEMS_MAX: usize = 32;

/// Finds a Service by namespace and name.
pub type Services<'a> = &'a dyn Fn(&str, &str) -> Option<Arc<Service>>;

/// The routes and certificates of one Ingress.
#[derive(Debug, Default)]
pub struct Translation {
    /// The path routes, in the object's order.
    pub routes: Vec<(Precedence, Route)>,
    /// The fallback routes, tried after the path routes of all Ingresses.
    pub default_routes: Vec<Route>,
    /// Which Secret has the certificate for which host.
    pub certificates: Vec<(Host, Reference)>,
    /// Problems to report as events.
    pub problems: Vec<Problem>,
}

/// The canary backend of each primary backend, and the Ingress that it is from.
type Canaries<'a> = BTreeMap<BackendKey<'a>, (Canary, &'a IngressBackend, &'a Ingress)>;
/// A namespace, and the host, path and path type of a backend, unless it is a default backend.
type BackendKey<'a> = (&'a str, Option<(&'a str, &'a str, &'a str)>);

/// The sort key for conflicts. The lesser wins: the older, then the first by namespace and name.
pub fn conflict_rank(ingress: &Ingress) -> impl Ord {
    let meta = &ingress.metadata;
    (meta.creation_timestamp.as_ref().map(|time| time.0), &meta.namespace, &meta.name)
}

/// The table of the served Ingresses among these, without the hosts that their namespaces may not use. It has no
/// listeners.
pub fn table(
    ingresses: &[Arc<Ingress>],
    classes: &[Arc<IngressClass>],
    services: Services<'_>,
    owners: &HostOwners,
) -> Table {
    let mut served: Vec<&Ingress> =
        ingresses.iter().map(|ingress| &**ingress).filter(|ingress| is_served(ingress, classes)).collect();
    served.sort_by_key(|ingress| conflict_rank(ingress));
    let canaries = canaries(&served);
    let mut hosts = Hosts::default();
    for ingress in served.iter().copied().filter(|ingress| !is_canary(ingress)) {
        hosts.add(ingress, rule_hosts(ingress), owners);
    }
    let mut table = Table::default();
    let mut routes = Vec::new();
    let mut default_routes = Vec::new();
    for ingress in served {
        let translation = translate_with(ingress, services, &canaries, &hosts);
        routes.extend(translation.routes);
        table.ingress_certificates.extend(translation.certificates);
        default_routes.extend(translation.default_routes);
    }
    routes.sort_by(|a, b| a.0.cmp(&b.0));
    table.ingress_routes = routes.into_iter().map(|(_, route)| route).chain(default_routes).collect();
    retain_permitted(&mut table, owners);
    table
}

/// The part of [`table`] for some exact hosts, in a cluster where only Ingresses claim hosts. `overlapping` must include
/// the Ingresses with the [keys](coracle_host_ownership::index::route_keys) of these hosts.
pub fn table_for_hosts(
    hosts: &BTreeSet<String>,
    overlapping: &[Arc<Ingress>],
    classes: &[Arc<IngressClass>],
    services: Services<'_>,
) -> Table {
    let owners = claims::host_owners(overlapping, classes, Vec::new());
    let mut table = table(overlapping, classes, services, &owners);
    let is_requested = |host: &Host| matches!(host, Host::Exact(name) if hosts.contains(name));
    table.ingress_routes.retain(|route| is_requested(&route.host));
    table.ingress_certificates.retain(|(host, _)| is_requested(host));
    table
}

/// Collects the backends of canaries. Of several for one path, the first counts.
fn canaries<'a>(served: &[&'a Ingress]) -> Canaries<'a> {
    let mut canaries = Canaries::new();
    for ingress in served.iter().filter(|ingress| is_canary(ingress)) {
        let (Some(canary), _) = canary::parse(ingress) else { continue };
        for (key, backend) in backends(ingress) {
            canaries.entry(key).or_insert_with(|| (canary.clone(), backend, *ingress));
        }
    }
    canaries
}

/// The hosts of an Ingress's rules.
fn rule_hosts(ingress: &Ingress) -> BTreeSet<Host> {
    let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
    rules.map(|rule| host_pattern(rule.host.as_deref().unwrap_or_default())).collect()
}

/// The Secrets that an Ingress names for TLS.
pub fn tls_secrets(ingress: &Ingress) -> impl Iterator<Item = Reference> {
    let entries = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten());
    let secrets = entries.take(HOSTS_MAX).filter_map(|tls| secret(ingress, tls.secret_name.as_deref()));
    secrets.collect::<BTreeSet<_>>().into_iter()
}

/// The names of an Ingress's backend Services.
pub fn service_names(ingress: &Ingress) -> impl Iterator<Item = &str> {
    // The Service of a path beyond the limit still decides whether that path is protected.
    let of_paths = all_paths(ingress).map(|(_, path)| &path.backend);
    let default = ingress.spec.iter().flat_map(|spec| &spec.default_backend);
    of_paths.chain(default).filter_map(|backend| Some(backend.service.as_ref()?.name.as_str()))
}

/// An Ingress's keys (`namespace/name` of each backend Service) in the index called [`BY_SERVICE`].
pub fn service_index_keys(ingress: &Ingress) -> Vec<String> {
    let namespace = ingress.metadata.namespace.as_deref().unwrap_or_default();
    let names: BTreeSet<&str> = service_names(ingress).collect();
    names.into_iter().map(|name| format!("{namespace}/{name}")).collect()
}

fn backends(ingress: &Ingress) -> impl Iterator<Item = (BackendKey<'_>, &IngressBackend)> {
    let namespace = ingress.metadata.namespace.as_deref().unwrap_or_default();
    let default = ingress.spec.iter().flat_map(|spec| &spec.default_backend);
    let of_paths =
        paths(ingress).map(move |(host, path)| (backend_key(namespace, host, path), &path.backend));
    of_paths.chain(default.map(move |backend| ((namespace, None), backend)))
}

fn backend_key<'a>(namespace: &'a str, host: &'a str, path: &'a HTTPIngressPath) -> BackendKey<'a> {
    (namespace, Some((host, path_text(path), &path.path_type)))
}

fn path_text(path: &HTTPIngressPath) -> &str {
    path.path.as_deref().filter(|text| !text.is_empty()).unwrap_or("/")
}

/// Translates one Ingress, regardless of its class, and without its canaries or the other Ingresses of its hosts.
pub fn translate(ingress: &Ingress, services: Services<'_>) -> Translation {
    translate_with(ingress, services, &Canaries::new(), &Hosts::default())
}

fn translate_with<'a>(
    ingress: &'a Ingress,
    services: Services<'a>,
    canaries: &'a Canaries<'a>,
    hosts: &'a Hosts<'a>,
) -> Translation {
    let (annotations, problems) = if is_canary(ingress) {
        (Annotations::default(), canary::parse(ingress).1)
    } else {
        Annotations::parse(&ingress.metadata, routes_max(ingress))
    };
    let translation = Translation { problems, ..Translation::default() };
    let tls_hosts = tls_hosts(ingress);
    let patterns = Patterns::default();
    let mut translator = Translator {
        ingress,
        services,
        canaries,
        usable_canaries: BTreeMap::new(),
        hosts,
        annotations,
        tls_hosts,
        patterns,
        translation,
    };
    if is_canary(ingress) {
        backends(ingress).for_each(|(_, backend)| drop(translator.target(backend)));
        return translator.translation;
    }
    translator.add_certificates();
    if all_paths(ingress).nth(PATHS_MAX).is_some() {
        translator.report("InvalidPath", format!("only the first {PATHS_MAX} paths are served"));
    }
    for (index, (host, path)) in all_paths(ingress).enumerate() {
        translator.add_path(host, path, index >= PATHS_MAX);
    }
    translator.add_hosts();
    translator.translation
}

/// An upper bound on the routes that have backends.
fn routes_max(ingress: &Ingress) -> usize {
    let spec = ingress.spec.as_ref().filter(|spec| spec.default_backend.is_some());
    let default_routes = spec.map_or(0, |spec| spec.rules.iter().flatten().take(HOSTS_MAX).count() + 1);
    paths(ingress).count() + default_routes
}

struct Translator<'a> {
    ingress: &'a Ingress,
    services: Services<'a>,
    canaries: &'a Canaries<'a>,
    /// Whether this Ingress has all the access control of a canary, by the canary's name.
    usable_canaries: BTreeMap<&'a str, bool>,
    hosts: &'a Hosts<'a>,
    annotations: Annotations,
    /// The hosts of `spec.tls`; `None` if an entry applies to all.
    tls_hosts: Option<BTreeSet<Host>>,
    patterns: Patterns,
    translation: Translation,
}

impl<'a> Translator<'a> {
    fn add_path(&mut self, host: &'a str, path: &'a HTTPIngressPath, is_excess: bool) {
        let key = backend_key(self.namespace(), host, path);
        let host = host_pattern(host);
        let text = path_text(path);
        let uses_regex = self.annotations.uses_regex;
        let is_closed = self.annotations.is_closed;
        let is_protected = self.annotations.access.is_some()
            || self.is_closed(&host)
            || self.service_protection(&path.backend).is_some();
        // A protected path needs a route in any case, or its requests would go to an open one.
        if is_excess && !is_protected {
            return;
        }
        let host_uses_regex = uses_regex || self.hosts.get(&host, self.namespace()).uses_regex;
        let matched =
            Path { text, path_type: &path.path_type, uses_regex, host_uses_regex, is_protected, is_closed };
        let (matchers, error) = matched.matchers(&mut self.patterns);
        let rule = match error {
            _ if is_closed || is_excess => self.closed_rule(),
            Some(error) if is_protected => {
                self.report("InvalidPath", format!("path {text} rejects all requests with 503: {error}"));
                self.closed_rule()
            }
            Some(error) => return self.report("InvalidPath", format!("path {text} is ignored: {error}")),
            None => {
                let mut rule = self.rule(&host, &path.backend, key);
                rule.filters.extend(self.annotations.rewrite());
                rule.affinity = self.annotations.affinity(if uses_regex { "/" } else { text });
                rule
            }
        };
        let rule = Arc::new(rule);
        for (precedence, matcher) in matchers {
            let route = Route { host: host.clone(), matcher, rule: Arc::clone(&rule) };
            self.translation.routes.push((precedence, route));
        }
    }

    fn add_certificates(&mut self) {
        let mut certificates = certificates(self.ingress);
        self.translation.certificates = certificates.by_ref().take(HOSTS_MAX).collect();
        if certificates.next().is_some() {
            self.report(
                "TooManyHosts",
                format!("only the first {HOSTS_MAX} TLS hosts get their certificate"),
            );
        }
    }

    /// Adds the per-host routes: the `app-root` and `www` redirects, and the default backend.
    fn add_hosts(&mut self) {
        let Some(spec) = &self.ingress.spec else { return };
        let rules = spec.rules.iter().flatten();
        let mut hosts: Vec<Host> =
            rules.map(|rule| host_pattern(rule.host.as_deref().unwrap_or_default())).collect();
        hosts.sort();
        hosts.dedup();
        if hosts.len() > HOSTS_MAX {
            self.report(
                "TooManyHosts",
                format!("only {HOSTS_MAX} hosts get redirects and the default backend"),
            );
            hosts.truncate(HOSTS_MAX);
        }
        for host in &hosts {
            if let Some(root) = self.annotations.app_root.clone() {
                let redirect =
                    Redirect { path: Some(PathChange::Full(root)), status: 302, ..Redirect::default() };
                let exact = PathMatch::Exact("/".to_owned());
                let route = route(host.clone(), exact, self.redirect(redirect));
                self.translation.routes.insert(0, (Precedence::new("/", true), route));
            }
            if let (Host::Exact(name), true) = (host, self.annotations.redirects_www) {
                let redirect = Redirect { host: Some(name.clone()), status: 308, ..Redirect::default() };
                let route =
                    route(Host::Exact(www_counterpart(name)), PathMatch::default(), self.redirect(redirect));
                self.translation.default_routes.push(route);
            }
        }
        let Some(backend) = &spec.default_backend else { return };
        hosts.retain(|host| *host != Host::Any);
        for host in hosts.into_iter().chain([Host::Any]) {
            let rule = self.rule(&host, backend, (self.namespace(), None));
            let rule = Rule { affinity: self.annotations.affinity("/"), ..rule };
            self.translation.default_routes.push(route(host, PathMatch::default(), rule));
        }
    }

    fn rule(&mut self, host: &Host, backend: &IngressBackend, key: BackendKey<'a>) -> Rule {
        if self.is_closed(host) {
            return self.closed_rule();
        }
        let primary = Backend { weight: 1, target: self.target(backend), filters: Vec::new() };
        let (canary, alternative) =
            self.canary(key).filter(|_| self.service_protection(backend).is_none()).unzip();
        let is_challenge = key.1.is_some_and(|(_, path, _)| path.starts_with(ACME_CHALLENGES));
        let redirects_by_default = self.hosts.get(host, self.namespace()).has_certificate && !is_challenge;
        Rule {
            source: self.source(),
            filters: self.annotations.filters(self.has_tls(host), redirects_by_default),
            backends: [primary].into_iter().chain(alternative).collect(),
            timeouts: self.annotations.timeouts,
            body_bytes_max: self.annotations.body_bytes_max,
            affinity: None,
            canary,
            access: self
                .annotations
                .access
                .clone()
                .or_else(|| self.service_protection(backend).map(|_| Arc::default())),
        }
    }

    fn canary(&mut self, key: BackendKey<'a>) -> Option<(Canary, Backend)> {
        let canaries = self.canaries;
        let primary = self.ingress;
        let &(ref canary, backend, ingress) = canaries.get(&key)?;
        let is_usable = self.usable_canaries.entry(object::name(&ingress.metadata));
        let is_usable = *is_usable.or_insert_with(|| ignored_access_control(ingress, primary).is_none());
        if !is_usable || self.service_protection(backend).is_some() {
            return None;
        }
        let target = Ok(self.service_port(backend).ok()?);
        Some((canary.clone(), Backend { weight: 0, target, filters: Vec::new() }))
    }

    /// Whether this Ingress's routes for a host reject all requests.
    fn is_closed(&self, host: &Host) -> bool {
        let settings = self.hosts.get(host, self.namespace());
        self.annotations.is_closed
            || settings.is_closed
            || (settings.verifies_backends && self.annotations.backend_has_tls)
    }

    /// Its empty access control makes gateways protect the path from other spellings.
    fn closed_rule(&self) -> Rule {
        let backends = vec![Backend { weight: 1, target: Err(NO_BACKEND), filters: Vec::new() }];
        Rule { source: self.source(), backends, access: Some(Arc::default()), ..Rule::default() }
    }

    fn target(&mut self, backend: &IngressBackend) -> Result<ServicePort, u16> {
        if let Some(key) = self.service_protection(backend) {
            let message =
                format!("unsupported annotation {key} may protect a backend Service; it gets no requests");
            self.report("UnsupportedAccessControl", message);
            return Err(NO_BACKEND);
        }
        self.service_port(backend).map_err(|message| {
            self.report("BackendNotFound", message);
            NO_BACKEND
        })
    }

    fn service_protection(&self, backend: &IngressBackend) -> Option<&'static str> {
        let service = (self.services)(self.namespace(), &backend.service.as_ref()?.name)?;
        service_protection(&service)
    }

    fn redirect(&self, redirect: Redirect) -> Rule {
        Rule { source: self.source(), filters: vec![Filter::Redirect(redirect)], ..Rule::default() }
    }

    fn service_port(&self, backend: &IngressBackend) -> Result<ServicePort, String> {
        let backend = backend.service.as_ref().ok_or("only Service backends are supported")?;
        let namespace = self.namespace();
        let name = &backend.name;
        let service =
            (self.services)(namespace, name).ok_or_else(|| format!("Service {name} does not exist"))?;
        let no_spec = Default::default();
        let spec = service.spec.as_ref().unwrap_or(&no_spec);
        let requested = backend.port.clone().unwrap_or_default();
        let mut ports = spec
            .ports
            .iter()
            .flatten()
            .take(crate::services::limits::PORTS_MAX)
            .filter(|port| port.protocol.as_deref().unwrap_or("TCP") == "TCP");
        let found = ports.find(|port| {
            Some(port.port) == requested.number || (requested.name.is_some() && port.name == requested.name)
        });
        // An ExternalName need not list its ports.
        let number =
            found.map(|port| port.port).or(requested.number.filter(|_| spec.external_name.is_some()));
        let port = number.and_then(|number| u16::try_from(number).ok()).ok_or_else(|| {
            let requested =
                requested.name.clone().unwrap_or_else(|| requested.number.unwrap_or_default().to_string());
            format!("Service {name} has no TCP port {requested}")
        })?;
        let is_h2c = found.is_some_and(|port| port.app_protocol.as_deref() == Some("kubernetes.io/h2c"));
        let tls = self.annotations.backend_has_tls.then(|| BackendTls {
            server_name: spec.external_name.clone().unwrap_or_else(|| format!("{name}.{namespace}.svc")),
            trust: Trust::Unverified,
            subject_alt_names: Vec::new(),
            client_certificate: None,
        });
        let is_http2 = is_h2c || self.annotations.backend_is_http2;
        Ok(ServicePort { namespace: namespace.to_owned(), name: name.clone(), port, is_http2, tls })
    }

    fn has_tls(&self, host: &Host) -> bool {
        self.tls_hosts.as_ref().is_none_or(|hosts| covers(hosts, host))
    }

    fn namespace(&self) -> &'a str {
        self.ingress.metadata.namespace.as_deref().unwrap_or_default()
    }

    fn source(&self) -> RuleSource {
        let name = object::name(&self.ingress.metadata).to_owned();
        let uid = object::uid(&self.ingress.metadata).to_owned();
        RuleSource { kind: "Ingress", namespace: self.namespace().to_owned(), name, uid }
    }

    fn report(&mut self, reason: &'static str, message: String) {
        let problem = Problem { reason, message };
        if self.translation.problems.len() < PROBLEMS_MAX && !self.translation.problems.contains(&problem) {
            self.translation.problems.push(problem);
        }
    }
}

/// The TLS Secret for each host. A `tls` entry without hosts applies to those of the rules.
fn certificates(ingress: &Ingress) -> impl Iterator<Item = (Host, Reference)> {
    let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
    let entries = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten()).take(HOSTS_MAX + 1);
    let named = entries.filter_map(|tls| Some((tls, secret(ingress, tls.secret_name.as_deref())?)));
    named.flat_map(move |(tls, secret)| {
        let mut hosts: Vec<&str> = tls.hosts.iter().flatten().map(String::as_str).collect();
        if hosts.is_empty() {
            hosts.extend(rules.clone().map(|rule| rule.host.as_deref().unwrap_or_default()));
        }
        if hosts.is_empty() {
            hosts.push("");
        }
        hosts.into_iter().map(move |host| (host_pattern(host), secret.clone()))
    })
}

/// Whether a host, or the wildcard for its domain, is among `hosts`.
fn covers(hosts: &BTreeSet<Host>, host: &Host) -> bool {
    let domain = if let Host::Exact(name) = host { name.split_once('.').map(|parts| parts.1) } else { None };
    hosts.contains(host) || domain.is_some_and(|domain| hosts.contains(&Host::OneLabel(domain.to_owned())))
}

fn tls_hosts(ingress: &Ingress) -> Option<BTreeSet<Host>> {
    let mut hosts = BTreeSet::new();
    for tls in ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten()) {
        hosts.extend(tls.hosts.as_ref()?.iter().map(|host| host_pattern(host)));
    }
    Some(hosts)
}

fn secret(ingress: &Ingress, name: Option<&str>) -> Option<Reference> {
    let name = name.filter(|name| !name.is_empty())?.to_owned();
    Some(Reference { kind: ReferenceKind::Secret, namespace: ingress.metadata.namespace.clone()?, name })
}

fn host_pattern(host: &str) -> Host {
    match host.strip_prefix("*.") {
        Some(domain) => Host::OneLabel(domain.to_ascii_lowercase()),
        None if host.is_empty() => Host::Any,
        None => Host::Exact(host.to_ascii_lowercase()),
    }
}

fn route(host: Host, path: PathMatch, rule: Rule) -> Route {
    Route { host, matcher: Matcher { path, ..Matcher::default() }, rule: Arc::new(rule) }
}
