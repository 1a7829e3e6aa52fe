//! Decides which Services a device needs before their first use.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use coracle_client::{ObjectKey, Selection};
use coracle_objects::object;
use coracle_pod_network::ServiceRef;
use coracle_routing::custom_dns;
use k8s_openapi::api::core::v1::{Pod, Service};
use k8s_openapi::api::networking::v1::Ingress;

/// With the value `true` on a Service, every device watches its endpoints.
const PREFETCH_ENDPOINTS: &str = "coracle.dev/prefetch-endpoints";
/// The Services of the API server and of cluster DNS.
const SYSTEM: [(&str, &str); 2] = [("default", "kubernetes"), (custom_dns::NAMESPACE, custom_dns::SERVICE)];
/// The API server's computed field: `all`, or `KEY:VALUE` for one label of a Service's selector.
pub(super) const AUDIENCE: &str = "coracle.dev/audience";
/// Even idle watches cost traffic, so one watch of a namespace replaces more than this many within it.
const NAMESPACE_WATCHES_MAX: usize = 24;

/// The watches of Service definitions for a device with these pods that also needs `more`.
pub(super) fn definitions(pods: &[Arc<Pod>], more: Vec<Selection>) -> HashSet<Selection> {
    let mut all: HashSet<Selection> = more.into_iter().collect();
    all.insert(with_field(None, AUDIENCE, "all"));
    all.extend(SYSTEM.map(|(namespace, name)| named(namespace, name)));
    for pod in pods {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        // Finished pods count, or each run of a CronJob would list the namespace again.
        if pod.spec.as_ref().and_then(|spec| spec.enable_service_links).unwrap_or(true) {
            all.insert(whole(namespace));
        } else if !object::is_finished(pod) {
            let labels = pod.metadata.labels.iter().flatten();
            all.extend(
                labels.map(|(key, value)| with_field(Some(namespace), AUDIENCE, &format!("{key}:{value}"))),
            );
        }
    }
    let mut counts: HashMap<&str, usize> = HashMap::new();
    for namespace in all.iter().filter_map(|selection| selection.namespace.as_deref()) {
        *counts.entry(namespace).or_default() += 1;
    }
    counts.retain(|namespace, count| *count > NAMESPACE_WATCHES_MAX || all.contains(&whole(namespace)));
    let widen = |selection: &Selection| match selection.namespace.as_deref() {
        Some(namespace) if counts.contains_key(namespace) => whole(namespace),
        _ => selection.clone(),
    };
    all.iter().map(widen).collect()
}

/// The Services without which the gateway cannot translate an Ingress.
pub(super) fn backends(ingress: &Ingress) -> Vec<Selection> {
    let (Some(namespace), Some(spec)) = (&ingress.metadata.namespace, &ingress.spec) else {
        return Vec::new();
    };
    let paths =
        spec.rules.iter().flatten().filter_map(|rule| rule.http.as_ref()).flat_map(|http| &http.paths);
    let backends = paths.map(|path| &path.backend).chain(&spec.default_backend);
    backends
        .filter_map(|backend| backend.service.as_ref())
        .map(|service| named(namespace, &service.name))
        .collect()
}

pub(super) fn requested(service: &ServiceRef) -> Selection {
    match service {
        ServiceRef::Name((namespace, name)) => named(namespace, name),
        ServiceRef::Address(address) => with_field(None, "spec.clusterIP", &address.to_string()),
    }
}

pub(super) fn named(namespace: &str, name: &str) -> Selection {
    with_field(Some(namespace), "metadata.name", name)
}

pub(super) fn whole(namespace: &str) -> Selection {
    Selection { namespace: Some(namespace.to_owned()), ..Selection::default() }
}

fn with_field(namespace: Option<&str>, field: &str, value: &str) -> Selection {
    Selection {
        namespace: namespace.map(str::to_owned),
        labels: None,
        fields: Some(format!("{field}={value}")),
    }
}

/// Whether every device watches all endpoints of `service`.
pub(super) fn is_always_watched(service: &Service) -> bool {
    let meta = &service.metadata;
    SYSTEM.contains(&(meta.namespace.as_deref().unwrap_or_default(), object::name(meta)))
        || object::annotation(meta, PREFETCH_ENDPOINTS) == Some("true")
}

