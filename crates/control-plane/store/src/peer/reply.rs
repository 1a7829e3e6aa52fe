//! The encoding of the leader's replies and errors for forwarded calls.

use bytes::Bytes;

use crate::{
    codec::{DecodeError, Reader, put_bytes, put_i64, put_varint},
    command::Reply,
    kv::{Error, KeyValue, Lease, OpResponse, RangeResponse, TxnResponse},
};

/// Errors that are encoded as their index in this list. It is append-only.
const PLAIN: [Error; 32] = [
    Error::FutureRevision,
    Error::LeaseNotFound,
    Error::LeaseTtlTooLarge,
    Error::LeaseExists,
    Error::KeyNotFound,
    Error::EmptyKey,
    Error::ValueProvided,
    Error::LeaseProvided,
    Error::DuplicateKey,
    Error::TooManyOps,
    Error::RequestTooLarge,
    Error::NoLeader,
    Error::LeaderChanged,
    Error::Timeout,
    Error::NoSpace,
    Error::WatchLagging,
    Error::Closed,
    Error::MemberRemoved,
    Error::MemberNotFound,
    Error::MemberExists,
    Error::PeerUrlExists,
    Error::LearnerNotReady,
    Error::NotLearner,
    Error::NotEnoughStarted,
    Error::Corrupt,
    Error::NotCapable,
    Error::NotLeader,
    Error::NotSupportedForLearner,
    Error::TooManyLearners,
    Error::TooManyRequests,
    Error::Unhealthy,
    Error::BadMemberUrls,
];

/// Codes for the errors that are not in [`PLAIN`].
const COMPACTED: u64 = 1 << 16;
const KEY_TOO_LONG: u64 = COMPACTED + 1;
const BAD_TRANSFEREE: u64 = COMPACTED + 2;
/// Any other error, as its text.
const TEXT: u64 = COMPACTED + 3;

pub(crate) fn put_error(out: &mut Vec<u8>, error: &Error) {
    if let Some(index) = PLAIN.iter().position(|plain| plain == error) {
        return put_varint(out, index as u64);
    }
    match error {
        Error::Compacted { compact_revision } => {
            put_varint(out, COMPACTED);
            put_i64(out, *compact_revision);
        }
        Error::KeyTooLong(bytes) => {
            put_varint(out, KEY_TOO_LONG);
            put_varint(out, *bytes as u64);
        }
        Error::BadLeaderTransferee => put_varint(out, BAD_TRANSFEREE),
        Error::Io(text) => {
            put_varint(out, TEXT);
            put_bytes(out, text.as_bytes());
        }
        other => {
            put_varint(out, TEXT);
            put_bytes(out, other.to_string().as_bytes());
        }
    }
}

pub(crate) fn decode_error(reader: &mut Reader) -> Result<Error, DecodeError> {
    let code = reader.varint()?;
    let plain = usize::try_from(code).ok().and_then(|code| PLAIN.get(code));
    Ok(match (code, plain) {
        (_, Some(error)) => error.clone(),
        (COMPACTED, _) => Error::Compacted { compact_revision: reader.i64()? },
        (KEY_TOO_LONG, _) => Error::KeyTooLong(reader.varint()? as usize),
        (BAD_TRANSFEREE, _) => Error::BadLeaderTransferee,
        (TEXT, _) => Error::Io(String::from_utf8_lossy(&reader.bytes()?).into_owned()),
        _ => Error::Io("the leader returned an unknown error from a newer version".into()),
    })
}

pub(crate) fn put_result<T>(out: &mut Vec<u8>, result: &Result<T, Error>, put: impl Fn(&mut Vec<u8>, &T)) {
    match result {
        Ok(value) => {
            out.push(0);
            put(out, value);
        }
        Err(e) => {
            out.push(1);
            put_error(out, e);
        }
    }
}

pub(crate) fn decode_result<T>(
    reader: &mut Reader,
    value: impl Fn(&mut Reader) -> Result<T, DecodeError>,
) -> Result<Result<T, Error>, DecodeError> {
    Ok(match reader.u8()? {
        0 => Ok(value(reader)?),
        1 => Err(decode_error(reader)?),
        _ => return Err(reader.error("invalid result tag")),
    })
}

pub(crate) fn put_lease(out: &mut Vec<u8>, lease: &Lease) {
    put_i64(out, lease.id);
    put_i64(out, lease.ttl_s);
}

pub(crate) fn decode_lease(reader: &mut Reader) -> Result<Lease, DecodeError> {
    Ok(Lease { id: reader.i64()?, ttl_s: reader.i64()? })
}

pub(crate) fn put_reply(out: &mut Vec<u8>, reply: &Reply) {
    match reply {
        Reply::Txn(result) => {
            out.push(0);
            put_result(out, result, put_txn);
        }
        Reply::Lease(result) => {
            out.push(1);
            put_result(out, result, put_lease);
        }
        Reply::Done(result) => {
            out.push(2);
            put_result(out, result, |_, ()| {});
        }
    }
}

