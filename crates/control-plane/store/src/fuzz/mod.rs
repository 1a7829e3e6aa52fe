//! Fuzz entry points for the code that parses untrusted input, used by cargo-fuzz and by the corpus tests. No
//! input may cause a panic, and accepted input must round-trip.
#![allow(clippy::missing_panics_doc, reason = "fuzz targets report failures by panicking")]

#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use crate::{
    check,
    clock::ManualClock,
    codec::Reader,
    command::{Command, Proposal},
    db::DatabaseSource,
    disk_health::DiskHealth,
    etcd::{convert, pb::etcdserverpb as pb},
    kv::{Error, Op, TxnRequest},
    lessor::Lessor,
    mvcc::{
        copy::Summary,
        disk::{Disk, Meta},
        record::{Head, Record},
        snapshot,
        store::{FlushMode, Store},
    },
    raft::{self, Entry, LogId, Payload, codec},
};

/// Fuzzes client requests: the first byte selects the type, the rest is the protobuf message. Requests that
/// pass validation are applied to a store.
pub fn request(data: &[u8]) {
    let Some((kind, message)) = data.split_first() else { return };
    let message = Bytes::copy_from_slice(message);
    let one = |op: Op| Ok(TxnRequest { success: vec![op], ..TxnRequest::default() });
    let txn: Option<Result<TxnRequest, Error>> = match kind % 6 {
        0 => pb::TxnRequest::decode(message).ok().map(convert::txn_from_pb),
        1 => pb::PutRequest::decode(message).ok().map(|put| one(Op::Put(convert::put_from_pb(put)))),
        2 => {
            let read = pb::RangeRequest::decode(message).ok().map(convert::range_from_pb);
            read.map(|read| read.and_then(|read| one(Op::Range(read))))
        }
        3 => {
            let delete = pb::DeleteRangeRequest::decode(message).ok().map(convert::delete_from_pb);
            delete.map(|delete| delete.and_then(|delete| one(Op::Delete(delete))))
        }
        4 => {
            if let Ok(watch) = pb::WatchCreateRequest::decode(message) {
                let request = convert::watch_from_pb(watch, 1);
                // Any result is fine.
                let _ = check::key_range(&request.range);
                let _ = convert::watch_to_pb(&request);
            }
            None
        }
        _ => {
            if let Ok(compaction) = pb::CompactionRequest::decode(message) {
                run(vec![Command::Compact { revision: compaction.revision }]);
            }
            None
        }
    };
    if let Some(Ok(txn)) = txn
        && check::txn(&txn).is_ok()
    {
        // Round-trip through protobuf, as if sent to an external etcd.
        let again = convert::txn_from_pb(convert::txn_to_pb(&txn));
        assert!(again.is_ok_and(|again| check::txn(&again).is_ok()));
        run(vec![Command::Txn(txn)]);
    }
}

/// Encodes and decodes commands as the log would, and applies them to a store with a few keys and a lease.
fn run(commands: Vec<Command>) {
    let lessor = Arc::new(Lessor::new(Arc::new(ManualClock::default())));
    let disk = Disk::open(DatabaseSource::memory(), 1 << 20);
    let flushing = FlushMode { inline: true, ephemeral: true };
    let Ok(store) = disk.and_then(|disk| Store::new(disk, lessor, flushing, DiskHealth::default())) else {
        return;
    };
    let put = |key: &'static str| {
        let put = Op::Put(crate::kv::PutRequest::new(key, "value"));
        Command::Txn(TxnRequest { success: vec![put], ..TxnRequest::default() })
    };
    let before = vec![put("a"), put("b"), put("a"), Command::LeaseGrant { id: 7, ttl_s: 60 }];
    let all = before.into_iter().chain(commands).map(round_trip);
    for (index, command) in all.enumerate() {
        let log_id = LogId::new_term_index(1, index as u64 + 1);
        let entry = Entry { log_id, payload: Payload::Normal(Proposal::new(command)) };
        assert!(store.apply(vec![(entry, None)]).is_ok());
    }
    assert!(store.flush_all().is_ok());
    assert!(store.hash_kv(0).is_ok());
}

fn round_trip(command: Command) -> Command {
    let mut out = Vec::new();
    command.encode(&mut out);
    let mut reader = Reader::new("command", out.into());
    match Command::decode(&mut reader) {
        Ok(again) => {
            assert!(reader.expect_end().is_ok());
            assert_eq!(format!("{again:?}"), format!("{command:?}"));
            again
        }
        Err(e) => panic!("{command:?}: {e}"),
    }
}

/// Fuzzes on-disk records: the first byte selects the type, the rest is the record. Accepted records must
/// round-trip.
pub fn record(data: &[u8]) {
    let Some((kind, record)) = data.split_first() else { return };
    match kind % 9 {
        0 => {
            if let Ok(entry) = codec::decode_entry(7, record) {
                let mut out = Vec::new();
                codec::encode_entry(&entry, &mut out);
                let again = codec::decode_entry(7, &out);
                assert_eq!(again.map(|again| format!("{again:?}")).ok(), Some(format!("{entry:?}")));
            }
        }
        1 => {
            if let Ok(vote) = codec::decode_vote(record) {
                assert_eq!(codec::decode_vote(&codec::encode_vote(&vote)), Ok(vote));
            }
        }
        2 => {
            if let Ok(id) = codec::decode_log_id(record) {
                assert_eq!(codec::decode_log_id(&codec::encode_log_id(id.as_ref())), Ok(id));
            }
        }
        3 => {
            if let Ok(stored) = codec::decode_stored_membership(record) {
                let out = codec::encode_stored_membership(&stored);
                assert_eq!(codec::decode_stored_membership(&out), Ok(stored));
            }
        }
        4 => {
            if let Ok(change) = Record::decode(record) {
                let mut out = Vec::new();
                change.encode(&mut out);
                assert_eq!(Record::decode(&out), Ok(change));
            }
        }
        5 => {
            if let Ok(head) = Head::decode(record) {
                let mut out = Vec::new();
                head.encode(&mut out);
                assert_eq!(Head::decode(&out), Ok(head));
            }
        }
        6 => {
            // Only check for panics: `Meta` is written together with other rows.
            let _ = Meta::decode(record);
            let _ = Meta::decode_alarms(record);
        }
        7 => {
            let mut summary = Summary::default();
            let each = |section, key: &[u8], value: &[u8]| summary.add_row(section, key, value);
            let _ = snapshot::read(record, record.len() as u64, each);
        }
        // Any result is fine.
        _ => drop(raft::corrupt_log(record)),
    }
}
