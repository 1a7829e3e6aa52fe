//! Decides when an agent checks for a [CA rotation](coracle_bootstrap::ca_rotation), from the state of its uplink.
//! A disconnected agent also checks whether it needs to be readmitted.

use std::sync::Arc;
use std::time::Duration;

use coracle_bootstrap::ca_rotation::sync;
use coracle_bootstrap::live_credentials::{LiveCredentials, Readmission};
use coracle_uplink::Uplink;
use coracle_util::backoff::Backoff;
use tokio::time::{sleep, timeout};

/// Exponential backoff between checks while the agent is disconnected, or while servers have yet to restart.
const BACKOFF_MIN: Duration = Duration::from_secs(2);
const BACKOFF_MAX: Duration = Duration::from_secs(120);
/// How often to check whether the uplink has moved. This causes no traffic.
const SERVER_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How often to check whether an administrator has readmitted the node, at first and at most.
const READMISSION_BACKOFF: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(20));

/// Keeps an agent's CAs and certificates in line with the cluster's.
pub(super) async fn follow(credentials: Arc<LiveCredentials>, uplink: Uplink, client: kube::Client) {
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    loop {
        // Jitter spreads out the requests of a fleet that has lost its servers.
        let delay = backoff.next_delay().mul_f32(0.5 + rand::random::<f32>());
        let is_connected = timeout(delay, uplink.wait_for_connection_state(true)).await.is_ok();
        let disconnected = uplink.wait_for_connection_state(false);
        let check = async {
            let server = uplink.server();
            match sync(&credentials, is_connected.then_some(&client)).await {
                Ok(true) if is_connected => {
                    backoff.reset();
                    // The uplink can move to another server without disconnecting.
                    while uplink.server() == server {
                        sleep(SERVER_CHECK_INTERVAL).await;
                    }
                    return;
                }
                Ok(_) if is_connected => {}
                // A server responds, but has not accepted the uplink.
                Ok(_) => wait_for_readmission(&credentials, &uplink).await,
                Err(error) => {
                    tracing::debug!(error = format!("{error:#}"), "failed to check for a CA rotation")
                }
            }
            if is_connected {
                sleep(delay).await;
            }
        };
        tokio::select! {
            () = disconnected, if is_connected => {}
            () = check => {}
        }
    }
}

/// Requests readmission, and polls for as long as the request is pending.
async fn wait_for_readmission(credentials: &LiveCredentials, uplink: &Uplink) {
    let mut backoff = Backoff::new(READMISSION_BACKOFF.0, READMISSION_BACKOFF.1);
    let mut is_logged = false;
    while uplink.server().is_none() {
        match credentials.request_readmission().await {
            Ok(Readmission::Admitted) => return,
            Ok(Readmission::Pending(_)) if is_logged => {}
            Ok(Readmission::Pending(message)) => {
                tracing::warn!("{message}");
                is_logged = true;
            }
            Err(error) => {
                return tracing::debug!(error = format!("{error:#}"), "failed to request readmission");
            }
        }
        backoff.sleep().await;
    }
}
