//! Rejects writes that are encrypted with a retired key.
//!
//! A server that was paused or partitioned during a rotation may encrypt a Secret before it learns of the new
//! key. If that write succeeded after re-encryption, no server could read the Secret once the old key is deleted.
//! Every write of a Secret or a Run is therefore conditional on its key not being marked as retired.

use std::sync::Arc;

use coracle_apiserver::config::Encryption;
use coracle_store::{
    Compare, CompareResult, CompareTarget, Error, KeyRange, Kv, Lease, LeaseInfo, Op, OpResponse,
    RangeRequest, RangeResponse, RevisionTracking, StoreStatus, TxnRequest, TxnResponse, WatchRequest,
    WatchStream,
};
use futures::future::BoxFuture;

/// The store key that marks the encryption key `id` as retired.
pub(super) fn retired_key(id: u32) -> String {
    format!("/coracle/keyring/retired/{id:08x}")
}

/// The store as the API server sees it.
pub struct RetiredKeyGuard {
    kv: Arc<dyn Kv>,
    /// The key prefixes of the encrypted resources.
    prefixes: Vec<String>,
}

impl RetiredKeyGuard {
    /// Guards the writes to `kv`.
    pub fn new(kv: Arc<dyn Kv>) -> Self {
        let prefixes =
            Encryption::CONFIDENTIAL.map(|(group, plural)| coracle_apiserver::key_prefix(group, plural));
        Self { kv, prefixes: prefixes.into() }
    }

    /// One condition for each encrypted object that `request` writes.
    fn conditions(&self, request: &TxnRequest) -> Vec<Compare> {
        let mut conditions = Vec::new();
        for op in request.success.iter().chain(&request.failure) {
            match op {
                Op::Put(put) if self.prefixes.iter().any(|prefix| put.key.starts_with(prefix.as_bytes())) => {
                    conditions.push(Compare {
                        range: KeyRange::Key(retired_key(Encryption::key_id_of(&put.value)).into()),
                        result: CompareResult::Equal,
                        target: CompareTarget::Version(0),
                    })
                }
                Op::Txn(nested) => conditions.extend(self.conditions(nested)),
                _ => {}
            }
        }
        conditions
    }
}

impl Kv for RetiredKeyGuard {
    fn txn(&self, request: TxnRequest) -> BoxFuture<'_, Result<TxnResponse, Error>> {
        let compare = self.conditions(&request);
        if compare.is_empty() {
            return self.kv.txn(request);
        }
        Box::pin(async move {
            let guarded = TxnRequest { compare, success: vec![Op::Txn(request)], failure: Vec::new() };
            let mut outer = self.kv.txn(guarded).await?;
            match outer.responses.pop() {
                Some(OpResponse::Txn(inner)) => Ok(TxnResponse { revision: outer.revision, ..inner }),
                _ => Err(Error::Unavailable(
                    "this server has not loaded the current encryption key yet".into(),
                )),
            }
        })
    }

    fn range(&self, request: RangeRequest) -> BoxFuture<'_, Result<RangeResponse, Error>> {
        self.kv.range(request)
    }

    fn watch(&self, request: WatchRequest) -> BoxFuture<'_, Result<WatchStream, Error>> {
        self.kv.watch(request)
    }

    fn watch_progress(&self, group: u64) -> BoxFuture<'_, Result<(), Error>> {
        self.kv.watch_progress(group)
    }

    fn tracking(&self) -> RevisionTracking {
        self.kv.tracking()
    }

    fn lease_grant(&self, id: i64, ttl_s: i64) -> BoxFuture<'_, Result<Lease, Error>> {
        self.kv.lease_grant(id, ttl_s)
    }

    fn lease_revoke(&self, id: i64) -> BoxFuture<'_, Result<(), Error>> {
        self.kv.lease_revoke(id)
    }

    fn lease_keep_alive(&self, id: i64) -> BoxFuture<'_, Result<Lease, Error>> {
        self.kv.lease_keep_alive(id)
    }

    fn lease_time_to_live(&self, id: i64, keys: bool) -> BoxFuture<'_, Result<LeaseInfo, Error>> {
        self.kv.lease_time_to_live(id, keys)
    }

    fn lease_list(&self) -> BoxFuture<'_, Result<Vec<i64>, Error>> {
        self.kv.lease_list()
    }

    fn compact(&self, revision: i64) -> BoxFuture<'_, Result<(), Error>> {
        self.kv.compact(revision)
    }

    fn status(&self) -> BoxFuture<'_, Result<StoreStatus, Error>> {
        self.kv.status()
    }
}

#[cfg(test)]
mod tests {
    use coracle_store::{Embedded, EmbeddedConfig, PutRequest};

    use super::*;

    #[tokio::test]
    async fn rejects_secrets_and_runs_encrypted_with_a_retired_key() {
        let guard = RetiredKeyGuard::new(Embedded::open(EmbeddedConfig::default()).await.unwrap());
        let put = |key: String, key_id: u8| {
            let envelope = vec![1, 0, 0, 0, 0, 0, 0, 0, key_id, 0, 0, 0, 0];
            guard.txn(TxnRequest {
                success: vec![Op::Put(PutRequest::new(key, envelope))],
                ..TxnRequest::default()
            })
        };
        let secret = || format!("{}default/s", coracle_apiserver::key_prefix("", "secrets"));
        assert!(put(secret(), 1).await.unwrap().succeeded);
        let retired_at = put(retired_key(1), 0).await.unwrap().revision;
        assert!(matches!(put(secret(), 1).await, Err(Error::Unavailable(_))));
        let run = format!("{}default/r", coracle_apiserver::key_prefix("apps.coracle.dev", "runs"));
        assert!(matches!(put(run, 1).await, Err(Error::Unavailable(_))));
        assert_eq!(put(secret(), 2).await.unwrap().revision, retired_at + 1);
    }
}
