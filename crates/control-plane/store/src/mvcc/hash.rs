//! Hashes the keyspace, to check that members hold the same data.
//!
//! The hash covers the state at the compact revision and every later change up to a revision. It depends only
//! on readable data, not on how far compaction or flushing has got.

use std::sync::Arc;

use bytes::Bytes;
use sha2::{Digest, Sha256};

use super::{
    record::{Head, Record},
    store::{Store, io_error},
};
use crate::{
    codec::{put_bytes, put_i64, put_varint},
    fault::Fault,
    kv::{Error, KeyRange},
};

/// The result of `Store::hash_kv`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HashKv {
    /// The first four bytes of a sha256.
    pub hash: u32,
    /// Oldest revision that can be read.
    pub compact_revision: i64,
    /// The revision up to which changes are covered.
    pub hash_revision: i64,
    /// The store's newest revision.
    pub revision: i64,
}

struct Hasher {
    sha: Sha256,
    row: Vec<u8>,
}

impl Hasher {
    fn change(&mut self, head: &Head, key: &[u8], value: &[u8]) {
        self.row.clear();
        put_i64(&mut self.row, head.change_id.revision);
        put_varint(&mut self.row, u64::from(head.change_id.sub));
        put_i64(&mut self.row, head.create_revision);
        put_i64(&mut self.row, head.version);
        put_i64(&mut self.row, head.lease);
        put_bytes(&mut self.row, key);
        put_bytes(&mut self.row, value);
        self.sha.update(&self.row);
    }

    fn number(&mut self, n: i64) {
        self.sha.update(n.to_be_bytes());
    }

    fn finish(self) -> u32 {
        let digest = self.sha.finalize();
        digest.iter().take(4).fold(0, |n, byte| n << 8 | u32::from(*byte))
    }
}

impl Store {
    /// Hashes everything up to `revision` (0 for the latest). Reads the whole keyspace without blocking
    /// writers.
    pub(crate) fn hash_kv(&self, revision: i64) -> Result<HashKv, Error> {
        self.hash(revision, |_| {})
    }

    /// Hashes everything there is, leases included.
    pub(crate) fn hash_all(&self) -> Result<HashKv, Error> {
        let leases = self.lease_ttls();
        self.hash(0, |hasher| {
            for (id, ttl_s) in leases {
                hasher.number(id);
                hasher.number(ttl_s);
            }
        })
    }

    fn hash(&self, revision: i64, more: impl FnOnce(&mut Hasher)) -> Result<HashKv, Error> {
        let mut hasher = Hasher { sha: Sha256::new(), row: Vec::new() };
        let (at, meta, base, view, recent) = self.read_state(|state| {
            let at = state.resolve_revision(revision)?;
            let compacted = state.meta.compact_revision;
            let base = (compacted > 0).then(|| state.scan(&KeyRange::From(Bytes::new()), compacted));
            let recent: Vec<Arc<Record>> = state.unflushed_changes(compacted + 1);
            Ok((at, state.meta.clone(), base, state.view.clone(), recent))
        })?;
        hasher.number(meta.compact_revision);
        hasher.number(at);
        let hash = || -> Result<(), Fault> {
            if let Some(base) = base {
                base.run(|found| {
                    let kv = found.kv(&view, false)?;
                    hasher.change(&found.head, &kv.key, &kv.value);
                    Ok(())
                })?;
            }
            let covered = |record: &Record| record.head.change_id.revision <= at;
            for record in view.changes(meta.compact_revision + 1)? {
                let record = record?;
                if !covered(&record) {
                    break;
                }
                hasher.change(&record.head, &record.key, &record.value);
            }
            for record in recent.iter().filter(|record| covered(record)) {
                hasher.change(&record.head, &record.key, &record.value);
            }
            Ok(())
        };
        hash().map_err(io_error)?;
        more(&mut hasher);
        Ok(HashKv {
            hash: hasher.finish(),
            compact_revision: meta.compact_revision,
            hash_revision: at,
            revision: meta.revision,
        })
    }
}
