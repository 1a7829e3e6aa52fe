//! Applies [host ownership](coracle_host_ownership) to routing tables.

use coracle_host_ownership::owners::{ANY, Claimant, HostOwners, path_name};

use super::table::{Host, PathMatch, Table};

/// Removes the Ingress routes and certificates that their namespaces may not serve.
pub(super) fn retain_permitted(table: &mut Table, owners: &HostOwners) {
    let is_permitted =
        |name: &str, namespace: &str| owners.check(name, Claimant::namespace(namespace)).is_ok();
    table.ingress_routes.retain(|route| {
        let name = match (&route.host, &route.matcher.path) {
            (Host::Any, PathMatch::Exact(path) | PathMatch::Prefix(path) | PathMatch::StartsWith(path)) => {
                path_name(path)
            }
            (host, _) => host_name(host),
        };
        is_permitted(&name, &route.rule.source.namespace)
    });
    table.ingress_certificates.retain(|(host, secret)| match host {
        Host::Any => is_permitted(ANY, &secret.namespace),
        host => {
            let name = host_name(host);
            is_permitted(&name, &secret.namespace) && !owners.has_other_certificate(&name, &secret.namespace)
        }
    });
}

/// The name of a host pattern; empty for all hosts.
pub(super) fn host_name(host: &Host) -> String {
    match host {
        Host::Exact(name) => name.clone(),
        Host::OneLabel(domain) | Host::Subdomain(domain) => format!("*.{domain}"),
        Host::Any => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use coracle_host_ownership::claim_times::CLAIMED_AT;
    use coracle_host_ownership::claims::{claimed_at, host_owners};
    use coracle_objects::gateway::CONTROLLER;
    use jiff::Timestamp;
    use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
    use serde::Deserialize as _;
    use serde_json::{Value, json};

    use crate::gateway::ingress;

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

    // Threat model: Host ownership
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

    // Threat model: Host ownership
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
}
