//! Admits a listener's connections, within its own limits and the process's descriptors.
//!
//! A connection is either in the ledger or reserved. Sockets are closed after the locks here are released.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};
use tokio::net::{TcpListener, TcpStream};

use super::client::{Client, Key};
use super::ledger::{Admission, Capacity, IDLE_MIN, Ledger, Path};
use super::quota::{Quota, Share};
use super::socket::{Buffering, Socket, Ticket};

/// Connections and listening sockets get the open file limit divided by this. Guests get half of the limit,
/// and the rest is left for the store, images, logs and outgoing connections.
const FILES_DIVISOR: usize = 3;
/// Of these, listening sockets may take up to the open file limit divided by this.
const LISTENING_DIVISOR: usize = 8;
/// Maximum listening sockets whatever the limit, since each also has a task.
const LISTENING_MAX: usize = 16_384;
/// Maximum reserved connections of one identity at one listener. Further ones compete like any other.
const RESERVED_PER_IDENTITY_MAX: usize = 64;
/// Beyond this multiple of [`Limits::buffering`], connections are closed even if they are making progress.
const BUFFERING_BURST: usize = 4;
/// Delay after a failed accept, for example when out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

static POOL: LazyLock<Arc<Pool>> = LazyLock::new(|| {
    let files = getrlimit(Resource::Nofile).current.and_then(|files| usize::try_from(files).ok());
    Arc::new(Pool::new(files.unwrap_or(usize::MAX)))
});

/// The limits of one listener.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Open connections, not counting reserved ones. Beyond it a new one replaces another or is closed.
    pub connections: usize,
    /// The same for one [`Client`], at the expense of that client only.
    pub per_client: usize,
    /// Connections that fill the server's buffers, because the client has sent much without a response or does
    /// not read. Beyond it, stalled ones of the client with the most are closed. `None` is no limit.
    pub buffering: Option<usize>,
    /// Such connections of one [`Client`], if `buffering` is set. Beyond it, that client's idlest one is closed even
    /// if it is making progress.
    pub buffering_per_client: usize,
}

impl Limits {
    /// Only a limit on all connections, which a single client such as a load balancer may use up.
    #[must_use]
    pub const fn connections(connections: usize) -> Self {
        Self { connections, per_client: usize::MAX, buffering: None, buffering_per_client: usize::MAX }
    }
}

/// The admission control of one listener, or of several that share their limits. Clones share the state.
#[derive(Clone)]
pub struct Gate(Arc<Inner>);

struct Inner {
    key: Key,
    limits: Limits,
    pool: Arc<Pool>,
    buffering: Mutex<Ledger<Buffering>>,
}

/// The descriptors of a process.
struct Pool {
    descriptors: usize,
    listening: Quota,
    next_id: AtomicU64,
    state: Mutex<State>,
}

/// A listener, and the name of an administrator or node.
type Identity = (Key, Arc<str>);

#[derive(Default)]
struct State {
    ledger: Ledger<Ticket>,
    reserved: HashMap<u64, Identity>,
    reserved_counts: HashMap<Identity, usize>,
}

