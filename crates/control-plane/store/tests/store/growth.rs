//! A large store opens in seconds, its memory use depends on its cache and not its data, and its file size
//! tracks the uncompacted data.
//!
//! Writes `CORACLE_GROWTH_KEYS` (default 200,000) keys of 1 KiB; 1,000,000 take minutes. To measure memory in
//! isolation, this test binary reopens the store in a subprocess with [`CHILD`] set.

use std::{
    path::Path,
    process::Stdio,
    sync::Arc,
    time::{Duration, Instant},
};

use coracle_store::{Embedded, EmbeddedConfig, KeyRange, Kv, Op, PutRequest, RangeRequest, TxnRequest};

use crate::support::subprocess;

/// Directory that the child opens.
const CHILD: &str = "CORACLE_GROWTH_CHILD";
const VALUE_BYTES: usize = 1_024;
const KEYS_PER_TXN: usize = 100;
/// Time limit for opening the store.
const OPEN_TIME_MAX: Duration = Duration::from_secs(120);
/// The store's cache size, much smaller than its data.
const CACHE_BYTES: usize = 16 * 1024 * 1024;
/// Memory allowance on top of the cache: code, buffers and replayed log entries.
const MEMORY_OVERHEAD_MAX: usize = 112 * 1024 * 1024;
/// The number of keys per read.
const PAGE: usize = 500;

fn keys() -> usize {
    std::env::var("CORACLE_GROWTH_KEYS").map_or(200_000, |n| n.parse().unwrap())
}

async fn open(dir: &Path) -> Arc<Embedded> {
    let config = EmbeddedConfig { cache_bytes: CACHE_BYTES, ..EmbeddedConfig::new(Some(dir.to_owned())) };
    Embedded::open(config).await.unwrap()
}

async fn write_all(store: &Arc<Embedded>, keys: usize, seed: u8) {
    let firsts: Vec<usize> = (0..keys).step_by(KEYS_PER_TXN).collect();
    for batch in firsts.chunks(16) {
        let txns = batch.iter().map(|first| {
            let puts = (*first..(*first + KEYS_PER_TXN).min(keys)).map(|n| {
                // Use incompressible values.
                let value: Vec<u8> = (0..VALUE_BYTES).map(|i| (n * 31 + i * 7) as u8 ^ seed).collect();
                Op::Put(PutRequest::new(format!("/growth/{n:07}"), value))
            });
            store.txn(TxnRequest { success: puts.collect(), ..TxnRequest::default() })
        });
        for done in futures::future::join_all(txns).await {
            done.unwrap();
        }
    }
}

/// This process's peak resident memory, in bytes.
fn peak_memory() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<usize>().unwrap() * 1_024
}

#[tokio::test(flavor = "multi_thread")]
async fn child() {
    let Ok(dir) = std::env::var(CHILD) else { return };
    let begin = Instant::now();
    let store = open(dir.as_ref()).await;
    let opened = begin.elapsed();
    let count = RangeRequest { count_only: true, ..RangeRequest::new(KeyRange::prefix("/growth/")) };
    assert_eq!(store.range(count).await.unwrap().count as usize, keys());
    for first in (0..keys()).step_by(PAGE) {
        let key = |n: usize| format!("/growth/{n:07}").into();
        let page = RangeRequest::new(KeyRange::Range(key(first), key(first + PAGE)));
        let page = store.range(page).await.unwrap().kvs;
        assert_eq!(page.len(), PAGE.min(keys() - first));
        assert!(page.iter().all(|kv| kv.value.len() == VALUE_BYTES));
    }
    store.shutdown().await;
    let peak = peak_memory();
    println!("opened in {opened:?}, peak memory {} MiB", peak >> 20);
    assert!(opened < OPEN_TIME_MAX, "{opened:?}");
    assert!(peak < CACHE_BYTES + MEMORY_OVERHEAD_MAX, "{} MiB", peak >> 20);
}

fn open_again(dir: &Path) {
    let output =
        subprocess::command("growth::child").env(CHILD, dir).stderr(Stdio::inherit()).output().unwrap();
    print!("{}", String::from_utf8_lossy(&output.stdout));
    assert!(subprocess::has_passed(&output));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_store_stays_small_in_memory_and_on_disk() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path().join("store");
    let store = open(&dir).await;
    write_all(&store, keys(), 1).await;
    // Skip the shutdown, so that the next start replays the log.
    let crashed = scratch.path().join("crashed");
    drop(store);
    let lock = dir.join("LOCK");
    while std::fs::File::open(&lock).unwrap().try_lock().is_err() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    std::fs::rename(&dir, &crashed).unwrap();
    open_again(&crashed);

    // With compaction, repeated overwrites leave the file at the live data plus one round of old versions,
    // plus the slack from growing in steps.
    let store = open(&crashed).await;
    let once = store.db_bytes();
    for seed in 2..5 {
        write_all(&store, keys(), seed).await;
        let newest = store.status().await.unwrap().revision;
        store.compact_physically(newest).await.unwrap();
    }
    let often = store.db_bytes();
    assert!(often < once * 5 / 2, "the file grew from {once} to {often} bytes");
    store.defragment().await.unwrap();
    let after = store.db_bytes();
    assert!(after < once * 5 / 4, "{once} bytes, {after} after compaction and defragmentation");
    store.shutdown().await;
}
