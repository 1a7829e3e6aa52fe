//! A temporarily full or failing disk: no data is lost, writes are rejected with a reason, reads still work,
//! and the store recovers automatically.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    time::Duration,
};

use coracle_store::{
    Embedded, EmbeddedConfig, Error, KeyRange, Kv, Op, PutRequest, RangeRequest, Storage, TxnRequest,
    WatchRequest,
};
use redb::{StorageBackend as _, backends::InMemoryBackend};

const HEALTHY: u8 = 0;
const FULL: u8 = 1;
const BROKEN: u8 = 2;
/// Writes work, syncs do not.
const UNSYNCED: u8 = 3;
/// Nothing can be read.
const UNREADABLE: u8 = 4;

/// Storage with injectable faults. Clones share it.
#[derive(Debug, Clone, Default)]
struct FaultyStorage {
    storage: Arc<InMemoryBackend>,
    fault: Arc<AtomicU8>,
}

impl FaultyStorage {
    fn set(&self, fault: u8) {
        self.fault.store(fault, Ordering::SeqCst);
    }

    fn check_fault(&self, is_sync: bool) -> io::Result<()> {
        match self.fault.load(Ordering::SeqCst) {
            FULL => Err(io::Error::from_raw_os_error(28)),
            BROKEN => Err(io::Error::from_raw_os_error(5)),
            UNSYNCED if is_sync => Err(io::Error::from_raw_os_error(5)),
            _ => Ok(()),
        }
    }
}

