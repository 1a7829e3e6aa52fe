//! A node's Lease in `kube-node-lease`, which its kubelet or the server at the other end of its uplink renews.

use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta, OwnerReference};
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Client, Resource as _};
use serde_json::{Value, json};

use crate::Api;

const NAMESPACE: &str = "kube-node-lease";
/// The Lease's `leaseDurationSeconds`.
const DURATION_S: i32 = 40;

/// Renews the Lease of the Node with this name and uid, or creates it.
///
/// # Errors
/// The API error, if the patch or the creation fails.
pub fn renew<'a>(
    client: &'a Client,
    node: &'a str,
    uid: &'a str,
    now: Timestamp,
) -> BoxFuture<'a, kube::Result<()>> {
    Box::pin(patch_or_create(client, node, uid, now))
}

/// Sets only the `renewTime` of a Lease that [`renew`] has written, which is cheaper for the API server.
///
/// # Errors
/// The API error, if the patch fails.
pub fn touch<'a>(client: &'a Client, node: &'a str, now: Timestamp) -> BoxFuture<'a, kube::Result<()>> {
    Box::pin(patch(client, node, json!({"spec": {"renewTime": MicroTime(now)}})))
}

async fn patch_or_create(client: &Client, node: &str, uid: &str, now: Timestamp) -> Result<(), kube::Error> {
    let now = MicroTime(now);
    let claim = json!({
        "metadata": { "ownerReferences": [owner(node, uid)] },
        "spec": {
            "holderIdentity": node,
            "leaseDurationSeconds": DURATION_S,
            "renewTime": now,
        },
    });
    match patch(client, node, claim).await {
        Err(kube::Error::Api(status)) if status.is_not_found() => {
            let api: Api<Lease> = Api::namespaced(client.clone(), NAMESPACE);
            api.create(&PostParams::default(), &lease(node, uid, now)).await.map(drop)
        }
        outcome => outcome,
    }
}

/// Sends a merge patch without decoding the response.
async fn patch(client: &Client, node: &str, patch: Value) -> Result<(), kube::Error> {
    let leases = kube::core::Request::new(Lease::url_path(&(), Some(NAMESPACE)));
    let request = leases.patch(node, &PatchParams::default(), &Patch::Merge(patch));
    crate::send(client, request.map_err(kube::Error::BuildRequest)?).await
}

fn owner(node: &str, uid: &str) -> OwnerReference {
    OwnerReference {
        api_version: "v1".to_owned(),
        kind: "Node".to_owned(),
        name: node.to_owned(),
        uid: uid.to_owned(),
        ..OwnerReference::default()
    }
}

fn lease(node: &str, uid: &str, now: MicroTime) -> Lease {
    Lease {
        metadata: ObjectMeta {
            name: Some(node.to_owned()),
            namespace: Some(NAMESPACE.to_owned()),
            owner_references: Some(vec![owner(node, uid)]),
            ..ObjectMeta::default()
        },
        spec: Some(LeaseSpec {
            holder_identity: Some(node.to_owned()),
            lease_duration_seconds: Some(DURATION_S),
            renew_time: Some(now),
            ..LeaseSpec::default()
        }),
    }
}
