//! Limits the memory that a listener's clients hold.
//!
//! An HTTP/1 connection has one request and fixed buffers, so a limit on connections bounds its memory. An HTTP/2
//! connection has hundreds of requests, which are almost free to send and which the client can stall. Each such
//! connection therefore has an [`Account`] with an estimate of what it holds, and a [`MemoryPool`] adds up the
//! accounts of each client. A listener can [count](MemoryLimits::counts_http1) its HTTP/1 connections too.
//!
//! An account's lock is taken before the pool's. Between its creation and its end, only an account above its
//! allowance takes the pool's lock.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use coracle_util::fair::Client;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::limits::MemoryLimits;

/// How many open connections of one client get the allowance of [`MemoryLimits::free_bytes`]. Further ones are counted in full.
const FREE_CONNECTIONS_MAX: usize = 512;
/// Accounts are reported to the pool in multiples of this size.
const STEP_BYTES: usize = 64 << 10;

/// The memory of one listener's clients. Clones share the state.
#[derive(Debug, Clone)]
pub struct MemoryPool(Arc<Pool>);

#[derive(Debug)]
struct Pool {
    limits: MemoryLimits,
    next_id: AtomicU64,
    ledger: Mutex<Ledger>,
    /// How many connections of each client have an allowance.
    allowances: Mutex<HashMap<Client, usize>>,
}

/// The connections that hold more than their allowance.
#[derive(Debug, Default)]
struct Ledger {
    bytes: usize,
    clients: HashMap<Client, Holdings>,
}

#[derive(Debug, Default)]
struct Holdings {
    bytes: usize,
    /// Each connection's size and the token that closes it, by ID.
    connections: HashMap<u64, (usize, CancellationToken)>,
}

/// The memory that one connection holds. Clones share the state.
#[derive(Debug, Clone)]
pub struct Account(Arc<Connection>);

#[derive(Debug)]
struct Connection {
    id: u64,
    pool: Arc<Pool>,
    /// The client that opened the connection, if it has an allowance.
    allowance: Option<Client>,
    evicted: CancellationToken,
    usage: Mutex<Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    /// `None` if the connection is exempt.
    client: Option<Client>,
    /// The sum of all [`Hold`]s.
    held: usize,
    /// Request bodies that may have unread data, because their readers are not waiting for more.
    unread_bodies: usize,
    /// An upper bound of that data: the bytes received since there were no such bodies, up to the receive window.
    received: usize,
    /// The requests that were admitted, and whose response bodies have not ended.
    requests: usize,
    /// The cost of the largest trailers so far. h2 retains unread trailers for as long as their stream is in use, and
    /// does not expose which streams have them, so each counts as if it did.
    trailer_bytes: usize,
    /// HTTP/1: the input that hyper has not passed on as a request or as part of a body.
    unparsed: usize,
    /// The highest value of `unparsed`. hyper's buffer can be twice as large, and it does not shrink.
    unparsed_peak: usize,
    /// The size of the largest response head. hyper's buffer for it does not shrink either.
    head_peak: usize,
    /// This connection's size in the ledger.
    reported: usize,
}

/// Counts bytes against an account until it is dropped.
pub(crate) struct Hold {
    account: Account,
    bytes: usize,
    /// Whether it counts as one of [`Usage::requests`].
    is_request: bool,
}

/// Counts received data against an account until it is dropped.
#[derive(Debug)]
pub(crate) struct UnreadBody(Account);

impl MemoryPool {
    /// Creates an empty pool.
    #[must_use]
    pub fn new(limits: MemoryLimits) -> Self {
        Self(Arc::new(Pool {
            limits,
            next_id: AtomicU64::new(0),
            ledger: Mutex::default(),
            allowances: Mutex::default(),
        }))
    }

    /// Creates the account of a new connection.
    #[must_use]
    pub fn account(&self, client: Client) -> Account {
        let mut allowances = self.0.allowances.lock();
        let count = allowances.entry(client.clone()).or_default();
        let allowance = (*count < FREE_CONNECTIONS_MAX).then(|| client.clone());
        *count += usize::from(allowance.is_some());
        drop(allowances);
        Account(Arc::new(Connection {
            allowance,
            id: self.0.next_id.fetch_add(1, Ordering::Relaxed),
            pool: Arc::clone(&self.0),
            evicted: CancellationToken::new(),
            usage: Mutex::new(Usage { client: Some(client), ..Usage::default() }),
        }))
    }

    /// The bytes that are counted against all clients.
    pub fn used(&self) -> usize {
        self.0.ledger.lock().bytes
    }
}

