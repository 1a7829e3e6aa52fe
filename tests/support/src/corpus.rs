//! Runs fuzz targets as ordinary tests, on their seeds and on mutated copies. Failures print the input.
//!
//! With `FUZZ_SECONDS=60`, each target runs for a minute on new mutations. That is for the targets that
//! `cargo xtask fuzz` does not have.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use std::{env, fs};

/// Mutated copies per file in an ordinary run.
const MUTATIONS: u64 = 60;
/// Bytes that are significant to some parser.
const SPECIAL_BYTES: &[u8] = b"0129eE+-./,:!=()\"{}[]$ \0\x01\x7f\x80\xc0\xff";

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

/// Returns the files of `fuzz/corpus/TARGET`.
///
/// # Panics
/// If there are none.
pub fn seeds(target: &str) -> Vec<Vec<u8>> {
    let path = Path::new(env!("CORACLE_ROOT")).join("fuzz/corpus").join(target);
    let mut files: Vec<_> = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(!files.is_empty(), "fuzz target {target} has no seeds");
    files.sort();
    files.iter().map(|file| fs::read(file).unwrap()).collect()
}

/// Changes `data` at a random offset.
pub fn corrupt(data: &mut Vec<u8>, random: &mut Random) {
    let at = random.next(data.len());
    let special = SPECIAL_BYTES[random.next(SPECIAL_BYTES.len())];
    match random.next(6) {
        0 => data.truncate(at),
        1 => data.insert(at, special),
        2 if !data.is_empty() => data[at] = special,
        3 if !data.is_empty() => data[at] ^= 1 << random.next(8),
        4 if !data.is_empty() => drop(data.remove(at)),
        _ => data.extend_from_within(at..),
    }
}

/// Runs a target that returns whether it accepted its input, on its seeds and on corrupted copies.
///
/// # Panics
/// If `fuzz` panics, or accepts no seed. Then the seeds are outdated, and fuzzing would cover only the first check.
pub fn replay(target: &str, fuzz: fn(&[u8]) -> bool) {
    assert!(seeds(target).iter().any(|seed| fuzz(seed)), "fuzz target {target} accepts none of its seeds");
    run(target, |data, _, random| corrupt(data, random), |data| _ = fuzz(data));
}

/// Runs `fuzz` on the [`seeds`] of `target`, and on copies altered by `mutate`, which may splice in other seeds.
///
/// # Panics
/// If `fuzz` panics; the message includes the input.
pub fn run(target: &str, mutate: impl Fn(&mut Vec<u8>, &[Vec<u8>], &mut Random), fuzz: impl Fn(&[u8])) {
    run_over(target, &seeds(target), mutate, fuzz);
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
