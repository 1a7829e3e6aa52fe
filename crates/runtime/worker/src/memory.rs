//! Decides how much memory a worker may use, and which worker gives way when the node runs out.

use std::time::Duration;

/// What a worker may use besides its pods' allowance, in bytes: the engine, threads and unused instance slots.
const BASE_BYTES: u64 = 64 << 20;

/// Workers are killed outright once they exceed the node's capacity by one part in this many. The node's reserve is
/// more than twice that.
const HARD_MARGIN_DIVISOR: u64 = 16;

/// About how many bytes a thread can touch in a millisecond.
const BYTES_PER_MS: u64 = 1 << 20;

/// The shortest and the longest time between two measurements, in milliseconds.
const PERIOD_MS: (u64, u64) = (20, 1000);

/// What the kernel reports about a process.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Sample {
    /// Anonymous memory, including swapped pages and page tables. Shared code is not anonymous.
    pub(crate) bytes: u64,
    pub(crate) threads: u64,
}

/// A worker as a possible victim. Scores are `oom_score_adj` values, so a lower QoS class has a higher score.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Candidate {
    pub(crate) bytes: u64,
    /// The shared code that it holds, in bytes. The node pays for it, so it counts only when a victim is chosen.
    pub(crate) code_bytes: u64,
    /// The highest score of its running pods.
    pub(crate) container_score: Option<i64>,
    /// The lowest score of all its pods. `None` if it has none, or uses more than they allow.
    pub(crate) worker_score: Option<i64>,
}

/// What to do about the worker at an index.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Relief {
    KillContainers { index: usize, bytes: u64 },
    KillWorker(usize),
}

impl Candidate {
    fn footprint(&self) -> u64 {
        self.bytes.saturating_add(self.code_bytes)
    }
}

impl Sample {
    /// Parses `/proc/PID/status`. The kernel escapes line breaks in the name of the process.
    /// Returns `None` once the main thread has exited, which hides the memory of the others.
    pub(crate) fn parse(status: &str) -> Option<Self> {
        let field = |name| {
            let value = status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
            value.and_then(|value| value.parse::<u64>().ok())
        };
        // gVisor reports only the total.
        let kib = field("RssAnon:").or_else(|| field("VmRSS:"))?
            + field("VmSwap:").unwrap_or(0)
            + field("VmPTE:").unwrap_or(0);
        Some(Self { bytes: kib << 10, threads: field("Threads:")? })
    }
}

/// The memory that a worker's pods entitle it to, in bytes; `u64::MAX` if a pod has no limit.
///
/// Each limit counts twice, because a host call can copy all of its guest's memory. `other_bytes` are for their
/// code and their clients.
pub(crate) fn allowance(pod_limits: impl Iterator<Item = Option<u64>>, other_bytes: u64) -> u64 {
    let pods = pod_limits.map(|limit| limit.map_or(u64::MAX, |bytes| bytes.saturating_mul(2)));
    pods.fold(BASE_BYTES + other_bytes, u64::saturating_add)
}

/// The limit that follows `previous`. After a pod has left, it falls only as fast as the memory is released.
pub(crate) fn next_limit(previous: u64, allowance: u64, used: u64) -> u64 {
    previous.min(used.saturating_add(allowance)).max(allowance)
}

/// What the workers leave of `capacity` bytes.
pub(crate) fn free(workers: &[Candidate], capacity: u64) -> u64 {
    capacity.saturating_sub(workers.iter().map(|worker| worker.bytes).sum())
}

/// Decides what to kill if workers exceed `capacity` bytes. Single containers are tried first.
pub(crate) fn relieve(workers: &[Candidate], capacity: u64) -> Option<Relief> {
    let bytes = workers
        .iter()
        .map(|worker| worker.bytes)
        .sum::<u64>()
        .checked_sub(capacity)
        .filter(|excess| *excess > 0)?;
    if let Some(index) = workers.iter().position(|worker| worker.worker_score.is_none()) {
        return Some(Relief::KillWorker(index));
    }
    let (index, first) =
        workers.iter().enumerate().max_by_key(|(_, worker)| (worker.container_score, worker.footprint()))?;
    if first.container_score.is_some() && bytes <= capacity / HARD_MARGIN_DIVISOR {
        return Some(Relief::KillContainers { index, bytes });
    }
    // Killing a small worker would only delay the decision.
    let victim = workers
        .iter()
        .enumerate()
        .max_by_key(|(_, worker)| (worker.footprint() >= bytes, worker.worker_score, worker.footprint()))?;
    Some(Relief::KillWorker(victim.0))
}

/// How long it takes to use up `headroom` bytes, and so when to measure again.
pub(crate) fn period(headroom: u64) -> Duration {
    Duration::from_millis((headroom / BYTES_PER_MS).clamp(PERIOD_MS.0, PERIOD_MS.1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_excludes_shared_memory_and_ignores_the_name() {
        let status = "Name:\tRssAnon: 0\nRssAnon:\t 8 kB\nRssShmem:\t99 kB\nVmPTE:\t2 kB\nVmSwap:\t1 kB\nThreads:\t4\n";
        assert_eq!(Sample::parse(status), Some(Sample { bytes: 11 << 10, threads: 4 }));
        assert_eq!(Sample::parse("State:\tZ (zombie)\nThreads:\t4\n"), None);
    }

    #[test]
    fn one_pod_without_a_limit_lifts_the_allowance() {
        assert_eq!(allowance([Some(32 << 20), Some(64 << 20)].into_iter(), 1 << 20), 257 << 20);
        assert_eq!(allowance([Some(32 << 20), None].into_iter(), 0), u64::MAX);
    }

    #[test]
    fn limit_follows_released_memory_down_but_never_up() {
        for (previous, used, expected) in
            [(0, 500, 100), (100, 99, 100), (u64::MAX, 500, 600), (600, 5, 105), (105, 900, 105)]
        {
            assert_eq!(next_limit(previous, 100, used), expected, "{previous} {used}");
        }
    }

    #[test]
    fn code_counts_when_a_victim_is_chosen() {
        let worker = |bytes, code_bytes, score| Candidate {
            bytes,
            code_bytes,
            container_score: Some(score),
            worker_score: Some(score),
        };
        let guaranteed = worker(900, 10, -997);
        assert_eq!(relieve(&[guaranteed, worker(10, 500, 999)], 700), Some(Relief::KillWorker(1)));
        let workers = [guaranteed, worker(10, 1000, -997)];
        assert_eq!(relieve(&workers, 905), Some(Relief::KillContainers { index: 1, bytes: 5 }));
        assert_eq!(free(&workers, 1000), 90);
    }

    #[test]
    fn pressure_hits_the_lowest_class_and_then_the_largest() {
        let worker = |bytes, high, low| Candidate {
            bytes,
            code_bytes: 0,
            container_score: Some(high),
            worker_score: Some(low),
        };
        let workers =
            [worker(900, -997, -997), worker(400, 1000, -997), worker(290, 500, 500), worker(10, 1000, 1000)];
        assert_eq!(relieve(&workers, 1600), None);
        assert_eq!(relieve(&workers, 1590), Some(Relief::KillContainers { index: 1, bytes: 10 }));
        assert_eq!(relieve(&workers, 1400), Some(Relief::KillWorker(2)));
        let unused = Candidate { bytes: 5, ..Candidate::default() };
        assert_eq!(relieve(&[workers[0], unused], 900), Some(Relief::KillWorker(1)));
    }
}
