//! Recognizes the annotations with which other ingress controllers protect a route. Redirects to HTTPS are
//! applied, and everything else closes the route. Controllers keep adding annotations, so they are recognized by
//! parts of their names, and a harmless one may be mistaken for access control.

use coracle_host_ownership::nginx::{PREFIX, boolean};
use coracle_objects::object;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// Parts of the annotation prefixes of ingress controllers. `ingress` covers the legacy `ingress.kubernetes.io`, and
/// the prefixes of AWS, Azure, Cilium, Citrix, and others.
const CONTROLLERS: &str = "ingress nginx traefik haproxy konghq contour apisix zalando.org higress ambassador \
    ngrok gke.io f5.com tyk.io bunkerweb";
/// Parts of the names of annotations that restrict access or verify a peer, or that refer to configuration that can.
const PROTECTIONS: &str = "auth jwt oidc api-key csrf allow deny block whitelist blacklist cidr source-range \
    access-control acl limit waf modsec protect shield security secure- verify mtls client-ca client-cert \
    server-ca server-crt trusted-root proxy-ssl-secret passthrough tls.options snippet middleware plugin polic \
    filter predicate conditions config- modules";
/// Parts of the names that match [`PROTECTIONS`], but do not restrict access.
const EXCEPTIONS: &str = "cors ssl-policy allow-http";
/// Annotations that other controllers read from a backend Service.
const SERVICE_PROTECTIONS: [&str; 14] = [
    "konghq.com/plugins",
    "konghq.com/tls-verify",
    "haproxy.org/auth-type",
    "haproxy.org/allow-list",
    "haproxy.org/deny-list",
    "haproxy.org/whitelist",
    "haproxy.org/blacklist",
    "haproxy.org/server-ca",
    "haproxy-ingress.github.io/auth-secret",
    "haproxy-ingress.github.io/auth-url",
    "haproxy-ingress.github.io/allowlist-source-range",
    "haproxy-ingress.github.io/denylist-source-range",
    "alb.ingress.kubernetes.io/auth-type",
    "traefik.ingress.kubernetes.io/service.serverstransport",
];

/// The key of an annotation with which a Service requests another controller's protection.
pub fn service_protection(service: &Service) -> Option<&'static str> {
    let is_set = |key: &&str| {
        object::annotation(&service.metadata, key).is_some_and(|annotation| !is_off(annotation.trim()))
    };
    SERVICE_PROTECTIONS.into_iter().find(is_set)
}

/// The keys and values of the annotations that request protection other than a redirect to HTTPS.
pub(super) fn protections(meta: &ObjectMeta) -> impl Iterator<Item = (&str, &str)> {
    annotations(meta)
        .filter(|(_, name, value)| is_protection(name, value))
        .map(|(key, _, value)| (key, value))
}

/// Whether the hosts of `spec.tls` must be redirected to HTTPS, if an annotation specifies that.
pub(super) fn redirects_tls_hosts(meta: &ObjectMeta) -> Option<bool> {
    let settings = annotations(meta).filter(|(_, name, _)| *name == "ssl-redirect");
    settings.map(|(_, _, value)| !is_off(value)).max()
}

/// Whether no host may be served without TLS.
pub(super) fn requires_tls(meta: &ObjectMeta) -> bool {
    annotations(meta).any(|(_, name, value)| match name {
        "force-ssl-redirect" | "redirect-to-https" | "http-to-https" | "force-https" | "router.tls" => {
            !is_off(value)
        }
        // AWS names a port, and has its certificates outside `spec.tls`.
        "ssl-redirect" => value == "443",
        "allow-http" | "ingress.allow-http" => boolean(value) == Some(false),
        "router.entrypoints" | "protocols" => has_only(value, &["websecure", "https", "grpcs", "wss"]),
        _ => false,
    })
}

fn is_protection(name: &str, value: &str) -> bool {
    let is_named = match name {
        // These select the networks or requests that reach the route.
        "scheme" => value == "internal",
        "router.entrypoints" => !has_only(value, &["web", "websecure", "http", "https"]),
        "methods" | "config" => true,
        // Gateways also accept TLS 1.2.
        "tls-minimum-protocol-version" => value == "1.3",
        _ => {
            name.starts_with("headers.")
                || (contains_any(name, PROTECTIONS) && !contains_any(name, EXCEPTIONS))
        }
    };
    is_named && !is_off(value)
}

/// The key, name and value of each annotation of another controller.
fn annotations(meta: &ObjectMeta) -> impl Iterator<Item = (&str, &str, &str)> {
    meta.annotations.iter().flatten().filter_map(|(key, value)| {
        // Traefik 1 has keys without a prefix, such as `traefik.frontend.auth.basic`.
        let (prefix, name) = key.split_once('/').or_else(|| key.split_once('.'))?;
        let is_controller = contains_any(prefix, CONTROLLERS) || key.starts_with("kubernetes.io/ingress.");
        (is_controller && !key.starts_with(PREFIX)).then_some((key.as_str(), name, value.trim()))
    })
}

fn contains_any(text: &str, words: &str) -> bool {
    let text = text.to_ascii_lowercase();
    words.split(' ').any(|word| text.contains(word))
}

fn has_only(list: &str, items: &[&str]) -> bool {
    list.split(',').all(|item| items.contains(&item.trim()))
}

fn is_off(value: &str) -> bool {
    matches!(value, "" | "off" | "none" | "disabled") || boolean(value) == Some(false)
}
