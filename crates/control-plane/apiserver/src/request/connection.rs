//! Whom a connection is counted against. Until its first request that is its address, or the pod that opened
//! it. Then it is the user, so that the clients behind one load balancer have separate shares.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU8, Ordering};

use coracle_api::user::UserInfo;
use coracle_authorization::node_access::node_of;
use coracle_http_server::{Account, MemoryPool};
use coracle_util::fair::{Client, Gate, Origin, Socket, Ticket};
use tokio::net::TcpStream;

/// How much is known about a client. It only increases.
const UNIDENTIFIED: u8 = 0;
const ANONYMOUS: u8 = 1;
const IDENTIFIED: u8 = 2;

/// A TCP connection's place among the server's connections, and its share of their memory.
#[derive(Debug)]
pub(crate) struct ClientConnection {
    ticket: Ticket,
    pub(crate) account: Account,
    address: IpAddr,
    stage: AtomicU8,
}

impl ClientConnection {
    /// Admits a connection. Also returns the client's address, which is that of the [`Origin`] if it has one.
    pub(crate) fn admit(
        gate: &Gate,
        memory: &MemoryPool,
        stream: TcpStream,
        peer: SocketAddr,
    ) -> Option<(Socket, SocketAddr, Self)> {
        let (client, address, stage) = match Origin::of(peer) {
            // Pods count against their namespace whatever credentials they present.
            Some(Origin { namespace: Some(namespace), ip }) => {
                (Client::new(namespace_tenant(&namespace), ip), ip, IDENTIFIED)
            }
            Some(Origin { namespace: None, ip }) => (Client::unidentified(ip), ip, UNIDENTIFIED),
            None => (Client::unidentified(peer.ip()), peer.ip(), UNIDENTIFIED),
        };
        let socket = gate.admit(stream, client.clone())?;
        let connection = Self {
            ticket: socket.ticket().clone(),
            account: memory.account(client),
            address,
            stage: AtomicU8::new(stage),
        };
        Some((socket, SocketAddr::new(address, peer.port()), connection))
    }

    /// Counts the connection against the first user that authenticates on it. Administrators and nodes get the
    /// reserve, and administrators have no memory limit.
    pub(crate) fn identify(&self, user: &UserInfo) {
        if self.stage.load(Ordering::Relaxed) == IDENTIFIED {
            return;
        }
        if user.in_group(UserInfo::UNAUTHENTICATED) {
            return self.default_to_anonymous();
        }
        self.stage.store(IDENTIFIED, Ordering::Relaxed);
        let client = Client::new(tenant_of(user), self.address);
        let is_admin = user.in_group(UserInfo::MASTERS);
        self.account.assign((!is_admin).then(|| client.clone()));
        if is_admin || node_of(&user.name, &user.groups).is_some() {
            self.ticket.reserve_or_assign(&tenant_of(user), self.address);
        } else {
            self.ticket.assign(client);
        }
    }

    /// Counts the connection as anonymous, unless a user has authenticated on it.
    pub(crate) fn default_to_anonymous(&self) {
        if self.stage.fetch_max(ANONYMOUS, Ordering::Relaxed) == UNIDENTIFIED {
            self.ticket.assign(Client::new("anonymous", self.address));
        }
    }
}

/// The user that nodes impersonate for cluster-wide reads.
pub(crate) const PROXY: &str = "system:kube-proxy";

/// The `extra` attribute of that user with the name of the node.
pub(crate) const IMPERSONATING_NODE: &str = "coracle.dev/impersonating-node";

/// The name under which a user gets a fair share. A namespace's ServiceAccounts have one between them, since a
/// tenant can create any number.
pub(crate) fn tenant_of(user: &UserInfo) -> String {
    if let Some(node) = acting_node(user) {
        return format!("node {node}");
    }
    let account = user.service_account();
    account.map_or_else(|| format!("user {}", user.name), |(namespace, _)| namespace_tenant(namespace))
}

/// The node that a user is, or that impersonates it as [`PROXY`].
pub(crate) fn acting_node(user: &UserInfo) -> Option<&str> {
    if user.name == PROXY {
        return user.extra.get(IMPERSONATING_NODE)?.first().map(String::as_str);
    }
    node_of(&user.name, &user.groups)
}

fn namespace_tenant(namespace: &str) -> String {
    format!("namespace {namespace}")
}
