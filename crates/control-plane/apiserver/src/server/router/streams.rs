//! Pod `exec`, `attach` and `portforward`: tunnels the client's connection to the kubelet, whether it uses
//! SPDY/3.1 or WebSocket.

use axum::body::Body;
use coracle_api::meta;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use http::header::UPGRADE;
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use hyper::upgrade::OnUpgrade;
use serde_json::{Value, json};

use super::proxy::{forwarded_headers, relay_response};
use crate::admission::items;
use crate::endpoints::virtual_resources;
use crate::loopback::{self, ResourcePath};
use crate::outbound::kubelet;
use crate::registry::{Registry, admit_connection};
use crate::request::{RequestInfo, Verb};
use crate::server::config::Config;

/// The flags of `PodExecOptions` and `PodAttachOptions`: name, and the kubelet's parameter name.
const STREAMS: [(&str, &str); 4] =
    [("stdin", "input"), ("stdout", "output"), ("stderr", "error"), ("tty", "tty")];

/// Whether a request is for one of these subresources.
pub(super) fn is_stream_request(info: &RequestInfo) -> bool {
    info.group.is_empty()
        && info.plural == "pods"
        && matches!(info.subresource.as_deref(), Some("exec" | "attach" | "portforward"))
}

/// The extra `create` check for a GET, with which a WebSocket starts (kube-apiserver's
/// AuthorizePodWebsocketUpgradeCreatePermission, since 1.35).
pub(super) fn extra_authorization(info: &RequestInfo) -> Option<RequestInfo> {
    (info.verb == Verb::Get).then(|| RequestInfo { verb: Verb::Create, ..info.clone() })
}

/// The object passed to admission: `PodExecOptions`, `PodAttachOptions` or `PodPortForwardOptions`. `command` is read
/// from the raw query, since it may exceed the limit on parsed parameters.
fn connect_options(info: &RequestInfo, raw_query: &str) -> Value {
    let mut object = json!({"apiVersion": "v1"});
    if info.subresource.as_deref() == Some("portforward") {
        let ports = info.query.all("ports").flat_map(|ports| ports.split(','));
        object["ports"] = ports.filter_map(|port| port.parse::<i32>().ok()).collect();
        object["kind"] = json!("PodPortForwardOptions");
        return object;
    }
    for (key, _) in STREAMS {
        if info.query.flag(key) == Some(true) {
            object[key] = json!(true);
        }
    }
    if let Some(container) = info.query.non_empty("container") {
        object["container"] = json!(container);
    }
    let is_exec = info.subresource.as_deref() == Some("exec");
    if is_exec {
        let words = form_urlencoded::parse(raw_query.as_bytes()).filter(|(key, _)| key == "command");
        object["command"] = words.map(|(_, word)| word).collect();
    }
    object["kind"] = json!(if is_exec { "PodExecOptions" } else { "PodAttachOptions" });
    object
}

/// Connects the client to the pod's kubelet.
///
/// # Errors
/// 404 for a missing pod, 400 for an invalid container or a non-upgrade request, 405 unless GET or POST, 500
/// if the kubelet is unreachable.
pub(super) async fn open(
    config: &Config,
    registry: &Registry,
    parts: &Parts,
    info: &RequestInfo,
    user: &UserInfo,
) -> Result<Response<Body>, Status> {
    if !matches!(info.method, Method::GET | Method::POST) {
        return Err(Status::method_unknown());
    }
    let namespace = info.namespace.as_deref().unwrap_or_default();
    let name = info.name.as_deref().unwrap_or_default();
    let options = connect_options(info, parts.uri.query().unwrap_or_default());
    let options = admit_connection(registry, info, user, options).await?;
    let pod = loopback::get(registry, ResourcePath::core("pods").in_namespace(namespace).named(name)).await?;
    let path = kubelet_path(&pod, info, &options)?;
    let node = pod.pointer("/spec/nodeName").and_then(Value::as_str).unwrap_or_default();
    if node.is_empty() {
        return Err(Status::bad_request(format!("pod {name} does not have a host assigned")));
    }
    if !parts.headers.contains_key(UPGRADE) {
        return Err(Status::bad_request("Upgrade request required"));
    }
    if parts.extensions.get::<OnUpgrade>().is_none() {
        return Err(Status::bad_request("this connection cannot be upgraded: use HTTP/1.1 over a socket"));
    }
    let endpoint = kubelet::Endpoint::from_node(
        &loopback::get(registry, ResourcePath::core("nodes").named(node)).await?,
    )?;
    let mut request = Request::builder().method(parts.method.clone()).uri(&path);
    if let Some(headers) = request.headers_mut() {
        *headers = forwarded_headers(&parts.headers);
    }
    let response = kubelet::send(&config.kubelets, &endpoint, request).await?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        // Return a `Status`: kubectl parses plain text with a colon as YAML, and prints nothing.
        return Err(kubelet::error_status(response, "pods", name).await);
    }
    Ok(relay_response(parts, response))
}

