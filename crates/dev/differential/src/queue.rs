//! Runs jobs on a bounded number of threads.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::{panic, thread};

/// Starts `jobs` in order, on at most `threads` threads. Returns their results in no particular order.
pub fn run<Job: Sync, Output: Send>(
    jobs: &[Job],
    threads: usize,
    execute: impl Fn(&Job) -> Output + Sync,
) -> Vec<Output> {
    let next = AtomicUsize::new(0);
    let work = || {
        let mut outputs = Vec::new();
        while let Some(job) = jobs.get(next.fetch_add(1, Ordering::Relaxed)) {
            outputs.push(execute(job));
        }
        outputs
    };

    thread::scope(|scope| {
        let workers: Vec<_> = (0..threads.min(jobs.len())).map(|_| scope.spawn(work)).collect();
        let mut outputs = Vec::new();
        for worker in workers {
            outputs.extend(worker.join().unwrap_or_else(|payload| panic::resume_unwind(payload)));
        }
        outputs
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn runs_each_job_once() {
        for threads in [1, 2, 10] {
            let mut outputs = super::run(&[1, 2, 3, 4, 5], threads, |job| job * 10);
            outputs.sort_unstable();
            assert_eq!(outputs, [10, 20, 30, 40, 50], "{threads} threads");
        }
    }
}