/// Waits for a connection, and retries after errors. Cancel safe.
pub async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, Interrupted};
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) if matches!(error.kind(), ConnectionAborted | ConnectionReset | Interrupted) => {}
            Err(error) => {
                tracing::warn!(address = ?listener.local_addr().ok(), %error, "failed to accept connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

/// Counts a listening socket that an API object requests, until the share is dropped.
///
/// # Errors
/// [`io::ErrorKind::QuotaExceeded`] if `owner` already has as many as remain free.
pub fn listening_socket(owner: &str) -> io::Result<Share> {
    POOL.listening.try_take(owner, 1).ok_or_else(|| {
        let message = format!("{owner} has used up its share of the node's listening sockets");
        io::Error::new(io::ErrorKind::QuotaExceeded, message)
    })
}

impl Gate {
    /// Creates a gate that shares the process's descriptors with all others.
    #[must_use]
    pub fn new(limits: Limits) -> Self {
        Self::in_pool(Arc::clone(&POOL), limits)
    }

    fn in_pool(pool: Arc<Pool>, limits: Limits) -> Self {
        Self(Arc::new(Inner {
            key: Key::Listener(pool.next_id()),
            limits,
            pool,
            buffering: Mutex::default(),
        }))
    }

    /// Waits for a connection that is admitted as [`Client::unidentified`]. Cancel safe.
    pub async fn accept(&self, listener: &TcpListener) -> (Socket, SocketAddr) {
        loop {
            let (stream, from) = accept(listener).await;
            if let Some(socket) = self.admit(stream, Client::unidentified(from.ip())) {
                return (socket, from);
            }
        }
    }

    /// Admits a connection, closing another if necessary. Returns `None` if this one had to be closed.
    pub fn admit(&self, stream: TcpStream, client: Client) -> Option<Socket> {
        let socket = Socket::new(self.clone(), self.0.pool.next_id(), stream);
        let closed = self.place(&mut self.0.pool.state.lock(), socket.ticket(), client);
        let is_refused = closed.as_ref().is_some_and(|closed| closed.id() == socket.ticket().id());
        closed.iter().for_each(Ticket::shed);
        (!is_refused).then_some(socket)
    }

    /// See [`Ticket::assign`].
    pub(super) fn assign(&self, ticket: &Ticket, client: Client) {
        let mut state = self.0.pool.state.lock();
        let closed = state.ledger.remove(ticket.id()).and_then(|_| self.place(&mut state, ticket, client));
        drop(state);
        closed.iter().for_each(Ticket::shed);
    }

    /// See [`Ticket::reserve`].
    pub(super) fn reserve(&self, id: u64, name: &str) -> bool {
        let pool = &self.0.pool;
        let identity = (self.0.key.clone(), Arc::from(name));
        let mut state = pool.state.lock();
        // Handshakes need the last quarter, or no administrator could get far enough to be recognized.
        let is_available = state.reserved.len() < pool.connections_max() / 4 * 3
            && state.reserved_counts.get(&identity).is_none_or(|count| *count < RESERVED_PER_IDENTITY_MAX);
        if is_available && state.ledger.remove(id).is_some() {
            *state.reserved_counts.entry(identity.clone()).or_default() += 1;
            state.reserved.insert(id, identity);
        }
        state.reserved.contains_key(&id)
    }

    /// Stops counting a connection.
    pub(super) fn release(&self, id: u64) {
        self.stop_buffering(id);
        let mut state = self.0.pool.state.lock();
        state.ledger.remove(id);
        let Some(identity) = state.reserved.remove(&id) else { return };
        if let Some(count) = state.reserved_counts.remove(&identity).filter(|count| *count > 1) {
            state.reserved_counts.insert(identity, count - 1);
        }
    }

    pub(super) fn limits_buffering(&self) -> bool {
        self.0.limits.buffering.is_some()
    }

    /// Counts a connection toward [`Limits::buffering`], unless it is reserved.
    pub(super) fn start_buffering(&self, ticket: &Ticket) {
        let path = self.0.pool.state.lock().ledger.path(ticket.id()).cloned();
        let (Some(path), Some(max)) = (path, self.0.limits.buffering) else { return };
        let mut ledger = self.0.buffering.lock();
        let mut closed = Vec::new();
        if ledger.count(&path) >= self.0.limits.buffering_per_client
            && let Some((_, id)) = ledger.idlest(&path)
        {
            closed.extend(ledger.remove(id));
        }
        while ledger.count(&[]) >= max
            && let Some((idle, id)) = ledger.idlest_of_heaviest()
            && (idle >= IDLE_MIN || ledger.count(&[]) >= max.saturating_mul(BUFFERING_BURST))
        {
            closed.extend(ledger.remove(id));
        }
        ledger.insert(ticket.id(), path, Buffering(ticket.clone()));
        drop(ledger);
        closed.iter().for_each(|Buffering(ticket)| ticket.shed());
    }

    pub(super) fn stop_buffering(&self, id: u64) {
        if self.limits_buffering() {
            self.0.buffering.lock().remove(id);
        }
    }

    /// Enters a connection into the ledger. Returns the connection to close, which may be this one.
    fn place(&self, state: &mut State, ticket: &Ticket, client: Client) -> Option<Ticket> {
        let Inner { key, limits, pool, .. } = &*self.0;
        let path: Path = [key.clone(), client.group, client.address];
        let total = pool.connections_max().saturating_sub(state.reserved.len());
        let capacity = Capacity { total, listener: limits.connections, client: limits.per_client };
        let replaced = match state.ledger.decide(&path, capacity) {
            Admission::Admit => None,
            Admission::Replace(id) => state.ledger.remove(id),
            Admission::Refuse => return Some(ticket.clone()),
        };
        state.ledger.insert(ticket.id(), path, ticket.clone());
        replaced
    }
}

impl std::fmt::Debug for Gate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Gate").field(&self.0.limits).finish()
    }
}

