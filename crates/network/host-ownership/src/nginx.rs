//! The syntax of ingress-nginx annotations. Canary Ingresses matter to ownership, because they serve no host
//! themselves.

use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// The prefix of all annotation keys.
pub const PREFIX: &str = "nginx.ingress.kubernetes.io/";

/// Whether an Ingress is a canary. An invalid value counts as true, so that a typo cannot send it all traffic.
pub fn is_canary(ingress: &Ingress) -> bool {
    annotations(&ingress.metadata).any(|(name, value)| name == "canary" && boolean(value) != Some(false))
}

/// Whether an Ingress also serves the [`www_counterpart`] of each host, with a redirect.
pub fn redirects_www(ingress: &Ingress) -> bool {
    annotations(&ingress.metadata)
        .any(|(name, value)| name == "from-to-www-redirect" && boolean(value) == Some(true))
}

/// `www.example.com` for `example.com`, and the reverse.
pub fn www_counterpart(host: &str) -> String {
    host.strip_prefix("www.").map_or_else(|| format!("www.{host}"), str::to_owned)
}

/// The names, without their prefix, and values of the ingress-nginx annotations.
pub fn annotations(meta: &ObjectMeta) -> impl Iterator<Item = (&str, &str)> {
    meta.annotations
        .iter()
        .flatten()
        .filter_map(|(key, value)| Some((key.strip_prefix(PREFIX)?, value.trim())))
}

/// Accepts the spellings of Go's `strconv.ParseBool`.
pub fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "t" | "1" => Some(true),
        "false" | "f" | "0" => Some(false),
        _ => None,
    }
}
