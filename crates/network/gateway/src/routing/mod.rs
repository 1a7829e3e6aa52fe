//! The compiled routing table: hosts are hashed, header names parsed, regexes compiled and Services resolved
//! to upstreams. It is replaced atomically, and shares unchanged hosts with its predecessor. A request keeps the rule it started with.

mod canary;
mod cors;
mod fields;
mod filter;
mod hosts;
mod matcher;
mod rule;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use coracle_objects::gateway::INGRESS_PORTS;
use coracle_routing::gateway::table::{Protocol, Reference, ServerTls, ServicePort, Table};
use coracle_routing::gateway::{spellings, table};
use http::request::Parts;

pub(crate) use self::fields::{cookies, is_alias, is_named, name_starts_with};
pub(crate) use self::filter::{Filter, Origin, Verdict, is_path_traversal};
use self::hosts::{HostMap, Pattern, patterns};
use self::matcher::Matcher;
pub(crate) use self::matcher::Regexes;
pub(crate) use self::rule::{Backend, Rule};
use crate::upstream::Upstream;

/// A listen address (`None` for the node's own) and a port as in API objects.
pub(crate) type Bind = (Option<IpAddr>, u16);

/// Everything that is served at one address and port.
#[derive(Debug, Default)]
pub(crate) struct Router {
    pub(crate) has_tls: bool,
    listeners: HostMap<Listener>,
    ingresses: Option<Arc<Ingresses>>,
    has_access_control: bool,
}

/// See [`table::Listener`].
#[derive(Debug)]
pub(crate) struct Listener {
    /// `None` for plaintext and TLS passthrough.
    pub(crate) tls: Option<ServerTls>,
    /// Whether it carries byte streams instead of requests.
    pub(crate) is_stream: bool,
    routes: HostMap<Arc<[Route]>>,
}

#[derive(Debug, Default, Clone)]
struct Ingresses {
    routes: HostMap<Arc<[Route]>>,
    certificates: HostMap<Arc<[Reference]>>,
}

/// See [`table::Route`].
#[derive(Debug)]
pub(crate) struct Route {
    pub(crate) matcher: Matcher,
    pub(crate) rule: Arc<Rule>,
}

/// Turns a table into routers.
pub(crate) struct Compiler<'a> {
    upstream: &'a mut dyn FnMut(&ServicePort) -> Arc<Upstream>,
    regexes: &'a mut Regexes,
    /// Compiled rules, keyed by the pointer of the source rule, which routes may share.
    rules: HashMap<usize, Arc<Rule>>,
}

/// Builds a router for each port in `table`.
pub(crate) fn compile(
    table: &Table,
    regexes: &mut Regexes,
    upstream: &mut dyn FnMut(&ServicePort) -> Arc<Upstream>,
) -> BTreeMap<Bind, Router> {
    let mut compiler = Compiler { upstream, regexes, rules: HashMap::new() };
    let mut routers: BTreeMap<Bind, Router> = BTreeMap::new();
    for listener in &table.listeners {
        let router = routers.entry((listener.address, listener.port)).or_default();
        router.has_tls = !matches!(listener.protocol, Protocol::Http(_));
        router.listeners.insert(&listener.host, compiler.listener(&listener.protocol));
    }
    compiler.finish(routers, Ingresses::default(), table, false)
}

/// Like [`compile`] for a table without listeners, but only `hosts` are taken from `table`. The other hosts keep the
/// routes that they have in `current`.
pub(crate) fn compile_hosts(
    current: &Router,
    hosts: &BTreeSet<String>,
    table: &Table,
    regexes: &mut Regexes,
    upstream: &mut dyn FnMut(&ServicePort) -> Arc<Upstream>,
) -> BTreeMap<Bind, Router> {
    let mut ingresses = current.ingresses.as_deref().cloned().unwrap_or_default();
    for host in hosts {
        ingresses.routes.remove_exact(host);
        ingresses.certificates.remove_exact(host);
    }
    let compiler = Compiler { upstream, regexes, rules: HashMap::new() };
    compiler.finish(BTreeMap::new(), ingresses, table, current.has_access_control)
}

