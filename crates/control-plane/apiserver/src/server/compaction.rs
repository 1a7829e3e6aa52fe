//! Periodic compaction, for a store that does not compact itself. Each round compacts up to the previous
//! round's revision.
//!
//! API servers sharing a store coordinate by compare and swap on a key whose version counts the rounds: the
//! winner compacts, and the others wait for the next round. History is thus always kept for one more round.
//! The key is under our prefix, so writing it also advances the watch caches of an idle cluster.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use coracle_store::{
    Compare, CompareResult, CompareTarget, Error, KeyRange, Kv, Op, OpResponse, PutRequest, RangeRequest,
    TxnRequest,
};
use tokio_util::sync::CancellationToken;

/// The key that counts the rounds; its value is the revision compacted in the last one.
const ROUNDS_KEY: &[u8] = b"/coracle/compact_rev_key";

/// Compacts `kv` every `interval` until `shutdown`.
pub(crate) async fn run(kv: Arc<dyn Kv>, interval: Duration, shutdown: CancellationToken) {
    let mut compactor = Compactor::default();
    loop {
        tokio::select! {
            () = tokio::time::sleep(interval) => {}
            () = shutdown.cancelled() => return,
        }
        match compactor.round(&*kv).await {
            Ok(Some(revision)) => tracing::info!(revision, "compacted the store"),
            Ok(None) => {}
            Err(error) => tracing::warn!(%error, "failed to compact the store, retrying in {interval:?}"),
        }
    }
}

/// One API server's compaction state.
#[derive(Debug, Default)]
struct Compactor {
    /// Rounds that it has seen.
    rounds: i64,
    /// The store's revision when it saw the last one; 0 before the first.
    revision: i64,
}

impl Compactor {
    /// Runs one round and returns the revision that this server compacted to, if any.
    async fn round(&mut self, kv: &dyn Kv) -> Result<Option<i64>, Error> {
        let key = KeyRange::Key(Bytes::from_static(ROUNDS_KEY));
        let value = self.revision.to_string();
        let mut response = kv
            .txn(TxnRequest {
                compare: vec![Compare {
                    range: key.clone(),
                    result: CompareResult::Equal,
                    target: CompareTarget::Version(self.rounds),
                }],
                success: vec![Op::Put(PutRequest::new(Bytes::from_static(ROUNDS_KEY), value))],
                failure: vec![Op::Range(RangeRequest::new(key))],
            })
            .await?;
        let compact = std::mem::replace(&mut self.revision, response.revision);
        if !response.succeeded {
            if let Some(OpResponse::Range(found)) = response.responses.pop() {
                self.rounds = found.kvs.first().map_or(0, |kv| kv.version);
            }
            return Ok(None);
        }
        self.rounds += 1;
        if compact == 0 {
            return Ok(None);
        }
        match kv.compact(compact).await {
            // Others may compact an etcd too.
            Ok(()) | Err(Error::Compacted { .. }) => Ok(Some(compact)),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use coracle_store::{Embedded, EmbeddedConfig};

    use super::*;

    async fn put(kv: &dyn Kv) -> i64 {
        let put = Op::Put(PutRequest::new("/coracle/registry/core/pods/a/b", "v"));
        kv.txn(TxnRequest { success: vec![put], ..TxnRequest::default() }).await.unwrap().revision
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn one_server_compacts_and_retains_the_last_interval() {
        let kv = Embedded::open(EmbeddedConfig::default()).await.unwrap();
        let mut one = Compactor::default();
        let mut two = Compactor::default();
        put(&*kv).await;
        assert_eq!(one.round(&*kv).await, Ok(None), "no earlier revision is recorded yet");
        assert_eq!(two.round(&*kv).await, Ok(None), "another server compacted this interval");
        let before = kv.status().await.unwrap().revision;
        put(&*kv).await;
        assert_eq!(two.round(&*kv).await, Ok(Some(before)));
        assert_eq!(one.round(&*kv).await, Ok(None), "another server compacted this interval");
        assert_eq!(kv.status().await.unwrap().compact_revision, before);
        let second = kv.status().await.unwrap().revision;
        put(&*kv).await;
        assert_eq!(one.round(&*kv).await, Ok(Some(second)), "server one resumes where server two stopped");
        assert_eq!(kv.status().await.unwrap().compact_revision, second);
        kv.shutdown().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn tolerates_external_compaction() {
        let kv = Embedded::open(EmbeddedConfig::default()).await.unwrap();
        let mut compactor = Compactor::default();
        compactor.round(&*kv).await.unwrap();
        let now = put(&*kv).await;
        kv.compact(now).await.unwrap();
        assert!(compactor.round(&*kv).await.unwrap().is_some());
        kv.shutdown().await;
    }
}
