//! Tracks which part of the routing table is out of date.

use std::collections::BTreeSet;

use coracle_client::{Delta, Informer, ObjectKey};
use coracle_host_ownership::index;
use coracle_network_client::gateway_informers::changes_routes;
use coracle_routing::gateway::ingress::BY_SERVICE;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::Ingress;

/// With more changed hosts than this, the whole table is rebuilt.
const HOSTS_MAX: usize = 1024;

/// The part of the table that the next build replaces.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Stale {
    /// The Ingress routes and certificates of these exact hosts.
    Hosts(BTreeSet<String>),
    Everything,
}

impl Stale {
    pub(super) const NOTHING: Self = Self::Hosts(BTreeSet::new());

    /// A deletion takes a full build, which also drops the object's metrics.
    pub(super) fn ingress_changed(&mut self, change: &Delta<Ingress>) {
        match change {
            Delta::Deleted(_) => *self = Self::Everything,
            _ if changes_routes(change) => {
                change.old().into_iter().chain([change.object()]).for_each(|ingress| self.add_hosts(ingress));
            }
            _ => {}
        }
    }

    pub(super) fn service_changed(&mut self, change: &Delta<Service>, ingresses: &Informer<Ingress>) {
        if matches!(change, Delta::Deleted(_)) {
            *self = Self::Everything;
            return;
        }
        for ingress in ingresses.by_index(BY_SERVICE, &ObjectKey::of(&**change.object()).to_string()) {
            self.add_hosts(&ingress);
        }
    }

    /// A wildcard can change who owns any host below it.
    fn add_hosts(&mut self, ingress: &Ingress) {
        let Self::Hosts(hosts) = self else { return };
        let added = index::hosts(ingress);
        if hosts.len() + added.len() <= HOSTS_MAX && added.iter().all(|host| index::is_exact(host)) {
            hosts.extend(added);
        } else {
            *self = Self::Everything;
        }
    }
}
