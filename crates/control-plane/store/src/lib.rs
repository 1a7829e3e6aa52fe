//! The etcd of a Coracle cluster: a revisioned key-value store with transactions, watches
//! and leases.
//!
//! [`Kv`] is the interface that the API server uses. [`Embedded`] implements it with its own storage, and
//! [`External`] as a client of a real etcd. [`etcd`] serves the embedded engine to etcd's clients and tools.
//!
//! # How the embedded engine works
//!
//! ```text
//!  txn, lease, compact                                         watch
//!        │ Command                                               ▲
//!        ▼                                                       │ as applied
//!   openraft ──── entries ───> log.wal         apply ──> memtable ┴─> replies
//!        └──────── committed ────────────────────▲          │ 2 Ki changes, 8 MiB or 5 s (10 min if idle)
//!                                                           ▼
//!   range, history  <──── memtables over a view of ──── state.redb
//! ```
//!
//! - **Log.** One thread group-commits everything that was queued during its previous commit, with one fsync.
//!   A write is acknowledged after that.
//! - **State.** Entries are applied to a memtable. When it is full or old enough, another thread flushes it
//!   to the state file in one durable commit, and the log is purged up to that point only. The state file
//!   thus gets every revision, but no write waits for it.
//! - **Reads** confirm leadership and get a read index from openraft; no log entry is written. Serializable
//!   reads skip this.
//! - **Watches** are fed during apply, before the writer gets its reply. A watch that starts in the past
//!   reads history in batches until it has caught up.
//! - **Leases** and their keys are replicated. Only the leader tracks their expiry, using an injected
//!   [`clock::Clock`].
//! - **Growth.** A write that would exceed the quota raises a cluster-wide alarm, and puts are rejected until
//!   it is cleared. Defragmentation copies the state file and swaps it in while writes continue; reads in
//!   progress finish on the old file. Both happen automatically: a member defragments once half of its file is
//!   unused, and clears its alarm once it is below the quota again.
//! - **Several servers.** Members dial each other through a [`PeerNet`]. Leader-only operations are forwarded
//!   to the leader and checked there. Follower reads wait until the leader's commit index is applied. A
//!   member that is too far behind gets a snapshot of the state file's rows instead of the log. New members
//!   start as learners and vote once promoted. A leader transfers leadership before it shuts down,
//!   and when its disk fails or the followers cannot connect to it.
//! - **Fencing.** A cluster reset and a snapshot restore both generate a new cluster ID and retire the old one.
//!   A member that connects with a retired ID is told that it was removed, and never serves again.
//! - **Corruption.** Both files are verified completely when they are opened, and every later read is verified
//!   too. A mismatch stops the store, so a corrupt value is neither served nor replicated. The exception is the
//!   last commit in the log after a crash, which cannot be told from a torn write. It is discarded, but saved in a
//!   file and reported.
//! - **A full or failing disk** causes writes to be rejected until it recovers. A failed commit is retried as
//!   a whole on top of the last successful one, and only durable writes are acknowledged.
//! - **Compaction** only records a revision in the state. Later commits of the state file free the space, a
//!   bounded number of records each, at a cost proportional to the changes since the last compaction.
//!
//! # Layers
//!
//! A module depends only on modules in the same row or a lower row.
//!
//! | layer | modules |
//! |---|---|
//! | engines, and etcd's API | `external`, `etcd`, `embedded`, `offline` |
//! | other servers | `peer` |
//! | keyspace | `snapshot`, `state_machine`, `mvcc`, `lessor`, `watcher` |
//! | log | `raft` |
//! | files | `db`, `overlay`, `checksums`, `disk_health`, `datadir` |
//! | requests | `command`, `check`, `kv`, `codec`, `fault`, `clock`, `metrics` |
//!
//! # Guarantees
//!
//! | guarantee | tested by |
//! |---|---|
//! | An acknowledged write survives `kill -9`, at its revision; no revision is assigned twice. | `tests/store/crash.rs` |
//! | One transaction is one revision; a rejected one changes nothing; comparisons, reads and writes run in etcd's order. | `tests/store/suite`, `mvcc::model` |
//! | A read at a revision that is not compacted sees exactly that revision. | `mvcc::model` |
//! | A watch reports every change once, in order, from any revision that is not compacted. | `tests/store/suite/watch.rs`, `mvcc::model` |
//! | A slow watcher is notified and dropped; it blocks nothing and its queue is bounded. | `tests/store/embedded.rs` |
//! | A lease never expires early, even across a restart; all its keys are deleted in one revision. | `lessor`, `tests/store/embedded.rs` |
//! | The log store and state machine are what openraft expects. | `state_machine` |
//! | A read on any member returns data committed by a quorum, no older than any write acknowledged before it. | `tests/store/cluster` |
//! | Writes resume within 1.5 s after the leader is killed; a graceful stop fails none. | `tests/store/cluster` |
//! | A minority serves neither writes nor linearizable reads, and rejoins as it is. | `tests/store/cluster` |
//! | A full or temporarily failing disk loses no data; writes are rejected with the reason and resume automatically. | `tests/store/disk.rs`, `db` |
//! | With a seed, one thread and an injected clock, a run replays exactly. | `tests/store/cluster` |
//! | A power loss at any point, with unsynced data lost or torn, loses no acknowledged write. | `tests/store/power_loss.rs`, `raft::wal_tests` |
//! | Under partitions, lost and delayed messages, clock drift, crashes, disk failures and membership changes, client histories are linearizable, watches have no duplicates or gaps, and all members converge. | `tests/store/simulation` |
//! | A log that lacks committed entries is rejected, never mistaken for a shorter one. | `raft::wal_tests`, `tests/store/embedded.rs` |
//! | A file that is emptied, truncated, modified or removed is reported by name, or has no effect on the data. | `tests/store/corruption.rs` |
//! | After a reset or a restore, new members get all the data and old members are fenced off. | `tests/store/cluster` |
//! | A recorded store of the current format opens. | `tests/store/fixture.rs` |
//! | Members with the same contents have the same hash, regardless of their files' history. | `mvcc::upkeep` |
//! | Space is reused after compaction, and released by defragmentation, concurrently with reads and writes. | `mvcc::upkeep` |
//! | A large store opens in seconds, with memory use proportional to its cache. | `tests/store/growth.rs` |
//! | After a leader failure, a lease keeps its remaining TTL and gains at most five minutes, up to its full TTL, as in etcd. | `tests/store/cluster` |
//! | Beyond the quota writes are rejected; reads, deletions and compactions are not. | `tests/store/etcdctl.rs` |
//! | An incomplete snapshot is rejected; a restored store has the same contents. | `mvcc::snapshot`, `tests/store/etcdctl.rs` |
//! | `etcdctl` works, with etcd's messages. | `tests/store/etcdctl.rs`, `tests/store/api.rs` |
//! | Bad input is an error, never a panic, and takes bounded memory. | `tests/store/api.rs`, `fuzz::tests` |
//! | A slow client of the API misses nothing, and its buffer is bounded. | `tests/store/api.rs` |
//! | With an external etcd: a watch survives lost connections and members without gaps or duplicates, a gap due to compaction is reported, and a write with an unknown outcome is not retried. | `tests/store/external.rs`, `external::pool` |
//!
//! An ephemeral store ([`Storage::Memory`]) gives the same guarantees, except for durability.
//!
//! `tests/store/suite` is what every engine behind [`Kv`] must pass.
//!
//! # The data directory
//!
//! Mode 0700, its files 0600.
//!
//! | file | what it is |
//! |---|---|
//! | `LOCK` | `flock`ed while the store is open; names the owning process. |
//! | `VERSION` | `format N` and `oldest-reader N`, one per line. A version whose format is older than `oldest-reader` rejects the directory. This version writes format 2, with `oldest-reader 2`, and rejects a directory of an older format. |
//! | `log.wal` | the raft log |
//! | `state.redb` | the keyspace |
//! | `REMOVED` | empty; exists if the member was removed or fenced off |
//!
//! In the tables below, *varint* is an unsigned LEB128 number of at most 64 bits; an *i64* is
//! written as the varint with the same bits; *bytes* are a varint length and then themselves;
//! a *bool* is one byte, 0 or 1. Every record begins with a format byte, which is 1 unless
//! noted otherwise.
//!
//! ## `log.wal`
//!
//! Two headers, at offsets 0 and 4,096, are written alternately. Ring buffers follow, and the newest valid
//! header points to the current one. Four-byte numbers are little-endian. Checksums are CRC-32 (IEEE).
//!
//! | part | bytes |
//! |---|---|
//! | header | `CORALOG1`, length of the body: 4, checksum of the body: 4, body |
//! | body | number of the header: varint, offset of the ring in the file: varint, its size: varint, position of the first record: varint, checksum of the record before it: varint, position up to which everything was committed: varint, vote: bytes (empty for none), committed log id: bytes, purged log id: bytes |
//! | record | length of the payload: 4, checksum: 4, payload, whose first byte has its highest bit set where a commit begins |
//! | payload | `1` entry: index: varint, entry; `2` vote; `3` truncation from an index: varint; `4` log id up to which entries are purged; `5` committed log id, which may be behind |
//!
//! A position counts all bytes ever written to the log; its offset in the ring is the position modulo the
//! ring's size. A record's checksum continues from the previous record's and covers the position (8 bytes)
//! and the payload. The log ends at the first record with a wrong checksum or a length of 0. If the header or
//! a later commit shows that there was more, the log is corrupt.
//!
//! | record | bytes after the format byte |
//! |---|---|
//! | vote | term: varint, node: varint, committed: bool |
//! | log id | present: bool, then if so term: varint, index: varint |
//! | entry | term: varint, kind: `0` blank, `1` command, `3` membership, then that |
//! | membership | count of voter sets: varint, each a count and node ids (varint); count of members, each a node id (varint), a peer address (bytes, UTF-8), a name (bytes, UTF-8), the cluster's id (varint), and a count of client URLs (bytes, UTF-8) |
//!
//! | command | bytes |
//! |---|---|
//! | transaction | `1`, transaction |
//! | lease grant | `2`, id: i64 (0 lets the store choose), seconds: i64 |
//! | lease revoke | `3`, id: i64 |
//! | lease checkpoint | `4`, count: varint, each id: i64, seconds left: i64 (0 is the full time) |
//! | compact | `5`, revision: i64 |
//! | alarm | `6`, member: varint, kind (`1` no space, `2` corrupt), raised: bool |
//!
//! | part | bytes |
//! |---|---|
//! | transaction | three lists (varint count, items): comparisons, operations if they hold, operations if not |
//! | comparison | range, result (`0` equal, `1` greater, `2` less, `3` not equal), target (`0` version, `1` create revision, `2` mod revision, `3` value, `4` lease), operand: bytes for a value, else i64 |
//! | range | `0` and a key, `1` and begin and end, or `2` and begin; each bytes |
//! | operation | `0` range: range, limit: varint, revision: i64, flags (1 keys only, 2 count only, 4 serializable, 8 extended), then if extended: order (`0` none, else 1 + 2 · target + 1 if descending; target `0` key, `1` version, `2` create revision, `3` mod revision, `4` value), least and greatest mod revision, least and greatest create revision: i64 each |
//! | | `1` put: key: bytes, value: bytes, lease: i64, flags (1 previous, 2 ignore value, 4 ignore lease) |
//! | | `2` delete: range, flags (1 previous) |
//! | | `3` transaction |
//!
//! ## `state.redb`
//!
//! | table | key | value |
//! |---|---|---|
//! | `revs` | revision and position in it: redb `(u64, u32)` | record |
//! | `keys` | the key | head of its newest change, deletions included until they are compacted |
//! | `leases` | id: redb `i64` | seconds: i64, seconds left at the last checkpoint: i64 |
//! | `lease_keys` | lease id and key | nothing |
//! | `meta` | `"state"` | revision: i64, compact revision: i64, compacted up to: i64, applied: bytes of a log id record, membership: bytes of (format byte 2, log id without format byte, membership) |
//! | | `"bytes"` | bytes of keys and values of the rows of `revs` and `keys`: varint, without format byte; recomputed if missing |
//! | | `"alarms"` | count: varint, each a member: varint and a kind: byte; no row when there are none |
//! | | `"retired"` | count: varint, each the ID of a cluster that this one replaced: varint; no row when there are none |
//!
//! `state.redb.new` is left over from an unfinished defragmentation; the next one removes it.
//!
//! Tables prefixed with `incoming_` hold a snapshot that is being received. They are ignored until one commit
//! renames them over the live tables.
//!
//! | record | bytes after the format byte |
//! |---|---|
//! | head | revision: i64, position: varint, create revision: i64, version: i64 (0 means deleted), lease: i64 |
//! | record | head without its format byte; location of the key's previous change: revision: i64 (0 is none), position: varint; key: bytes; the rest is the value |
//!
//! # Snapshot files
//!
//! The format produced by [`Embedded::snapshot`] and the API's snapshot stream.
//!
//! | part | bytes |
//! |---|---|
//! | magic | `coracle-snapshot` |
//! | format | `1` |
//! | rows, any number | table (`1` revs, `2` keys, `3` leases, `4` lease keys, `5` meta), key: bytes, value: bytes |
//! | end | `0` |
//! | padding | zeros, up to a multiple of 512 |
//! | checksum | sha256 of everything before |
//!
//! Keys and values are those of `state.redb`; numbers in keys are big-endian. The size is 32 more than a
//! multiple of 512, which is how `etcdctl` detects the checksum.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod auto_compaction;
mod backend;
mod ballast;
mod check;
mod checksums;
pub mod clock;
mod codec;
mod command;
mod datadir;
mod db;
mod disk_health;
mod embedded;
pub mod etcd;
mod external;
mod fault;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod kv;
mod lessor;
mod memory;
mod metrics;
mod mvcc;
mod offline;
mod overlay;
mod peer;
mod raft;
pub mod snapshot;
mod state_machine;
mod watcher;

pub use auto_compaction::AutoCompaction;
pub use backend::StorageBackend;
pub use command::AlarmKind;
pub use datadir::OpenError;
pub use embedded::{
    Alarm, CACHE_BYTES_DEFAULT, ELECTION_TIMEOUT_DEFAULT, Embedded, EmbeddedConfig, HEARTBEAT_DEFAULT,
    LEADER_WAIT, MemberHealth, MemberInfo, PeerConfig, Progress, REQUEST_TIMEOUT, Role, Storage,
};
pub use external::{External, ExternalConfig, ExternalError};
pub use kv::*;
pub use mvcc::hash::HashKv;
pub use offline::snapshot_stopped_store;
pub use peer::{PeerNet, PeerStream, TlsPeerNet};

/// The metrics that this crate defines.
pub const METRICS: &[&[coracle_metrics::Definition]] = {
    use coracle_metrics::MetricSet as _;
    &[
        metrics::MemberMetrics::DEFINITIONS,
        metrics::ConsensusMetrics::DEFINITIONS,
        metrics::DiskMetrics::DEFINITIONS,
        metrics::PeerMetrics::DEFINITIONS,
        metrics::GrpcMetrics::DEFINITIONS,
    ]
};