impl Compiler<'_> {
    /// Adds the table's Ingress routes to `ingresses`, and those to the routers.
    fn finish(
        mut self,
        mut routers: BTreeMap<Bind, Router>,
        mut ingresses: Ingresses,
        table: &Table,
        had_access_control: bool,
    ) -> BTreeMap<Bind, Router> {
        self.add_routes(&mut ingresses.routes, &table.ingress_routes);
        let certificates = table.ingress_certificates.iter();
        ingresses.certificates.insert_groups(certificates.map(|(host, reference)| (host, reference.clone())));
        if !ingresses.routes.is_empty() {
            let ingresses = Arc::new(ingresses);
            for (port, has_tls) in INGRESS_PORTS.into_iter().zip([false, true]) {
                let router = routers.entry((None, port)).or_insert_with(|| Router::empty(has_tls));
                router.ingresses = (router.has_tls == has_tls).then(|| Arc::clone(&ingresses));
            }
        }

        let has_access_control = had_access_control || self.rules.values().any(|rule| rule.access.is_some());
        routers.values_mut().for_each(|router| router.has_access_control = has_access_control);
        self.regexes.prune();
        routers
    }

    fn listener(&mut self, protocol: &Protocol) -> Listener {
        match protocol {
            Protocol::Http(routes) => Listener { tls: None, is_stream: false, routes: self.routes(routes) },
            Protocol::Https(tls, routes) => {
                Listener { tls: Some(tls.clone()), is_stream: false, routes: self.routes(routes) }
            }
            Protocol::Tls(tls, streams) => {
                let mut routes = HostMap::default();
                routes.insert_groups(streams.iter().map(|stream| {
                    (&stream.host, Route { matcher: Matcher::default(), rule: self.rule(&stream.rule) })
                }));
                Listener { tls: tls.clone(), is_stream: true, routes }
            }
        }
    }

    fn routes(&mut self, routes: &[table::Route]) -> HostMap<Arc<[Route]>> {
        let mut by_host = HostMap::default();
        self.add_routes(&mut by_host, routes);
        by_host
    }

    fn add_routes(&mut self, by_host: &mut HostMap<Arc<[Route]>>, routes: &[table::Route]) {
        by_host.insert_groups(routes.iter().filter_map(|route| {
            // `coracle_routing` has left out what cannot be compiled.
            let matcher = Matcher::new(&route.matcher, self.regexes)?;
            Some((&route.host, Route { matcher, rule: self.rule(&route.rule) }))
        }));
    }

    fn rule(&mut self, rule: &Arc<table::Rule>) -> Arc<Rule> {
        let compile = || Arc::new(Rule::new(rule, self.regexes, self.upstream));
        Arc::clone(self.rules.entry(Arc::as_ptr(rule).addr()).or_insert_with(compile))
    }
}

impl Router {
    /// A router without routes.
    pub(crate) fn empty(has_tls: bool) -> Self {
        Self { has_tls, ..Self::default() }
    }

    /// The most specific listener for a host or a server name, in lower case and without a port.
    pub(crate) fn listener(&self, host: &str) -> Option<&Listener> {
        patterns(host).find_map(|pattern| self.listeners.get(pattern))
    }

