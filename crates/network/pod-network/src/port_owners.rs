//! Who holds each port of the host. While the node runs, the operating system prevents takeovers. After a
//! restart a port would go to whichever component is ready first, so the owners are saved in a file, and
//! their ports are held for them for a while.
//!
//! The file has one line per port: protocol, address and owner. Closing a port does not save the file, so
//! shutting down does not empty it.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use coracle_cri::network::v1::Protocol;
use coracle_util::durable;
use coracle_util::fair::{self, Share};
use coracle_util::sealed;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::DropGuard;

/// How long after a start a port is held for its previous owner, which may have to pull an image first.
const HOLD_TIME: Duration = Duration::from_secs(300);
/// The owner of the gateway's ports. It is not a valid namespace name.
pub(crate) const GATEWAY: &str = "(gateway)";

/// Identifies a host socket.
pub(crate) type SocketKey = (Protocol, SocketAddr);

/// The owners of the node's ports: namespaces, or [`GATEWAY`].
#[derive(Debug)]
pub(crate) struct PortOwners {
    file: Option<PathBuf>,
    /// TCP ports that only the gateway may ever have.
    reserved: Vec<SocketAddr>,
    held_until: Instant,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    open: BTreeMap<SocketKey, String>,
    /// The ports from before the restart that have not been opened again.
    held: BTreeMap<SocketKey, String>,
    is_unsaved: bool,
}

/// An open port of the host, closed on drop.
#[derive(Debug)]
pub(crate) struct HostListener {
    /// Stops the port's task, which closes the socket.
    pub(crate) _task: DropGuard,
    pub(crate) claim: PortClaim,
}

/// A namespace's ownership of an open port, until it is dropped.
#[derive(Debug)]
pub(crate) struct PortClaim {
    state: Arc<Mutex<State>>,
    pub(crate) socket: SocketKey,
    pub(crate) namespace: String,
    _share: Share,
}

impl PortOwners {
    /// Loads the previous owners.
    pub(crate) fn load(file: Option<PathBuf>, reserved: Vec<SocketAddr>) -> Self {
        let recovery = "host ports go to whichever owner opens them first";
        let text = file.as_ref().and_then(|file| sealed::read_text(file, recovery)).unwrap_or_default();
        let held = text.lines().filter_map(parse_line).collect();
        let state = Arc::new(Mutex::new(State { held, ..State::default() }));
        Self { file, reserved, held_until: Instant::now() + HOLD_TIME, state }
    }

    /// Checks that a port is neither reserved nor held for another owner.
    ///
    /// # Errors
    /// [`io::ErrorKind::AddrInUse`].
    pub(crate) fn check(&self, (protocol, at): SocketKey, owner: &str) -> io::Result<()> {
        let overlaps = |other: &SocketAddr| {
            other.port() == at.port()
                && (other.ip() == at.ip() || other.ip().is_unspecified() || at.ip().is_unspecified())
        };
        let in_use = |message| Err(io::Error::new(io::ErrorKind::AddrInUse, message));
        if owner != GATEWAY && protocol == Protocol::Tcp && self.reserved.iter().any(overlaps) {
            return in_use("the port is reserved for the gateway");
        }
        let is_others = |((other, address), holder): (&SocketKey, &String)| {
            *other == protocol && overlaps(address) && holder != owner
        };
        if Instant::now() < self.held_until && self.state.lock().held.iter().any(is_others) {
            return in_use("the port is held for its owner from before the node restarted");
        }
        Ok(())
    }

    /// Whether `owner` had a port before the restart, and has not opened it yet.
    pub(crate) fn is_held_for(&self, socket: SocketKey, owner: &str) -> bool {
        self.state.lock().held.get(&socket).is_some_and(|holder| holder == owner)
    }

