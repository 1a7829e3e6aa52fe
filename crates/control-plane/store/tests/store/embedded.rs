//! Tests of the embedded engine beyond the `Kv` trait: restarts, the data directory, and limits.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use coracle_store::{
    AutoCompaction, Embedded, EmbeddedConfig, Error, KeyRange, Kv, Op, OpenError, PutRequest, RangeRequest,
    TxnRequest, WatchMessage, WatchRequest, clock::ManualClock,
};

struct Scratch {
    _dir: tempfile::TempDir,
    path: PathBuf,
    clock: ManualClock,
}

impl Scratch {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self { path: dir.path().join("store"), _dir: dir, clock: ManualClock::default() }
    }

    fn config(&self) -> EmbeddedConfig {
        EmbeddedConfig { clock: Arc::new(self.clock.clone()), ..EmbeddedConfig::new(Some(self.path.clone())) }
    }

    async fn open(&self) -> Arc<Embedded> {
        Embedded::open(self.config()).await.unwrap()
    }
}

fn only(put: PutRequest) -> TxnRequest {
    TxnRequest { success: vec![Op::Put(put)], ..TxnRequest::default() }
}

async fn put(kv: &Embedded, key: &str, value: &str) -> i64 {
    kv.txn(only(PutRequest::new(key.to_owned(), value.to_owned()))).await.unwrap().revision
}

async fn get(kv: &Embedded, key: &str) -> Option<Vec<u8>> {
    let read = RangeRequest::new(KeyRange::Key(key.to_owned().into()));
    kv.range(read).await.unwrap().kvs.pop().map(|kv| kv.value.to_vec())
}

