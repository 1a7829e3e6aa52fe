//! Attaches routes to listeners and translates their rules. HTTPRoutes, GRPCRoutes and TLSRoutes share this
//! code: each kind only lacks some fields.

use std::sync::Arc;

use coracle_host_ownership::owners::HostOwners;
use coracle_objects::action::ResourceType;
use coracle_objects::work::{WorkLimit, decoded_size};

use super::backends::{self, Policies};
use super::conditions::Fault;
use super::listeners::ResolvedListener;
use super::matches::{self, Precedence};
use super::objects::{FilterSpec, MatchSpec, Object, ObjectRef, Objects, RouteSpec, RuleSpec};
use super::parents::Parent;
use super::references::{Referrer, Resolver};
use super::{filters, hosts};
use crate::gateway::ownership::host_name;
use crate::gateway::pattern::Patterns;
use crate::gateway::table::{Backend, Filter, Host, Matcher, Rule, RuleSource, ServicePort};

/// The response status for requests routed to an invalid backend.
const NO_BACKEND: u16 = 500;
/// The decoded size of a route in a routing table, which has a copy of each match and its rule for every
/// listener, address and host name. The route is not accepted by the parents beyond it.
const EXPANDED_BYTES_MAX: usize = 32 << 20;

/// A route of any kind.
pub(super) struct ResolvedRoute<'a> {
    pub(super) resource: ResourceType,
    pub(super) source: RuleSource,
    pub(super) object: &'a Object<RouteSpec>,
    /// Its host names; [`Host::Any`] where it has none.
    pub(super) hosts: Vec<Host>,
    /// One for each reference to a parent of ours.
    pub(super) attachments: Vec<Attachment<'a>>,
}

/// The result of resolving one of a route's `parentRefs`.
pub(super) struct Attachment<'a> {
    pub(super) reference: &'a ObjectRef,
    /// Indexes of the listeners, or why there are none.
    pub(super) listeners: Result<Vec<usize>, Fault>,
    pub(super) rules: Rules,
}

/// A route's rules at one Gateway.
#[derive(Default)]
pub(super) struct Rules {
    /// One for each match, in the route's order.
    pub(super) entries: Vec<(Matcher, Precedence, Arc<Rule>)>,
    /// The first reference that could not be resolved.
    pub(super) unresolved: Option<Fault>,
    /// The error of the first dropped rule.
    pub(super) dropped: Option<Fault>,
}

impl Rules {
    /// Charges for `copies` of the entries, and returns whether they are within the limit.
    fn charge(&self, copies: usize, limit: &mut WorkLimit) -> bool {
        let mut sizes = self.entries.iter().map(|(matcher, _, rule)| decoded_size(&(matcher, &**rule)));
        !limit.is_exceeded() && sizes.all(|size| limit.charge(size.saturating_mul(copies)))
    }
}

/// All routes, the oldest first, not attached yet.
pub(super) fn collect(objects: &Objects) -> Vec<ResolvedRoute<'_>> {
    let http = objects.http_routes.iter().map(|route| ResolvedRoute::new(&**route));
    let grpc = objects.grpc_routes.iter().map(|route| ResolvedRoute::new(&**route));
    let tls = objects.tls_routes.iter().map(|route| ResolvedRoute::new(&**route));
    let mut routes: Vec<_> = http.chain(grpc).chain(tls).collect();
    routes.sort_by_key(|route| route.object.conflict_rank());
    routes
}

impl<'a> ResolvedRoute<'a> {
    fn new<K: k8s_openapi::Resource + std::ops::Deref<Target = Object<RouteSpec>>>(object: &'a K) -> Self {
        let source = RuleSource {
            kind: K::KIND,
            namespace: object.namespace().to_owned(),
            name: object.name().to_owned(),
            uid: object.metadata.uid.clone().unwrap_or_default(),
        };
        let mut hosts: Vec<_> = object.spec.hostnames.iter().map(|name| hosts::parse(Some(name))).collect();
        if hosts.is_empty() {
            hosts.push(Host::Any);
        }
        Self { resource: ResourceType::of::<K>(), source, object, hosts, attachments: Vec::new() }
    }

