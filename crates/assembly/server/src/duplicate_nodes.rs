//! Records an event when the uplink hub rejects a second agent for a node.

use anyhow::Result;
use coracle_client::Informers;
use coracle_client::events::{Recorder, Type};
use coracle_objects::object;
use k8s_openapi::api::core::v1::Node;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;
use tokio_util::sync::CancellationToken;

const MESSAGE: &str = "Rejected a second agent that uses this node's credentials. If a device was cloned, delete \
    the node's directory in the data directory of the copy, and join it with a unique --node-name and a token. \
    Otherwise the credentials may have been stolen: delete the Node to revoke them.";

/// Reports the nodes in `duplicates` until `stop`. The recorder aggregates and rate-limits repeats.
pub(crate) async fn report(
    mut duplicates: Receiver<String>,
    recorder: Recorder,
    informers: Informers,
    stop: CancellationToken,
) -> Result<()> {
    let reporting = async {
        loop {
            let name = match duplicates.recv().await {
                Ok(name) => name,
                Err(RecvError::Lagged(_)) => continue,
                Err(RecvError::Closed) => return stop.cancelled().await,
            };
            tracing::warn!(node = name, "rejected duplicate agent; its data directory may have been cloned");
            let nodes = informers.get::<Node>();
            nodes.synced().await;
            if let Some(node) = nodes.get(None, &name) {
                recorder.event(&object::reference(&*node), Type::Warning, "DuplicateNode", MESSAGE);
            }
        }
    };
    stop.run_until_cancelled(reporting).await;
    Ok(())
}
