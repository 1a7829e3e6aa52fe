//! `pods/<name>/log`: resolves the container and node, and proxies the kubelet's log stream.

use axum::body::Body;
use coracle_api::field::{FieldError, FieldErrors};
use coracle_api::meta;
use coracle_api::status::Status;
use coracle_api::time::UtcTime;
use http::{Response, StatusCode};
use serde_json::Value;

use super::fake_log;
use crate::endpoints::respond;
use crate::loopback::{self, ResourcePath};
use crate::outbound::kubelet;
use crate::registry::Registry;
use crate::request::{Query, RequestInfo};

/// Query parameters forwarded to the kubelet.
const FORWARDED_PARAMS: [&str; 7] =
    ["follow", "previous", "timestamps", "sinceSeconds", "sinceTime", "tailLines", "limitBytes"];

/// The log as a stream of text.
///
/// # Errors
/// 404 for a missing pod, 400 for an invalid container, 422 for invalid options, or the kubelet's error.
pub(super) async fn stream(registry: &Registry, info: &RequestInfo) -> Result<Response<Body>, Status> {
    let namespace = info.namespace.as_deref().unwrap_or_default();
    let name = info.name.as_deref().unwrap_or_default();
    validate_options(&info.query, name)?;
    let pod = loopback::get(registry, ResourcePath::core("pods").in_namespace(namespace).named(name)).await?;
    let container = resolve_container(&pod, info.query.non_empty("container"))?;
    let node = pod.pointer("/spec/nodeName").and_then(Value::as_str).unwrap_or_default();
    if node.is_empty() {
        // Not scheduled yet: there is no log, and no error either.
        return Ok(respond::text(StatusCode::OK, ""));
    }
    let node = loopback::get(registry, ResourcePath::core("nodes").named(node)).await?;
    if fake_log::is_fake(&node) {
        return fake_log::stream(registry, pod, container, &info.query).map(text_response);
    }
    let endpoint = kubelet::Endpoint::from_node(&node)?;
    let path = format!("/containerLogs/{namespace}/{name}/{container}{}", kubelet_query(&info.query));
    let kubelets = registry.outbound().kubelets().map_err(Status::internal)?;
    let upstream = kubelet::get(kubelets, &endpoint, &path).await?;
    if upstream.status() != StatusCode::OK {
        return Err(kubelet::error_status(upstream, "pods", name).await);
    }
    Ok(text_response(Body::new(upstream.into_body())))
}

fn text_response(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    let text = http::HeaderValue::from_static("text/plain");
    response.headers_mut().insert(http::header::CONTENT_TYPE, text);
    response
}

/// The query string for the kubelet, including `?`; empty if there are no parameters.
fn kubelet_query(query: &Query) -> String {
    let mut out = form_urlencoded::Serializer::new(String::new());
    for key in FORWARDED_PARAMS {
        if let Some(value) = query.get(key) {
            out.append_pair(key, value);
        }
    }
    let out = out.finish();
    if out.is_empty() { out } else { format!("?{out}") }
}

/// Checks `PodLogOptions`.
fn validate_options(query: &Query, pod: &str) -> Result<(), Status> {
    let mut errors = FieldErrors::new();
    let since_s = query.integer("sinceSeconds")?;
    let tail = query.integer("tailLines")?;
    let limit = query.integer("limitBytes")?;
    if let Some(tail) = tail.filter(|tail| *tail < 0) {
        errors.push(FieldError::invalid("tailLines", tail, "must be greater than or equal to 0"));
    }
    if let Some(limit) = limit.filter(|limit| *limit < 1) {
        errors.push(FieldError::invalid("limitBytes", limit, "must be greater than 0"));
    }
    let since_time = query.non_empty("sinceTime");
    if let Some(text) = since_time.filter(|text| UtcTime::parse(text).is_none()) {
        return Err(Status::bad_request(format!("invalid sinceTime {text:?}: expected an RFC 3339 time")));
    }
    match (since_s, since_time) {
        (Some(_), Some(_)) => {
            errors.push(FieldError::forbidden(
                "",
                "at most one of `sinceTime` or `sinceSeconds` may be specified",
            ));
        }
        (Some(since_s), None) if since_s < 1 => {
            errors.push(FieldError::invalid("sinceSeconds", since_s, "must be greater than 0"));
        }
        _ => {}
    }
    if query.get("stream").is_some() {
        errors.push(FieldError::forbidden("stream", "may not be specified"));
    }
    if errors.is_empty() { Ok(()) } else { Err(Status::invalid("", "PodLogOptions", pod, errors)) }
}

