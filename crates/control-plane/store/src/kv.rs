//! [`Kv`]: the interface of the cluster's key-value store, with the semantics of etcd v3.
//!
//! One revision counter covers the whole keyspace. A write transaction that changes
//! anything takes the next revision; every key remembers the revision that created it,
//! the one that last changed it and how many changes lie between. Types and names follow
//! the etcd v3 API so that the gRPC server is a translation, not a reimplementation.
//!
//! Two engines implement the trait: the embedded one (Raft over redb) and a client of an
//! external etcd. Nothing here owns state.

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::sync::mpsc;

/// A key with its value and MVCC metadata. All revisions are store revisions (≥ 1).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyValue {
    /// The key, at most [`KEY_BYTES_MAX`] bytes.
    pub key: Bytes,
    /// The value; empty for keys-only requests.
    pub value: Bytes,
    /// Revision of the write that created the key.
    pub create_revision: i64,
    /// Revision of the last write to the key.
    pub mod_revision: i64,
    /// Number of writes since creation; 1 when new, 0 in a deletion event.
    pub version: i64,
    /// Lease that the key is attached to; 0 means none.
    pub lease: i64,
}

/// Largest key, in bytes. Longer keys are rejected with [`Error::KeyTooLong`].
pub const KEY_BYTES_MAX: usize = 8 * 1024;
/// Maximum request size (etcd's `--max-request-bytes` default): keys, values and an overhead per operation;
/// over gRPC, the encoded message. Larger requests fail with [`Error::RequestTooLarge`].
pub const REQUEST_BYTES_MAX: usize = 3 * 512 * 1024;
/// Maximum operations per transaction (etcd's `--max-txn-ops`); see [`Error::TooManyOps`].
pub const TXN_OPS_MAX: usize = 128;
/// Maximum lease TTL in seconds, as in etcd; see [`Error::LeaseTtlTooLarge`].
pub const LEASE_TTL_S_MAX: i64 = 9_000_000_000;

/// The keys that a request applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyRange {
    /// One key.
    Key(Bytes),
    /// `start ≤ key < end`.
    Range(Bytes, Bytes),
    /// `start ≤ key`, without end (etcd's `range_end = "\0"`).
    From(Bytes),
}

impl KeyRange {
    /// All keys that begin with `prefix`; every key when it is empty.
    #[must_use]
    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        let prefix = prefix.into();
        let mut end = prefix.to_vec();
        while let Some(last) = end.last_mut() {
            if *last < 0xff {
                *last += 1;
                return Self::Range(prefix, Bytes::from(end));
            }
            end.pop();
        }
        Self::From(prefix)
    }

    /// Whether `key` lies in the range.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::Key(k) => k == key,
            Self::Range(start, end) => start.as_ref() <= key && key < end.as_ref(),
            Self::From(start) => start.as_ref() <= key,
        }
    }
}

/// A read (etcd `RangeRequest`).
#[derive(Debug, Clone)]
pub struct RangeRequest {
    /// The keys to read.
    pub range: KeyRange,
    /// Maximum number of keys to return; 0 means no limit.
    pub limit: usize,
    /// Revision to read at; 0 means the newest.
    pub revision: i64,
    /// Leave values out.
    pub keys_only: bool,
    /// Return only the count.
    pub count_only: bool,
    /// Read local state without contacting the leader. The result may be stale.
    pub serializable: bool,
    /// The sort order, applied before `limit`; `None` is ascending by key.
    pub sort: Option<Sort>,
    /// Leave out keys last changed before this revision; 0 means none.
    pub min_mod_revision: i64,
    /// Leave out keys last changed after this revision; 0 means none.
    pub max_mod_revision: i64,
    /// Leave out keys created before this revision; 0 means none.
    pub min_create_revision: i64,
    /// Leave out keys created after this revision; 0 means none.
    pub max_create_revision: i64,
}

impl RangeRequest {
    /// A linearizable read of everything in `range` at the newest revision.
    #[must_use]
    pub fn new(range: KeyRange) -> Self {
        Self {
            range,
            limit: 0,
            revision: 0,
            keys_only: false,
            count_only: false,
            serializable: false,
            sort: None,
            min_mod_revision: 0,
            max_mod_revision: 0,
            min_create_revision: 0,
            max_create_revision: 0,
        }
    }
}

