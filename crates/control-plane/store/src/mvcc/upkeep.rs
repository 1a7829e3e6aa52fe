//! Maintenance tests: hashes do not depend on the file's layout, compacted space is reused, and
//! defragmentation releases space during concurrent reads.

use std::{
    ops::RangeInclusive,
    os::unix::fs::MetadataExt,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use super::{
    disk::{Disk, Meta},
    memtable::Memtable,
    record::{ChangeId, Head, Record},
    store::{FlushMode, Store},
};
use crate::{
    clock::ManualClock,
    command::{Command, Proposal},
    datadir::STATE_FILE,
    db::DatabaseSource,
    disk_health::DiskHealth,
    fault::Fault,
    kv::{DeleteRequest, Error, KeyRange, Op, PutRequest, RangeRequest, TxnRequest},
    lessor::Lessor,
    raft::{Entry, LogId, Payload},
};

fn open(dir: Option<&Path>) -> Arc<Store> {
    let lessor = Arc::new(Lessor::new(Arc::new(ManualClock::default())));
    let source = dir.map_or_else(DatabaseSource::memory, |dir| DatabaseSource::File(dir.join(STATE_FILE)));
    let flushing = FlushMode { inline: dir.is_none(), ephemeral: dir.is_none() };
    Store::new(Disk::open(source, 1 << 20).unwrap(), lessor, flushing, DiskHealth::default()).unwrap()
}

fn entry(index: u64, command: Command) -> Entry {
    Entry { log_id: LogId::new_term_index(1, index), payload: Payload::Normal(Proposal::new(command)) }
}

fn put(key: String, value: Vec<u8>) -> Command {
    let put = Op::Put(PutRequest::new(key, value));
    Command::Txn(TxnRequest { success: vec![put], ..TxnRequest::default() })
}

fn blocks(dir: &Path) -> u64 {
    dir.join(STATE_FILE).metadata().unwrap().blocks() * 512
}

#[test]
fn hashes_are_independent_of_file_history() {
    let dir = tempfile::tempdir().unwrap();
    let plain = open(None);
    let busy = open(Some(dir.path()));
    for index in 1..=400u64 {
        let command = match index % 17 {
            3 => {
                let range = KeyRange::Key(format!("/{}", index % 5).into());
                let delete = Op::Delete(DeleteRequest { range, prev_kv: false });
                Command::Txn(TxnRequest { success: vec![delete], ..TxnRequest::default() })
            }
            7 => Command::LeaseGrant { id: index as i64, ttl_s: 60 },
            11 if index > 100 => Command::Compact { revision: plain.revision() - 40 },
            _ => put(format!("/{}", index % 13), index.to_string().into_bytes()),
        };
        let mut two = Vec::new();
        command.encode(&mut two);
        let again = Command::decode(&mut crate::codec::Reader::new("command", two.into())).unwrap();
        plain.apply(vec![(entry(index, command), None)]).unwrap();
        busy.apply(vec![(entry(index, again), None)]).unwrap();
        match index % 29 {
            5 => busy.flush_all().unwrap(),
            9 => busy.defragment().unwrap(),
            _ => {}
        }
        assert_eq!(plain.hash_kv(0), busy.hash_kv(0), "after entry {index}");
        assert_eq!(plain.hash_all(), busy.hash_all());
        let past = plain.revision() - 20;
        assert_eq!(plain.hash_kv(past), busy.hash_kv(past));
    }
    let compact_revision = plain.meta().compact_revision;
    assert_eq!(busy.hash_kv(compact_revision - 1), Err(Error::Compacted { compact_revision }));
    assert_eq!(busy.hash_kv(plain.revision() + 1), Err(Error::FutureRevision));
    let before = plain.hash_kv(0).unwrap();
    plain.apply(vec![(entry(1_000, put("/x".into(), vec![])), None)]).unwrap();
    assert_ne!(plain.hash_kv(0).unwrap().hash, before.hash);
    busy.close().unwrap();
}

/// Generates changes with values of up to two pages. Every fifth is a key's final tombstone.
fn changes(revisions: RangeInclusive<i64>) -> Memtable {
    let mut memtable = Memtable::default();
    for revision in revisions {
        let is_live = revision % 5 != 0;
        let key = if is_live { format!("/{}", revision % 4) } else { format!("/gone/{revision}") };
        let value = if is_live { vec![7_u8; revision as usize * 100] } else { Vec::new() };
        let change_id = ChangeId { revision, sub: 0 };
        let head = Head { change_id, create_revision: revision, version: is_live.into(), lease: 0 };
        let prev = memtable.newest(key.as_bytes()).map(|record| record.head.change_id);
        memtable.push(Arc::new(Record { head, key: key.into(), value: value.into(), prev }));
    }
    memtable
}

#[test]
fn repeating_a_committed_write_is_idempotent() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::open(DatabaseSource::File(dir.path().join(STATE_FILE)), 1 << 20).unwrap();
    let rows = || {
        let mut rows = Vec::new();
        let each = |_, key: &[u8], value: &[u8]| {
            rows.push((key.to_vec(), value.to_vec()));
            Ok::<(), Fault>(())
        };
        disk.view().unwrap().for_each_row(each).unwrap();
        rows
    };
    disk.write(&changes(2..=40), Meta { revision: 40, ..Meta::default() }).unwrap();
    let newer = changes(41..=80);
    let meta = Meta { revision: 80, compact_revision: 60, ..Meta::default() };
    disk.write(&newer, meta.clone()).unwrap();
    let once = rows();
    disk.write(&newer, meta).unwrap();
    assert_eq!(rows(), once);
}

