//! Decides which Services a device needs before their first use.

use std::sync::Arc;

use coracle_objects::object;
use coracle_routing::custom_dns;
use k8s_openapi::api::core::v1::{Pod, Service};

/// With the value `true` on a Service, every device watches its endpoints.
const PREFETCH_ENDPOINTS: &str = "coracle.dev/prefetch-endpoints";
/// The Services of the API server and of cluster DNS.
const SYSTEM: [(&str, &str); 2] = [("default", "kubernetes"), (custom_dns::NAMESPACE, custom_dns::SERVICE)];

/// Whether a device with these pods watches the endpoints of `service` even if no client uses it.
pub(super) fn is_always_watched(service: &Service, pods: &[Arc<Pod>]) -> bool {
    let meta = &service.metadata;
    let selector = service.spec.as_ref().and_then(|spec| spec.selector.as_ref()).filter(|it| !it.is_empty());
    let selects = |pod: &Arc<Pod>| {
        pod.metadata.namespace == meta.namespace
            && !object::is_finished(pod)
            && selector.is_some_and(|selector| object::has_labels(selector, pod.metadata.labels.as_ref()))
    };
    SYSTEM.contains(&(meta.namespace.as_deref().unwrap_or_default(), object::name(meta)))
        || object::annotation(meta, PREFETCH_ENDPOINTS) == Some("true")
        || pods.iter().any(selects)
}

#[cfg(test)]
mod tests {
    use super::*;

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
            assert_eq!(is_always_watched(&service, &pods), expected, "{namespace}/{name}");
        }
    }
}
