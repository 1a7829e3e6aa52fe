//! The names that objects claim, as described in [`super::owners`], and the record of when they did.

use std::collections::BTreeSet;
use std::sync::Arc;

use coracle_api::meta::{self, text};
use coracle_json::FromJson as _;
use jiff::Timestamp;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use serde_json::Value;

use crate::claim_times;
use crate::claim_times::{CLAIMED_AT, ClaimTimes, class_item, parent_item};
use crate::nginx::{redirects_www, www_counterpart};
use crate::owners::{ANY, CERTIFICATE, Claim, Claimant, HostOwners, path_name};
use crate::served::{self, HOSTS_MAX};

/// The owners of all names, given the claims of the Gateway API's objects.
pub fn host_owners(
    ingresses: &[Arc<Ingress>],
    classes: &[Arc<IngressClass>],
    others: Vec<Claim<'_>>,
) -> HostOwners {
    let mut claims: Vec<Claim<'_>> = others;
    for ingress in ingresses.iter().filter(|ingress| served::is_served(ingress, classes)) {
        let times = ClaimTimes::of(&ingress.metadata);
        let claimant = claimant(ingress);
        let served = times.since(&class_item(served::class_name(ingress).unwrap_or_default()));
        let claim = |name: String| Claim { since: times.since(&name).max(served), claimant, name };
        claims.extend(names(ingress).into_iter().map(claim));
    }
    HostOwners::new(classes, claims)
}

/// A name that an Ingress may not use.
#[derive(Debug)]
pub struct Conflict {
    /// The host or path.
    pub name: String,
    /// The message for an event.
    pub message: String,
}

/// Lists the names that an Ingress may not use.
pub fn conflicts(ingress: &Ingress, owners: &HostOwners) -> Vec<Conflict> {
    let conflicts = names(ingress).into_iter().filter_map(|name| {
        let name = name.strip_prefix(CERTIFICATE).unwrap_or(&name);
        let denial = owners.check(name, claimant(ingress)).err()?;
        let message = match name {
            ANY => format!("The default certificate is ignored: {denial}"),
            path if path.starts_with('/') => format!("Path {path} without a host is not served: {denial}"),
            host => format!("Host {host} is not served: {denial}"),
        };
        Some(Conflict { name: name.to_owned(), message })
    });
    conflicts.collect()
}

/// [`served::is_served`] for untyped objects.
pub fn is_served(ingress: &Value, classes: impl Iterator<Item = Value>) -> bool {
    let classes: Vec<_> =
        classes.filter_map(|class| IngressClass::from_value(&class).ok().map(Arc::new)).collect();
    Ingress::from_value(ingress).is_ok_and(|ingress| served::is_served(&ingress, &classes))
}

/// The value of [`CLAIMED_AT`] for an Ingress or Gateway API object that is created, or that replaces `old`.
pub fn claimed_at(object: &Value, old: Option<&Value>, is_ingress: bool, now: Timestamp) -> Option<String> {
    let Some(old) = old else { return Some(claim_times::on_create(now)) };
    let recorded = meta::annotation(old, CLAIMED_AT);
    claim_times::on_update(recorded, &items(old, is_ingress), &items(object, is_ingress), now)
}

/// What an Ingress or Gateway API object claims: its hosts, and other items that are not valid host names.
pub fn items(object: &Value, is_ingress: bool) -> BTreeSet<String> {
    if is_ingress { ingress_items(object) } else { gateway_api_items(object) }
}

fn claimant(ingress: &Ingress) -> Claimant<'_> {
    Claimant::namespace(ingress.metadata.namespace.as_deref().unwrap_or_default())
}

fn names(ingress: &Ingress) -> BTreeSet<String> {
    let Some(spec) = &ingress.spec else { return BTreeSet::new() };
    let hosts = || spec.rules.iter().flatten().map(|rule| rule.host.as_deref().unwrap_or_default());
    let served = hosts().take(HOSTS_MAX).chain(served::paths(ingress).map(|(host, _)| host));
    let mut names: BTreeSet<String> =
        served.filter(|host| !host.is_empty()).map(str::to_ascii_lowercase).collect();
    if redirects_www(ingress) {
        let exact = names.iter().filter(|name| !name.starts_with('*'));
        let others: Vec<String> = exact.map(|name| www_counterpart(name)).collect();
        names.extend(others);
    }
    let without_host = served::paths(ingress).filter(|(host, _)| host.is_empty());
    names.extend(without_host.map(|(_, path)| path_name(path.path.as_deref().unwrap_or_default())));
    names.extend(spec.default_backend.as_ref().map(|_| path_name("/")));
    let serves_all_hosts = hosts().next().is_none() || hosts().any(str::is_empty);
    let tls_hosts = spec.tls.iter().flatten().flat_map(|tls| tls.hosts.iter().flatten());
    for host in tls_hosts.filter(|host| !host.is_empty()).take(HOSTS_MAX) {
        let prefix = if host.starts_with("*.") { CERTIFICATE } else { "" };
        names.insert(format!("{prefix}{}", host.to_ascii_lowercase()));
    }
    for tls in spec.tls.iter().flatten() {
        let hosts = tls.hosts.as_deref().unwrap_or_default();
        if hosts.is_empty() && serves_all_hosts && tls.secret_name.is_some() {
            names.insert(ANY.to_owned());
        }
    }
    names
}

fn ingress_items(object: &Value) -> BTreeSet<String> {
    let ingress = Ingress::from_value(object).unwrap_or_default();
    let mut items = names(&ingress);
    items.insert(class_item(served::class_name(&ingress).unwrap_or_default()));
    items
}

/// Each kind has only some of these fields.
fn gateway_api_items(object: &Value) -> BTreeSet<String> {
    let spec = &object["spec"];
    let list = |key: &str| spec[key].as_array().into_iter().flatten();
    let hosts = list("hostnames").chain(list("listeners").map(|listener| &listener["hostname"]));
    let parents = list("parentRefs").chain(spec.get("parentRef")).map(|parent| {
        parent_item(parent["namespace"].as_str().unwrap_or(meta::namespace(object)), text(parent, "name"))
    });
    let hosts = hosts.filter_map(Value::as_str).filter(|host| !host.is_empty()).map(str::to_owned);
    hosts.chain(parents).chain(spec["gatewayClassName"].as_str().map(class_item)).collect()
}

#[cfg(test)]
mod tests {
    use serde::Deserialize as _;
    use serde_json::json;

    use super::*;

    #[test]
    fn every_spelling_of_the_www_redirect_claims_its_host() {
        for value in ["true", "True", "1"] {
            let annotations = json!({"nginx.ingress.kubernetes.io/from-to-www-redirect": value});
            let ingress =
                json!({"metadata": {"annotations": annotations}, "spec": {"rules": [{"host": "a.test"}]}});
            assert!(names(&Ingress::deserialize(ingress).unwrap()).contains("www.a.test"), "{value}");
        }
    }

    // Threat model: Host names and ACME orders; Host ownership
    #[test]
    fn an_ingress_claims_a_bounded_number_of_hosts() {
        let hosts = |domain| (0..2 * HOSTS_MAX).map(move |index| format!("{index}.{domain}.test"));
        let rules: Vec<_> = hosts("a").map(|host| json!({"host": host})).collect();
        let spec = json!({"rules": rules, "tls": [{"hosts": hosts("b").collect::<Vec<_>>()}]});
        assert_eq!(names(&Ingress::deserialize(json!({"spec": spec})).unwrap()).len(), 2 * HOSTS_MAX);
    }
}
