//! The node's heartbeat: a Lease in `kube-node-lease`, renewed every ten seconds. While the node has an uplink, the
//! master at its other end does that.

use std::time::Duration;

use coracle_client::api_message;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta, OwnerReference};
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Api, Client};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::config::Config;

const NAMESPACE: &str = "kube-node-lease";
/// How long the Lease is good for, in seconds.
const DURATION_S: i32 = 40;
/// How often it is renewed: a quarter of that.
const RENEW_PERIOD: Duration = Duration::from_secs(10);
/// The pause after a failed renewal: several fit into the Lease's duration.
const RETRY_PERIOD: Duration = Duration::from_secs(2);
/// Limit of one request.
const REQUEST_LIMIT: Duration = Duration::from_secs(5);

/// Renews the Lease of `node` for ever. It belongs to the Node of the latest `uid`, with which it
/// goes away; of an earlier one it would be collected again and again.
pub(super) async fn keep(client: &Client, config: &Config, mut uid: watch::Receiver<String>) {
    let mut is_failing = false;
    loop {
        let owner = uid.borrow_and_update().clone();
        let renewal = Box::pin(renew_lease(client, &config.node_name, &owner, config.clock.now()));
        let failure = match tokio::time::timeout(REQUEST_LIMIT, renewal).await {
            Ok(renewed) => renewed.err().map(|error| api_message(&error)),
            Err(_) => Some("no answer".to_owned()),
        };
        // Once for each outage: a device may be without its link for days.
        if let Some(message) = failure.as_ref().filter(|_| !is_failing) {
            tracing::warn!(%message, "the node's lease cannot be renewed");
        }
        is_failing = failure.is_some();
        let pause = match &config.fake {
            _ if is_failing => RETRY_PERIOD,
            Some(fake) => until_beat(fake.heartbeat_origin),
            None => RENEW_PERIOD,
        };
        let due = async {
            tokio::time::sleep(pause).await;
            if let Some(uplink) = &config.uplink {
                Box::pin(uplink.until_connected(false)).await;
            }
        };
        tokio::select! {
            () = due => {}
            Ok(()) = uid.changed() => {}
        }
    }
}

/// The time until a whole number of periods has passed since `origin`, which may be less than one ahead.
fn until_beat(origin: Instant) -> Duration {
    let since_ms =
        (Instant::now() + RENEW_PERIOD).duration_since(origin).as_millis() % RENEW_PERIOD.as_millis();
    RENEW_PERIOD - Duration::from_millis(u64::try_from(since_ms).unwrap_or(0))
}

/// Renews the Lease of the Node with this name and uid, or creates it.
///
/// # Errors
/// Those of the API server.
pub async fn renew_lease(client: &Client, node: &str, uid: &str, now: Timestamp) -> Result<(), kube::Error> {
    let api: Api<Lease> = Api::namespaced(client.clone(), NAMESPACE);
    let now = MicroTime(now);
    let patch = json!({
        "metadata": { "ownerReferences": [owner(node, uid)] },
        "spec": {
            "holderIdentity": node,
            "leaseDurationSeconds": DURATION_S,
            "renewTime": now,
        },
    });
    match api.patch(node, &PatchParams::default(), &Patch::Merge(patch)).await {
        Err(kube::Error::Api(status)) if status.is_not_found() => {
            api.create(&PostParams::default(), &lease(node, uid, now)).await?;
            Ok(())
        }
        Err(error) => Err(error),
        Ok(_) => Ok(()),
    }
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