impl Pool {
    fn new(files: usize) -> Self {
        Self {
            descriptors: files / FILES_DIVISOR,
            listening: Quota::new((files / LISTENING_DIVISOR).min(LISTENING_MAX)),
            next_id: AtomicU64::new(0),
            state: Mutex::default(),
        }
    }

    fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    fn connections_max(&self) -> usize {
        self.descriptors - self.listening.used()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::super::socket::BUFFERED_BYTES_MIN;
    use super::*;

    fn gate(descriptors: usize, limits: Limits) -> Gate {
        Gate::in_pool(Arc::new(Pool::new(descriptors * FILES_DIVISOR)), limits)
    }

    /// Returns the client's end, and the server's if it was admitted.
    async fn connect(gate: &Gate, group: &str) -> (TcpStream, Option<Socket>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (far, from) = accept(&listener).await;
        (near, gate.admit(far, Client::new(group, from.ip())))
    }

    fn is_open((_, socket): &(TcpStream, Option<Socket>)) -> bool {
        socket.as_ref().is_some_and(|socket| socket.closed().now_or_never().is_none())
    }

    #[tokio::test]
    async fn shedding_closes_the_socket_and_wakes_its_reader() {
        let gate = gate(100, Limits::connections(1));
        let (mut near, far) = connect(&gate, "a").await;
        let mut far = far.unwrap();
        far.ticket().assign(Client::unidentified([127, 0, 0, 1].into()));
        let reader = tokio::spawn(async move { (far.read_u8().await, far) });
        tokio::task::yield_now().await;
        assert!(is_open(&connect(&gate, "b").await));
        let (read, _still_owned) = reader.await.unwrap();
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
        assert!(near.read_u8().await.is_err());
    }

    // Threat model: Connection shedding
    #[tokio::test]
    async fn listeners_share_descriptors_and_never_shed_the_reserve() {
        let api = gate(8, Limits::connections(100));
        let other = Gate::in_pool(Arc::clone(&api.0.pool), Limits::connections(100));
        let mut admins = Vec::new();
        for _ in 0..7 {
            admins.push(connect(&api, "admin").await);
        }
        admins.retain(|(_, socket)| socket.as_ref().unwrap().ticket().reserve("admin"));
        assert_eq!(admins.len(), 6, "a quarter stays available for handshakes");
        let mut flood = Vec::new();
        for _ in 0..10 {
            flood.push(connect(&other, "flood").await);
        }
        assert_eq!(flood.iter().filter(|connection| is_open(connection)).count(), 2);
        assert!(is_open(&connect(&api, "user").await) && admins.iter().all(is_open));
        drop((admins, flood));
        let state = api.0.pool.state.lock();
        assert!(
            state.ledger.count(&[]) == 0 && state.reserved.is_empty() && state.reserved_counts.is_empty()
        );
    }

    // Threat model: Listener buffers; Connection shedding
    #[tokio::test]
    async fn one_client_cannot_use_all_buffers() {
        let gate =
            gate(100, Limits { buffering: Some(50), buffering_per_client: 2, ..Limits::connections(100) });
        let mut all = Vec::new();
        for group in ["light"].into_iter().chain(["heavy"; 5]) {
            let (mut near, mut far) = connect(&gate, group).await;
            let mut bytes = vec![0; BUFFERED_BYTES_MIN];
            near.write_all(&bytes).await.unwrap();
            far.as_mut().unwrap().read_exact(&mut bytes).await.unwrap();
            all.push((near, far));
        }
        assert!(all.iter().filter(|connection| is_open(connection)).count() == 3 && is_open(&all[0]));
    }

    // Threat model: Connection shedding
    #[tokio::test]
    async fn limits_buffers_at_the_expense_of_the_heaviest_client() {
        let gate = gate(100, Limits { buffering: Some(3), ..Limits::connections(100) });
        let mut all = Vec::new();
        for group in ["light"].into_iter().chain(["heavy"; 20]) {
            let (mut near, mut far) = connect(&gate, group).await;
            let mut bytes = vec![0; BUFFERED_BYTES_MIN];
            near.write_all(&bytes).await.unwrap();
            far.as_mut().unwrap().read_exact(&mut bytes).await.unwrap();
            all.push((near, far));
        }
        assert!(
            all.iter().filter(|connection| is_open(connection)).count() <= 3 * BUFFERING_BURST
                && is_open(&all[0])
        );
        let before = gate.0.buffering.lock().count(&[]);
        all[0].1.as_mut().unwrap().write_all(b"response").await.unwrap();
        assert_eq!(gate.0.buffering.lock().count(&[]), before - 1);
    }
}
