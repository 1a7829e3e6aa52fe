//! A server renews the Leases of its connected nodes while their uplink heartbeats arrive. A heartbeat uses a
//! tenth of the bandwidth of an API write.

use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use anyhow::Result;
use coracle_api::user::UserInfo;
use coracle_client::{ClientOptions, Informer, Informers, api_message};
use coracle_util::clock::Clock;
use futures::StreamExt as _;
use k8s_openapi::api::core::v1::Node;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

/// Seconds between renewals of a node's Lease, as for a kubelet. Nodes are spread evenly over one-second
/// slots.
const PERIOD_S: u64 = 10;
/// Renewals stop for a node that has been silent this long, after one final renewal outside its slot. Nodes
/// that fall silent together must expire together, or a partitioned server would evict the pods of the first
/// to expire.
pub(crate) const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of concurrent renewals.
const RENEWALS_MAX: usize = 64;
/// Timeout for one slot's renewals, so that slow writes cannot stretch the period to a Lease's 40 s.
const SLOT_TIMEOUT: Duration = Duration::from_secs(3);

/// Renews the Leases of one server's nodes.
pub(crate) struct NodeLeaseRenewer {
    pub(crate) api: coracle_apiserver::Handle,
    pub(crate) informers: Informers,
    pub(crate) clock: Clock,
    pub(crate) client_options: ClientOptions,
}

impl NodeLeaseRenewer {
    /// Renews Leases until `stop`. Sleeps until the first node connects.
    pub(crate) async fn run(self, stop: CancellationToken) -> Result<()> {
        let renewing = async {
            let mut seconds = tokio::time::interval(Duration::from_secs(1));
            let hasher = RandomState::new();
            seconds.set_missed_tick_behavior(MissedTickBehavior::Delay);
            let mut alive = HashSet::new();
            for slot in (0..PERIOD_S).cycle() {
                if alive.is_empty() {
                    self.api.uplink_hub().wait_for_remote_node().await;
                }
                seconds.tick().await;
                let now = self.api.uplink_hub().connected_kubelets(HEARTBEAT_TIMEOUT).into_iter().collect();
                let before: HashSet<String> = std::mem::replace(&mut alive, now);
                let in_slot = alive.iter().filter(|node| hasher.hash_one(node) % PERIOD_S == slot);
                // Final renewals go first, since those nodes get no further slot.
                let due: Vec<String> = before.difference(&alive).chain(in_slot).cloned().collect();
                let nodes = self.informers.get::<Node>();
                let renewals = futures::stream::iter(due)
                    .for_each_concurrent(RENEWALS_MAX, |node| self.renew(&nodes, node));
                if tokio::time::timeout(SLOT_TIMEOUT, renewals).await.is_err() {
                    tracing::debug!("timed out renewing node leases");
                }
            }
        };
        stop.run_until_cancelled(renewing).await;
        Ok(())
    }

    async fn renew(&self, nodes: &Informer<Node>, name: String) {
        // The kubelet creates its Node and the first Lease.
        let Some(uid) = nodes.get(None, &name).and_then(|node| node.metadata.uid.clone()) else { return };
        let node = UserInfo::new(format!("system:node:{name}"), ["system:nodes"]);
        let client =
            coracle_client::in_process(self.api.router().into_fn(), node, self.client_options.clone());
        if let Err(error) = coracle_client::node_lease::renew(&client, &name, &uid, self.clock.now()).await {
            tracing::debug!(node = name, message = api_message(&error), "failed to renew node lease");
        }
    }
}
