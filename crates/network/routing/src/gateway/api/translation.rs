//! [`Translation`]: processes parents, listeners, then routes and their policies, and builds the routing
//! table's listeners from them.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use coracle_host_ownership::owners::HostOwners;

use super::backends::Policies;
use super::hosts;
use super::listeners::{self, ResolvedListener};
use super::objects::Objects;
use super::parents::{self, Parent};
use super::references::{CertificateCheck, Lookup, Resolver};
use super::routes::{self, ResolvedRoute, Rules};
use crate::gateway::ownership::host_name;
use crate::gateway::table::{Host, Listener, Protocol, Reference, Route, ServerTls, TlsRoute};

/// The Gateway API's objects, with references and conflicts resolved.
pub struct Translation<'a> {
    pub(super) parents: Vec<Parent<'a>>,
    pub(super) listeners: Vec<ResolvedListener<'a>>,
    pub(super) routes: Vec<ResolvedRoute<'a>>,
    pub(super) policies: Policies<'a>,
    /// For each listener its routes, the oldest first: their indexes, and those of their attachments.
    pub(super) attached: Vec<Vec<(usize, usize)>>,
    certificates: BTreeSet<Reference>,
    owners: &'a HostOwners,
}

impl<'a> Translation<'a> {
    /// Resolves every reference and every conflict.
    #[must_use]
    pub fn new(objects: &'a Objects, lookup: &dyn Lookup, validity: CertificateCheck<'_>) -> Self {
        // A check parses the certificate, and thousands of backends can refer to the same one.
        let checked = RefCell::new(HashMap::new());
        let validity: CertificateCheck<'_> = &|reference, purpose| {
            *checked
                .borrow_mut()
                .entry((reference.clone(), purpose))
                .or_insert_with(|| validity(reference, purpose))
        };
        let mut resolver =
            Resolver { lookup, validity, grants: &objects.grants, certificates: BTreeSet::new() };
        let parents = parents::collect(objects, &mut resolver);
        let listeners = listeners::collect(&parents, &objects.owners, &mut resolver);
        let mut routes = routes::collect(objects);
        let mut policies = Policies::new(objects);
        let mut attached = vec![Vec::new(); listeners.len()];
        for (index, route) in routes.iter_mut().enumerate() {
            route.attach(&parents, &listeners, &mut policies, &mut resolver);
            route.reject_foreign_hosts(&parents, &listeners, &objects.owners);
            for (position, attachment) in route.attachments.iter().enumerate() {
                for &listener in attachment.listeners.iter().flatten() {
                    // Several references of a route may lead to the same listener.
                    if attached[listener].last().is_none_or(|(last, _)| *last != index) {
                        attached[listener].push((index, position));
                    }
                }
            }
        }
        Self {
            parents,
            listeners,
            routes,
            policies,
            attached,
            certificates: resolver.certificates,
            owners: &objects.owners,
        }
    }

    /// The Secrets and ConfigMaps that gateways need and are permitted to use, including missing ones.
    #[must_use]
    pub fn certificates(&self) -> &BTreeSet<Reference> {
        &self.certificates
    }

    /// The listeners of the routing table of the node that has this address.
    #[must_use]
    pub fn listeners(&self, node: IpAddr) -> Vec<Listener> {
        let mut merged: BTreeMap<(Option<IpAddr>, u16, &Host), Vec<usize>> = BTreeMap::new();
        for (index, listener) in
            self.listeners.iter().enumerate().filter(|(_, listener)| listener.is_served())
        {
            for &address in &self.parents[listener.parent].addresses {
                let address = address.filter(|address| *address != node);
                merged.entry((address, listener.spec.port, &listener.host)).or_default().push(index);
            }
        }
        let listener = |((address, port, host), members): ((_, _, &Host), Vec<usize>)| Listener {
            address,
            port,
            host: host.clone(),
            protocol: self.protocol(host, &members),
        };
        merged.into_iter().map(listener).collect()
    }

    /// The protocol and routes of a non-empty group of merged listeners.
    fn protocol(&self, host: &Host, members: &[usize]) -> Protocol {
        let routes = self.ordered_routes(host, members);
        let tls = members.iter().filter_map(|&index| self.listeners[index].tls.clone()).reduce(merge_tls);
        if members.iter().any(|&index| self.listeners[index].spec.protocol == "TLS") {
            let routes = routes.into_iter().map(|Route { host, rule, .. }| TlsRoute { host, rule });
            return Protocol::Tls(tls, routes.collect());
        }
        match tls {
            Some(tls) => Protocol::Https(tls, routes),
            None => Protocol::Http(routes),
        }
    }

    /// Orders routes by their own host name, then match precedence, then age, then rule order.
    fn ordered_routes(&self, listener_host: &Host, members: &[usize]) -> Vec<Route> {
        let mut attached: Vec<_> = members.iter().flat_map(|&index| &self.attached[index]).collect();
        attached.sort();
        attached.dedup_by_key(|(route, _)| *route);
        let mut ranked = Vec::new();
        for &(route, attachment) in attached {
            let route = &self.routes[route];
            let attachment = &route.attachments[attachment];
            let Rules { entries, .. } = &attachment.rules;
            let Some(&listener) = attachment.listeners.iter().flatten().next() else { continue };
            let claimant = self.parents[self.listeners[listener].parent].claimant(route.object.namespace());
            for own in &route.hosts {
                let Some(host) = hosts::intersection(own, listener_host) else { continue };
                if self.owners.check(&host_name(host), claimant).is_err() {
                    continue;
                }
                ranked.extend(entries.iter().map(|(matcher, precedence, rule)| {
                    let route =
                        Route { host: host.clone(), matcher: matcher.clone(), rule: Arc::clone(rule) };
                    (Reverse((hosts::specificity(own), *precedence)), route)
                }));
            }
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        ranked.into_iter().map(|(_, route)| route).collect()
    }
}

fn merge_tls(mut merged: ServerTls, other: ServerTls) -> ServerTls {
    for certificate in other.certificates {
        if !merged.certificates.contains(&certificate) {
            merged.certificates.push(certificate);
        }
    }
    merged
}