    /// Opens a port for a namespace with `open`, and records the owner.
    ///
    /// # Errors
    /// As [`Self::check`], [`fair::listening_socket`] and `open`.
    pub(crate) fn claim<T>(
        &self,
        socket: SocketKey,
        namespace: &str,
        open: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<(T, PortClaim)> {
        let share = fair::listening_socket(namespace)?;
        self.check(socket, namespace)?;
        let opened = open()?;
        self.state.lock().insert(socket, namespace);
        let state = Arc::clone(&self.state);
        let namespace = namespace.to_owned();
        Ok((opened, PortClaim { state, socket, namespace, _share: share }))
    }

    /// Replaces the gateway's open ports.
    pub(crate) fn set_gateway_ports(&self, ports: &[SocketAddr]) {
        let mut state = self.state.lock();
        let before = state.open.len();
        state.open.retain(|(_, at), owner| owner != GATEWAY || ports.contains(at));
        state.is_unsaved |= state.open.len() < before;
        ports.iter().for_each(|at| state.insert((Protocol::Tcp, *at), GATEWAY));
    }

    /// Queues a write of the file, if anything has changed.
    pub(crate) fn save(&self) {
        let mut state = self.state.lock();
        if Instant::now() >= self.held_until && !state.held.is_empty() {
            state.held = BTreeMap::new();
            state.is_unsaved = true;
        }
        if let (Some(file), true) = (&self.file, std::mem::take(&mut state.is_unsaved)) {
            let line = |((protocol, at), owner): (&SocketKey, &String)| {
                format!("{} {at} {owner}\n", protocol.as_str_name())
            };
            let text: String = state.held.iter().chain(&state.open).map(line).collect();
            durable::write_later(file.clone(), sealed::seal_text(&text).into_bytes());
        }
    }
}

impl State {
    fn insert(&mut self, socket: SocketKey, owner: &str) {
        self.held.remove(&socket);
        self.is_unsaved |= self.open.insert(socket, owner.to_owned()).as_deref() != Some(owner);
    }
}

impl Drop for PortClaim {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        if state.open.get(&self.socket) == Some(&self.namespace) {
            state.open.remove(&self.socket);
            state.is_unsaved = true;
        }
    }
}

fn parse_line(line: &str) -> Option<(SocketKey, String)> {
    let mut words = line.split(' ');
    let socket = (Protocol::from_str_name(words.next()?)?, words.next()?.parse().ok()?);
    Some((socket, words.next()?.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tcp(address: &str) -> SocketKey {
        (Protocol::Tcp, address.parse().unwrap())
    }

    // Threat model: Port ownership
    #[tokio::test(start_paused = true)]
    async fn ports_are_held_for_their_owners_after_a_restart() {
        let dir = coracle_util::datadir::DataDir::temporary().unwrap();
        let start = || PortOwners::load(Some(dir.path().join("ports")), vec![tcp("127.0.0.1:9").1]);
        let before = start();
        let claims = ["127.0.0.1:1", "127.0.0.1:2"].map(|at| before.claim(tcp(at), "b", || Ok(())).unwrap());
        let [_open, closed] = claims;
        drop(closed);
        before.set_gateway_ports(&[tcp("0.0.0.0:3").1]);
        before.save();
        durable::flush();

        let after = start();
        let is_free = |at, owner| after.check(tcp(at), owner).is_ok();
        assert!(is_free("127.0.0.1:1", "b") && is_free("127.0.0.1:2", "a") && is_free("127.0.0.2:1", "a"));
        assert!(
            !is_free("127.0.0.1:1", "a") && !is_free("0.0.0.0:1", "a") && !is_free("127.0.0.1:1", GATEWAY)
        );
        assert!(!is_free("127.0.0.1:3", "a") && is_free("0.0.0.0:3", GATEWAY));
        assert!(after.is_held_for(tcp("127.0.0.1:1"), "b") && !after.is_held_for(tcp("127.0.0.1:1"), "a"));
        tokio::time::advance(HOLD_TIME).await;
        assert!(is_free("127.0.0.1:1", "a") && is_free("127.0.0.1:3", "a"));
        assert!(!is_free("127.0.0.1:9", "a") && is_free("127.0.0.1:9", GATEWAY));
    }
}
