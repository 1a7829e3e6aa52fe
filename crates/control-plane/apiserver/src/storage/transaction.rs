//! Compare and swap on single objects, which all object writes use.

use bytes::Bytes;
use coracle_store::{
    Compare, DeleteRequest, KeyRange, KeyValue, Kv, Op, OpResponse, PutRequest, RangeRequest, TxnRequest,
};

use crate::storage::error::StorageError;

/// The result of a conditional write.
#[derive(Debug)]
pub(crate) enum TxnOutcome {
    /// Committed at this revision.
    Committed(i64),
    /// A comparison failed; this is the key's current value, if any. If that has the expected revision,
    /// another condition of the [`Transaction`] failed.
    Conflict(Option<KeyValue>),
}

impl TxnOutcome {
    /// Whether the object was as expected, and only another condition did not hold.
    pub(crate) fn is_conflict_on_other_key(&self, expected: i64) -> bool {
        match self {
            Self::Committed(_) => false,
            Self::Conflict(found) => found.as_ref().map_or(0, |kv| kv.mod_revision) == expected,
        }
    }
}

/// Comparisons and writes on other keys that commit atomically with an object.
#[derive(Clone, Debug, Default)]
pub(crate) struct Transaction {
    pub(crate) compare: Vec<Compare>,
    pub(crate) success: Vec<Op>,
}

impl Transaction {
    /// Adds a put that requires the key to be absent.
    pub(crate) fn add_put_if_absent(&mut self, key: Bytes, value: Bytes) {
        self.add_put_if_unchanged(key, 0, value);
    }

    /// Adds a put that requires the key's mod revision to be `revision`.
    pub(crate) fn add_put_if_unchanged(&mut self, key: Bytes, revision: i64, value: Bytes) {
        self.compare.push(Compare::unchanged(key.clone(), revision));
        self.add_put(key, value);
    }

    /// Adds an unconditional put.
    pub(crate) fn add_put(&mut self, key: Bytes, value: Bytes) {
        self.success.push(Op::Put(PutRequest::new(key, value)));
    }

    /// Adds an unconditional delete.
    pub(crate) fn add_delete(&mut self, key: Bytes) {
        self.success.push(Op::Delete(DeleteRequest { range: KeyRange::Key(key), prev_kv: false }));
    }

    /// Commits with a put of `value` if the key's mod revision is `expected` (0 for absent). A `lease` of 0
    /// means none.
    ///
    /// # Errors
    /// The store's error, if the transaction fails.
    pub(crate) async fn commit_put(
        self,
        kv: &dyn Kv,
        key: Bytes,
        expected: i64,
        value: Bytes,
        lease: i64,
    ) -> Result<TxnOutcome, StorageError> {
        let put = PutRequest { lease, ..PutRequest::new(key.clone(), value) };
        self.commit(kv, key, expected, Op::Put(put)).await
    }

    /// Commits with a delete of the key if its mod revision is `expected`.
    ///
    /// # Errors
    /// The store's error, if the transaction fails.
    pub(crate) async fn commit_delete(
        self,
        kv: &dyn Kv,
        key: Bytes,
        expected: i64,
    ) -> Result<TxnOutcome, StorageError> {
        let delete = DeleteRequest { range: KeyRange::Key(key.clone()), prev_kv: false };
        self.commit(kv, key, expected, Op::Delete(delete)).await
    }

    async fn commit(
        mut self,
        kv: &dyn Kv,
        key: Bytes,
        expected: i64,
        write: Op,
    ) -> Result<TxnOutcome, StorageError> {
        let mut read = RangeRequest::new(KeyRange::Key(key.clone()));
        read.limit = 1;
        self.compare.push(Compare::unchanged(key, expected));
        self.success.push(write);
        let request =
            TxnRequest { compare: self.compare, success: self.success, failure: vec![Op::Range(read)] };
        let mut response = kv.txn(request).await?;
        if response.succeeded {
            return Ok(TxnOutcome::Committed(response.revision));
        }
        match response.responses.pop() {
            Some(OpResponse::Range(mut range)) => Ok(TxnOutcome::Conflict(range.kvs.pop())),
            _ => Ok(TxnOutcome::Conflict(None)),
        }
    }
}

/// Reads one key, linearizably.
///
/// # Errors
/// The store's error, if the read fails.
pub(crate) async fn get(kv: &dyn Kv, key: Bytes) -> Result<Option<KeyValue>, StorageError> {
    let mut request = RangeRequest::new(KeyRange::Key(key));
    request.limit = 1;
    Ok(kv.range(request).await?.kvs.pop())
}

/// Writes `value` if the key's mod revision is `expected` (0 for absent).
///
/// # Errors
/// The store's error, if the transaction fails.
pub(crate) async fn put(
    kv: &dyn Kv,
    key: Bytes,
    expected: i64,
    value: Bytes,
) -> Result<TxnOutcome, StorageError> {
    Transaction::default().commit_put(kv, key, expected, value, 0).await
}