/// How a range response is sorted. Ties stay in ascending key order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sort {
    /// The field to sort by.
    pub target: SortTarget,
    /// The sort direction.
    pub order: SortOrder,
}

/// The field that a range response is sorted by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SortTarget {
    /// The key.
    Key,
    /// Number of writes since creation.
    Version,
    /// Revision of creation.
    CreateRevision,
    /// Revision of the last change.
    ModRevision,
    /// The value.
    Value,
}

/// The sort direction of a range response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SortOrder {
    /// Smallest first.
    Ascend,
    /// Largest first.
    Descend,
}

/// The response to a [`RangeRequest`]. Keys are in ascending order by default.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RangeResponse {
    /// The store's current revision, which may differ from the requested one.
    pub revision: i64,
    /// The keys.
    pub kvs: Vec<KeyValue>,
    /// Whether more keys lie beyond `limit`.
    pub more: bool,
    /// The total number of keys in the range, ignoring the limit and revision filters.
    pub count: i64,
}

/// A condition of a transaction (etcd `Compare`). A missing key compares as zero and
/// as an empty value, except that [`CompareTarget::Value`] on a missing key is false.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Compare {
    /// The key to compare. For a range, the comparison must hold for every key.
    pub range: KeyRange,
    /// The comparison operator.
    pub result: CompareResult,
    /// What is compared, with its operand.
    pub target: CompareTarget,
}

impl Compare {
    /// Requires that `key` was last modified at `revision`, which is 0 for an absent key.
    #[must_use]
    pub fn unchanged(key: Bytes, revision: i64) -> Self {
        Self {
            range: KeyRange::Key(key),
            result: CompareResult::Equal,
            target: CompareTarget::ModRevision(revision),
        }
    }
}

/// The operator that compares the stored value with the operand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CompareResult {
    /// Stored equals operand.
    Equal,
    /// Stored is greater.
    Greater,
    /// Stored is less.
    Less,
    /// Stored differs.
    NotEqual,
}

/// Which property is compared, with the operand.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CompareTarget {
    /// Number of writes since creation; 0 when the key is absent.
    Version(i64),
    /// Revision of creation.
    CreateRevision(i64),
    /// Revision of the last change.
    ModRevision(i64),
    /// The value.
    Value(Bytes),
    /// The lease.
    Lease(i64),
}

/// A write of one key (etcd `PutRequest`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutRequest {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// Lease to attach the key to; 0 detaches.
    pub lease: i64,
    /// Return the key-value that was replaced.
    pub prev_kv: bool,
    /// Keep the stored value and change only the lease; the key must exist.
    pub ignore_value: bool,
    /// Keep the stored lease; the key must exist.
    pub ignore_lease: bool,
}

impl PutRequest {
    /// A put without a lease or `prev_kv`.
    #[must_use]
    pub fn new(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self {
            key: key.into(),
            value: value.into(),
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        }
    }
}

/// A deletion (etcd `DeleteRangeRequest`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteRequest {
    /// The keys to delete.
    pub range: KeyRange,
    /// Return what was deleted.
    pub prev_kv: bool,
}

/// One operation of a transaction.
#[derive(Debug, Clone)]
pub enum Op {
    /// Read.
    Range(RangeRequest),
    /// Write.
    Put(PutRequest),
    /// Delete.
    Delete(DeleteRequest),
    /// A nested transaction.
    Txn(TxnRequest),
}

/// Compare, then one list of operations or the other (etcd `TxnRequest`).
#[derive(Debug, Clone, Default)]
pub struct TxnRequest {
    /// All must hold for `success` to run.
    pub compare: Vec<Compare>,
    /// Run when every comparison holds.
    pub success: Vec<Op>,
    /// Run otherwise.
    pub failure: Vec<Op>,
}

impl TxnRequest {
    /// Runs `put` only if its key was last modified at `revision`, which is 0 for an absent key.
    #[must_use]
    pub fn put_if_unchanged(put: PutRequest, revision: i64) -> Self {
        let unchanged = Compare::unchanged(put.key.clone(), revision);
        Self { compare: vec![unchanged], success: vec![Op::Put(put)], failure: Vec::new() }
    }
}

