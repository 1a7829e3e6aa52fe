//! A recorded store opens with all its data, so the format cannot change by accident.
//!
//! `tests/fixtures/v2` is a copy of a running store's directory, as after a crash: some data is in the state file
//! and some only in the log. To record a fixture in a new format, run
//! `CORACLE_WRITE_FIXTURE=DIR cargo test -p coracle-store --test store fixture::`.

use std::{fs, path::Path};

use coracle_store::{
    Compare, CompareResult, CompareTarget, DeleteRequest, Embedded, EmbeddedConfig, Error, KeyRange, Kv, Op,
    PutRequest, RangeRequest, TxnRequest, WatchMessage, WatchRequest,
};

fn put(key: &str, value: &str, lease: i64) -> Op {
    Op::Put(PutRequest { lease, ..PutRequest::new(key.to_owned(), value.to_owned()) })
}

fn txn(success: Vec<Op>) -> TxnRequest {
    let always = KeyRange::Key("/none".into());
    let always = Compare { range: always, result: CompareResult::Equal, target: CompareTarget::Version(0) };
    TxnRequest { compare: vec![always], success, failure: vec![] }
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for name in ["VERSION", "log.wal", "state.redb"] {
        copy_data(&from.join(name), &to.join(name)).unwrap();
    }
}

/// Copies a file, dropping the unused zeros at the end of a WAL.
fn copy_data(from: &Path, to: &Path) -> std::io::Result<()> {
    let bytes = fs::read(from)?;
    let end = match from.extension() {
        Some(extension) if extension == "wal" => {
            bytes.iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1)
        }
        _ => bytes.len(),
    };
    fs::write(to, &bytes[..end])
}

/// Revisions 2 to 7, compacted at 3; the last two are only in the log.
async fn write(fixture: &Path) {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path().join("store");
    let open = || Embedded::open(EmbeddedConfig::new(Some(dir.clone())));
    let kv = open().await.unwrap();
    assert_eq!(kv.lease_grant(77, 86_400).await.unwrap().id, 77);
    kv.txn(txn(vec![put("/a", "1", 0), put("/leased", "l", 77)])).await.unwrap();
    kv.txn(txn(vec![put("/a", "2", 0)])).await.unwrap();
    kv.txn(txn(vec![put("/b", "1", 0), Op::Txn(txn(vec![put("/c", "1", 0)]))])).await.unwrap();
    kv.compact(3).await.unwrap();
    let gone = Op::Delete(DeleteRequest { range: KeyRange::prefix("/b"), prev_kv: true });
    kv.txn(txn(vec![gone])).await.unwrap();
    kv.shutdown().await;
    let kv = open().await.unwrap();
    kv.txn(txn(vec![put("/a", "3", 0)])).await.unwrap();
    kv.txn(txn(vec![put("/d", "only in the log", 77)])).await.unwrap();
    copy(&dir, fixture);
    kv.shutdown().await;
}

async fn check(fixture: &Path) {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path().join("store");
    copy(fixture, &dir);
    // Restore the trailing zeros that were not copied.
    let log = fs::OpenOptions::new().write(true).open(dir.join("log.wal"));
    log.unwrap().set_len(8_192 + 16 * 1024 * 1024).unwrap();
    let kv = Embedded::open(EmbeddedConfig::new(Some(dir))).await.unwrap();
    let status = kv.status().await.unwrap();
    assert_eq!((status.revision, status.compact_revision), (7, 3));
    let read = |revision| RangeRequest { revision, ..RangeRequest::new(KeyRange::prefix("/")) };
    let states: [(i64, &[(&str, &str)]); 5] = [
        (3, &[("/a", "2"), ("/leased", "l")]),
        (4, &[("/a", "2"), ("/b", "1"), ("/c", "1"), ("/leased", "l")]),
        (5, &[("/a", "2"), ("/c", "1"), ("/leased", "l")]),
        (6, &[("/a", "3"), ("/c", "1"), ("/leased", "l")]),
        (0, &[("/a", "3"), ("/c", "1"), ("/d", "only in the log"), ("/leased", "l")]),
    ];
    for (revision, expected) in states {
        let kvs = kv.range(read(revision)).await.unwrap().kvs;
        let kvs: Vec<_> = kvs.iter().map(|kv| (kv.key.as_ref(), kv.value.as_ref())).collect();
        let expected: Vec<_> = expected.iter().map(|(k, v)| (k.as_bytes(), v.as_bytes())).collect();
        assert_eq!(kvs, expected, "at revision {revision}");
    }
    assert_eq!(kv.range(read(2)).await, Err(Error::Compacted { compact_revision: 3 }));
    let range = KeyRange::prefix("/");
    let request = WatchRequest { start_revision: 3, prev_kv: true, ..WatchRequest::new(range) };
    let mut stream = kv.watch(request).await.unwrap();
    for expected in [3, 4, 5, 6, 7] {
        let message = stream.recv().await.unwrap().unwrap();
        assert!(matches!(message, WatchMessage::Events { revision, .. } if revision == expected));
    }
    kv.lease_revoke(77).await.unwrap();
    assert_eq!(kv.range(read(0)).await.unwrap().count, 2, "the lease should retain its keys");
    kv.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn recorded_store_opens() {
    let fixtures = Path::new(env!("CORACLE_ROOT")).join("crates/control-plane/store/tests/fixtures");
    if let Some(dir) = std::env::var_os("CORACLE_WRITE_FIXTURE") {
        write(Path::new(&dir)).await;
        check(Path::new(&dir)).await;
    }
    check(&fixtures.join("v2")).await;
}