/// The kubelet's path and query for the admitted options.
fn kubelet_path(pod: &Value, info: &RequestInfo, options: &Value) -> Result<String, Status> {
    let namespace = meta::namespace(pod);
    let name = meta::name(pod);
    let subresource = info.subresource.as_deref().unwrap_or_default();
    let mut query = form_urlencoded::Serializer::new(String::new());
    if subresource == "portforward" {
        let ports: Vec<String> = items(options, "ports").iter().map(Value::to_string).collect();
        query.append_pair("port", &ports.join(","));
        return Ok(format!("/portForward/{namespace}/{name}?{}", query.finish()));
    }

    let container = virtual_resources::container_of(pod, options["container"].as_str())?;
    for (key, parameter) in STREAMS {
        if options[key] == true {
            query.append_pair(parameter, "1");
        }
    }
    for word in items(options, "command").iter().filter_map(Value::as_str) {
        query.append_pair("command", word);
    }
    Ok(format!("/{subresource}/{namespace}/{name}/{container}?{}", query.finish()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn path_of(path: &str) -> String {
        let pod =
            json!({"metadata": {"name": "p", "namespace": "a"}, "spec": {"containers": [{"name": "c"}]}});
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        let path = format!("/api/v1/namespaces/a/pods/p/{path}");
        let info = RequestInfo::parse(&Method::POST, &path, Some(query));
        kubelet_path(&pod, &info, &connect_options(&info, query)).unwrap()
    }

    #[test]
    fn translates_options_to_kubelet_parameters() {
        for (requested, expected) in [
            (
                "exec?command=sh&command=-c&command=a+b&stdin=true&stdout=true&stderr=false&container=c",
                "/exec/a/p/c?input=1&output=1&command=sh&command=-c&command=a+b",
            ),
            ("attach?command=x&stdout=true&tty=true", "/attach/a/p/c?output=1&tty=1"),
            ("portforward?ports=80&ports=81", "/portForward/a/p?port=80%2C81"),
        ] {
            assert_eq!(path_of(requested), expected);
        }
    }

    #[test]
    fn passes_stream_options_to_admission() {
        let object = |query: &str| {
            let path = "/api/v1/namespaces/a/pods/p/exec";
            super::connect_options(&RequestInfo::parse(&Method::POST, path, Some(query)), query)
        };
        let expected = json!({"apiVersion": "v1", "kind": "PodExecOptions", "container": "c", "stdout": true,
            "command": ["rm", "-r"]});
        assert_eq!(object("container=c&stdout=true&command=rm&command=-r"), expected);
    }

    #[test]
    fn websocket_requires_more_than_get_permission() {
        let verb = |method| {
            let info = RequestInfo::parse(&method, "/api/v1/namespaces/a/pods/p/exec", None);
            assert!(is_stream_request(&info));
            extra_authorization(&info).map(|info| info.verb)
        };
        assert_eq!((verb(Method::GET), verb(Method::POST)), (Some(Verb::Create), None));
    }
}
