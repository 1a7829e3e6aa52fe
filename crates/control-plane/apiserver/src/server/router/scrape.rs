//! Read-only scrapes through the `proxy` subresource, for users who may not use the proxy itself.
//!
//! `get nodes/metrics` allows a GET of a kubelet's metrics, as it does on the kubelet's own port in Kubernetes.
//! `get pods/metrics` allows a GET of the one URL that a pod's `prometheus.io/*` annotations name. Both
//! subresources exist only in authorization. A scrape has exactly one spelling, and the client controls nothing
//! else that could select another handler in the backend. Any other request needs the `proxy` permission.

use axum::body::Body;
use coracle_api::meta;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use http::header::UPGRADE;
use http::request::Parts;
use http::{Method, Response, Uri};
use serde_json::Value;

use super::{HandlerChain, is_proxied_page, proxy};
use crate::request::RequestInfo;

/// The annotation by which a pod asks to be scraped.
pub(super) const SCRAPE_ANNOTATION: &str = "prometheus.io/scrape";

/// The kubelet paths that `nodes/metrics` covers.
const NODE_PATHS: [&str; 4] = ["/metrics", "/metrics/cadvisor", "/metrics/probes", "/metrics/resource"];

/// The headers of a scrape that are retained. Others, such as `Host`, `X-Original-URL` and
/// `X-HTTP-Method-Override`, can change how a backend routes. The proxy's sandbox needs the `Sec-Fetch-*` ones.
const RETAINED_HEADERS: [&str; 6] = [
    "accept",
    "accept-encoding",
    "sec-fetch-dest",
    "sec-fetch-site",
    "user-agent",
    "x-prometheus-scrape-timeout-seconds",
];

/// A request that has the form of a scrape.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Scrape<'a> {
    Node { name: &'a str },
    Pod { namespace: &'a str, name: &'a str, endpoint: Endpoint<'a> },
}

/// Where a pod serves metrics. An empty port selects the pod's first port, as in any proxy request.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Endpoint<'a> {
    scheme: &'a str,
    port: &'a str,
    path: &'a str,
}

impl<'a> Scrape<'a> {
    /// Returns `None` if the request is not a scrape.
    pub(super) fn parse(parts: &'a Parts, info: &'a RequestInfo) -> Option<Self> {
        let is_plain_get = proxy::is_proxy_request(info)
            && parts.method == Method::GET
            && !parts.headers.contains_key(UPGRADE)
            && !is_proxied_page(parts)
            && is_canonical(&info.path);
        let target = info.name.as_deref().filter(|_| is_plain_get)?;
        let path_below = |object: String| info.path.strip_prefix(&format!("/api/v1/{object}/proxy"));
        match (info.plural.as_str(), info.namespace.as_deref()) {
            ("nodes", None) => {
                // The query is forwarded verbatim, and `info.query` omits parameters beyond its limit.
                let selects_component =
                    |query: &str| query.strip_prefix("component=").is_some_and(is_canonical);
                let is_scrape = NODE_PATHS.contains(&path_below(format!("nodes/{target}"))?)
                    && !target.contains(':')
                    && parts.uri.query().is_none_or(selects_component);
                is_scrape.then_some(Self::Node { name: target })
            }
            ("pods", Some(namespace)) if parts.uri.query().is_none() => {
                let path = path_below(format!("namespaces/{namespace}/pods/{target}"))?;
                let (scheme, name, port) = proxy::parse_target(target)?;
                let scheme = if scheme.is_empty() { "http" } else { scheme };
                Some(Self::Pod { namespace, name, endpoint: Endpoint { scheme, port, path } })
            }
            _ => None,
        }
    }
}

impl<'a> Endpoint<'a> {
    /// Returns `None` unless the pod asks to be scraped. Empty annotations count as absent, as in Prometheus.
    fn of(pod: &'a Value) -> Option<Self> {
        let annotation = |key| meta::annotation(pod, key).filter(|value| !value.is_empty());
        (annotation(SCRAPE_ANNOTATION) == Some("true")).then(|| Self {
            scheme: annotation("prometheus.io/scheme").unwrap_or("http"),
            port: annotation("prometheus.io/port").unwrap_or_default(),
            path: annotation("prometheus.io/path").unwrap_or("/metrics"),
        })
    }
}

