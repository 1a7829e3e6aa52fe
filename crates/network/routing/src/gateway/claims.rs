//! The names that objects claim, as described in [`super::owners`], and the record of when they did.

use std::collections::BTreeSet;
use std::sync::Arc;

use coracle_api::meta::{self, text};
use coracle_json::FromJson as _;
use coracle_objects::object::annotation;
use jiff::Timestamp;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use serde_json::Value;

use super::ingress::{self, HOSTS_MAX};
use crate::gateway::claim_times::{self, CLAIMED_AT, ClaimTimes, class_item, parent_item};
use crate::gateway::owners::{ANY, CERTIFICATE, Claim, Claimant, HostOwners, path_name};

/// The annotation with which an Ingress also serves the `www` counterparts of its hosts.
const REDIRECTS_WWW: &str = "nginx.ingress.kubernetes.io/from-to-www-redirect";

/// The owners of all names, given the claims of the Gateway API's objects.
pub fn host_owners(
    ingresses: &[Arc<Ingress>],
    classes: &[Arc<IngressClass>],
    others: Vec<Claim<'_>>,
) -> HostOwners {
    let mut claims: Vec<Claim<'_>> = others;
    for ingress in ingresses.iter().filter(|ingress| ingress::is_served(ingress, classes)) {
        let times = ClaimTimes::of(&ingress.metadata);
        let claimant = claimant(ingress);
        let served = times.since(&class_item(ingress::class_name(ingress).unwrap_or_default()));
        let claim = |name: String| Claim { since: times.since(&name).max(served), claimant, name };
        claims.extend(names(ingress).into_iter().map(claim));
    }
    HostOwners::new(classes, claims)
}

/// Describes the first name that an Ingress may not use, if there is one.
pub fn conflict(ingress: &Ingress, owners: &HostOwners) -> Option<String> {
    names(ingress).into_iter().find_map(|name| {
        let name = name.strip_prefix(CERTIFICATE).unwrap_or(&name);
        let denial = owners.check(name, claimant(ingress)).err()?;
        Some(match name {
            ANY => format!("The default certificate is ignored: {denial}"),
            path if path.starts_with('/') => format!("Path {path} without a host is not served: {denial}"),
            host => format!("Host {host} is not served: {denial}"),
        })
    })
}

/// [`ingress::is_served`] for untyped objects.
pub fn is_served(ingress: &Value, classes: impl Iterator<Item = Value>) -> bool {
    let classes: Vec<_> =
        classes.filter_map(|class| IngressClass::from_value(&class).ok().map(Arc::new)).collect();
    Ingress::from_value(ingress).is_ok_and(|ingress| ingress::is_served(&ingress, &classes))
}

/// The value of [`CLAIMED_AT`] for an Ingress or Gateway API object that is created, or that replaces `old`.
pub fn claimed_at(object: &Value, old: Option<&Value>, is_ingress: bool, now: Timestamp) -> Option<String> {
    let Some(old) = old else { return Some(claim_times::on_create(now)) };
    let items = if is_ingress { ingress_items } else { gateway_api_items };
    claim_times::on_update(meta::annotation(old, CLAIMED_AT), &items(old), &items(object), now)
}

fn claimant(ingress: &Ingress) -> Claimant<'_> {
    Claimant::namespace(ingress.metadata.namespace.as_deref().unwrap_or_default())
}

