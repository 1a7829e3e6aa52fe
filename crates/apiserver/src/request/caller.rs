//! Who makes a request: a client of the listener, or this server itself.

use std::net::SocketAddr;
use std::sync::Arc;

use coracle_api::user::UserInfo;

/// Manager name of what the server writes itself.
pub(crate) const MANAGER: &str = "kube-apiserver";

/// Where a request came from, and who the client certificate says it is.
#[derive(Debug, Clone)]
pub(crate) struct Peer {
    /// The client's address.
    pub(crate) address: SocketAddr,
    /// The user of the client certificate, if one was shown.
    pub(crate) certificate: Option<Arc<UserInfo>>,
    /// When that certificate ends, in Unix seconds.
    pub(crate) not_after_s: i64,
    /// Whether it speaks plain HTTP, as browsers may on loopback.
    pub(crate) is_plain: bool,
}

/// The identity of the server towards itself.
pub(crate) fn loopback_user() -> UserInfo {
    UserInfo::new("system:apiserver", [UserInfo::MASTERS])
}
