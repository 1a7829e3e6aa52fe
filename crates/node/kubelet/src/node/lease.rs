//! The node's heartbeat: a Lease in `kube-node-lease`, renewed every ten seconds. While the node has an uplink, the
//! server at its other end does that.

use std::sync::Arc;
use std::time::Duration;

use coracle_client::{Api, api_message};
use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta, OwnerReference};
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Client, Resource as _};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::config::Config;

const NAMESPACE: &str = "kube-node-lease";
/// The Lease's `leaseDurationSeconds`.
const DURATION_S: i32 = 40;
/// Renewal interval: a quarter of the duration.
const RENEW_PERIOD: Duration = Duration::from_secs(10);
/// Delay after a failed renewal: several retries fit into the Lease's duration.
const RETRY_PERIOD: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Renews the node's Lease forever. Its owner is the Node with the latest `uid`, so it is deleted with the
/// Node; with a stale owner it would be garbage collected repeatedly.
pub(super) async fn renew_loop(client: Client, config: Arc<Config>, mut uid: watch::Receiver<String>) {
    let mut is_failing = false;
    let mut is_claimed = false;
    loop {
        let owner = uid.borrow_and_update().clone();
        let renewal = Box::pin(async {
            let node = &config.node_name;
            let now = config.clock.now();
            // Once the Lease names this Node, patch only `renewTime`, which is cheaper for the API server.
            if is_claimed
                && patch(&client, node, json!({"spec": {"renewTime": MicroTime(now)}})).await.is_ok()
            {
                return Ok(());
            }
            renew_lease(&client, node, &owner, now).await
        });
        let failure = match tokio::time::timeout(REQUEST_TIMEOUT, renewal).await {
            Ok(renewed) => renewed.err().map(|error| api_message(&error)),
            Err(_) => Some("request timed out".to_owned()),
        };
        // Log once per outage: a device may be offline for days.
        if let Some(message) = failure.as_ref().filter(|_| !is_failing) {
            tracing::warn!(%message, "failed to renew node lease");
        }
        is_failing = failure.is_some();
        let delay = match &config.fake {
            _ if is_failing => RETRY_PERIOD,
            Some(fake) => until_next_renewal(fake.heartbeat_origin),
            None => RENEW_PERIOD,
        };
        let due = async {
            tokio::time::sleep(delay).await;
            if let Some(uplink) = &config.uplink {
                Box::pin(uplink.wait_for_connection_state(false)).await;
            }
        };
        is_claimed = tokio::select! {
            biased;
            Ok(()) = uid.changed() => false,
            () = due => !is_failing,
        };
    }
}

/// The time until the next multiple of the period after `origin`, which may lie up to one period in the
/// future.
fn until_next_renewal(origin: Instant) -> Duration {
    let since_ms =
        (Instant::now() + RENEW_PERIOD).duration_since(origin).as_millis() % RENEW_PERIOD.as_millis();
    RENEW_PERIOD - Duration::from_millis(u64::try_from(since_ms).unwrap_or(0))
}

/// Renews the Lease of the Node with this name and uid, or creates it.
///
/// # Errors
/// The API error, if the patch or the creation fails.
pub fn renew_lease<'a>(
    client: &'a Client,
    node: &'a str,
    uid: &'a str,
    now: Timestamp,
) -> BoxFuture<'a, kube::Result<()>> {
    Box::pin(patch_or_create(client, node, uid, now))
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
    coracle_client::send(client, request.map_err(kube::Error::BuildRequest)?).await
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