fn names(ingress: &Ingress) -> BTreeSet<String> {
    let Some(spec) = &ingress.spec else { return BTreeSet::new() };
    let hosts = || spec.rules.iter().flatten().map(|rule| rule.host.as_deref().unwrap_or_default());
    let served = hosts().take(HOSTS_MAX).chain(ingress::paths(ingress).map(|(host, _)| host));
    let mut names: BTreeSet<String> =
        served.filter(|host| !host.is_empty()).map(str::to_ascii_lowercase).collect();
    if annotation(&ingress.metadata, REDIRECTS_WWW) == Some("true") {
        let other =
            |name: &String| name.strip_prefix("www.").map_or_else(|| format!("www.{name}"), str::to_owned);
        let others: Vec<String> = names.iter().filter(|name| !name.starts_with('*')).map(other).collect();
        names.extend(others);
    }
    let without_host = ingress::paths(ingress).filter(|(host, _)| host.is_empty());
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
    items.insert(class_item(ingress::class_name(&ingress).unwrap_or_default()));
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
    use coracle_objects::gateway::CONTROLLER;

    /// Creates or replaces an Ingress as the API server does. All were created within the same second.
    fn write(namespace: &str, mut spec: Value, old: Option<&Value>, now_us: i64) -> Value {
        spec.as_object_mut().unwrap().entry("ingressClassName").or_insert(json!("ours"));
        let metadata =
            json!({"namespace": namespace, "name": "i", "creationTimestamp": "1970-01-01T00:00:00Z"});
        let mut object = json!({"metadata": metadata, "spec": spec});
        let times = claimed_at(&object, old, true, Timestamp::from_microsecond(now_us).unwrap());
        object["metadata"]["annotations"] = json!({CLAIMED_AT: times.unwrap()});
        object
    }

    fn rules(host: &str, path: &str) -> Value {
        let backend = json!({"service": {"name": "s", "port": {"number": 80}}});
        json!([{"host": host, "http": {"paths": [{"path": path, "pathType": "Prefix", "backend": backend}]}}])
    }

    /// The namespaces that have routes or certificates in the table.
    fn served(objects: [&Value; 2]) -> BTreeSet<String> {
        let class = json!({"metadata": {"name": "ours"}, "spec": {"controller": CONTROLLER}});
        let classes = [Arc::new(IngressClass::deserialize(class).unwrap())];
        let ingresses = objects.map(|object| Arc::new(Ingress::deserialize(object).unwrap()));
        let owners = host_owners(&ingresses, &classes, Vec::new());
        let table = ingress::table(&ingresses, &classes, &|_, _| None, &owners);
        let certificates = table.ingress_certificates.into_iter().map(|(_, secret)| secret.namespace);
        table
            .ingress_routes
            .iter()
            .map(|route| route.rule.source.namespace.clone())
            .chain(certificates)
            .collect()
    }

    #[test]
    fn editing_an_older_ingress_takes_nothing_over() {
        let tls = json!([{"hosts": ["x.test"], "secretName": "s"}]);
        let other_class = json!({"ingressClassName": "other", "rules": rules("x.test", "/")});
        for (host, before, after) in [
            ("x.test", json!({}), json!({"rules": rules("x.test", "/app")})),
            ("x.test", json!({}), json!({"rules": rules("x.test", "/app/login")})),
            ("x.test", json!({}), json!({"tls": tls})),
            ("x.test", other_class, json!({"rules": rules("x.test", "/")})),
            ("*.x.test", json!({}), json!({"rules": rules("w.x.test", "/")})),
            ("", json!({}), json!({"rules": rules("", "/app/")})),
        ] {
            let old = write("a", before, None, 1);
            let victim = write("b", json!({"rules": rules(host, "/app")}), None, 2);
            let edited = write("a", after.clone(), Some(&old), 3);
            let late = write("a", after, None, 3);
            let victim = write("b", json!({"rules": rules(host, "/app"), "tls": []}), Some(&victim), 4);
            for attacker in [edited, late] {
                assert_eq!(served([&attacker, &victim]), ["b".to_owned()].into(), "{attacker}");
            }
        }
    }

    #[test]
    fn a_wildcard_certificate_claims_no_hosts() {
        let tls = json!([{"hosts": ["*.x.test"], "secretName": "s"}]);
        let first = write("a", json!({"rules": rules("a.x.test", "/"), "tls": tls}), None, 1);
        for host in ["b.x.test", "*.x.test"] {
            let second = write("b", json!({"rules": rules(host, "/"), "tls": tls}), None, 2);
            assert_eq!(served([&first, &second]).len(), 2, "{host}");
        }
        let late = write("b", json!({"tls": tls}), None, 2);
        assert_eq!(served([&late, &first]), ["a".to_owned()].into(), "the first certificate stays");
    }

    #[test]
    fn an_ingress_claims_a_bounded_number_of_hosts() {
        let hosts = |domain| (0..2 * HOSTS_MAX).map(move |index| format!("{index}.{domain}.test"));
        let rules: Vec<_> = hosts("a").map(|host| json!({"host": host})).collect();
        let spec = json!({"rules": rules, "tls": [{"hosts": hosts("b").collect::<Vec<_>>()}]});
        assert_eq!(names(&Ingress::deserialize(json!({"spec": spec})).unwrap()).len(), 2 * HOSTS_MAX);
    }
}