pub(crate) fn decode_reply(reader: &mut Reader) -> Result<Reply, DecodeError> {
    Ok(match reader.u8()? {
        0 => Reply::Txn(decode_result(reader, |reader| decode_txn(reader, crate::kv::TXN_OPS_MAX))?),
        1 => Reply::Lease(decode_result(reader, decode_lease)?),
        2 => Reply::Done(decode_result(reader, |_| Ok(()))?),
        _ => return Err(reader.error("unknown reply type")),
    })
}

fn put_txn(out: &mut Vec<u8>, txn: &TxnResponse) {
    put_i64(out, txn.revision);
    out.push(u8::from(txn.succeeded));
    put_varint(out, txn.responses.len() as u64);
    for response in &txn.responses {
        match response {
            OpResponse::Range(range) => {
                out.push(0);
                put_i64(out, range.revision);
                put_i64(out, range.count);
                out.push(u8::from(range.more));
                put_kvs(out, &range.kvs);
            }
            OpResponse::Put(previous) => {
                out.push(1);
                put_kvs(out, previous.as_slice());
            }
            OpResponse::Delete(count, previous) => {
                out.push(2);
                put_i64(out, *count);
                put_kvs(out, previous);
            }
            OpResponse::Txn(nested) => {
                out.push(3);
                put_txn(out, nested);
            }
        }
    }
}

fn decode_txn(reader: &mut Reader, depth: usize) -> Result<TxnResponse, DecodeError> {
    let depth = depth.checked_sub(1).ok_or_else(|| reader.error("nested too deeply"))?;
    let revision = reader.i64()?;
    let succeeded = reader.bool()?;
    let count = reader.count()?;
    let mut responses = Vec::with_capacity(count.min(crate::kv::TXN_OPS_MAX));
    for _ in 0..count {
        responses.push(match reader.u8()? {
            0 => {
                let revision = reader.i64()?;
                let count = reader.i64()?;
                let more = reader.bool()?;
                OpResponse::Range(RangeResponse { revision, kvs: decode_kvs(reader)?, more, count })
            }
            1 => OpResponse::Put(decode_kvs(reader)?.pop()),
            2 => OpResponse::Delete(reader.i64()?, decode_kvs(reader)?),
            3 => OpResponse::Txn(decode_txn(reader, depth)?),
            _ => return Err(reader.error("unknown response")),
        });
    }
    Ok(TxnResponse { revision, succeeded, responses })
}

fn put_kvs(out: &mut Vec<u8>, kvs: &[KeyValue]) {
    put_varint(out, kvs.len() as u64);
    for kv in kvs {
        put_bytes(out, &kv.key);
        put_bytes(out, &kv.value);
        for n in [kv.create_revision, kv.mod_revision, kv.version, kv.lease] {
            put_i64(out, n);
        }
    }
}

fn decode_kvs(reader: &mut Reader) -> Result<Vec<KeyValue>, DecodeError> {
    let count = reader.count()?;
    let mut kvs = Vec::new();
    for _ in 0..count {
        let key: Bytes = reader.bytes()?;
        let value: Bytes = reader.bytes()?;
        let create_revision = reader.i64()?;
        let mod_revision = reader.i64()?;
        let version = reader.i64()?;
        let lease = reader.i64()?;
        kvs.push(KeyValue { key, value, create_revision, mod_revision, version, lease });
    }
    Ok(kvs)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round_trip(sent: &Reply) {
        let mut out = Vec::new();
        put_reply(&mut out, sent);
        let mut reader = Reader::new("reply", out.into());
        assert_eq!(format!("{:?}", decode_reply(&mut reader).unwrap()), format!("{sent:?}"));
        reader.expect_end().unwrap();
    }

    #[test]
    fn replies_and_errors_round_trip() {
        let kv = KeyValue {
            key: "k".into(),
            value: "v".into(),
            create_revision: 2,
            mod_revision: 300,
            version: 4,
            lease: -5,
        };
        let range = RangeResponse { revision: 9, kvs: vec![kv.clone(), kv.clone()], more: true, count: 7 };
        let responses = vec![
            OpResponse::Range(range),
            OpResponse::Put(None),
            OpResponse::Put(Some(kv.clone())),
            OpResponse::Delete(3, vec![kv]),
            OpResponse::Txn(TxnResponse::default()),
        ];
        round_trip(&Reply::Txn(Ok(TxnResponse { revision: 5, succeeded: true, responses })));
        round_trip(&Reply::Lease(Ok(Lease { id: 1, ttl_s: 2 })));
        round_trip(&Reply::Done(Ok(())));
        let errors = [
            Error::Compacted { compact_revision: 8 },
            Error::KeyTooLong(9_000),
            Error::Io("text".into()),
            Error::BadLeaderTransferee,
        ];
        for error in PLAIN.into_iter().chain(errors) {
            round_trip(&Reply::Done(Err(error)));
        }
    }
}
