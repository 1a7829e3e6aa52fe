//! UDP node ports and host ports. Each client on the host network gets a session with one pod. The pod sees
//! the node as the source (SNAT), so replies return through this node wherever the pod runs.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Instant;

use bytes::Bytes;
use coracle_cri::network::v1::Protocol;
use tokio::net::UdpSocket;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio_util::sync::DropGuard;

use super::datagram_socket::{DatagramSocket, ERROR_BACKOFF, bind_host_socket};
use super::node_ports::ForwardTarget;
use super::{Fabric, Inner};
use crate::conntrack::UDP_FLOW_TIMEOUT;
use crate::datagram::DATAGRAM_BYTES_MAX;
use crate::service::Origin;

/// Maximum queued datagrams per client; further ones are dropped.
const QUEUE_MAX: usize = 128;
/// Maximum sessions per port. Datagrams from new clients are dropped until a session times out.
const CLIENTS_MAX: usize = 1024;

/// Opens a port of the host; it is closed when the guard is dropped.
pub(crate) fn listen(fabric: &Fabric, address: SocketAddr, target: ForwardTarget) -> io::Result<DropGuard> {
    let socket = bind_host_socket(fabric, address)?;
    let stop = fabric.inner.stop.child_token();
    let (stopped, inner) = (stop.clone(), Arc::downgrade(&fabric.inner));
    fabric.runtime().spawn(async move {
        stopped.run_until_cancelled_owned(serve(inner, socket, target)).await;
    });
    Ok(stop.drop_guard())
}

/// Dispatches incoming datagrams to per-client sessions, which end with this task.
async fn serve(fabric: Weak<Inner>, socket: Arc<UdpSocket>, target: ForwardTarget) {
    let mut clients: HashMap<SocketAddr, Sender<Bytes>> = HashMap::new();
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        let Ok((length, client)) = socket.recv_from(&mut buffer).await else {
            // The OS reports that an earlier reply was undeliverable; the socket is still usable.
            tokio::time::sleep(ERROR_BACKOFF).await;
            continue;
        };
        if clients.get(&client).is_none_or(Sender::is_closed) {
            clients.retain(|_, queue| !queue.is_closed());
            if clients.len() >= CLIENTS_MAX {
                continue;
            }
            let Some(inner) = fabric.upgrade() else { return };
            let fabric = Fabric { inner };
            let Ok(pod_socket) = fabric.bind_node_socket() else { continue };
            let (sender, incoming) = mpsc::channel(QUEUE_MAX);
            let session =
                UdpSession { fabric, target, pod_socket, client_socket: Arc::clone(&socket), client };
            tokio::spawn(session.run(incoming));
            clients.insert(client, sender);
        }
        if let Some(queue) = clients.get(&client) {
            // Dropped if the queue is full.
            let _ = queue.try_send(Bytes::copy_from_slice(&buffer[..length]));
        }
    }
}

/// Relays datagrams between one client and a pod.
struct UdpSession {
    fabric: Fabric,
    target: ForwardTarget,
    /// The node's socket, toward the pod.
    pod_socket: DatagramSocket,
    /// The host's socket, toward the client.
    client_socket: Arc<UdpSocket>,
    client: SocketAddr,
}

impl UdpSession {
    /// Runs until the session is idle for too long or the port closes.
    async fn run(mut self, mut incoming: Receiver<Bytes>) {
        let mut pod = None;
        loop {
            tokio::select! {
                bytes = incoming.recv() => {
                    let Some(bytes) = bytes else { return };
                    pod = self.pick_endpoint(pod);
                    if let Some(to) = pod {
                        // Undeliverable datagrams are dropped.
                        let _ = self.pod_socket.forward(bytes, to, Some(self.client.ip()));
                    }
                }
                reply = self.pod_socket.receive() => {
                    let Ok(reply) = reply else { return };
                    if Some(reply.from) == pod {
                        // As above.
                        let _ = self.client_socket.send_to(&reply.bytes, self.client).await;
                    }
                }
                () = tokio::time::sleep(UDP_FLOW_TIMEOUT) => return,
            }
        }
    }

    /// Picks the client's endpoint, keeping `previous` while it is usable.
    fn pick_endpoint(&self, previous: Option<SocketAddr>) -> Option<SocketAddr> {
        let at = match self.target {
            ForwardTarget::Pod(_, to) => return Some(to),
            ForwardTarget::Service(at) => at,
        };
        let routes = self.fabric.routes();
        let route = routes.service_at_host(Protocol::Udp, self.fabric.inner.config.node_ip, at)?;
        let known = previous.filter(|pod| route.is_endpoint_usable(Origin::External, self.client.ip(), *pod));
        known.or_else(|| route.pick(Origin::External, self.client.ip(), Instant::now()))
    }
}
