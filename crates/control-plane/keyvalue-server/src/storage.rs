//! The layout of the stores in the datastore, below `/coracle/keyvalue/`:
//!
//! | key | value |
//! |---|---|
//! | `data/{namespace}/{namespace UID}/{application}/{store}/{key}` | the value |
//! | `usage/{namespace}/{namespace UID}/{application}` | the size of the application's data in bytes, as decimal text |
//!
//! Every transaction that changes an application's data also writes its usage, and is conditional on that key.
//! An application without data has no usage key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use coracle_apiserver::{KEY_VALUE_DATA_PREFIX as DATA, KEY_VALUE_USAGE_PREFIX as USAGE};
use coracle_keyvalue_protocol::Response;
use coracle_store::{
    Compare, DeleteRequest, Error, KeyRange, KeyValue, Kv, Op, OpResponse, PutRequest, RangeRequest,
    TxnRequest,
};
use http::StatusCode;

use super::Failure;
use super::batch::Batch;

/// The number of keys in a page.
const KEYS_PER_PAGE: usize = 1000;

/// The application that stores belong to. The UID hides them from a later namespace with the same name.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Owner {
    pub(crate) namespace: String,
    pub(crate) namespace_uid: String,
    pub(crate) application: String,
}

impl Owner {
    /// The datastore key of a key in one of its stores.
    pub(crate) fn key(&self, store: &str, key: &str) -> Bytes {
        format!("{DATA}{}/{store}/{key}", self.path()).into()
    }

    fn usage_key(&self) -> Bytes {
        format!("{USAGE}{}", self.path()).into()
    }

    fn path(&self) -> String {
        format!("{}/{}/{}", self.namespace, self.namespace_uid, self.application)
    }
}

#[derive(Clone)]
pub(crate) struct Storage(Arc<dyn Kv>);

impl Storage {
    pub(crate) fn new(kv: Arc<dyn Kv>) -> Self {
        Self(kv)
    }

    pub(crate) async fn get(&self, key: Bytes) -> Result<Response, Error> {
        let found = self.0.range(RangeRequest::new(KeyRange::Key(key))).await?.kvs.pop();
        Ok(Response { value: found.map(|found| found.value), ..Response::default() })
    }

    pub(crate) async fn exists(&self, key: Bytes) -> Result<Response, Error> {
        let request = RangeRequest { count_only: true, ..RangeRequest::new(KeyRange::Key(key)) };
        Ok(Response { is_true: self.0.range(request).await?.count > 0, ..Response::default() })
    }

    /// Lists the keys of a store from `first` on. Also returns how many keys the datastore visited, which is all the rest.
    pub(crate) async fn list(
        &self,
        owner: &Owner,
        store: &str,
        first: &str,
    ) -> Result<(Response, u64), Error> {
        let prefix = owner.key(store, "");
        // No UTF-8 text contains this byte.
        let range = KeyRange::Range(owner.key(store, first), [&prefix[..], b"\xff"].concat().into());
        let request = RangeRequest { keys_only: true, limit: KEYS_PER_PAGE + 1, ..RangeRequest::new(range) };
        let name = |found: KeyValue| String::from_utf8_lossy(&found.key[prefix.len()..]).into_owned();
        let found = self.0.range(request).await?;
        let mut keys: Vec<_> = found.kvs.into_iter().map(name).collect();
        let next_key = if keys.len() > KEYS_PER_PAGE { keys.pop() } else { None };
        Ok((Response { keys, next_key, ..Response::default() }, found.count.unsigned_abs()))
    }

    /// Finds the first store with a `{store}/{key}` at or after `from`. Also returns how many keys the datastore visited.
    pub(crate) async fn next_store(&self, owner: &Owner, from: &str) -> Result<Option<(String, u64)>, Error> {
        let prefix = format!("{DATA}{}/", owner.path());
        let range =
            KeyRange::Range(format!("{prefix}{from}").into(), [prefix.as_bytes(), b"\xff"].concat().into());
        let found =
            self.0.range(RangeRequest { keys_only: true, limit: 1, ..RangeRequest::new(range) }).await?;
        let store =
            found.kvs.first().and_then(|first| first.key[prefix.len()..].split(|byte| *byte == b'/').next());
        Ok(store.map(|store| (String::from_utf8_lossy(store).into_owned(), found.count.unsigned_abs())))
    }

