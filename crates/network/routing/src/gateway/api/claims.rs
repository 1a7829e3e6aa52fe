//! The hosts that listeners and routes claim; see [`coracle_host_ownership::owners`].

use std::collections::BTreeSet;

use coracle_host_ownership::claim_times::{ClaimTimes, class_item, parent_item};
use coracle_host_ownership::owners::{Claim, Claimant};

use super::objects::Objects;
use super::parents::{self, Parent};
use super::references::{Lookup, Resolver};
use super::{hosts, routes};
use crate::gateway::ownership::host_name;
use crate::gateway::table::Host;

/// The claims of accepted parents, and of the routes that they allow.
pub fn claims<'a>(objects: &'a Objects, lookup: &dyn Lookup) -> Vec<Claim<'a>> {
    let validity = |_: &_, _| Some(true);
    let mut resolver =
        Resolver { lookup, validity: &validity, grants: &objects.grants, certificates: BTreeSet::new() };
    let mut parents = parents::collect(objects, &mut resolver);
    parents.retain(|parent| parent.rejection.is_none());
    let listeners: Vec<_> = parents.iter().map(listener_hosts).collect();
    let mut claims = BTreeSet::new();
    for (parent, listeners) in parents.iter().zip(&listeners) {
        let claimant = parent.claimant(parent.referrer().namespace);
        claims.extend(listeners.iter().filter_map(|(host, since)| claim(host, *since, claimant)));
    }
    for route in routes::collect(objects) {
        let object = route.object;
        let times = ClaimTimes::of(&route.object.metadata);
        for reference in &object.spec.parent_refs {
            let mut candidates = parents.iter().zip(&listeners);
            let found =
                candidates.find(|(parent, _)| parent.matches_reference(reference, object.namespace()));
            let Some((parent, listeners)) = found else { continue };
            let own = parent.referrer().namespace;
            let claimant = parent.claimant(object.namespace());
            let attached = times.since(&parent_item(own, &reference.name));
            for (spec, (listener_host, since)) in parent.listeners().iter().zip(listeners) {
                if !resolver.allows_namespace(&spec.allowed_routes.namespaces, own, object.namespace()) {
                    continue;
                }
                claims.extend(route.hosts.iter().filter(|host| **host != Host::Any).filter_map(|host| {
                    let since = times.since(&host_name(host)).max(attached).max(*since);
                    claim(hosts::intersection(host, listener_host)?, since, claimant)
                }));
            }
        }
    }
    claims.into_iter().collect()
}

fn claim<'a>(host: &Host, since: i64, claimant: Claimant<'a>) -> Option<Claim<'a>> {
    (*host != Host::Any).then(|| Claim { since, claimant, name: host_name(host) })
}

/// The host of each listener, and since when Coracle has served it.
fn listener_hosts(parent: &Parent<'_>) -> Vec<(Host, i64)> {
    let gateway = parent.gateway;
    let served = ClaimTimes::of(&gateway.metadata).since(&class_item(&gateway.spec.gateway_class_name));
    let times = ClaimTimes::of(parent.set.map_or(&gateway.metadata, |set| &set.metadata));
    let served = served.max(times.since(&parent_item(gateway.namespace(), gateway.name())));
    let hosts = parent.listeners().iter().map(|spec| hosts::parse(spec.hostname.as_deref()));
    hosts.map(|host| (host.clone(), times.since(&host_name(&host)).max(served))).collect()
}
