//! `GET /metrics/targets/{nodes,pods}`: what Prometheus can scrape through this server, in the format of its HTTP
//! service discovery.
//!
//! Fake nodes and their pods have no metrics and are left out. Reads are consistent, and Prometheus retains its
//! previous targets if one fails.

use std::collections::HashSet;
use std::sync::Arc;

use axum::body::Body;
use coracle_api::status::Status;
use coracle_api::user::UserInfo;
use coracle_api_semantics::decode;
use coracle_objects::well_known::FAKE_NODE;
use http::request::Parts;
use http::{Method, Response, StatusCode};
use memchr::memmem::Finder;
use serde::Serialize;

use super::scrape::{SCRAPE_ANNOTATION, pod_scrape_path};
use super::{HandlerChain, proxy};
use crate::endpoints::respond;
use crate::request::RequestInfo;
use crate::storage::{KeyScope, Object};

/// The path that lists nodes, including offline ones.
pub(super) const NODES_PATH: &str = "/metrics/targets/nodes";
/// The path that lists running pods with `prometheus.io/*` annotations.
pub(super) const PODS_PATH: &str = "/metrics/targets/pods";

/// The longest DNS name with a port, in bytes. Every target repeats the address, so a longer one gets 400.
const ADDRESS_BYTES_MAX: usize = 259;

/// One target. Its address is the one at which the client reached this server.
#[derive(Serialize)]
struct TargetGroup<'a> {
    targets: [&'a str; 1],
    labels: Labels<'a>,
}

#[derive(Default, Serialize)]
struct Labels<'a> {
    instance: &'a str,
    node: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    namespace: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pod: Option<&'a str>,
    /// Absent for nodes, which have several endpoints.
    #[serde(rename = "__metrics_path__", skip_serializing_if = "Option::is_none")]
    path: Option<String>,
}

impl HandlerChain {
    /// Handles an authorized request for [`NODES_PATH`] or [`PODS_PATH`].
    pub(super) async fn serve_scrape_targets(
        &self,
        parts: &Parts,
        info: &RequestInfo,
        user: &UserInfo,
    ) -> Result<Response<Body>, Status> {
        if !matches!(info.method, Method::GET | Method::HEAD) {
            return Err(Status::method_unknown());
        }
        let address = proxy::host(parts).filter(|address| address.len() <= ADDRESS_BYTES_MAX);
        let address = address.ok_or_else(|| Status::bad_request("invalid Host header"))?.to_owned();
        let mut nodes = self.list_all("nodes").await?;
        nodes.retain(|node| node.attributes.label(FAKE_NODE) != Some("true"));
        let pods = if info.path == PODS_PATH { Some(self.list_all("pods").await?) } else { None };
        let encoding = tokio::task::spawn_blocking(move || {
            let targets = match &pods {
                Some(pods) => pod_targets(pods, &nodes)?,
                None => nodes.iter().map(|node| node_target(node)).collect(),
            };
            let groups =
                targets.into_iter().map(|labels| TargetGroup { targets: [address.as_str()], labels });
            respond::json_line(&groups.collect::<Vec<_>>())
        });
        let body = encoding.await.map_err(Status::internal)?.map_err(Status::internal)?;
        let length = body.len();
        self.charge_response(
            parts,
            user,
            length,
            respond::with_body(StatusCode::OK, "application/json", body.into()),
        )
    }

    async fn list_all(&self, plural: &str) -> Result<Vec<Arc<Object>>, Status> {
        let index = self.registry.resources();
        let row = index.find_storage_version("", plural).ok_or_else(Status::no_such_path)?;
        self.registry.lister().list_latest(row, KeyScope::All).await
    }
}

fn node_target(node: &Object) -> Labels<'_> {
    Labels { instance: node.name(), node: node.name(), ..Labels::default() }
}

/// The pods that run on one of `nodes` and ask to be scraped.
fn pod_targets<'a>(pods: &'a [Arc<Object>], nodes: &[Arc<Object>]) -> serde_json::Result<Vec<Labels<'a>>> {
    let nodes: HashSet<&str> = nodes.iter().map(|node| node.name()).collect();
    let annotation = Finder::new(SCRAPE_ANNOTATION);
    let mut targets = Vec::new();
    for pod in pods {
        let Some(node) = pod.attributes.field("spec.nodeName").filter(|node| nodes.contains(node)) else {
            continue;
        };
        // Searching the text spares parsing the pods without the annotation.
        if pod.attributes.field("status.phase") == Some("Running")
            && annotation.find(pod.json()).is_some()
            && let Some(path) = pod_scrape_path(&decode::stored(pod.json())?)
        {
            let namespace = Some(pod.namespace());
            let name = Some(pod.name());
            targets.push(Labels { instance: pod.key_suffix(), node, namespace, pod: name, path: Some(path) });
        }
    }
    Ok(targets)
}
