//! `metrics.k8s.io/v1beta1`: node and pod resource usage, for `kubectl top` and autoscalers.
//!
//! Each request scrapes the kubelets; nothing is cached. The group is served while it has a local APIService,
//! which the controllers create when a node joins.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use coracle_api::meta::{self, text};
use coracle_api::resource::{Resource, Scope, Str};
use coracle_api::selector::LabelSelector;
use coracle_api::status::Status;
use coracle_api::time;
use futures::{StreamExt, stream};
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::registry::Registry;
use crate::request::{RequestInfo, Verb};
use crate::resources::NODE_NAME_FIELD;
use crate::storage::{KeyScope, Object};

/// The group.
pub(crate) const GROUP: &str = "metrics.k8s.io";
/// Its version.
pub(crate) const VERSION: &str = "v1beta1";
/// The APIService by which it is served.
pub(crate) const API_SERVICE: &str = "v1beta1.metrics.k8s.io";
/// The kubelet endpoint to scrape.
const SUMMARY: &str = "/stats/summary?only_cpu_and_memory=true";
/// Maximum number of concurrent scrapes.
const SCRAPES_MAX: usize = 32;
/// A kubelet that takes longer is left out of the response.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(5);
/// The sampling window assumed if a kubelet reports none.
const WINDOW_DEFAULT: &str = "10s";

/// The group's resources, for discovery.
pub(crate) fn resources() -> Vec<Resource> {
    let row = |plural: &'static str, kind: &'static str, scope| Resource {
        group: GROUP.into(),
        version: VERSION.into(),
        plural: plural.into(),
        singular: Str::default(),
        kind: kind.into(),
        list_kind: Str::Owned(format!("{kind}List")),
        scope,
        short_names: Vec::new(),
        categories: Vec::new(),
        verbs: vec!["get".into(), "list".into()],
        subresources: Vec::new(),
        columns: Vec::new(),
        schema: Str::default(),
        deprecation: Str::default(),
    };
    vec![row("nodes", "NodeMetrics", Scope::Cluster), row("pods", "PodMetrics", Scope::Namespaced)]
}

/// Handles a request to the group.
///
/// # Errors
/// 404 if the object or its metrics are missing; 405 for verbs other than get and list.
pub(crate) async fn handle(registry: &Registry, info: &RequestInfo) -> Result<Value, Status> {
    if !matches!(info.verb, Verb::Get | Verb::List) {
        return Err(Status::method_unknown());
    }
    let selector = LabelSelector::parse(info.query.get("labelSelector").unwrap_or_default());
    let selector = selector.map_err(|error| Status::bad_request(error.to_string()))?;
    let kind = match info.plural.as_str() {
        "nodes" => "NodeMetrics",
        "pods" => "PodMetrics",
        _ => return Err(Status::no_such_path()),
    };
    let scope = key_scope(info.namespace.as_deref(), info.name.as_deref());
    let mut objects = registry.lister().list_scope("", &info.plural, &scope).await?;
    objects.retain(|object| {
        info.name.as_deref().is_none_or(|name| object.name() == name)
            && selector.matches_with(|key| object.attributes.label(key))
    });
    let node_names: HashSet<&str> = objects.iter().map(|object| node_of(kind, object)).collect();
    let mut nodes: Vec<Value> = Vec::new();
    for name in node_names {
        let scope = KeyScope::Object(name.to_owned());
        let found = registry.lister().list_scope("", "nodes", &scope).await?;
        nodes.extend(found.first().and_then(|node| node.value()));
    }
    let scrapes = stream::iter(nodes).map(|node| scrape(registry, node)).buffer_unordered(SCRAPES_MAX);
    let summaries: HashMap<String, Value> = scrapes.filter_map(std::future::ready).collect().await;
    let metrics = objects.iter().filter_map(|object| {
        let summary = summaries.get(node_of(kind, object))?;
        let object = object.value()?;
        if kind == "NodeMetrics" { node_metrics(&object, summary) } else { pod_metrics(&object, summary) }
    });
    let mut items: Vec<Value> = metrics.collect();
    if let Some(name) = &info.name {
        let plural = format!("{}metrics", info.plural.trim_end_matches('s'));
        return items.pop().ok_or_else(|| Status::not_found(GROUP, &plural, name));
    }
    Ok(json!({
        "kind": format!("{kind}List"),
        "apiVersion": format!("{GROUP}/{VERSION}"),
        "metadata": {},
        "items": items,
    }))
}

/// The keys of the pods or nodes that a request path selects.
fn key_scope(namespace: Option<&str>, name: Option<&str>) -> KeyScope {
    match (namespace, name) {
        (Some(namespace), Some(name)) => KeyScope::Object(format!("{namespace}/{name}")),
        (Some(namespace), None) => KeyScope::Namespace(namespace.to_owned()),
        (None, Some(name)) => KeyScope::Object(name.to_owned()),
        (None, None) => KeyScope::All,
    }
}

