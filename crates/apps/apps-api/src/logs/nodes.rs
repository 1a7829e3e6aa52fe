//! Records the nodes that have recently run an application, so that a log request queries only those.
//!
//! The list is an annotation of the Lease `logs-<log group>`, which the Deployment owns. An annotation of the
//! Deployment itself would change its generation. Every server maintains the list, which rarely changes.

use std::time::Duration;

use coracle_api::status::Status;
use coracle_client::{Delta, Informers};
use coracle_json::ToJson as _;
use coracle_objects::object;
use coracle_objects::well_known::RETAIN_LOGS_AS;
use coracle_util::backoff::Backoff;
use http::Request;
use http::header::CONTENT_TYPE;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Pod;
use tokio_util::sync::CancellationToken;

use super::lines::is_name;
use crate::caller::{Client, collection_path};
use crate::id::{AppId, MANAGED_BY, NAME_LABEL};
use crate::snapshot::log_group;

/// The annotation with the nodes, separated by commas, most recent first.
const NODES: &str = "logs.coracle.dev/nodes";
/// The nodes that are recorded. Earlier ones are forgotten.
const NODES_MAX: usize = 16;
/// The first and the longest delay between attempts to record a node.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));
/// After this many attempts, a node is left to the pod's deletion or the next pod.
const ATTEMPTS_MAX: usize = 5;

/// Records the nodes of all applications' pods, until it is dropped.
pub(crate) async fn record_nodes(privileged: Client) {
    let stop = CancellationToken::new();
    let _stop = stop.clone().drop_guard();
    let informers = Informers::new(privileged.client(), stop);
    let managed = format!("{}={}", MANAGED_BY.0, MANAGED_BY.1);
    let pods = informers.get_filtered::<Pod>(Some(&managed), Some("spec.nodeName!="));
    let mut changes = pods.subscribe();
    while let Some(change) = changes.next().await {
        let (Delta::Added(pod) | Delta::Deleted(pod)) = change else { continue };
        let mut backoff = Backoff::new(RETRY_DELAYS.0, RETRY_DELAYS.1);
        for _ in 0..ATTEMPTS_MAX {
            let Err(error) = record(&privileged, &pod).await else { break };
            tracing::debug!(pod = object::name(&pod.metadata), %error, "failed to record the node of a pod");
            if !matches!(error.code, 409 | 429 | 500..) {
                break;
            }
            backoff.sleep().await;
        }
    }
}

/// The nodes that may have logs of a group.
pub(super) async fn read(privileged: &Client, namespace: &str, group: &str) -> Result<Vec<String>, Status> {
    Ok(nodes_of(&get(privileged, &path(namespace, group)).await?))
}

async fn record(client: &Client, pod: &Pod) -> Result<(), Status> {
    let group = object::annotation(&pod.metadata, RETAIN_LOGS_AS).filter(|group| is_name(group));
    let (Some(group), Some(node)) = (group, pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref()))
    else {
        return Ok(());
    };
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let mut lease = get(client, &path(namespace, group)).await?;
    let mut nodes = nodes_of(&lease);
    // A node moves to the front only when it is at risk of being forgotten.
    if nodes.iter().take(NODES_MAX / 2).any(|known| known == node) {
        return Ok(());
    }
    let id = AppId::new(namespace, object::label(&pod.metadata, NAME_LABEL).unwrap_or_default())?;
    let owner = client.get::<Deployment>(&id).await?;
    let Some(owner) =
        owner.filter(|owner| log_group(owner) == Some(group) && !object::is_deleting(&owner.metadata))
    else {
        return Ok(());
    };
    nodes.retain(|known| known != node);
    nodes.insert(0, node.clone());
    nodes.truncate(NODES_MAX);
    lease.metadata.name = Some(format!("logs-{group}"));
    lease.metadata.owner_references = Some(vec![object::controller_reference(&owner)]);
    lease.metadata.annotations.get_or_insert_default().insert(NODES.to_owned(), nodes.join(","));
    let request = match lease.metadata.resource_version {
        Some(_) => Request::put(path(namespace, group)),
        None => Request::post(collection_path::<Lease>(Some(namespace))),
    };
    let body = lease.to_json().map_err(Status::internal)?;
    client.send(request.header(CONTENT_TYPE, "application/json"), body.into()).await.map(drop)
}

/// An empty Lease if there is none.
async fn get(client: &Client, path: &str) -> Result<Lease, Status> {
    Ok(client.read(path).await?.unwrap_or_default())
}

fn path(namespace: &str, group: &str) -> String {
    format!("{}/logs-{group}", collection_path::<Lease>(Some(namespace)))
}

/// Users of the namespace can edit the Lease, and the names become part of privileged requests.
fn nodes_of(lease: &Lease) -> Vec<String> {
    let names = object::annotation(&lease.metadata, NODES).unwrap_or_default().split(',');
    names.take(NODES_MAX).filter(|name| is_name(name)).map(str::to_owned).collect()
}
