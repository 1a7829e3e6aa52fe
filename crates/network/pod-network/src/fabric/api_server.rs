//! Connections from the pod network to the API server. Pods must not use up the node's own access to it, nor
//! pass for clients on the server's machine.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use coracle_dialer::Relay;
use coracle_util::fair::Origin;
use tokio_util::task::AbortOnDropHandle;

use super::{CONNECT_TIMEOUT, Fabric, Originator};
use crate::error::Error;
use crate::pipe;
use crate::stream::{Io, Stream};

/// Maximum connections that share the uplink with the node's own, for which servers allow 64 more. A namespace
/// gets up to half; further connections fail.
pub(super) const UPLINK_CONNECTIONS_MAX: usize = 448;

impl Fabric {
    /// Connects to the server at `host`, or through the uplink, whose server may be the only reachable one.
    pub(super) async fn connect_api_server(
        &self,
        originator: Originator<'_>,
        host: SocketAddr,
        from: SocketAddr,
        to: SocketAddr,
    ) -> Result<Io, Error> {
        let uplink = self.inner.tunnels.as_ref().and_then(|tunnels| tunnels.uplink());
        if let Some(uplink) = uplink.filter(|uplink| !uplink.is_local()) {
            return self.connect_through_uplink(uplink.clone(), originator.namespace(), from, to).await;
        }
        let Originator::Pod(pod) = originator else { return self.connect_host(host, to).await };
        let origin = Origin { namespace: Some(pod.spec.namespace.as_str().into()), ip: pod.ip };
        match origin.bind(host) {
            Ok((socket, guard)) => {
                let source = Box::new(guard);
                Ok(Io::Api { _source: source, socket: self.dial_host(socket.connect(host), to).await? })
            }
            // The server is on another machine.
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {
                self.connect_host(host, to).await
            }
            Err(error) => Err(Error::Unreachable { to, reason: error.to_string() }),
        }
    }

    async fn connect_through_uplink(
        &self,
        uplink: Arc<dyn Relay>,
        namespace: &str,
        from: SocketAddr,
        to: SocketAddr,
    ) -> Result<Io, Error> {
        let share = self.inner.api_connections.try_take(namespace, 1).ok_or_else(|| Error::Unreachable {
            to,
            reason: "the namespace has too many connections to the API server on this node".to_owned(),
        })?;
        let dial = async move { tokio::time::timeout(CONNECT_TIMEOUT, uplink.open_api()).await };
        let dialed = AbortOnDropHandle::new(self.inner.runtime.spawn(dial)).await;
        let dialed = dialed.map_err(|_| Error::NoRuntime)?.map_err(|_| Error::TimedOut(to))?;
        let mut server = dialed.map_err(|error| Error::Unreachable { to, reason: error.to_string() })?;
        let (near, far) = pipe::pair();
        self.runtime().spawn(async move {
            let mut guest = Stream::new(Io::Pipe(far), to, from, None);
            if tokio::io::copy_bidirectional(&mut guest, &mut server).await.is_err() {
                guest.abort();
            }
            drop(share);
        });
        Ok(Io::Pipe(near))
    }
}