#[test]
fn space_is_reused_after_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(Some(dir.path()));
    let mut index = 0;
    let mut sizes = Vec::new();
    for _ in 0..12 {
        for n in 0..500 {
            index += 1;
            store.apply(vec![(entry(index, put(format!("/{n}"), vec![index as u8; 4_096])), None)]).unwrap();
        }
        index += 1;
        let compact = Command::Compact { revision: store.revision() };
        store.apply(vec![(entry(index, compact), None)]).unwrap();
        store.flush_all().unwrap();
        sizes.push(blocks(dir.path()));
    }
    // 2 MB of data are written twelve times.
    let early = sizes[3];
    let late = sizes[11];
    assert!(late <= early + early / 4, "the file keeps growing: {sizes:?}");
    let in_use = store.view().bytes_in_use.unwrap();
    assert!((2_000_000..2_200_000).contains(&in_use), "{in_use}");
    store.close().unwrap();
}

#[test]
fn defragmentation_frees_space_during_reads_and_writes() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(Some(dir.path()));
    for index in 1..=4_000u64 {
        store.apply(vec![(entry(index, put(format!("/{index:05}"), vec![7; 4_096])), None)]).unwrap();
    }
    let range = KeyRange::Range("/00100".into(), "/99999".into());
    let delete = Op::Delete(DeleteRequest { range, prev_kv: false });
    let delete = Command::Txn(TxnRequest { success: vec![delete], ..TxnRequest::default() });
    store.apply(vec![(entry(4_001, delete), None)]).unwrap();
    let old_view = {
        store.flush_all().unwrap();
        store.view()
    };
    store.apply(vec![(entry(4_002, Command::Compact { revision: store.revision() }), None)]).unwrap();
    store.flush_all().unwrap();
    let before = blocks(dir.path());
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                let read = RangeRequest::new(KeyRange::Range("/00000".into(), "/00100".into()));
                assert_eq!(store.range(&read).unwrap().count, 99);
            }
        });
        scope.spawn(|| {
            // Keep this small: the writer bypasses backpressure.
            for index in 4_003..8_000 {
                store.apply(vec![(entry(index, put("/w".into(), vec![])), None)]).unwrap();
            }
        });
        for _ in 0..5 {
            store.defragment().unwrap();
        }
        done.store(true, Ordering::Relaxed);
    });
    let after = blocks(dir.path());
    assert!(after < before / 4, "{before} bytes became {after}");
    assert_eq!(old_view.changes(0).unwrap().count(), 4_000 + 3_901, "an existing view stays readable");
    drop(old_view);
    store.close().unwrap();
    let again = open(Some(dir.path()));
    assert!(!dir.path().join("state.redb.new").exists());
    assert_eq!(again.range(&RangeRequest::new(KeyRange::Key("/00099".into()))).unwrap().count, 1);
    again.close().unwrap();
}

#[test]
fn heartbeats_do_not_cause_frequent_flushes() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(Some(dir.path()));
    let write = |bytes| put("/lease".into(), vec![0; bytes]);
    let steps = [
        (write(1), false),
        (write(1), true),
        (Command::Compact { revision: 2 }, false),
        (write(300_000), false),
    ];
    for (index, (command, is_deferred)) in (1..).zip(steps) {
        store.apply(vec![(entry(index, command), None)]).unwrap();
        assert_eq!(
            store.take_flush_delay().is_some_and(|delay| delay.as_secs() > 60),
            is_deferred,
            "{index}"
        );
    }
    store.close().unwrap();
}