    /// Resolves its `parentRefs`, skipping parents that are not ours.
    pub(super) fn attach(
        &mut self,
        parents: &[Parent<'a>],
        listeners: &[ResolvedListener<'_>],
        policies: &mut Policies<'a>,
        resolver: &mut Resolver<'_>,
    ) {
        let mut limit = WorkLimit::new(EXPANDED_BYTES_MAX);
        for reference in &self.object.spec.parent_refs {
            let is_named = |parent: &Parent<'_>| parent.matches_reference(reference, self.object.namespace());
            let Some(index) = parents.iter().position(is_named) else { continue };
            let parent = &parents[index];
            let own = listeners.iter().enumerate().filter(|(_, listener)| listener.parent == index);
            let mut chosen = self.select_listeners(own.collect(), reference, parent, resolver);
            // A route that is not attached gives no policy an ancestor, and has no certificate copied.
            let policies = (chosen.is_ok() && self.source.kind != "TLSRoute").then_some(&mut *policies);
            let translator = RuleTranslator {
                source: &self.source,
                parent,
                policies,
                resolver,
                patterns: Patterns::default(),
                rules: Rules::default(),
            };
            let mut rules =
                translator.translate(if limit.is_exceeded() { &[] } else { &self.object.spec.rules });
            let hosts = |index: &usize| {
                self.hosts
                    .iter()
                    .filter(|host| hosts::intersection(host, &listeners[*index].host).is_some())
                    .count()
            };
            let copies = chosen.iter().flatten().map(hosts).sum::<usize>() * parent.addresses.len();
            if !rules.charge(copies.max(1), &mut limit) {
                let message = "The route is too large for its number of parents, listeners and hostnames";
                chosen = chosen.and(Err(Fault::new("UnsupportedValue", message)));
                rules = Rules::default();
            }
            if let Some(fault) = rules.dropped.take_if(|_| rules.entries.is_empty()) {
                chosen = chosen.and(Err(fault));
            }
            self.attachments.push(Attachment { reference, listeners: chosen, rules });
        }
    }

    /// Rejects the attachments for which the route may serve none of its hosts.
    pub(super) fn reject_foreign_hosts(
        &mut self,
        parents: &[Parent<'a>],
        listeners: &[ResolvedListener<'_>],
        owners: &HostOwners,
    ) {
        for attachment in &mut self.attachments {
            let mut checks = attachment.listeners.iter().flatten().flat_map(|&index| {
                let listener = &listeners[index];
                let claimant = parents[listener.parent].claimant(self.object.namespace());
                let served = self.hosts.iter().filter_map(|host| hosts::intersection(host, &listener.host));
                served.map(move |host| owners.check(&host_name(host), claimant))
            });
            let denial = checks.next().and_then(Result::err).filter(|_| checks.all(|check| check.is_err()));
            if let Some(denial) = denial {
                let message = format!("The route's hostname is not served: {denial}");
                attachment.listeners = Err(Fault::new("NotAllowedByListeners", message));
            }
        }
    }

    /// Filters a parent's listeners. The first filter that leaves none determines the error.
    fn select_listeners(
        &self,
        mut listeners: Vec<(usize, &ResolvedListener<'_>)>,
        reference: &ObjectRef,
        parent: &Parent<'_>,
        resolver: &Resolver<'_>,
    ) -> Result<Vec<usize>, Fault> {
        let mut narrow = |is_kept: &dyn Fn(&ResolvedListener<'_>) -> bool, reason, message| {
            listeners.retain(|(_, listener)| is_kept(listener));
            if listeners.is_empty() { Err(Fault::new(reason, message)) } else { Ok(()) }
        };
        let is_named = |listener: &ResolvedListener<'_>| {
            reference.section_name.as_ref().is_none_or(|name| *name == listener.spec.name)
                && reference.port.is_none_or(|port| port == listener.spec.port)
        };
        let allows = |listener: &ResolvedListener<'_>| {
            let namespaces = &listener.spec.allowed_routes.namespaces;
            listener.kinds.contains(&self.source.kind)
                && resolver.allows_namespace(namespaces, parent.referrer().namespace, &self.source.namespace)
        };
        let shares_host = |listener: &ResolvedListener<'_>| {
            self.hosts.iter().any(|host| hosts::intersection(host, &listener.host).is_some())
        };
        narrow(&|_| true, "NoMatchingParent", "The parent is not accepted")?;
        narrow(&is_named, "NoMatchingParent", "The parent has no listener matching sectionName and port")?;
        narrow(
            &allows,
            "NotAllowedByListeners",
            "No listener allows routes of this kind from this namespace",
        )?;
        narrow(&shares_host, "NoMatchingListenerHostname", "No listener matches the route's hostnames")?;
        Ok(listeners.into_iter().map(|(index, _)| index).collect())
    }
}

struct RuleTranslator<'a, 'b, 'c> {
    source: &'b RuleSource,
    parent: &'b Parent<'a>,
    policies: Option<&'b mut Policies<'a>>,
    resolver: &'b mut Resolver<'c>,
    patterns: Patterns,
    rules: Rules,
}

impl RuleTranslator<'_, '_, '_> {
    fn translate(mut self, specs: &[RuleSpec]) -> Rules {
        for (index, spec) in specs.iter().enumerate() {
            if let Err(fault) = self.add(spec) {
                // The specification prescribes the first two words.
                let message = format!("Dropped Rule {index}: {}", fault.message);
                self.rules.dropped.get_or_insert(Fault { message, ..fault });
            }
        }
        self.rules
    }