/// The response to one [`Op`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OpResponse {
    /// The result of a read.
    Range(RangeResponse),
    /// The previous key-value, if requested and present.
    Put(Option<KeyValue>),
    /// The number of deleted keys, and their key-values if requested.
    Delete(i64, Vec<KeyValue>),
    /// The result of a nested transaction.
    Txn(TxnResponse),
}

/// The response to a [`TxnRequest`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TxnResponse {
    /// The store's revision after the transaction.
    pub revision: i64,
    /// Whether the comparisons held.
    pub succeeded: bool,
    /// One response per executed operation, in order.
    pub responses: Vec<OpResponse>,
}

/// What to watch (etcd `WatchCreateRequest`).
#[derive(Debug, Clone)]
pub struct WatchRequest {
    /// The keys to watch.
    pub range: KeyRange,
    /// First revision to report; 0 means from now on.
    pub start_revision: i64,
    /// Report the previous key-value with each event.
    pub prev_kv: bool,
    /// Send a [`WatchMessage::Progress`] when nothing happened for a while.
    pub progress_notify: bool,
    /// Which kinds of changes to leave out.
    pub filters: WatchFilters,
    /// A caller-chosen id for watches whose progress is requested together with [`Kv::watch_progress`]; 0 for
    /// none.
    pub group: u64,
}

impl WatchRequest {
    /// A watch of `range` from now on.
    #[must_use]
    pub fn new(range: KeyRange) -> Self {
        Self {
            range,
            start_revision: 0,
            prev_kv: false,
            progress_notify: false,
            filters: WatchFilters::default(),
            group: 0,
        }
    }
}

/// Changes that a watch does not report.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WatchFilters {
    /// Leave out puts.
    pub no_put: bool,
    /// Leave out deletions.
    pub no_delete: bool,
}

impl WatchFilters {
    /// Whether changes of a kind are reported.
    #[must_use]
    pub fn allows(self, kind: EventKind) -> bool {
        match kind {
            EventKind::Put => !self.no_put,
            EventKind::Delete => !self.no_delete,
        }
    }
}

/// What happened to a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    /// It was created or changed.
    Put,
    /// It was deleted.
    Delete,
}

/// One change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// Put or delete.
    pub kind: EventKind,
    /// The key-value after the change; for a deletion only key and `mod_revision` are set.
    pub kv: KeyValue,
    /// The key-value before the change, if it was requested and existed.
    pub prev: Option<KeyValue>,
}

/// An item of a watch.
#[derive(Debug, Clone)]
pub enum WatchMessage {
    /// All matching changes of one revision, never split over two messages.
    Events {
        /// Their revision.
        revision: i64,
        /// The changes, in the order in which the transaction made them.
        events: Vec<Event>,
    },
    /// Everything up to this revision has been delivered.
    Progress {
        /// That revision.
        revision: i64,
    },
}

/// Receives a watch's messages in order of revision. Ends with an `Err` item that says why
/// (compacted, lagging, store closed); dropping it cancels the watch.
pub type WatchStream = mpsc::Receiver<Result<WatchMessage, Error>>;

/// A lease as granted or kept alive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lease {
    /// Its id, never 0.
    pub id: i64,
    /// Time to live, in seconds, from now.
    pub ttl_s: i64,
}

/// The current state of a lease (etcd `LeaseTimeToLiveResponse`).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaseInfo {
    /// Its id.
    pub id: i64,
    /// Time to live as granted, in seconds.
    pub granted_ttl_s: i64,
    /// Seconds until it expires, rounded up.
    pub remaining_ttl_s: i64,
    /// The attached keys in ascending order, if requested.
    pub keys: Vec<Bytes>,
}

/// The status of a member (a subset of etcd's `StatusResponse`, plus the compact revision).
#[derive(Debug, Clone, Default)]
pub struct StoreStatus {
    /// Newest revision.
    pub revision: i64,
    /// Oldest revision that can still be read; 0 when nothing was compacted.
    pub compact_revision: i64,
    /// Bytes of the state file.
    pub db_bytes: u64,
    /// The current Raft term.
    pub term: u64,
    /// Last applied raft index.
    pub applied_index: u64,
    /// Whether this member leads.
    pub leader: bool,
}