/// Whether a device with these pods watches the endpoints of `service` before a client needs them, so that it can fail
/// over to a neighbor while offline. It does not for a DaemonSet, whose endpoints are the whole fleet.
pub(super) fn is_prefetched(service: &Service, pods: &[Arc<Pod>], references: &BTreeSet<ServiceRef>) -> bool {
    let selector =
        service.spec.as_ref().and_then(|spec| spec.selector.as_ref()).filter(|selector| !selector.is_empty());
    let mut selects_local_pod = false;
    for pod in pods {
        if pod.metadata.namespace == service.metadata.namespace
            && !object::is_finished(pod)
            && selector.is_some_and(|selector| object::has_labels(selector, pod.metadata.labels.as_ref()))
        {
            if pod.metadata.owner_references.iter().flatten().any(|owner| owner.kind == "DaemonSet") {
                return false;
            }
            selects_local_pod = true;
        }
    }
    selects_local_pod || is_among(service, references)
}

/// Whether `references` has the name or the cluster IP of `service`.
fn is_among(service: &Service, references: &BTreeSet<ServiceRef>) -> bool {
    let ObjectKey { namespace, name } = ObjectKey::of(service);
    let address = service.spec.as_ref().and_then(|spec| spec.cluster_ip.as_ref()?.parse().ok());
    references.contains(&ServiceRef::Name((namespace, name)))
        || address.is_some_and(|address| references.contains(&ServiceRef::Address(address)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watches_a_namespace_only_for_service_links_or_many_services() {
        let narrow = vec![with_field(Some("a"), AUDIENCE, "app:web"), named("a", "0")];
        for (links, used, expected) in [
            (false, 1, narrow),
            (true, 1, vec![whole("a")]),
            (false, NAMESPACE_WATCHES_MAX, vec![whole("a")]),
        ] {
            let mut pod = Pod::default();
            pod.metadata.namespace = Some("a".into());
            pod.metadata.labels = Some([("app".into(), "web".into())].into());
            pod.spec.get_or_insert_default().enable_service_links = Some(links);
            let used = (0..used).map(|index| named("a", &index.to_string())).collect();
            let mut watches = definitions(&[Arc::new(pod)], used);
            watches.retain(|watch| watch.namespace.as_deref() == Some("a"));
            assert_eq!(watches, expected.into_iter().collect::<HashSet<_>>());
        }
    }

    #[test]
    fn watches_system_local_and_annotated_services() {
        let mut pod = Pod::default();
        pod.metadata.namespace = Some("a".into());
        pod.metadata.labels = Some([("app".into(), "web".into())].into());
        let pods = [Arc::new(pod)];
        for (namespace, name, app, prefetch, expected) in [
            ("a", "web", Some("web"), false, true),
            ("b", "web", Some("web"), false, false),
            ("a", "db", Some("db"), false, false),
            ("a", "db", Some("db"), true, true),
            ("a", "manual", None, false, false),
            ("default", "kubernetes", None, false, true),
        ] {
            let mut service = Service::default();
            service.metadata.namespace = Some(namespace.into());
            service.metadata.name = Some(name.into());
            service.metadata.annotations = Some([(PREFETCH_ENDPOINTS.into(), prefetch.to_string())].into());
            service.spec.get_or_insert_default().selector =
                app.map(|app| [("app".into(), app.into())].into());
            let is_watched = is_always_watched(&service) || is_prefetched(&service, &pods, &BTreeSet::new());
            assert_eq!(is_watched, expected, "{namespace}/{name}");
        }
    }

    #[test]
    fn does_not_prefetch_the_endpoints_of_a_local_daemon_set() {
        let references = BTreeSet::from([ServiceRef::Name(("a".to_owned(), "web".to_owned()))]);
        let mut service = Service::default();
        service.metadata.namespace = Some("a".into());
        service.metadata.name = Some("web".into());
        service.spec.get_or_insert_default().selector = Some([("app".into(), "web".into())].into());
        assert!(is_prefetched(&service, &[], &references));

        for (kind, expected) in [("ReplicaSet", true), ("DaemonSet", false)] {
            let owner = serde_json::json!({"apiVersion": "apps/v1", "kind": kind, "name": "web", "uid": "1"});
            let meta =
                serde_json::json!({"namespace": "a", "labels": {"app": "web"}, "ownerReferences": [owner]});
            let pod: Pod = serde_json::from_value(serde_json::json!({"metadata": meta})).unwrap();
            assert_eq!(is_prefetched(&service, &[Arc::new(pod)], &references), expected, "{kind}");
        }
    }
}