impl Account {
    /// Counts the connection against another client, such as the user that has authenticated on it. `None` exempts
    /// it from the limits.
    pub fn assign(&self, client: Option<Client>) {
        self.update(|usage| {
            if let Some(previous) = std::mem::replace(&mut usage.client, client) {
                self.0.pool.ledger.lock().remove(&previous, self.0.id);
            }
            usage.reported = 0;
        });
    }

    pub(crate) fn limits(&self) -> &MemoryLimits {
        &self.0.pool.limits
    }

    pub(crate) fn is_exempt(&self) -> bool {
        self.0.usage.lock().client.is_none()
    }

    /// Waits until the connection must be closed to stay within the limits.
    pub(crate) async fn evicted(&self) {
        self.0.evicted.cancelled().await;
    }

    /// Counts a new request, unless its client has used half of its limit. The other half is for the requests that
    /// it has already started.
    pub(crate) fn admit(&self, bytes: usize) -> Option<Hold> {
        let Pool { limits, ledger, .. } = &*self.0.pool;
        let mut usage = self.0.usage.lock();
        if usage.request_bytes() + bytes > limits.free_bytes
            && let Some(client) = &usage.client
            && (self.0.evicted.is_cancelled() || ledger.lock().bytes_of(client) >= limits.client_bytes / 2)
        {
            return None;
        }
        usage.held += bytes;
        usage.requests += 1;
        self.report(&mut usage);
        Some(Hold { account: self.clone(), bytes, is_request: true })
    }

    /// Counts memory that is already in use. This may evict the connection or another.
    pub(crate) fn hold(&self, bytes: usize) -> Hold {
        self.update(|usage| usage.held += bytes);
        Hold { account: self.clone(), bytes, is_request: false }
    }

    pub(crate) fn unread_body(&self) -> UnreadBody {
        self.update(|usage| usage.unread_bodies += 1);
        UnreadBody(self.clone())
    }

    /// Records data from the client, of which h2 buffers at most `window` bytes.
    pub(crate) fn receive(&self, bytes: usize, window: usize) {
        self.update(|usage| usage.received = window.min(usage.received + bytes));
    }

    /// Records data from an HTTP/1 client.
    pub(crate) fn receive_unparsed(&self, bytes: usize) {
        self.update(|usage| {
            usage.unparsed += bytes;
            usage.unparsed_peak = usage.unparsed_peak.max(usage.unparsed);
        });
    }

    /// Records that hyper has passed on what an HTTP/1 client has sent so far.
    pub(crate) fn mark_parsed(&self) {
        self.0.usage.lock().unparsed = 0;
    }

    /// Records that hyper buffers a response head of `bytes`.
    pub(crate) fn send_head(&self, bytes: usize) {
        self.update(|usage| usage.head_peak = usage.head_peak.max(bytes));
    }

    /// Records that a stream has received trailers that take `bytes` of memory.
    pub(crate) fn receive_trailers(&self, bytes: usize) {
        self.update(|usage| usage.trailer_bytes = usage.trailer_bytes.max(bytes));
    }

    fn update(&self, change: impl FnOnce(&mut Usage)) {
        let mut usage = self.0.usage.lock();
        change(&mut usage);
        self.report(&mut usage);
    }

    /// Updates the ledger, unless the account is unchanged or has shrunk only slightly.
    fn report(&self, usage: &mut Usage) {
        let free = if self.0.allowance.is_some() { self.limits().free_bytes } else { 0 };
        let bytes = usage.bytes().saturating_sub(free).next_multiple_of(STEP_BYTES);
        if (usage.reported - usage.reported / 8..=usage.reported).contains(&bytes) {
            return;
        }
        usage.reported = bytes;
        let Some(client) = &usage.client else { return };
        let Connection { id, pool, evicted, .. } = &*self.0;
        let mut ledger = pool.ledger.lock();
        ledger.remove(client, *id);
        // An evicted connection is about to release everything, so it must not cause further evictions.
        if bytes > 0 && !evicted.is_cancelled() {
            ledger.insert(client, *id, bytes, evicted.clone());
            ledger.enforce(client, &pool.limits);
        }
    }
}

impl Usage {
    fn bytes(&self) -> usize {
        self.request_bytes() + 2 * self.unparsed_peak + self.head_peak
    }

    /// What the current requests hold. Refusing further ones would not release the connection's buffers.
    fn request_bytes(&self) -> usize {
        // A request body can outlive the response.
        let trailers = (self.requests + self.unread_bodies) * self.trailer_bytes;
        let unread = if self.unread_bodies > 0 { self.received } else { 0 };
        self.held + trailers + unread
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let Some(client) = self.allowance.take() else { return };
        let mut allowances = self.pool.allowances.lock();
        if let Some(count) = allowances.remove(&client).filter(|count| *count > 1) {
            allowances.insert(client, count - 1);
        }
    }
}

