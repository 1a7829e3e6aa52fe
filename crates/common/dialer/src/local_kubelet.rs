//! The kubelet ports that this process has open on loopback. Pods may connect to them, because kubelets authenticate
//! every request. This list does not come from Node objects, because a user who can update a Node could then expose
//! any loopback port.

use std::net::SocketAddr;

use parking_lot::RwLock;

static ADDRESSES: RwLock<Vec<SocketAddr>> = RwLock::new(Vec::new());

/// Lets pods reach a kubelet until it is dropped, which must happen before the port closes.
#[derive(Debug)]
pub struct LocalKubelet(SocketAddr);

impl LocalKubelet {
    /// Returns `None` unless the address is on loopback. Pods reach other addresses like any host.
    pub fn register(address: SocketAddr) -> Option<Self> {
        address.ip().is_loopback().then(|| {
            ADDRESSES.write().push(address);
            Self(address)
        })
    }

    /// Whether a kubelet is registered at this address.
    pub fn listens_at(address: SocketAddr) -> bool {
        ADDRESSES.read().contains(&address)
    }
}

impl Drop for LocalKubelet {
    fn drop(&mut self) {
        ADDRESSES.write().retain(|address| *address != self.0);
    }
}
