//! The keys of an informer index that finds the Ingresses that matter to some hosts. Only those Ingresses decide who
//! owns these hosts and how they are routed, so the cost of a change need not depend on the number of Ingresses.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::networking::v1::Ingress;

use crate::nginx::{redirects_www, www_counterpart};
use crate::owners::{Claim, Claimant};

/// The name of the index.
pub const BY_HOST: &str = "host";

/// Every host and wildcard that an Ingress names, in lower case. The empty name stands for all hosts.
pub fn hosts(ingress: &Ingress) -> BTreeSet<String> {
    let Some(spec) = &ingress.spec else { return BTreeSet::new() };
    let in_rules = spec.rules.iter().flatten().map(|rule| rule.host.as_deref().unwrap_or_default());
    let mut hosts: BTreeSet<String> = in_rules.map(str::to_ascii_lowercase).collect();
    if hosts.is_empty() || spec.default_backend.is_some() {
        hosts.insert(String::new());
    }
    if redirects_www(ingress) {
        let counterparts: Vec<String> =
            hosts.iter().filter(|host| is_exact(host)).map(|host| www_counterpart(host)).collect();
        hosts.extend(counterparts);
    }
    let in_tls = spec.tls.iter().flatten().flat_map(|tls| tls.hosts.iter().flatten());
    hosts.extend(in_tls.map(|host| host.to_ascii_lowercase()));
    hosts
}

/// Whether one of the [`hosts`] stands for a single host.
pub fn is_exact(host: &str) -> bool {
    !host.is_empty() && !host.starts_with('*')
}

/// The keys under which an Ingress is indexed: its [`hosts`].
pub fn keys(ingress: &Ingress) -> Vec<String> {
    hosts(ingress).into_iter().collect()
}

/// The keys of the Ingresses that decide who owns these hosts: those with one of them, or with a wildcard above one.
pub fn owner_keys<'a>(hosts: impl IntoIterator<Item = &'a String>) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    for host in hosts {
        keys.insert(host.clone());
        keys.extend(host.match_indices('.').map(|(at, _)| format!("*{}", &host[at..])));
    }
    keys
}

/// The keys of the Ingresses that decide how these hosts are routed. A canary without a host can alter the default
/// backend of any host.
pub fn route_keys(hosts: &BTreeSet<String>) -> BTreeSet<String> {
    let mut keys = owner_keys(hosts);
    keys.insert(String::new());
    keys
}

/// The claims of the Gateway API's objects by name, which outlive those objects.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClaimIndex(BTreeMap<String, Vec<IndexedClaim>>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct IndexedClaim {
    since: i64,
    namespace: String,
    gateway_namespace: String,
}

impl ClaimIndex {
    /// Indexes claims.
    pub fn new(claims: Vec<Claim<'_>>) -> Self {
        let mut index = Self::default();
        for Claim { since, claimant, name } in claims {
            index.0.entry(name).or_default().push(IndexedClaim {
                since,
                namespace: claimant.namespace.to_owned(),
                gateway_namespace: claimant.gateway_namespace.to_owned(),
            });
        }
        index
    }

    /// The claims that decide who owns these hosts.
    pub fn overlapping(&self, hosts: &[String]) -> Vec<Claim<'_>> {
        let mut claims = Vec::new();
        for name in owner_keys(hosts) {
            for IndexedClaim { since, namespace, gateway_namespace } in
                self.0.get(&name).into_iter().flatten()
            {
                let claimant = Claimant { namespace, gateway_namespace };
                claims.push(Claim { since: *since, claimant, name: name.clone() });
            }
        }
        claims
    }
}