impl Ledger {
    fn bytes_of(&self, client: &Client) -> usize {
        self.clients.get(client).map_or(0, |holdings| holdings.bytes)
    }

    fn insert(&mut self, client: &Client, id: u64, bytes: usize, evicted: CancellationToken) {
        let holdings = self.clients.entry(client.clone()).or_default();
        holdings.connections.insert(id, (bytes, evicted));
        holdings.bytes += bytes;
        self.bytes += bytes;
    }

    fn remove(&mut self, client: &Client, id: u64) -> Option<CancellationToken> {
        let holdings = self.clients.get_mut(client)?;
        let (bytes, evicted) = holdings.connections.remove(&id)?;
        holdings.bytes -= bytes;
        self.bytes -= bytes;
        if holdings.connections.is_empty() {
            self.clients.remove(client);
        }
        Some(evicted)
    }

    /// Evicts connections until `grown` and the pool are within their limits. The searches are short, since every
    /// entry has at least [`STEP_BYTES`].
    fn enforce(&mut self, grown: &Client, limits: &MemoryLimits) {
        while self.bytes_of(grown) > limits.client_bytes && self.evict_largest(grown).is_some() {}
        while self.bytes > limits.total_bytes && self.evict_from_heaviest().is_some() {}
    }

    fn evict_from_heaviest(&mut self) -> Option<()> {
        let heaviest = self.clients.iter().max_by_key(|(_, holdings)| holdings.bytes)?.0.clone();
        self.evict_largest(&heaviest)
    }

    fn evict_largest(&mut self, client: &Client) -> Option<()> {
        let id = *self.clients.get(client)?.connections.iter().max_by_key(|(_, entry)| entry.0)?.0;
        tracing::debug!(?client, "closing HTTP connection to stay within memory limits");
        self.remove(client, id)?.cancel();
        Some(())
    }
}

impl Hold {
    pub(crate) fn account(&self) -> &Account {
        &self.account
    }

    /// Releases up to `bytes`.
    pub(crate) fn shrink(&mut self, bytes: usize) {
        let bytes = bytes.min(self.bytes);
        if bytes > 0 {
            self.bytes -= bytes;
            self.account.update(|usage| usage.held -= bytes);
        }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.account.update(|usage| {
            usage.held -= self.bytes;
            usage.requests -= usize::from(self.is_request);
        });
    }
}

impl Drop for UnreadBody {
    fn drop(&mut self) {
        self.0.update(|usage| {
            usage.unread_bodies -= 1;
            if usage.unread_bodies == 0 {
                usage.received = 0;
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;
    const FREE_BYTES: usize = MemoryLimits::GATEWAY.free_bytes;

    fn pool() -> MemoryPool {
        MemoryPool::new(MemoryLimits {
            total_bytes: 10 * MIB,
            client_bytes: 8 * MIB,
            ..MemoryLimits::GATEWAY
        })
    }

    fn client(group: &str) -> Client {
        Client::new(group, [10, 0, 0, 1].into())
    }

    #[test]
    fn evicts_the_largest_connection_of_the_heaviest_client() {
        let pool = pool();
        let sizes = [("a", 3), ("a", 2), ("a", 2), ("b", 4)];
        let holds = sizes.map(|(group, size)| pool.account(client(group)).hold(size * MIB));
        let evicted = holds.each_ref().map(|hold| hold.account.0.evicted.is_cancelled());
        assert_eq!(evicted, [true, false, false, false]);
        drop(holds);
        assert!(pool.used() == 0 && pool.0.ledger.lock().clients.is_empty());
    }

    // Threat model: HTTP/2 floods
    #[test]
    fn more_connections_do_not_get_more_allowances() {
        let pool = pool();
        let fill = |group: &str| pool.account(client(group)).hold(FREE_BYTES);
        let free: Vec<Hold> = (0..FREE_CONNECTIONS_MAX).map(|_| fill("a")).chain([fill("b")]).collect();
        assert_eq!(pool.used(), 0);
        let counted = fill("a");
        assert_eq!(pool.used(), FREE_BYTES);
        drop((free, counted));
        assert!(pool.used() == 0 && pool.0.allowances.lock().is_empty());
    }

    #[test]
    fn an_identified_connection_leaves_the_share_of_its_address() {
        let pool = pool();
        let _flood = pool.account(client("anonymous")).hold(5 * MIB);
        let account = pool.account(client("anonymous"));
        assert!(account.admit(FREE_BYTES).is_some() && account.admit(MIB).is_none());
        account.assign(Some(client("user")));
        let _request = account.admit(MIB).unwrap();
        account.assign(None);
        let _large = account.admit(100 * MIB).unwrap();
        assert_eq!(pool.used(), 5 * MIB - FREE_BYTES);
    }
}
