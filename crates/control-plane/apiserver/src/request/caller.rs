//! The origin of a request: a network peer, or this server itself.

use std::net::SocketAddr;
use std::sync::Arc;

use coracle_api::user::UserInfo;

/// The field manager of the server's own writes.
pub(crate) const MANAGER: &str = "kube-apiserver";

use super::connection::ClientConnection;
use super::outbox::Outbox;

/// The remote end of a connection.
#[derive(Debug, Clone)]
pub(crate) struct Peer {
    /// The client's address.
    pub(crate) address: SocketAddr,
    /// The user of the client certificate, if one was presented.
    pub(crate) certificate: Option<Arc<UserInfo>>,
    /// When that certificate expires, in Unix seconds.
    pub(crate) not_after_s: i64,
    /// Whether it speaks plain HTTP, as browsers may on loopback.
    pub(crate) is_plain: bool,
    /// `None` inside an uplink, which limits its streams itself.
    pub(crate) connection: Option<Arc<ClientConnection>>,
    /// The response data that it has yet to accept.
    pub(crate) outbox: Arc<Outbox>,
}

/// The user of the server's loopback requests.
pub(crate) fn loopback_user() -> UserInfo {
    UserInfo::new("system:apiserver", [UserInfo::MASTERS])
}