    fn add(&mut self, spec: &RuleSpec) -> Result<(), Fault> {
        let match_all = [MatchSpec::default()];
        let matches = if spec.matches.is_empty() { &match_all } else { spec.matches.as_slice() };
        let matches: Vec<_> = matches
            .iter()
            .map(|route_match| matches::translate(route_match, &mut self.patterns))
            .collect::<Result<_, _>>()?;
        let mut rule = Rule {
            source: self.source.clone(),
            timeouts: filters::timeouts(&spec.timeouts),
            ..Rule::default()
        };
        // A rule without backends responds with an error, as required if a filter cannot be applied.
        let filters = self.filters(&spec.filters)?;
        let mut has_unsupported_filter = filters.is_none();
        if let Some(filters) = filters {
            rule.filters = filters;
            for backend in &spec.backend_refs {
                let filters = self.filters(&backend.filters)?;
                has_unsupported_filter |= filters.is_none();
                let target = self.target(&backend.target).filter(|_| filters.is_some());
                let weight = backend.weight;
                let filters = filters.unwrap_or_default();
                rule.backends.push(Backend { weight, target: target.ok_or(NO_BACKEND), filters });
            }
        }
        // Empty access control makes gateways protect the path from other spellings.
        rule.access = has_unsupported_filter.then(Arc::default);
        let rule = Arc::new(rule);
        self.rules
            .entries
            .extend(matches.into_iter().map(|(matcher, rank)| (matcher, rank, Arc::clone(&rule))));
        Ok(())
    }

    /// Translates filters. Returns `None` if one is unsupported, since it might enforce access control.
    /// Mirrors to invalid backends are skipped.
    fn filters(&mut self, specs: &[FilterSpec]) -> Result<Option<Vec<Filter>>, Fault> {
        let mut filters = Vec::new();
        for spec in specs {
            if let Some(mirror) = &spec.request_mirror {
                let percent = (mirror.percent.unwrap_or(100), 100);
                let (numerator, denominator) = mirror
                    .fraction
                    .as_ref()
                    .map_or(percent, |fraction| (fraction.numerator, fraction.denominator));
                let target = self.target(&mirror.backend_ref);
                filters.extend(target.map(|target| Filter::Mirror { target, numerator, denominator }));
            } else if let Some(filter) = filters::translate(spec)? {
                filters.push(filter);
            } else {
                let message = format!("Filter type {} is not supported", spec.r#type);
                self.rules.unresolved.get_or_insert(Fault::new("InvalidKind", message));
                return Ok(None);
            }
        }
        Ok(Some(filters))
    }

    fn target(&mut self, to: &ObjectRef) -> Option<ServicePort> {
        let from = Referrer { kind: self.source.kind, namespace: &self.source.namespace };
        let target = backends::service_port(from, to, self.resolver).and_then(|(target, service)| {
            match &mut self.policies {
                Some(policies) => policies.apply(target, &service, self.parent, self.resolver),
                None => Ok(Some(target)),
            }
        });
        target.unwrap_or_else(|fault| {
            self.rules.unresolved.get_or_insert(fault);
            None
        })
    }
}