/// Why a request failed. Messages of the first group are etcd's, since clients match them.
#[derive(Debug, Clone, thiserror::Error, PartialEq, Eq)]
pub enum Error {
    /// Reading or watching at a revision that is compacted away.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted {
        /// Oldest revision that can still be read.
        compact_revision: i64,
    },
    /// Reading at a revision that does not exist yet.
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    /// No such lease.
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    /// A time to live beyond [`LEASE_TTL_S_MAX`].
    #[error("etcdserver: too large lease TTL")]
    LeaseTtlTooLarge,
    /// A lease of that id exists.
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    /// `ignore_value` or `ignore_lease` on a missing key.
    #[error("etcdserver: key not found")]
    KeyNotFound,
    /// An empty key.
    #[error("etcdserver: key is not provided")]
    EmptyKey,
    /// A value was given together with `ignore_value`.
    #[error("etcdserver: value is provided")]
    ValueProvided,
    /// A lease was given together with `ignore_lease`.
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    /// The same key put twice in one transaction.
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    /// More than [`TXN_OPS_MAX`] operations.
    #[error("etcdserver: too many operations in txn request")]
    TooManyOps,
    /// More than [`REQUEST_BYTES_MAX`] bytes.
    #[error("etcdserver: request is too large")]
    RequestTooLarge,
    /// No leader is known.
    #[error("etcdserver: no leader")]
    NoLeader,
    /// The leader changed while the request was in flight. The request may or may not have been applied.
    #[error("etcdserver: leader changed")]
    LeaderChanged,
    /// The request took too long; it may or may not have happened.
    #[error("etcdserver: request timed out")]
    Timeout,
    /// The database reached its quota.
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    /// The `CORRUPT` alarm is active: members hold different data.
    #[error("etcdserver: corrupt cluster")]
    Corrupt,
    /// Too many requests are in flight.
    #[error("etcdserver: too many requests")]
    TooManyRequests,
    /// The request must be sent to the leader.
    #[error("etcdserver: not leader")]
    NotLeader,
    /// Leadership cannot be transferred to that member.
    #[error("etcdserver: bad leader transferee")]
    BadLeaderTransferee,
    /// A member's version does not support this request.
    #[error("etcdserver: not capable")]
    NotCapable,
    /// Learners do not serve this request.
    #[error("etcdserver: rpc not supported for learner")]
    NotSupportedForLearner,
    /// Too few members are healthy for this request.
    #[error("etcdserver: unhealthy cluster")]
    Unhealthy,
    /// A member of that id exists.
    #[error("etcdserver: member ID already exist")]
    MemberExists,
    /// Another member has that address.
    #[error("etcdserver: Peer URLs already exists")]
    PeerUrlExists,
    /// Too few members are running to keep a quorum after the change.
    #[error("etcdserver: re-configuration failed due to not enough started members")]
    NotEnoughStarted,
    /// A member URL is invalid.
    #[error("etcdserver: given member URLs are invalid")]
    BadMemberUrls,
    /// No such member.
    #[error("etcdserver: member not found")]
    MemberNotFound,
    /// The member to promote is not a learner.
    #[error("etcdserver: can only promote a learner member")]
    NotLearner,
    /// The learner to promote has not caught up with the leader.
    #[error("etcdserver: can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    /// Another learner has to be promoted or removed first.
    #[error("etcdserver: too many learner members in cluster")]
    TooManyLearners,
    /// A key longer than [`KEY_BYTES_MAX`].
    #[error("key length of {0} bytes exceeds the limit of {KEY_BYTES_MAX}")]
    KeyTooLong(usize),
    /// An external etcd is unreachable; the request was not executed.
    #[error("failed to reach etcd: {0}")]
    Unavailable(String),
    /// The watcher did not keep up and its queue is full; watch again from the last revision seen.
    #[error("watcher fell behind and was dropped")]
    WatchLagging,
    /// The store is shutting down.
    #[error("store is closed")]
    Closed,
    /// An I/O or internal error. For disk errors, the message names the file and the cause.
    #[error("datastore I/O error: {0}")]
    Io(String),
    /// This member is not part of the cluster any more.
    #[error("etcdserver: the member has been permanently removed from the cluster")]
    MemberRemoved,
}

