//! The node's heartbeat: a Lease in `kube-node-lease`, renewed every ten seconds. While the node has an uplink, the
//! server at its other end does that.

use std::sync::Arc;
use std::time::Duration;

use coracle_client::{api_message, node_lease};
use kube::Client;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::config::Config;

/// Renewal interval: a quarter of the Lease's duration.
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

            if is_claimed && node_lease::touch(&client, node, now).await.is_ok() {
                return Ok(());
            }
            node_lease::renew(&client, node, &owner, now).await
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