impl HandlerChain {
    /// Authorizes `scrape` by the `metrics` permission. Returns `false` if the user lacks it, has the `proxy`
    /// permission anyway, or requests another URL than the pod's annotations name.
    ///
    /// # Errors
    /// If the user has the permission, but the pod does not exist or cannot be read.
    pub(super) async fn authorize_scrape(
        &self,
        scrape: &Scrape<'_>,
        info: &RequestInfo,
        user: &UserInfo,
    ) -> Result<bool, Status> {
        let (Scrape::Node { name } | Scrape::Pod { name, .. }) = *scrape;
        let permission = RequestInfo {
            name: Some(name.to_owned()),
            subresource: Some("metrics".to_owned()),
            ..info.clone()
        };
        if self.authorizer.authorize(user, info).await.is_ok()
            || self.authorizer.authorize(user, &permission).await.is_err()
        {
            return Ok(false);
        }
        if let Scrape::Pod { namespace, endpoint, .. } = scrape {
            let pod = self.registry.lister().get_latest_served("pods", namespace, name).await?;
            if Endpoint::of(&pod).as_ref() != Some(endpoint) {
                return Ok(false);
            }
        }
        // Repeated to record the decision in the audit log and the metrics.
        self.authorize_request(user, &permission).await?;
        Ok(true)
    }

    /// Proxies a scrape without its body and most of its headers.
    pub(super) async fn serve_scrape(
        &self,
        parts: &Parts,
        info: &RequestInfo,
        user: UserInfo,
    ) -> Result<Response<Body>, Status> {
        self.serve_long_running(&restrict(parts), info, user, Body::empty()).await
    }
}

/// The path at which this server proxies scrapes of a pod. `None` unless its annotations name a valid endpoint.
pub(super) fn pod_scrape_path(pod: &Value) -> Option<String> {
    let Endpoint { scheme, port, path } = Endpoint::of(pod)?;
    let is_valid = matches!(scheme, "http" | "https")
        && (port.is_empty() || port.parse::<u16>().is_ok())
        && path.starts_with('/');
    let namespace = meta::namespace(pod);
    let name = meta::name(pod);
    let path = format!("/api/v1/namespaces/{namespace}/pods/{scheme}:{name}:{port}/proxy{path}");
    (is_valid && is_canonical(&path)).then_some(path)
}

/// Returns the request with only [`RETAINED_HEADERS`], and without the authority of an HTTP/2 request.
fn restrict(parts: &Parts) -> Parts {
    let mut restricted = parts.clone();
    restricted.uri = parts.uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
    let retained = parts.headers.iter().filter(|(name, _)| RETAINED_HEADERS.contains(&name.as_str()));
    restricted.headers = retained.map(|(name, value)| (name.clone(), value.clone())).collect();
    restricted
}

/// Whether a path has no escapes, special characters, dot segments or repeated slashes, which backends interpret
/// differently.
fn is_canonical(path: &str) -> bool {
    path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/:._~-".contains(&byte))
        && !path.contains("//")
        && !path.split('/').any(|segment| matches!(segment, "." | ".."))
}

#[cfg(test)]
mod tests {
    use http::Request;
    use serde_json::json;

    use super::*;

    /// Whether a request is a scrape of a node, or of a pod with these `prometheus.io/*` annotations.
    fn is_scrape(method: &str, uri: &str, annotations: &[(&str, &str)]) -> bool {
        let (parts, ()) = Request::builder().method(method).uri(uri).body(()).unwrap().into_parts();
        let info = RequestInfo::parse(&parts.method, parts.uri.path(), parts.uri.query());
        let annotations: serde_json::Map<_, _> =
            annotations.iter().map(|(key, value)| (format!("prometheus.io/{key}"), json!(value))).collect();
        let pod = json!({"metadata": {"annotations": annotations}});
        match Scrape::parse(&parts, &info) {
            Some(Scrape::Node { .. }) => true,
            Some(Scrape::Pod { endpoint, .. }) => Endpoint::of(&pod) == Some(endpoint),
            None => false,
        }
    }

