//! Executes an [`ClientOp`] and classifies its outcome from the client's point of view.

use bytes::Bytes;
use coracle_store::{
    Compare, CompareResult, CompareTarget, DeleteRequest, Error, KeyRange, KeyValue, Kv, Op, OpResponse,
    PutRequest, RangeRequest, TxnRequest, TxnResponse,
};

use super::history::{CallOutcome, ClientOp};

/// Sends the request and returns its outcome.
pub(crate) async fn perform(kv: &dyn Kv, act: &ClientOp) -> CallOutcome {
    match act {
        ClientOp::Put { key, value, lease } => {
            let put = PutRequest { lease: *lease, ..PutRequest::new(key.clone(), value.clone()) };
            wrote(kv.txn(all(vec![Op::Put(put)])).await)
        }
        ClientOp::PutBoth { keys, value } => {
            let puts = keys.iter().map(|key| Op::Put(PutRequest::new(key.clone(), value.clone())));
            wrote(kv.txn(all(puts.collect())).await)
        }
        ClientOp::Swap { key, expect, value } => wrote(kv.txn(swap(key, expect.as_deref(), value)).await),
        ClientOp::Delete { key } => {
            let range = KeyRange::Key(Bytes::from(key.clone()));
            wrote(kv.txn(all(vec![Op::Delete(DeleteRequest { range, prev_kv: true })])).await)
        }
        ClientOp::Read { range, revision, serializable } => {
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
        ClientOp::Compact { revision } => plain(kv.compact(*revision).await),
        ClientOp::Grant { id, ttl_s } => plain(kv.lease_grant(*id, *ttl_s).await),
        ClientOp::KeepAlive { id } => plain(kv.lease_keep_alive(*id).await),
        ClientOp::Revoke { id } => plain(kv.lease_revoke(*id).await),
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

fn wrote(reply: Result<TxnResponse, Error>) -> CallOutcome {
    let reply = match reply {
        Ok(reply) => reply,
        Err(e) => return failed(e),
    };
    let mut changed = reply.succeeded;
    let mut seen: Vec<KeyValue> = Vec::new();
    for response in reply.responses {
        match response {
            OpResponse::Range(read) => seen.extend(read.kvs),
            OpResponse::Delete(count, gone) => {
                changed = count > 0;
                seen.extend(gone);
            }
            OpResponse::Put(_) | OpResponse::Txn(_) => {}
        }
    }
    CallOutcome::Done { revision: reply.revision, changed, seen }
}

fn plain<T>(reply: Result<T, Error>) -> CallOutcome {
    match reply {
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
