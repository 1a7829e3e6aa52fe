//! The uplink as a [`Relay`] for API clients and the pod network.

use std::io;
use std::sync::Arc;

use coracle_dialer::Relay;
use coracle_util::io::BoxIo;
use futures::TryFutureExt as _;
use futures::future::BoxFuture;

use crate::agent::{Incoming, Uplink};
use crate::wire::Port;

impl Uplink {
    /// Returns a handle for components that only open and accept streams.
    #[must_use]
    pub fn relay(&self) -> Arc<dyn Relay> {
        Arc::new(self.clone())
    }
}

impl Relay for Uplink {
    fn is_local(&self) -> bool {
        Uplink::is_local(self)
    }

    fn open_api(&self) -> BoxFuture<'_, io::Result<BoxIo>> {
        Box::pin(Uplink::open_api(self).map_err(io::Error::other))
    }

    fn open_tunnel<'a>(&'a self, node: &'a str) -> BoxFuture<'a, io::Result<BoxIo>> {
        Box::pin(self.open(node, Port::Network).map_err(io::Error::other))
    }

    fn accept_tunnels(&self) -> Incoming {
        self.listen(Port::Network)
    }
}
