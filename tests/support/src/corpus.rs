//! Runs fuzz targets as ordinary tests, on every file of a checked-in corpus and on mutated copies.
//!
//! `FUZZ_SECONDS=60 cargo test fuzz` runs each target for a minute with fresh seeds. Failures print the
//! input.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use std::{env, fs};

/// Mutated copies per file in an ordinary run.
const MUTATIONS: u64 = 60;

/// A deterministic splitmix64 generator.
pub struct Random(u64);

impl Random {
    /// Creates a generator from a seed.
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns a number in `0..below`, or 0 if that range is empty.
    pub fn next(&mut self, below: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut n = self.0;
        n = (n ^ (n >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        n = (n ^ (n >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((n ^ (n >> 31)) % below.max(1) as u64) as usize
    }
}

/// Runs `fuzz` on each file of a repository directory, which must hold at least `files_min`, and on copies
/// altered by `mutate`, which may splice in other files.
///
/// # Panics
/// If `fuzz` panics; the message includes the input.
pub fn run(
    directory: &str,
    files_min: usize,
    mutate: impl Fn(&mut Vec<u8>, &[Vec<u8>], &mut Random),
    fuzz: impl Fn(&[u8]),
) {
    let path = Path::new(env!("CORACLE_ROOT")).join(directory);
    let mut files: Vec<_> = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    let corpus: Vec<Vec<u8>> = files.iter().map(|file| fs::read(file).unwrap()).collect();
    assert!(corpus.len() >= files_min, "expected at least {files_min} corpus files in {directory}");
    run_over(directory, &corpus, mutate, fuzz);
}

/// Like [`run`], with an in-memory corpus. `name` labels failures.
///
/// # Panics
/// If `fuzz` panics; the message includes the input.
pub fn run_over(
    name: &str,
    corpus: &[Vec<u8>],
    mutate: impl Fn(&mut Vec<u8>, &[Vec<u8>], &mut Random),
    fuzz: impl Fn(&[u8]),
) {
    let check = |data: &[u8]| {
        let found = catch_unwind(AssertUnwindSafe(|| fuzz(data)));
        assert!(found.is_ok(), "fuzz target {name} failed on {}", data.escape_ascii());
    };
    corpus.iter().for_each(|data| check(data));
    let duration = env::var("FUZZ_SECONDS").ok().and_then(|text| text.parse().ok()).map(Duration::from_secs);
    let first = match duration {
        Some(_) => SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs(),
        None => 0,
    };
    let started_at = Instant::now();
    for seed in first.. {
        if duration.map_or(seed >= MUTATIONS, |duration| started_at.elapsed() >= duration) {
            break;
        }
        for (n, data) in corpus.iter().enumerate() {
            let mut mutated = data.clone();
            mutate(&mut mutated, corpus, &mut Random(seed << 16 | n as u64));
            check(&mutated);
        }
    }
}
