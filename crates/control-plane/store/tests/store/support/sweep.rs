//! Runs many seeds, each in its own process, so that runs cannot affect each other and any seed can be
//! replayed alone.

use std::{
    env,
    ops::Range,
    process::{Child, Output, Stdio},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    thread,
    time::Duration,
};

use super::{entropy, subprocess};

/// The environment variable that selects a single seed.
pub(crate) const SEED: &str = "CORACLE_SIM_SEED";
/// The seeds to run, as `from..to`.
pub(crate) const SEEDS: &str = "CORACLE_SIM_SEEDS";

/// A seed that takes longer than this fails.
const SEED_TIMEOUT: Duration = Duration::from_secs(300);

/// The number of failures printed in full. The rest are listed by seed.
const FAILURES_SHOWN_MAX: usize = 3;

/// The seed that [`SEED`] names, or `default`.
pub(crate) fn seed_or(default: u64) -> u64 {
    env::var(SEED).ok().map_or(default, |seed| seed.parse().expect("CORACLE_SIM_SEED must be a number"))
}

/// Returns the seeds selected by [`SEED`] or [`SEEDS`], or else `default`.
fn chosen(default: Range<u64>) -> Range<u64> {
    if env::var(SEED).is_ok() {
        let seed = seed_or(0);
        return seed..seed + 1;
    }
    let Ok(range) = env::var(SEEDS) else { return default };
    let (from, to) = range.split_once("..").expect("CORACLE_SIM_SEEDS must have the form from..to");
    from.parse().expect("a seed must be a number")..to.parse().expect("a seed must be a number")
}

/// Runs a seed in this process, on a thread with seeded randomness.
pub(crate) fn isolated<T: Send + 'static>(seed: u64, run: impl FnOnce(u64) -> T + Send + 'static) -> T {
    let thread = thread::Builder::new().name(format!("seed-{seed}")).spawn(move || {
        entropy::seed(seed);
        run(seed)
    });
    match thread.expect("failed to spawn a thread").join() {
        Ok(done) => done,
        Err(panic) => std::panic::resume_unwind(panic),
    }
}

/// Runs the test `name` with a seed in a subprocess.
pub(crate) fn run_in_subprocess(name: &str, seed: u64) -> Output {
    let mut command = subprocess::command(name);
    command.env(SEED, seed.to_string()).env_remove(SEEDS);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = command.spawn().expect("failed to start the test binary");
    wait_with_timeout(child)
}

/// Waits for a process, killing it after `SEED_TIMEOUT`.
fn wait_with_timeout(child: Child) -> Output {
    let id = i32::try_from(child.id()).ok().and_then(rustix::process::Pid::from_raw);
    let (done, is_done) = mpsc::channel::<()>();
    thread::scope(|scope| {
        scope.spawn(move || {
            if let (Err(mpsc::RecvTimeoutError::Timeout), Some(id)) = (is_done.recv_timeout(SEED_TIMEOUT), id)
            {
                // The process may have just exited.
                let _ = rustix::process::kill_process(id, rustix::process::Signal::KILL);
            }
        });
        let output = child.wait_with_output();
        drop(done);
        output.expect("failed to wait for the process")
    })
}

/// The command that reproduces a seed.
pub(crate) fn replay(name: &str, seed: u64) -> String {
    format!("{SEED}={seed} cargo test -p coracle-store --test store -- --exact {name} --nocapture")
}

/// Runs the test `name` with every seed, on all cores.
///
/// # Panics
/// If a seed fails. The message shows how to reproduce it.
pub(crate) fn sweep(name: &str, default: Range<u64>) {
    let seeds = chosen(default);
    let next = AtomicU64::new(seeds.start);
    let failed: Mutex<Vec<(u64, Output)>> = Mutex::default();
    let workers = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        return;
                    }
                    let output = run_in_subprocess(name, seed);
                    if !subprocess::has_passed(&output) {
                        failed.lock().unwrap_or_else(PoisonError::into_inner).push((seed, output));
                    }
                }
            });
        }
    });
    let mut failed = failed.into_inner().unwrap_or_else(PoisonError::into_inner);
    failed.sort_by_key(|(seed, _)| *seed);
    for (seed, output) in failed.iter().take(FAILURES_SHOWN_MAX) {
        eprintln!("--- seed {seed}: {}", output.status);
        eprintln!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        eprintln!("--- replay: {}", replay(name, *seed));
    }
    let seeds: Vec<u64> = failed.iter().map(|(seed, _)| *seed).collect();
    assert!(seeds.is_empty(), "seeds {seeds:?} failed; {}", replay(name, seeds[0]));
}