    /// The route of a request that belongs to `listener`.
    pub(crate) fn route<'a>(
        &'a self,
        listener: Option<&'a Listener>,
        host: &str,
        request: &Parts,
    ) -> Option<&'a Route> {
        self.find_route(listener, host, |matcher| matcher.matches(request, request.uri.path()))
    }

    /// Whether a backend might read the path of a request for `route` as one that another route protects.
    pub(crate) fn evades_access_control(
        &self,
        listener: Option<&Listener>,
        host: &str,
        request: &Parts,
        route: &Route,
    ) -> bool {
        if !self.has_access_control {
            return false;
        }

        let protecting_route = |path: &str| {
            let other =
                self.find_route(listener, host, |matcher| matcher.matches_any_spelling(request, path))?;
            let differs = other.rule.source != route.rule.source || other.rule.access != route.rule.access;
            if other.rule.access.is_some() && differs { Some(other) } else { None }
        };
        let has_protected_alias = |path: &str| {
            spellings::page_aliases(path).iter().any(|alias| {
                let Some(other) = protecting_route(alias) else { return false };
                // An open `/health` below a protected `/` is deliberate, although `/health.html` is protected.
                // So is a route for exactly this path.
                let is_exception =
                    other.matcher.matches_any_spelling(request, path) || route.matcher.is_exact();
                // Each URL of a page may also have a protected route for itself.
                let has_own_protection =
                    route.rule.access.is_some() && !route.matcher.matches_any_spelling(request, alias);
                !is_exception && !has_own_protection
            })
        };

        let is_protected = |path: &str| protecting_route(path).is_some() || has_protected_alias(path);
        let path = request.uri.path();
        is_protected(path) || spellings::alternatives(path).any(|spelling| is_protected(&spelling))
    }

    fn find_route<'a>(
        &'a self,
        listener: Option<&'a Listener>,
        host: &str,
        is_match: impl Fn(&Matcher) -> bool,
    ) -> Option<&'a Route> {
        let mut ingresses = self.ingresses.as_deref();
        patterns(host).find_map(|pattern| {
            let listener_routes = listener.and_then(|listener| listener.routes.get(pattern));
            let ingress_routes = ingresses.and_then(|ingresses| ingresses.routes.get(pattern));
            // A host named by an Ingress is exclusive: unmatched paths do not fall through to a wildcard
            // Ingress.
            ingresses.take_if(|_| ingress_routes.is_some());
            let mut routes =
                listener_routes.into_iter().chain(ingress_routes).flat_map(|routes| routes.iter());
            routes.find(|route| is_match(&route.matcher))
        })
    }

    /// Whether an Ingress names a host more specifically than any listener or its routes. A listener for all
    /// hosts, which any namespace may have, must not take the connections or replace the certificate of that host.
    pub(crate) fn is_ingress_host(&self, name: &str) -> bool {
        let (Some(ingresses), listener) = (&self.ingresses, self.listener(name)) else { return false };
        let is_unnamed = |pattern: &_| {
            self.listeners.get(*pattern).is_none()
                && listener.is_none_or(|listener| listener.routes.get(*pattern).is_none())
        };
        patterns(name).take_while(is_unnamed).any(|pattern| ingresses.routes.get(pattern).is_some())
    }

    /// Whether a name [belongs to an Ingress](Self::is_ingress_host) that has more than a default certificate.
    pub(crate) fn has_ingress_certificate(&self, name: &str) -> bool {
        let has_own = |ingresses: &Arc<Ingresses>| {
            patterns(name)
                .any(|pattern| pattern != Pattern::Any && ingresses.certificates.get(pattern).is_some())
        };
        self.ingresses.as_ref().is_some_and(has_own) && self.is_ingress_host(name)
    }

    /// Whether Ingresses are served here.
    pub(crate) fn has_ingresses(&self) -> bool {
        self.ingresses.is_some()
    }

    /// The certificates that Ingresses have for a server name, the most specific first.
    pub(crate) fn ingress_certificates<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Reference> {
        let groups = patterns(name).filter_map(|pattern| self.ingresses.as_ref()?.certificates.get(pattern));
        groups.flat_map(|group| group.iter())
    }
}

impl Listener {
    /// The rule for a stream with this server name.
    pub(crate) fn stream_rule(&self, name: &str) -> Option<&Arc<Rule>> {
        patterns(name).find_map(|pattern| Some(&self.routes.get(pattern)?.first()?.rule))
    }
}

#[cfg(test)]
mod tests {
    use coracle_routing::gateway::table::{Host, TlsRoute};

    use super::*;

    #[test]
    fn wildcard_listeners_do_not_get_the_hosts_of_ingresses() {
        let stream = |host| TlsRoute { host, rule: Arc::default() };
        let streams = [Host::Subdomain("test".to_owned()), Host::Exact("both.test".to_owned())].map(stream);
        let protocol = Protocol::Tls(None, streams.into());
        let route = |host: &str| table::Route {
            host: Host::Exact(host.to_owned()),
            matcher: table::Matcher::default(),
            rule: Arc::default(),
        };
        let table = Table {
            listeners: vec![table::Listener { address: None, port: 443, host: Host::Any, protocol }],
            ingress_routes: ["shop.test", "both.test"].map(route).into(),
            ..Table::default()
        };
        let routers =
            compile(&table, &mut Regexes::default(), &mut |_| unreachable!("there are no backends"));
        let found =
            ["shop.test", "both.test", "other.test"].map(|host| routers[&(None, 443)].is_ingress_host(host));
        assert_eq!(found, [true, false, false]);
    }
}