fn watch(prefix: &str, start_revision: i64) -> WatchRequest {
    WatchRequest { start_revision, ..WatchRequest::new(KeyRange::prefix(prefix.to_owned())) }
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_preserves_state() {
    let scratch = Scratch::new();
    let kv = scratch.open().await;
    assert_eq!(kv.status().await.unwrap().revision, 1, "a new store should start at revision 1, like etcd");
    let first = put(&kv, "/a", "1").await;
    put(&kv, "/a", "2").await;
    kv.shutdown().await;
    kv.shutdown().await;
    assert_eq!(kv.range(RangeRequest::new(KeyRange::prefix(""))).await, Err(Error::Closed));
    for round in 0..3 {
        let kv = scratch.open().await;
        let status = kv.status().await.unwrap();
        assert_eq!((status.revision, status.leader), (first + 1 + round, true));
        assert!(status.db_bytes > 0 && status.applied_index > 0);
        let past = RangeRequest { revision: first, ..RangeRequest::new(KeyRange::prefix("/a")) };
        assert_eq!(kv.range(past).await.unwrap().kvs[0].value, "1");
        assert_eq!(put(&kv, "/b", "").await, first + 2 + round);
        kv.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unclean_shutdown_loses_no_data() {
    let scratch = Scratch::new();
    for round in 0..3 {
        let kv = scratch.open().await;
        for i in 0..round {
            assert_eq!(get(&kv, &format!("/{i}")).await.unwrap(), b"v");
        }
        put(&kv, &format!("/{round}"), "v").await;
        // Simulate an abrupt exit by copying the files while the store is open.
        let copy = scratch.path.with_extension("copy");
        copy_dir(&scratch.path, &copy);
        kv.shutdown().await;
        fs::remove_dir_all(&scratch.path).unwrap();
        fs::rename(&copy, &scratch.path).unwrap();
    }
}

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn data_directory_is_exclusive() {
    let scratch = Scratch::new();
    let kv = scratch.open().await;
    assert_eq!(fs::metadata(&scratch.path).unwrap().permissions().mode() & 0o777, 0o700);
    for entry in fs::read_dir(&scratch.path).unwrap() {
        let entry = entry.unwrap();
        assert_eq!(entry.metadata().unwrap().permissions().mode() & 0o777, 0o600, "{:?}", entry.file_name());
    }
    assert!(matches!(Embedded::open(scratch.config()).await.err().unwrap(), OpenError::Locked { .. }));
    kv.shutdown().await;
    fs::write(scratch.path.join("VERSION"), "format 9\noldest-reader 9\n").unwrap();
    let error = Embedded::open(scratch.config()).await.err().unwrap();
    assert!(error.to_string().contains("use a newer version"), "{error}");
    fs::write(scratch.path.join("VERSION"), "format 2\noldest-reader 2\n").unwrap();
    fs::write(scratch.path.join("state.redb"), "not a database").unwrap();
    let error = Embedded::open(scratch.config()).await.err().unwrap();
    assert!(matches!(&error, OpenError::Corrupt { path, .. } if path.ends_with("state.redb")), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn log_growth_is_bounded() {
    let scratch = Scratch::new();
    let kv = scratch.open().await;
    let value = "x".repeat(64 * 1024);
    for _ in 0..8 {
        let puts = (0..100).map(|i| {
            let put = PutRequest::new(format!("/{}", i % 10), value.clone());
            kv.txn(only(put))
        });
        for put in futures::future::join_all(puts).await {
            put.unwrap();
        }
    }
    let entries = kv.status().await.unwrap().applied_index;
    kv.shutdown().await;
    let kv = scratch.open().await;
    assert_eq!(
        kv.status().await.unwrap().applied_index,
        entries + 1,
        "only the new term's entry should be appended"
    );
    kv.shutdown().await;
    // 50 MiB were written to the log.
    let log = fs::metadata(scratch.path.join("log.wal")).unwrap().len();
    assert!(log <= 33 * 1024 * 1024, "log of {log} bytes");
}

#[tokio::test(flavor = "multi_thread")]
async fn drops_lagging_watcher_without_blocking_others() {
    let kv = Embedded::open(EmbeddedConfig::default()).await.unwrap();
    let mut slow = kv.watch(watch("/", 0)).await.unwrap();
    let mut quick = kv.watch(watch("/", 0)).await.unwrap();
    let begin = kv.status().await.unwrap().revision;
    const WRITES: i64 = 9_000;
    let reader = tokio::spawn(async move {
        for expected in begin + 1..=begin + WRITES {
            let message = quick.recv().await.unwrap().unwrap();
            assert!(matches!(message, WatchMessage::Events { revision, .. } if revision == expected));
        }
    });
    for _ in 0..WRITES / 100 {
        let puts = (0..100).map(|i| kv.txn(only(PutRequest::new(format!("/{i}"), "v"))));
        futures::future::join_all(puts).await;
    }
    reader.await.unwrap();
    let mut last = begin;
    let end = loop {
        match slow.recv().await {
            Some(Ok(WatchMessage::Events { revision, .. })) => {
                assert_eq!(revision, last + 1);
                last = revision;
            }
            other => break other,
        }
    };
    assert!(matches!(end, Some(Err(Error::WatchLagging))), "{end:?}");
    assert!(slow.recv().await.is_none());
    let mut again = kv.watch(watch("/", last + 1)).await.unwrap();
    let message = again.recv().await.unwrap().unwrap();
    assert!(
        matches!(message, WatchMessage::Events { revision, .. } if revision == last + 1),
        "the watch should resume at the next revision"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_closes_watches() {
    let kv = Embedded::open(EmbeddedConfig::default()).await.unwrap();
    let mut stream = kv.watch(watch("/", 0)).await.unwrap();
    kv.shutdown().await;
    assert!(matches!(stream.recv().await, Some(Err(Error::Closed))));
    assert!(stream.recv().await.is_none());
    assert_eq!(kv.txn(TxnRequest::default()).await, Err(Error::Closed));
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_watches_receive_progress() {
    let scratch = Scratch::new();
    let kv = scratch.open().await;
    let mut stream = kv.watch(WatchRequest { progress_notify: true, ..watch("/mine", 0) }).await.unwrap();
    let mut silent = kv.watch(watch("/mine", 0)).await.unwrap();
    let revision = put(&kv, "/other", "").await;
    scratch.clock.advance(Duration::from_secs(11));
    let message = stream.recv().await.unwrap().unwrap();
    assert!(matches!(message, WatchMessage::Progress { revision: at } if at == revision));
    assert!(silent.try_recv().is_err());
    kv.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_linearizable_read_writes_no_log_entry() {
    let scratch = Scratch::new();
    let kv = scratch.open().await;
    put(&kv, "/a", "1").await;
    let before = kv.status().await.unwrap().applied_index;
    for _ in 0..20 {
        assert_eq!(get(&kv, "/a").await.unwrap(), b"1");
    }
    assert_eq!(kv.status().await.unwrap().applied_index, before);
    kv.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn compacts_history_automatically() {
    let scratch = Scratch::new();
    let config = EmbeddedConfig { auto_compaction: Some(AutoCompaction::Revisions(10)), ..scratch.config() };
    let kv = Embedded::open(config).await.unwrap();
    let mut newest = 0;
    for n in 0..30 {
        newest = put(&kv, "/a", &n.to_string()).await;
    }
    // Keep advancing the clock, because the engine may start its timer late.
    until(async || {
        scratch.clock.advance(Duration::from_secs(60));
        kv.status().await.unwrap().compact_revision == newest - 10
    })
    .await;
    kv.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_state_without_its_log() {
    let scratch = Scratch::new();
    let kv = scratch.open().await;
    put(&kv, "/a", "1").await;
    kv.shutdown().await;
    fs::remove_file(scratch.path.join("log.wal")).unwrap();
    let refused = Embedded::open(scratch.config()).await.map(drop).unwrap_err();
    assert!(matches!(refused, OpenError::Corrupt { .. }), "{refused}");
    assert!(refused.to_string().contains("log.wal"), "{refused}");
}

async fn granted(kv: &Embedded, key: &str, ttl_s: i64) -> i64 {
    let lease = kv.lease_grant(0, ttl_s).await.unwrap().id;
    kv.txn(only(PutRequest { lease, ..PutRequest::new(key.to_owned(), "v") })).await.unwrap();
    lease
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_survive_restart_and_never_expire_early() {
    let scratch = Scratch::new();
    let kv = scratch.open().await;
    let mut ids = vec![granted(&kv, "/short", 60).await];
    scratch.clock.advance(Duration::from_secs(50));
    kv.shutdown().await;
    let kv = scratch.open().await;
    scratch.clock.advance(Duration::from_secs(50));
    assert!(kv.lease_keep_alive(ids[0]).await.is_ok(), "the full TTL should be restored");
    ids.push(granted(&kv, "/other", 60).await);
    assert_ne!(ids[0], ids[1]);
    let mut stream = kv.watch(watch("/short", 0)).await.unwrap();
    scratch.clock.advance(Duration::from_secs(61));
    assert!(matches!(stream.recv().await, Some(Ok(WatchMessage::Events { .. }))), "the lease should expire");
    assert_eq!(get(&kv, "/short").await, None);
    kv.shutdown().await;
}

/// Polls `condition` while the engine's background tasks react to the clock.
async fn until(mut condition: impl AsyncFnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(120);
    while !condition().await {
        assert!(tokio::time::Instant::now() < deadline, "it never came");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn long_leases_are_checkpointed() {
    let scratch = Scratch::new();
    let kv = scratch.open().await;
    let kept = granted(&kv, "/kept", 1_000).await;
    let left = granted(&kv, "/left", 1_000).await;
    let applied = async || kv.status().await.unwrap().applied_index;
    let before = applied().await;
    scratch.clock.advance(Duration::from_secs(600));
    until(async || applied().await > before).await;
    let before = applied().await;
    kv.lease_keep_alive(kept).await.unwrap();
    assert!(applied().await > before, "a renewal should clear the checkpoint");
    kv.shutdown().await;
    let kv = scratch.open().await;
    let mut stream = kv.watch(watch("/", 0)).await.unwrap();
    scratch.clock.advance(Duration::from_secs(500));
    let Some(Ok(WatchMessage::Events { events, .. })) = stream.recv().await else { panic!("no event") };
    assert_eq!(events[0].kv.key, "/left", "the lease had 400 of 1000 seconds remaining");
    assert_eq!(kv.lease_keep_alive(left).await, Err(Error::LeaseNotFound));
    assert!(kv.lease_keep_alive(kept).await.is_ok());
    kv.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_that_was_dropped_can_be_opened_again() {
    let scratch = Scratch::new();
    let kv = scratch.open().await;
    put(&kv, "/a", "1").await;
    drop(kv);
    let mut kv = None;
    until(async || {
        kv = Embedded::open(scratch.config()).await.ok();
        kv.is_some()
    })
    .await;
    let kv = kv.unwrap();
    assert_eq!(get(&kv, "/a").await.unwrap(), b"1");
    kv.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn in_memory_stores_are_isolated() {
    let (one, two) =
        tokio::join!(Embedded::open(EmbeddedConfig::default()), Embedded::open(EmbeddedConfig::default()));
    let one = one.unwrap();
    let two = two.unwrap();
    put(&one, "/a", "1").await;
    assert_eq!(get(&two, "/a").await, None);
}
