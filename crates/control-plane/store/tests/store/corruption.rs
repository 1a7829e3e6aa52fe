//! Corrupt files are detected, and disk space and alarms are released automatically.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use coracle_store::{
    AutoCompaction, DeleteRequest, Embedded, EmbeddedConfig, Error, KeyRange, Kv, Op, OpenError, PutRequest,
    RangeRequest, Storage, TxnRequest, clock::ManualClock,
};

const KEYS: usize = 40;

fn config(dir: &Path) -> EmbeddedConfig {
    EmbeddedConfig::new(Storage::Unsynced(dir.to_owned()))
}

fn value(n: usize) -> String {
    format!("value-{n:03}-").repeat(30)
}

async fn write(kv: &Embedded, op: Op) -> Result<(), Error> {
    kv.txn(TxnRequest { success: vec![op], ..TxnRequest::default() }).await.map(drop)
}

async fn fill(dir: &Path) -> Arc<Embedded> {
    let kv = Embedded::open(config(dir)).await.unwrap();
    for n in 0..KEYS {
        write(&kv, Op::Put(PutRequest::new(format!("/{n:03}"), value(n)))).await.unwrap();
    }
    kv
}

async fn values(kv: &Embedded) -> Result<Vec<String>, Error> {
    let found = kv.range(RangeRequest::new(KeyRange::prefix("/"))).await?;
    Ok(found.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.value).into_owned()).collect())
}

fn offsets_of(path: &Path, text: &str) -> Vec<u64> {
    let bytes = fs::read(path).unwrap();
    let windows = (0..).zip(bytes.windows(text.len()).take(1 << 21));
    windows.filter(|(_, window)| *window == text.as_bytes()).map(|(at, _)| at).collect()
}

fn flip(path: &Path, at: u64, mask: u8) {
    let file = File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ mask], at).unwrap();
}

/// Damages a file in a copy of `original`. Returns whether that was reported; otherwise all data is intact.
async fn is_reported(original: &Path, name: &str, damage: impl FnOnce(&Path)) -> bool {
    let copy = tempfile::tempdir().unwrap();
    for file in ["VERSION", "log.wal", "state.redb"] {
        fs::copy(original.join(file), copy.path().join(file)).unwrap();
    }
    damage(&copy.path().join(name));
    let open = || Embedded::open(EmbeddedConfig { must_exist: true, ..config(copy.path()) });
    match open().await {
        Ok(kv) => {
            assert_eq!(values(&kv).await.unwrap(), (0..KEYS).map(value).collect::<Vec<_>>(), "{name}");
            kv.shutdown().await;
            false
        }
        Err(error) => {
            assert!(
                matches!(&error, OpenError::Corrupt { path, .. } if path.ends_with(name)),
                "{name}: {error}"
            );
            assert!(open().await.is_err(), "{name}: the second attempt must fail too");
            true
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_files_never_yield_wrong_data() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    fill(dir).await.shutdown().await;
    for name in ["VERSION", "log.wal", "state.redb"] {
        let length = dir.join(name).metadata().unwrap().len();
        for length in [0, 1, length / 2] {
            let truncate =
                |path: &Path| File::options().write(true).open(path).unwrap().set_len(length).unwrap();
            is_reported(dir, name, truncate).await;
        }
        let is_missed = is_reported(dir, name, |path| fs::remove_file(path).unwrap()).await;
        assert_eq!(is_missed, name != "VERSION", "{name}");
        // The headers, and the start of every other page that has been written.
        let bytes = fs::read(dir.join(name)).unwrap();
        let pages = (0..length.min(1 << 20)).step_by(4_096).filter(|at| bytes[*at as usize] != 0);
        for at in (0..length.min(320)).step_by(9).chain(pages.map(|at| at + 2)) {
            is_reported(dir, name, |path| flip(path, at, 1)).await;
        }
    }
    let stored = offsets_of(&dir.join("state.redb"), "value-007");
    assert!(is_reported(dir, "state.redb", |path| stored.iter().for_each(|at| flip(path, *at, 8))).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_corrupt_record_length_does_not_shorten_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let crashed = tempfile::tempdir().unwrap();
    let kv = fill(dir.path()).await;
    fs::copy(dir.path().join("log.wal"), crashed.path().join("log.wal")).unwrap();
    kv.shutdown().await;
    for file in ["VERSION", "state.redb"] {
        fs::copy(dir.path().join(file), crashed.path().join(file)).unwrap();
    }
    // The first record follows the two headers.
    for (byte, mask) in [(0, 1), (1, 4), (3, 0x80)] {
        let damage = |path: &Path| flip(path, 8_192 + byte, mask);
        assert!(is_reported(crashed.path(), "log.wal", damage).await, "byte {byte}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn corruption_while_running_stops_the_store() {
    let dir = tempfile::tempdir().unwrap();
    fill(dir.path()).await.shutdown().await;
    let kv = Embedded::open(EmbeddedConfig { cache_bytes: 0, ..config(dir.path()) }).await.unwrap();
    let path = dir.path().join("state.redb");
    offsets_of(&path, "value-007").into_iter().for_each(|at| flip(&path, at, 8));
    assert!(values(&kv).await.is_err());
    assert!(kv.wait_until_stopped().await.to_string().contains("state.redb is corrupt"));
    assert!(kv.is_corrupt() && kv.snapshot().await.is_err());
    kv.shutdown().await;
    assert!(matches!(Embedded::open(config(dir.path())).await, Err(OpenError::Corrupt { .. })));
}

/// Advances the clock until `condition` holds.
async fn advance_until(clock: &ManualClock, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(120);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out");
        clock.advance(Duration::from_secs(5));
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_data_releases_space_and_clears_the_alarm() {
    for quota_bytes in [0, 16 << 20] {
        let dir = tempfile::tempdir().unwrap();
        let clock = ManualClock::default();
        let config = EmbeddedConfig {
            quota_bytes,
            clock: Arc::new(clock.clone()),
            auto_compaction: Some(AutoCompaction::Period(Duration::from_secs(300))),
            ..config(dir.path())
        };
        let kv = Embedded::open(config).await.unwrap();
        let put = |n: usize| Op::Put(PutRequest::new(format!("/{n}"), vec![7; 500_000]));
        for n in 0..80 {
            assert!(matches!(write(&kv, put(n)).await, Ok(()) | Err(Error::NoSpace)));
        }
        assert_eq!(kv.alarms().is_empty(), quota_bytes == 0);
        drop(kv.snapshot().await.unwrap());
        assert!(kv.db_bytes() > 8 << 20);
        write(&kv, Op::Delete(DeleteRequest { range: KeyRange::prefix("/"), prev_kv: false })).await.unwrap();
        advance_until(&clock, || kv.alarms().is_empty() && kv.db_bytes() < 4 << 20).await;
        write(&kv, put(0)).await.unwrap();
        kv.shutdown().await;
    }
}