    // Threat model: Metrics scrapes
    #[test]
    fn node_scrapes_have_one_spelling() {
        let table = [
            ("nodes/n/proxy/metrics", true),
            ("nodes/n.example/proxy/metrics?component=kubelet", true),
            ("nodes/n/proxy/metrics/cadvisor", true),
            ("nodes/n/proxy/metrics/", false),
            ("nodes/n/proxy/metrics/other", false),
            ("nodes/n/proxy/metrics/../pods", false),
            ("nodes/n/proxy/metrics%2f..%2fpods", false),
            ("nodes/n/proxy/%6detrics", false),
            ("nodes/n/proxy//metrics", false),
            ("nodes/n/proxy/logs/metrics", false),
            ("nodes/n/proxy/metrics?command=sh", false),
            ("nodes/n/proxy/metrics?component=a&component=b", false),
            ("nodes/n:1/proxy/metrics", false),
            ("watch/nodes/n/proxy/metrics", false),
            ("namespaces/a/nodes/n/proxy/metrics", false),
            ("namespaces/a/services/n/proxy/metrics", false),
        ];
        for (path, expected) in table {
            assert_eq!(is_scrape("GET", &format!("/api/v1/{path}"), &[]), expected, "{path}");
        }
        for method in ["HEAD", "POST"] {
            assert!(!is_scrape(method, "/api/v1/nodes/n/proxy/metrics", &[]), "{method}");
        }
    }

    // Threat model: Metrics scrapes
    #[test]
    fn pod_scrapes_must_match_the_annotations() {
        let on = ("scrape", "true");
        let custom = [on, ("scheme", "https"), ("port", "9100"), ("path", "/stats/")];
        let table: [(&str, &[_], bool); 14] = [
            ("p/proxy/metrics", &[on], true),
            ("http:p:/proxy/metrics", &[on, ("path", "")], true),
            ("p:9100/proxy/metrics", &[on, ("port", "9100")], true),
            ("https:p:9100/proxy/stats/", &custom, true),
            ("p/proxy/metrics", &[], false),
            ("p/proxy/metrics", &[("scrape", "false")], false),
            ("p:80/proxy/metrics", &[on], false),
            ("p/proxy/metrics?debug", &[on], false),
            ("p:9100/proxy/stats/", &custom, false),
            ("https:p:9101/proxy/stats/", &custom, false),
            ("https:p:9100/proxy/stats/x", &custom, false),
            ("https:p:9100/proxy/metrics", &custom, false),
            ("p/proxy/a/../b", &[on, ("path", "/a/../b")], false),
            ("p/proxy/a%2fb", &[on, ("path", "/a%2fb")], false),
        ];
        for (path, annotations, expected) in table {
            let uri = format!("/api/v1/namespaces/a/pods/{path}");
            assert_eq!(is_scrape("GET", &uri, annotations), expected, "{path} {annotations:?}");
        }
    }

    // Threat model: Metrics scrapes
    #[test]
    fn annotations_cannot_send_prometheus_to_another_url() {
        let path = |key: &str, value: &str| {
            let annotations = json!({SCRAPE_ANNOTATION: "true", format!("prometheus.io/{key}"): value});
            pod_scrape_path(&json!({"metadata": {"namespace": "a", "name": "p", "annotations": annotations}}))
        };
        assert_eq!(path("port", "80").unwrap(), "/api/v1/namespaces/a/pods/http:p:80/proxy/metrics");
        for (key, value) in
            [("scheme", "q/log/"), ("port", "80/log"), ("path", "x"), ("path", "/../log"), ("path", "/?a")]
        {
            assert_eq!(path(key, value), None, "{key} {value}");
        }
    }

    // Threat model: Metrics scrapes
    #[test]
    fn scrapes_lose_headers_that_affect_routing() {
        let request = Request::get("https://admin.example/a?b").header("accept", "text/plain");
        let request = request.header("host", "admin.example").header("x-original-url", "/admin");
        let restricted = restrict(&request.body(()).unwrap().into_parts().0);
        assert_eq!(restricted.uri, "/a?b");
        assert_eq!(restricted.headers.keys().collect::<Vec<_>>(), ["accept"]);
    }
}