/// Resolves the container: the requested one, or the pod's only regular container.
///
/// # Errors
/// 400 if the name is unknown, or is omitted and ambiguous.
pub(crate) fn resolve_container(pod: &Value, requested: Option<&str>) -> Result<String, Status> {
    let containers = names(pod, "containers");
    let init = names(pod, "initContainers");
    let pod_name = meta::name(pod);
    if let Some(requested) = requested {
        let known = [&containers[..], &init[..], &names(pod, "ephemeralContainers")[..]].concat();
        return if known.contains(&requested) {
            Ok(requested.to_owned())
        } else {
            Err(Status::bad_request(format!("container {requested} is not valid for pod {pod_name}")))
        };
    }
    match containers[..] {
        [only] => Ok(only.to_owned()),
        _ => {
            let mut message = format!(
                "a container name must be specified for pod {pod_name}, choose one of: [{}]",
                containers.join(" ")
            );
            if !init.is_empty() {
                message.push_str(&format!(" or one of the init containers: [{}]", init.join(" ")));
            }
            Err(Status::bad_request(message))
        }
    }
}

/// The names of the containers of one list of the pod's spec.
fn names<'a>(pod: &'a Value, list: &str) -> Vec<&'a str> {
    let list = pod.get("spec").and_then(|spec| spec.get(list)).and_then(Value::as_array);
    list.into_iter().flatten().map(|container| meta::text(container, "name")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn forwards_only_kubelet_log_options() {
        let query = Query::parse("follow=true&container=c&sinceTime=2024-01-01T00:00:00%2B01:00");
        assert_eq!(kubelet_query(&query), "?follow=true&sinceTime=2024-01-01T00%3A00%3A00%2B01%3A00");
        assert_eq!(kubelet_query(&Query::default()), "");
    }

    fn pod(containers: &[&str], init: &[&str]) -> Value {
        let list =
            |names: &[&str]| -> Vec<Value> { names.iter().map(|name| json!({"name": name})).collect() };
        json!({"metadata": {"name": "p"}, "spec": {"containers": list(containers), "initContainers": list(init)}})
    }

    #[test]
    fn container_name_is_optional_for_single_container_pods() {
        assert_eq!(resolve_container(&pod(&["a"], &[]), None).unwrap(), "a");
        assert_eq!(resolve_container(&pod(&["a", "b"], &[]), Some("b")).unwrap(), "b");
        assert_eq!(resolve_container(&pod(&["a"], &["i"]), Some("i")).unwrap(), "i");
        assert_eq!(resolve_container(&pod(&["a"], &["i"]), None).unwrap(), "a");
        let message = |pod: &Value, requested| resolve_container(pod, requested).unwrap_err().message;
        assert_eq!(message(&pod(&["a"], &[]), Some("x")), "container x is not valid for pod p");
        assert_eq!(
            message(&pod(&["a", "b"], &["i"]), None),
            "a container name must be specified for pod p, choose one of: [a b] or one of the init containers: [i]"
        );
    }

    #[test]
    fn options_are_checked() {
        let code = |query: &str| {
            validate_options(&Query::parse(query), "p").map_or_else(|status| status.code, |()| 200)
        };
        assert_eq!(code("tailLines=0&follow=true&limitBytes=1&sinceSeconds=1"), 200);
        assert_eq!(code("tailLines=-1"), 422);
        assert_eq!(code("stream=All"), 422);
        assert_eq!(code("limitBytes=0"), 422);
        assert_eq!(code("sinceSeconds=0"), 422);
        assert_eq!(code("sinceTime=yesterday"), 400);
        assert_eq!(code("sinceSeconds=1&sinceTime=2024-01-01T00:00:00Z"), 422);
        assert_eq!(code("tailLines=x"), 400);
    }
}
