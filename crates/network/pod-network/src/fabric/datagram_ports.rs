//! UDP node ports and host ports. Each client on the host network gets a session with one pod. The pod sees
//! the node as the source (SNAT), so replies return through this node wherever the pod runs.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Instant;

use bytes::Bytes;
use coracle_cri::network::v1::Protocol;
use coracle_util::fair::Share;
use tokio::net::UdpSocket;
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio_util::sync::DropGuard;

use super::datagram_socket::{ERROR_BACKOFF, LocalDatagramSocket, bind_host_socket};
use super::node_ports::ForwardTarget;
use super::{Fabric, Inner};
use crate::conntrack::UDP_FLOW_TIMEOUT;
use crate::datagram::DATAGRAM_BYTES_MAX;
use crate::service::Origin;

/// Maximum queued datagrams per client; further ones are dropped.
const QUEUE_MAX: usize = 128;
/// Maximum sessions per port. A further one replaces the least recently used of the address with the most.
const CLIENTS_MAX: usize = 1024;
/// Maximum sessions per node, each of which takes an ephemeral port. The ports of a namespace get up to half,
/// and then replace their own sessions.
pub(super) const SESSIONS_MAX: usize = 16_384;

/// Opens a port of the host; it is closed when the guard is dropped.
pub(crate) fn listen(
    fabric: &Fabric,
    address: SocketAddr,
    namespace: &str,
    target: ForwardTarget,
) -> io::Result<DropGuard> {
    let socket = bind_host_socket(fabric, address)?;
    let stop = fabric.inner.stop.child_token();
    let serving = serve(Arc::downgrade(&fabric.inner), socket, namespace.to_owned(), target);
    fabric.runtime().spawn(stop.clone().run_until_cancelled_owned(serving));
    Ok(stop.drop_guard())
}

/// A port's handle to a session, which ends when this is dropped.
struct SessionHandle {
    queue: Sender<Bytes>,
    last_used: Instant,
}

/// Dispatches incoming datagrams to per-client sessions, which end with this task.
async fn serve(fabric: Weak<Inner>, socket: Arc<UdpSocket>, namespace: String, target: ForwardTarget) {
    let mut clients: HashMap<SocketAddr, SessionHandle> = HashMap::new();
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        let Ok((length, client)) = socket.recv_from(&mut buffer).await else {
            // The OS reports that an earlier reply was undeliverable; the socket is still usable.
            tokio::time::sleep(ERROR_BACKOFF).await;
            continue;
        };
        if clients.get(&client).is_none_or(|session| session.queue.is_closed()) {
            clients.retain(|_, session| !session.queue.is_closed());
            let Some(inner) = fabric.upgrade() else { return };
            let share = inner.datagram_sessions.try_take(&namespace, 1);
            if share.is_none() || clients.len() >= CLIENTS_MAX {
                evict(&mut clients);
            }
            // Without a share this datagram is dropped, and the next one gets that of the evicted session.
            let fabric = Fabric { inner };
            let (Some(share), Ok(pod_socket)) = (share, fabric.bind_node_socket()) else { continue };
            let (queue, incoming) = mpsc::channel(QUEUE_MAX);
            let client_socket = Arc::clone(&socket);
            tokio::spawn(
                UdpSession { fabric, target, pod_socket, client_socket, client, _share: share }.run(incoming),
            );
            clients.insert(client, SessionHandle { queue, last_used: Instant::now() });
        }
        if let Some(session) = clients.get_mut(&client) {
            session.last_used = Instant::now();
            // Dropped if the queue is full.
            let _ = session.queue.try_send(Bytes::copy_from_slice(&buffer[..length]));
        }
    }
}

/// Ends the least recently used session of the IP address that has the most.
fn evict(clients: &mut HashMap<SocketAddr, SessionHandle>) {
    let mut counts: HashMap<IpAddr, usize> = HashMap::new();
    clients.keys().for_each(|client| *counts.entry(client.ip()).or_default() += 1);
    let evicted =
        clients.iter().max_by_key(|(client, flow)| (counts.get(&client.ip()), Reverse(flow.last_used)));
    if let Some(client) = evicted.map(|(client, _)| *client) {
        clients.remove(&client);
    }
}

/// Relays datagrams between one client and a pod.
struct UdpSession {
    fabric: Fabric,
    target: ForwardTarget,
    /// The node's socket, toward the pod.
    pod_socket: LocalDatagramSocket,
    /// The host's socket, toward the client.
    client_socket: Arc<UdpSocket>,
    client: SocketAddr,
    _share: Share,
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
        self.fabric.record_use(&route.id.namespace, &route.id.service);
        let known = previous.filter(|pod| route.is_endpoint_usable(Origin::External, self.client.ip(), *pod));
        known.or_else(|| route.pick(Origin::External, self.client.ip(), Instant::now()))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    // Threat model: UDP sessions at host ports; Connection shedding
    #[test]
    fn evicts_the_idlest_session_of_the_heaviest_address() {
        let now = Instant::now();
        let session = |(client, used_s): (&str, u64)| {
            let last_used = now + Duration::from_secs(used_s);
            (client.parse().unwrap(), SessionHandle { queue: mpsc::channel(1).0, last_used })
        };
        let mut clients = [("192.0.2.1:1", 0), ("192.0.2.2:1", 2), ("192.0.2.2:2", 1)].map(session).into();
        evict(&mut clients);
        assert!(clients.len() == 2 && !clients.contains_key(&"192.0.2.2:2".parse().unwrap()));
    }
}
