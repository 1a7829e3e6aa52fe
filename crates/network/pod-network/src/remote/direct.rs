//! Connects a gateway to a worker without a [relay](super::relay). A task only monitors the connection. Like a relay, it
//! lasts until the worker closes its end, because it pays for the data that the kernel holds.

use std::os::fd::OwnedFd;

use tokio_util::sync::CancellationToken;

use crate::error::Error;
use crate::socket_pair::{DirectEnd, Monitor, NodeEnd};
use crate::stream::{Io, Offer, Stream};

/// Gives the gateway that made `offer` its end, and returns the worker's. `accepted` is kept for its guards and its
/// charge. After `stopped`, the connection only delivers output, for a limited time.
pub(super) fn start(offer: Offer, accepted: Stream, stopped: CancellationToken) -> Result<OwnedFd, Error> {
    // On the gateway's thread, requests need fewer wake-ups and do not wait for the control plane.
    let runtime = offer.runtime().clone();
    let _runtime = runtime.enter();

    let (worker, far) = NodeEnd::pair(accepted.budget())?;
    let (end, monitor) = DirectEnd::new(worker, accepted.traffic_counter());
    tokio::spawn(run(monitor, accepted, stopped));
    offer.accept(Io::Direct(end));
    Ok(far)
}

async fn run(monitor: Monitor, mut accepted: Stream, stopped: CancellationToken) {
    stopped.run_until_cancelled(monitor.closed()).await;
    accepted.release_guards();
    monitor.linger().await;
}
