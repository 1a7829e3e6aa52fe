//! Which Ingresses, hosts and paths the gateways serve. Only those make claims.

use std::collections::BTreeSet;
use std::sync::Arc;

use coracle_objects::gateway::{API_HOST, CONTROLLER, SIMULATED, WATCH_WITHOUT_CLASS};
use coracle_objects::object;
use k8s_openapi::api::networking::v1::{HTTPIngressPath, Ingress, IngressClass};

/// Annotation that marks the default IngressClass.
pub const IS_DEFAULT_CLASS: &str = "ingressclass.kubernetes.io/is-default-class";
/// How an Ingress named its class before Kubernetes 1.18.
pub const LEGACY_CLASS: &str = "kubernetes.io/ingress.class";
/// Maximum served paths per Ingress. Further ones reject all requests if they are protected, and are otherwise ignored.
pub const PATHS_MAX: usize = 2000;
/// Maximum hosts per Ingress, and maximum pairs of a host and its certificate; further ones are ignored.
pub const HOSTS_MAX: usize = 2000;

/// The class that an Ingress names, by its field or by the older annotation.
pub fn class_name(ingress: &Ingress) -> Option<&str> {
    let field = ingress.spec.as_ref().and_then(|spec| spec.ingress_class_name.as_deref());
    field.or_else(|| object::annotation(&ingress.metadata, LEGACY_CLASS))
}

/// Whether gateways serve an Ingress: its class is one of ours, or it names none and one of ours is the default.
pub fn is_served(ingress: &Ingress, classes: &[Arc<IngressClass>]) -> bool {
    let named = class_name(ingress);
    classes.iter().filter(|class| is_our_class(class)).any(|class| match named {
        Some(name) => object::name(&class.metadata) == name,
        None => {
            object::annotation(&class.metadata, IS_DEFAULT_CLASS) == Some("true")
                || object::annotation(&class.metadata, SIMULATED) == Some(WATCH_WITHOUT_CLASS)
        }
    })
}

/// Each served path of an Ingress with its host, which is empty for all hosts.
pub fn paths(ingress: &Ingress) -> impl Iterator<Item = (&str, &HTTPIngressPath)> {
    all_paths(ingress).take(PATHS_MAX)
}

/// Like [`paths`], but also those beyond [`PATHS_MAX`].
pub fn all_paths(ingress: &Ingress) -> impl Iterator<Item = (&str, &HTTPIngressPath)> {
    ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten()).flat_map(|rule| {
        let paths = rule.http.iter().flat_map(|http| &http.paths);
        paths.map(|path| (rule.host.as_deref().unwrap_or_default(), path))
    })
}

/// The hosts that belong to the servers, in lower case. Not even a wildcard route serves them.
pub fn api_hosts(classes: &[Arc<IngressClass>]) -> BTreeSet<String> {
    let ours = classes.iter().filter(|class| is_our_class(class));
    ours.filter_map(|class| object::annotation(&class.metadata, API_HOST))
        .map(str::to_ascii_lowercase)
        .collect()
}

/// Whether gateways serve the Ingresses of a class.
pub(crate) fn is_our_class(class: &IngressClass) -> bool {
    class.spec.as_ref().and_then(|spec| spec.controller.as_deref()) == Some(CONTROLLER)
        || object::annotation(&class.metadata, SIMULATED).is_some()
}