impl coracle_store::StorageBackend for FaultyStorage {
    fn len(&self) -> io::Result<u64> {
        Ok(self.storage.len()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        if self.fault.load(Ordering::SeqCst) == UNREADABLE {
            return Err(io::Error::from_raw_os_error(5));
        }
        Ok(self.storage.read(offset, out)?)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.check_fault(false)?;
        Ok(self.storage.set_len(len)?)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.check_fault(true)
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.check_fault(false)?;
        Ok(self.storage.write(offset, data)?)
    }
}

async fn open(log: &FaultyStorage, state: &FaultyStorage) -> Arc<Embedded> {
    let storage = Storage::Backends { log: Box::new(log.clone()), state: Box::new(state.clone()) };
    Embedded::open(EmbeddedConfig::new(storage)).await.unwrap()
}

async fn put(kv: &Embedded, key: &str, value: &str) -> Result<i64, Error> {
    let put = Op::Put(PutRequest::new(key.to_owned(), value.to_owned()));
    Ok(kv.txn(TxnRequest { success: vec![put], ..TxnRequest::default() }).await?.revision)
}

async fn all(kv: &Embedded) -> Vec<(String, String)> {
    let found = kv.range(RangeRequest::new(KeyRange::prefix(""))).await.unwrap().kvs;
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    found.into_iter().map(|kv| (text(&kv.key), text(&kv.value))).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn recovers_from_log_write_errors() {
    let log = FaultyStorage::default();
    let state = FaultyStorage::default();
    let kv = open(&log, &state).await;
    let mut expected = Vec::new();
    for (round, fault) in [FULL, BROKEN, UNSYNCED, FULL].into_iter().enumerate() {
        for i in 0..50 {
            let key = format!("/{round}/{i:02}");
            let value = format!("{fault}");
            put(&kv, &key, &value).await.unwrap();
            expected.push((key, value));
        }
        log.set(fault);
        // The write that hits the fault is already in flight, so it may still be applied.
        let first = put(&kv, &format!("/doubt/{round}"), "").await;
        assert!(
            matches!(&first, Err(Error::Io(reason)) if reason.contains("may still be applied")),
            "{first:?}"
        );
        let started_at = std::time::Instant::now();
        for _ in 0..20 {
            let refused = put(&kv, "/refused", "").await;
            match fault {
                FULL => assert_eq!(refused, Err(Error::NoSpace)),
                _ => {
                    assert!(
                        matches!(&refused, Err(Error::Io(reason)) if reason.contains("log.wal")),
                        "{refused:?}"
                    )
                }
            }
        }
        assert!(started_at.elapsed() < Duration::from_secs(60), "writes blocked instead of failing");
        let others = round + usize::from(round > 0);
        assert_eq!(all(&kv).await.len(), expected.len() + others, "reads should still work");
        log.set(HEALTHY);
        while put(&kv, "/0", "back").await.is_err() {
            assert!(started_at.elapsed() < Duration::from_secs(120), "writes did not resume");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
    check(&kv, &expected).await;
    kv.shutdown().await;
    let kv = open(&log, &state).await;
    check(&kv, &expected).await;
    kv.shutdown().await;
}

async fn check(kv: &Embedded, expected: &[(String, String)]) {
    let mut found = all(kv).await;
    assert!(found.iter().any(|(key, _)| key == "/0"));
    assert!(found.iter().all(|(key, _)| key != "/refused"), "a rejected write should not be applied");
    found.retain(|(key, _)| key != "/0" && !key.starts_with("/doubt"));
    assert_eq!(found, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn recovers_from_state_file_write_errors() {
    for fault in [FULL, BROKEN, UNSYNCED] {
        let log = FaultyStorage::default();
        let state = FaultyStorage::default();
        let kv = open(&log, &state).await;
        let value = "x".repeat(100 * 1024);
        let mut written = 0;
        let mut fill = async |n: usize, value: &str| {
            for _ in 0..n {
                if let Err(e) = put(&kv, &format!("/{written:05}"), value).await {
                    return Some(e);
                }
                written += 1;
            }
            None
        };
        assert_eq!(fill(200, &value).await, None);
        state.set(fault);
        // The memtable absorbs some writes; the fault shows at the next flush.
        let refused = fill(2_000, &value).await.unwrap();
        match fault {
            FULL => assert!(refused == Error::NoSpace || refused.to_string().contains("still be applied")),
            _ => assert!(matches!(refused, Error::Io(_))),
        }
        let found =
            kv.range(RangeRequest { count_only: true, ..RangeRequest::new(KeyRange::prefix("/")) }).await;
        assert!(found.unwrap().count >= written as i64);
        state.set(HEALTHY);
        let recovery_started_at = std::time::Instant::now();
        while put(&kv, "/last", "").await.is_err() {
            assert!(recovery_started_at.elapsed() < Duration::from_secs(120), "writes did not resume");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        kv.shutdown().await;
        let kv = open(&log, &state).await;
        let keys: Vec<String> = all(&kv).await.into_iter().map(|(key, _)| key).collect();
        for (i, key) in keys.iter().take(written).enumerate() {
            assert_eq!(*key, format!("/{i:05}"));
        }
        kv.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_on_a_full_disk_can_be_closed() {
    let log = FaultyStorage::default();
    let state = FaultyStorage::default();
    let kv = open(&log, &state).await;
    put(&kv, "/a", "1").await.unwrap();
    log.set(FULL);
    state.set(FULL);
    put(&kv, "/b", "1").await.unwrap_err();
    let closed = tokio::time::timeout(Duration::from_secs(120), kv.shutdown()).await;
    closed.expect("should not wait for capacity");
    drop(kv);
    log.set(HEALTHY);
    state.set(HEALTHY);
    let kv = open(&log, &state).await;
    assert_eq!(all(&kv).await[0], ("/a".to_owned(), "1".to_owned()));
    kv.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn state_read_error_stops_store_without_data_loss() {
    let log = FaultyStorage::default();
    let state = FaultyStorage::default();
    let open = async || {
        let storage = Storage::Backends { log: Box::new(log.clone()), state: Box::new(state.clone()) };
        let config = EmbeddedConfig { cache_bytes: 64 * 1024, ..EmbeddedConfig::new(storage) };
        Embedded::open(config).await.unwrap()
    };
    let kv = open().await;
    let key = |n: usize| format!("/{n:04}");
    for n in 0..500 {
        put(&kv, &key(n), &"x".repeat(10_000)).await.unwrap();
    }
    kv.shutdown().await;

    let kv = open().await;
    let mut watch = kv.watch(WatchRequest::new(KeyRange::prefix("/none"))).await.unwrap();
    state.set(UNREADABLE);
    // A put has to read the key's previous version.
    let mut written = 0;
    while put(&kv, &key(written * 50), "new").await.is_ok() {
        written += 1;
        assert!(written < 10, "a put should hit the read fault");
    }
    let reason = tokio::time::timeout(Duration::from_secs(120), kv.wait_until_stopped())
        .await
        .expect("the store should report that it stopped");
    assert!(matches!(reason, Error::Io(_)), "{reason:?}");
    assert!(matches!(watch.recv().await, Some(Err(Error::Io(_)))), "open watches should fail");
    kv.shutdown().await;

    state.set(HEALTHY);
    let kv = open().await;
    let found = all(&kv).await;
    assert_eq!(found.len(), 500);
    assert!((0..written).all(|n| found[n * 50].1 == "new"));
    kv.shutdown().await;
}
