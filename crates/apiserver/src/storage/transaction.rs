//! Compare and swap on single objects: how all of them are written.

use bytes::Bytes;
use coracle_store::{
    Compare, CompareResult, CompareTarget, DeleteRequest, KeyRange, KeyValue, Kv, Op, OpResponse, PutRequest,
    RangeRequest, TxnRequest,
};

use crate::storage::error::StorageError;

/// How a conditional write ended.
#[derive(Debug)]
pub(crate) enum TxnOutcome {
    /// It happened, in this revision.
    Committed(i64),
    /// Another value is stored than was expected: this one, or none. If it is the expected one, another condition
    /// of the [`Transaction`] did not hold.
    Conflict(Option<KeyValue>),
}

impl TxnOutcome {
    /// Whether the object was as expected, and only another condition did not hold.
    pub(crate) fn is_conflict_elsewhere(&self, expected: i64) -> bool {
        match self {
            Self::Committed(_) => false,
            Self::Conflict(found) => found.as_ref().map_or(0, |kv| kv.mod_revision) == expected,
        }
    }
}

/// What is compared and written together with an object: other keys that follow from it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Transaction {
    pub(crate) compare: Vec<Compare>,
    pub(crate) success: Vec<Op>,
}

impl Transaction {
    /// The key must be absent, and gets the value.
    pub(crate) fn claim(&mut self, key: Bytes, value: Bytes) {
        self.replace(key, 0, value);
    }

    /// The key must not have changed since `revision`, and gets the value.
    pub(crate) fn replace(&mut self, key: Bytes, revision: i64, value: Bytes) {
        self.compare.push(unchanged_since(key.clone(), revision));
        self.write(key, value);
    }

    /// The key gets the value, whatever it has.
    pub(crate) fn write(&mut self, key: Bytes, value: Bytes) {
        self.success.push(Op::Put(PutRequest::new(key, value)));
    }

    /// The key is deleted.
    pub(crate) fn release(&mut self, key: Bytes) {
        self.success.push(Op::Delete(DeleteRequest { range: KeyRange::Key(key), prev_kv: false }));
    }

    /// Writes the object's `value` if its last change was `expected` (0: if it is absent), on a lease unless
    /// that is 0.
    ///
    /// # Errors
    /// Of the store.
    pub(crate) async fn put(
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

    /// Deletes the object if its last change was `expected`.
    ///
    /// # Errors
    /// Of the store.
    pub(crate) async fn delete(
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
        self.compare.push(unchanged_since(key, expected));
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

fn unchanged_since(key: Bytes, revision: i64) -> Compare {
    Compare {
        range: KeyRange::Key(key),
        result: CompareResult::Equal,
        target: CompareTarget::ModRevision(revision),
    }
}

/// Reads one key, linearizably.
///
/// # Errors
/// Of the store.
pub(crate) async fn get(kv: &dyn Kv, key: Bytes) -> Result<Option<KeyValue>, StorageError> {
    let mut request = RangeRequest::new(KeyRange::Key(key));
    request.limit = 1;
    Ok(kv.range(request).await?.kvs.pop())
}

/// Writes `value` if the key's last change was `expected` (0: if the key is absent).
///
/// # Errors
/// Of the store.
pub(crate) async fn put(
    kv: &dyn Kv,
    key: Bytes,
    expected: i64,
    value: Bytes,
) -> Result<TxnOutcome, StorageError> {
    Transaction::default().put(kv, key, expected, value, 0).await
}