    /// Returns the size of every application's data, in bytes.
    pub(crate) async fn usage(&self) -> Result<Vec<(Owner, u64)>, Error> {
        let found = self.0.range(RangeRequest::new(KeyRange::prefix(USAGE))).await?.kvs;
        let parse = |found: &KeyValue| {
            let mut path =
                std::str::from_utf8(&found.key).ok()?.strip_prefix(USAGE)?.splitn(3, '/').map(str::to_owned);
            let owner =
                Owner { namespace: path.next()?, namespace_uid: path.next()?, application: path.next()? };
            Some((owner, parse_usage(found)))
        };
        Ok(found.iter().filter_map(parse).collect())
    }

    /// Reads `keys` and the application's usage at one revision. Also returns the revision of the usage.
    pub(crate) async fn begin(&self, owner: &Owner, keys: BTreeSet<Bytes>) -> Result<(Batch, i64), Error> {
        let usage_key = owner.usage_key();
        let success = keys
            .into_iter()
            .chain([usage_key.clone()])
            .map(|key| Op::Range(RangeRequest::new(KeyRange::Key(key))))
            .collect();
        let responses = self.0.txn(TxnRequest { success, ..TxnRequest::default() }).await?.responses;
        let found = responses.into_iter().filter_map(|response| match response {
            OpResponse::Range(mut range) => range.kvs.pop(),
            _ => None,
        });
        let mut found: BTreeMap<_, _> = found.map(|found| (found.key.clone(), found)).collect();
        let (bytes, revision) =
            found.remove(&usage_key).map_or((0, 0), |usage| (parse_usage(&usage), usage.mod_revision));
        Ok((Batch::new(found.into_iter().map(|(key, found)| (key, found.value)).collect(), bytes), revision))
    }

    /// Writes a batch unless the application's data has changed since `revision`. Returns whether it did.
    pub(crate) async fn commit(&self, owner: &Owner, batch: &Batch, revision: i64) -> Result<bool, Error> {
        let write = |key: Bytes, value: Option<Bytes>| match value {
            Some(value) => Op::Put(PutRequest::new(key, value)),
            None => Op::Delete(DeleteRequest { range: KeyRange::Key(key), prev_kv: false }),
        };
        let mut success: Vec<_> = batch.changes().map(|(key, value)| write(key, value)).collect();
        if success.is_empty() {
            return Ok(true);
        }
        let usage = (batch.bytes() > 0).then(|| batch.bytes().to_string().into());
        success.push(write(owner.usage_key(), usage));
        let compare = vec![Compare::unchanged(owner.usage_key(), revision)];
        Ok(self.0.txn(TxnRequest { compare, success, failure: Vec::new() }).await?.succeeded)
    }

    /// Deletes all stores of an application. Returns whether it had data.
    pub(crate) async fn delete(&self, owner: &Owner) -> Result<bool, Error> {
        let ranges = [KeyRange::Key(owner.usage_key()), KeyRange::prefix(format!("{DATA}{}/", owner.path()))];
        let success = ranges.map(|range| Op::Delete(DeleteRequest { range, prev_kv: false })).into();
        let deleted = self.0.txn(TxnRequest { success, ..TxnRequest::default() }).await?;
        Ok(matches!(deleted.responses.first(), Some(OpResponse::Delete(1.., _))))
    }
}

fn parse_usage(found: &KeyValue) -> u64 {
    std::str::from_utf8(&found.value).ok().and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// A failed read has no effect, so the client may repeat it.
pub(crate) fn read_failure(error: Error) -> Failure {
    (StatusCode::SERVICE_UNAVAILABLE, format!("failed to read the key-value store: {error}"))
}

/// Returns a status that permits a retry only if the write certainly had no effect.
pub(crate) fn write_failure(error: Error) -> Failure {
    let status = match error {
        Error::NoLeader | Error::TooManyRequests => StatusCode::SERVICE_UNAVAILABLE,
        Error::NoSpace => StatusCode::INSUFFICIENT_STORAGE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    (status, format!("failed to write to the key-value store: {error}"))
}
