//! Carries guests' key-value requests to the servers, with the node's credentials.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use async_trait::async_trait;
use bytes::Bytes;
use coracle_host_interfaces::keyvalue::cluster::Transport;
use coracle_uplink::Uplink;
use http::{Request, StatusCode};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;

/// Requests of all pods in flight, so that they leave streams for the kubelet. Further ones wait.
const REQUESTS_MAX: usize = 128;
/// How often a waiting request checks whether the node has gone offline.
const OUTAGE_POLL: Duration = Duration::from_millis(250);
/// The slowest expected upload, in bytes per millisecond. A link check would queue behind the request's body.
const UPLOAD_BYTES_PER_MS: u64 = 4;

/// Returns a transport that runs requests on the current Tokio runtime, and not on the guests' threads, where the
/// connection that the kubelet shares could be starved.
///
/// With an `uplink`, requests fail as soon as it is offline. Otherwise, they wait for a server.
pub(crate) fn transport(client: kube::Client, uplink: Option<Uplink>) -> Arc<dyn Transport> {
    Arc::new(NodeTransport {
        client,
        uplink,
        runtime: Handle::current(),
        requests: Semaphore::new(REQUESTS_MAX),
    })
}

struct NodeTransport {
    client: kube::Client,
    uplink: Option<Uplink>,
    runtime: Handle,
    requests: Semaphore,
}

#[async_trait]
impl Transport for NodeTransport {
    async fn post(&self, path: &str, body: Bytes) -> io::Result<(StatusCode, Bytes)> {
        let upload_time = Duration::from_millis(body.len() as u64 / UPLOAD_BYTES_PER_MS);
        tokio::select! {
            biased;
            () = self.wait_until_offline(upload_time) => {
                let text = b"failed to reach the key-value store: the node is offline";
                Ok((StatusCode::BAD_GATEWAY, Bytes::from_static(text)))
            }
            response = self.send(path, body) => response,
        }
    }
}

impl NodeTransport {
    async fn wait_until_offline(&self, upload_time: Duration) {
        let Some(uplink) = self.uplink.as_ref().filter(|uplink| !uplink.is_local()) else {
            return std::future::pending().await;
        };
        let sent_at = tokio::time::Instant::now();
        while uplink.outage().is_none() {
            tokio::time::sleep(OUTAGE_POLL).await;
            if sent_at.elapsed() > upload_time {
                uplink.check_link().await;
            }
        }
    }

    async fn send(&self, path: &str, body: Bytes) -> io::Result<(StatusCode, Bytes)> {
        let request = Request::post(path).body(body.into()).map_err(io::Error::other)?;
        let client = self.client.clone();
        let _permit = self.requests.acquire().await;
        let exchange = self.runtime.spawn(async move {
            let (head, body) = client.send(request).await?.into_parts();
            kube::Result::Ok((head.status, body.collect_bytes().await?))
        });
        AbortOnDropHandle::new(exchange).await?.map_err(|error: kube::Error| io::Error::other(error))
    }
}

impl fmt::Debug for NodeTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeTransport").finish_non_exhaustive()
    }
}