/// How a watch cache of part of the keyspace can tell that it has caught up with a given revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RevisionTracking {
    /// By watching the whole keyspace, which yields every revision.
    Everything,
    /// With [`Kv::watch_progress`], because the keyspace is shared with other clients whose changes the cache
    /// does not watch.
    Progress,
    /// It cannot, unless one of its own events has that revision: the keyspace is shared and progress
    /// notifications are unreliable. Consistent reads must go to the store.
    Reads,
}

/// The store. Cheap to share as `Arc<dyn Kv>`; every method may be called concurrently.
///
/// A write that returned `Ok` survives `kill -9` and power loss (unless the engine was
/// opened as ephemeral). Reads are linearizable unless the request is serializable.
pub trait Kv: Send + Sync + 'static {
    /// Reads a range.
    ///
    /// # Errors
    /// [`Error::Compacted`], [`Error::FutureRevision`], [`Error::NoLeader`], [`Error::Timeout`].
    fn range(&self, request: RangeRequest) -> BoxFuture<'_, Result<RangeResponse, Error>>;

    /// Runs a transaction; it takes one revision if it changes anything, none otherwise.
    ///
    /// # Errors
    /// Validation errors ([`Error::EmptyKey`] and following), [`Error::LeaseNotFound`], [`Error::NoSpace`],
    /// or a Raft error.
    fn txn(&self, request: TxnRequest) -> BoxFuture<'_, Result<TxnResponse, Error>>;

    /// Starts a watch. Events of revisions from `start_revision` on arrive exactly once, in
    /// order, without gap between history and the present.
    ///
    /// # Errors
    /// [`Error::Compacted`] when the start lies in compacted history.
    fn watch(&self, request: WatchRequest) -> BoxFuture<'_, Result<WatchStream, Error>>;

    /// Queues a [`WatchMessage::Progress`] for every synced watch of `group`, behind its earlier events. A
    /// watch that is still reading history gets none, so the caller must retry.
    ///
    /// # Errors
    /// [`Error::Closed`].
    fn watch_progress(&self, group: u64) -> BoxFuture<'_, Result<(), Error>>;

    /// How a watch cache over this store can tell that it is up to date.
    fn tracking(&self) -> RevisionTracking {
        RevisionTracking::Everything
    }

    /// Grants a lease; `id` 0 lets the store choose. Its keys are deleted when it expires.
    ///
    /// # Errors
    /// [`Error::LeaseExists`], [`Error::LeaseTtlTooLarge`].
    fn lease_grant(&self, id: i64, ttl_s: i64) -> BoxFuture<'_, Result<Lease, Error>>;

    /// Revokes a lease and deletes its keys.
    ///
    /// # Errors
    /// [`Error::LeaseNotFound`].
    fn lease_revoke(&self, id: i64) -> BoxFuture<'_, Result<(), Error>>;

    /// Renews a lease for its full time to live.
    ///
    /// # Errors
    /// [`Error::LeaseNotFound`] if it has expired or never existed.
    fn lease_keep_alive(&self, id: i64) -> BoxFuture<'_, Result<Lease, Error>>;

    /// Returns a lease's remaining TTL, and its attached keys if `keys` is set.
    ///
    /// # Errors
    /// [`Error::LeaseNotFound`] if it has expired or never existed.
    fn lease_time_to_live(&self, id: i64, keys: bool) -> BoxFuture<'_, Result<LeaseInfo, Error>>;

    /// Ids of all leases, ascending.
    ///
    /// # Errors
    /// A Raft error, such as `NoLeader` or `Timeout`.
    fn lease_list(&self) -> BoxFuture<'_, Result<Vec<i64>, Error>>;

    /// Discards the key versions that were overwritten or deleted at or before `revision`. Reads and watches
    /// may still start at `revision` (watches on an external etcd only after it; see
    /// [`External`](crate::External)).
    ///
    /// # Errors
    /// [`Error::Compacted`] if `revision` is already compacted, or [`Error::FutureRevision`].
    fn compact(&self, revision: i64) -> BoxFuture<'_, Result<(), Error>>;

    /// Returns the member's status without contacting the leader.
    fn status(&self) -> BoxFuture<'_, Result<StoreStatus, Error>>;
}