/// The node that reports an object's usage; empty for an unscheduled pod.
fn node_of<'a>(kind: &str, object: &'a Object) -> &'a str {
    match kind {
        "NodeMetrics" => object.name(),
        _ => object.attributes.field(NODE_NAME_FIELD).unwrap_or_default(),
    }
}

/// Returns a node's name and its kubelet's stats summary; `None` if the scrape fails.
async fn scrape(registry: &Registry, node: Value) -> Option<(String, Value)> {
    let name = meta::name(&node).to_owned();
    match registry.outbound().get_from_kubelet(&node, SUMMARY, SCRAPE_TIMEOUT).await {
        Ok(summary) => Some((name, summary)),
        Err(why) => {
            tracing::debug!(%name, reason = %why, "failed to scrape node resource metrics");
            None
        }
    }
}

fn node_metrics(node: &Value, summary: &Value) -> Option<Value> {
    let stats = summary.get("node")?;
    let mut metrics = metrics_object("NodeMetrics", node, stats);
    metrics["usage"] = usage(stats)?;
    Some(metrics)
}

fn pod_metrics(pod: &Value, summary: &Value) -> Option<Value> {
    let pods = summary.get("pods")?.as_array()?;
    let is_pod = |one: &&Value| {
        let own = one.pointer("/podRef").unwrap_or(&Value::Null);
        text(own, "name") == meta::name(pod) && text(own, "namespace") == meta::namespace(pod)
    };
    let stats = pods.iter().find(is_pod)?;
    let containers = stats.get("containers")?.as_array()?;
    let containers =
        containers.iter().filter_map(|one| Some(json!({ "name": one["name"], "usage": usage(one)? })));
    let containers: Vec<Value> = containers.collect();
    let mut metrics = metrics_object("PodMetrics", pod, stats);
    metrics["containers"] = containers.into();
    Some(metrics)
}

/// Builds the fields common to NodeMetrics and PodMetrics.
fn metrics_object(kind: &str, source: &Value, stats: &Value) -> Value {
    let mut metadata =
        json!({ "name": meta::name(source), "creationTimestamp": time::format_seconds(Timestamp::now()) });
    for key in ["namespace", "labels"] {
        if let Some(value) = source["metadata"].get(key) {
            metadata[key] = value.clone();
        }
    }
    json!({
        "kind": kind,
        "apiVersion": format!("{GROUP}/{VERSION}"),
        "metadata": metadata,
        "timestamp": stats.pointer("/cpu/time"),
        "window": stats.pointer("/cpu/window").and_then(Value::as_str).unwrap_or(WINDOW_DEFAULT),
    })
}

fn usage(stats: &Value) -> Option<Value> {
    let number = |pointer: &str| stats.pointer(pointer).and_then(Value::as_u64);
    let cpu = number("/cpu/usageNanoCores")?;
    let memory = number("/memory/workingSetBytes")?;
    Some(json!({ "cpu": format!("{cpu}n"), "memory": format!("{}Ki", memory / 1024) }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_only_the_requested_keys() {
        assert_eq!(key_scope(Some("n"), Some("p")), KeyScope::Object("n/p".to_owned()));
        assert_eq!(key_scope(Some("n"), None), KeyScope::Namespace("n".to_owned()));
        assert_eq!(key_scope(None, Some("a")), KeyScope::Object("a".to_owned()));
    }

    #[test]
    fn converts_summary_to_metrics() {
        let stats = |cores: u64| json!({"time": "T", "usageNanoCores": cores});
        let summary = json!({
            "node": {"cpu": stats(7), "memory": {"workingSetBytes": 4096}},
            "pods": [{"podRef": {"name": "p", "namespace": "n"}, "cpu": stats(5), "containers": [
                {"name": "c", "cpu": stats(5), "memory": {"workingSetBytes": 2048}}, {"name": "new"}]}],
        });
        let node = node_metrics(&json!({"metadata": {"name": "a", "labels": {"x": "y"}}}), &summary).unwrap();
        assert_eq!(node["usage"], json!({"cpu": "7n", "memory": "4Ki"}));
        assert_eq!((&node["timestamp"], &node["metadata"]["labels"]["x"]), (&json!("T"), &json!("y")));
        let pod = pod_metrics(&json!({"metadata": {"name": "p", "namespace": "n"}}), &summary).unwrap();
        let containers = json!([{"name": "c", "usage": {"cpu": "5n", "memory": "2Ki"}}]);
        assert_eq!((&pod["containers"], &pod["window"]), (&containers, &json!("10s")));
        assert_eq!(pod_metrics(&json!({"metadata": {"name": "q", "namespace": "n"}}), &summary), None);
    }
}
