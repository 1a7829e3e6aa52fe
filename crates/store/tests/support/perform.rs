//! Executes an [`Act`] and classifies its outcome from the client's point of view.

use bytes::Bytes;
use coracle_store::{
    Compare, CompareResult, CompareTarget, DeleteRequest, Error, KeyRange, KeyValue, Kv, Op, OpResponse,
    PutRequest, RangeRequest, TxnRequest, TxnResponse,
};

use super::history::{Act, CallOutcome};

/// Sends the request and returns its outcome.
pub(crate) async fn perform(kv: &dyn Kv, act: &Act) -> CallOutcome {
    match act {
        Act::Put { key, value, lease } => {
            let put = PutRequest { lease: *lease, ..PutRequest::new(key.clone(), value.clone()) };
            wrote(kv.txn(all(vec![Op::Put(put)])).await)
        }
        Act::PutBoth { keys, value } => {
            let puts = keys.iter().map(|key| Op::Put(PutRequest::new(key.clone(), value.clone())));
            wrote(kv.txn(all(puts.collect())).await)
        }
        Act::Swap { key, expect, value } => wrote(kv.txn(swap(key, expect.as_deref(), value)).await),
        Act::Delete { key } => {
            let range = KeyRange::Key(Bytes::from(key.clone()));
            wrote(kv.txn(all(vec![Op::Delete(DeleteRequest { range, prev_kv: true })])).await)
        }
        Act::Read { range, revision, serializable } => {
            let request = RangeRequest {
                revision: *revision,
                serializable: *serializable,
                ..RangeRequest::new(range.clone())
            };
            match kv.range(request).await {
                Ok(read) => CallOutcome::Done { revision: read.revision, changed: false, seen: read.kvs },
                // A failed read never has an effect.
                Err(e) => CallOutcome::Refused(e),
            }
        }
        Act::Compact { revision } => plain(kv.compact(*revision).await),
        Act::Grant { id, ttl_s } => plain(kv.lease_grant(*id, *ttl_s).await),
        Act::KeepAlive { id } => plain(kv.lease_keep_alive(*id).await),
        Act::Revoke { id } => plain(kv.lease_revoke(*id).await),
    }
}

fn all(success: Vec<Op>) -> TxnRequest {
    TxnRequest { success, ..TxnRequest::default() }
}

fn swap(key: &str, expect: Option<&str>, value: &str) -> TxnRequest {
    let range = KeyRange::Key(Bytes::copy_from_slice(key.as_bytes()));
    let target = match expect {
        Some(value) => CompareTarget::Value(Bytes::copy_from_slice(value.as_bytes())),
        None => CompareTarget::Version(0),
    };
    TxnRequest {
        compare: vec![Compare { range: range.clone(), result: CompareResult::Equal, target }],
        success: vec![Op::Put(PutRequest::new(key.to_owned(), value.to_owned()))],
        failure: vec![Op::Range(RangeRequest::new(range))],
    }
}

fn wrote(answer: Result<TxnResponse, Error>) -> CallOutcome {
    let answer = match answer {
        Ok(answer) => answer,
        Err(e) => return failed(e),
    };
    let mut changed = answer.succeeded;
    let mut seen: Vec<KeyValue> = Vec::new();
    for response in answer.responses {
        match response {
            OpResponse::Range(read) => seen.extend(read.kvs),
            OpResponse::Delete(count, gone) => {
                changed = count > 0;
                seen.extend(gone);
            }
            OpResponse::Put(_) | OpResponse::Txn(_) => {}
        }
    }
    CallOutcome::Done { revision: answer.revision, changed, seen }
}

fn plain<T>(answer: Result<T, Error>) -> CallOutcome {
    match answer {
        Ok(_) => CallOutcome::Done { revision: 0, changed: false, seen: Vec::new() },
        Err(e) => failed(e),
    }
}

/// Classifies a write's error as a definite rejection or an unknown outcome.
fn failed(error: Error) -> CallOutcome {
    match error {
        Error::Compacted { .. }
        | Error::FutureRevision
        | Error::LeaseNotFound
        | Error::LeaseTtlTooLarge
        | Error::LeaseExists
        | Error::KeyNotFound
        | Error::NoLeader
        | Error::NoSpace => CallOutcome::Refused(error),
        _ => CallOutcome::Unknown,
    }
}
