//! Decides when to add an instance and when to recycle one. Decision 47 explains the rules.

use std::time::Duration;

/// A request that has computed for this long might not end soon, so others do not wait for its instance.
const LONG_REQUEST: Duration = Duration::from_millis(250);
/// How many long requests can share a thread before other requests wait for them.
const LONG_REQUESTS_PER_THREAD: usize = 3;
/// How much an instance can grow in a container without a memory limit, in bytes.
const UNLIMITED_GROWTH_BYTES: u64 = 512 << 20;

/// A container's memory, in bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Memory {
    pub(super) limit: Option<u64>,
    pub(super) used: u64,
}

impl Memory {
    /// Whether to recycle an instance that has grown by `growth` bytes. That is due if the container would reach its
    /// limit when each of its `instances` grew by as much again.
    pub(super) fn is_outgrown(self, growth: u64, instances: u64) -> bool {
        match self.limit {
            Some(limit) => growth.saturating_mul(instances) > limit.saturating_sub(self.used),
            None => growth > UNLIMITED_GROWTH_BYTES,
        }
    }

    /// Whether new instances can take `bytes`. A quarter of the limit is left for growth.
    pub(super) fn fits(self, bytes: u64) -> bool {
        self.limit.is_none_or(|limit| self.used + bytes <= limit / 4 * 3)
    }
}

/// The load on instances that are expensive to create.
#[derive(Debug)]
pub(super) struct Load {
    /// Requests without an instance.
    pub(super) waiting: usize,
    pub(super) initializing: usize,
    /// For each instance that is computing a response, how long it has done so.
    pub(super) computing: Vec<Duration>,
    /// How many instances can compute at a time.
    pub(super) parallelism: usize,
}

impl Load {
    /// Whether another instance would shorten the queue. It would not if the others use all the CPU.
    pub(super) fn needs_instance(&self) -> bool {
        let short = self.computing.iter().filter(|time| **time < LONG_REQUEST).count();
        self.initializing < self.waiting
            && short + self.initializing < self.parallelism
            && self.computing.len() + self.initializing < self.parallelism * LONG_REQUESTS_PER_THREAD
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaking_instances_are_recycled_before_the_limit() {
        for (instances, leak) in [(1, 1), (1, 100), (2, 30), (4, 7)] {
            let mut growth = vec![0; instances];
            for request in 0..1000 {
                growth[request % instances] += leak;
                let used = growth.iter().map(|growth| 30 + growth).sum();
                assert!(used <= 256, "{instances} instances that leak {leak}: {growth:?}");
                let growth = &mut growth[request % instances];
                if (Memory { limit: Some(256), used }).is_outgrown(*growth, instances as u64) {
                    *growth = 0;
                }
            }
        }
    }

    #[test]
    fn large_instance_is_kept_unless_it_grows() {
        assert!(!Memory { limit: Some(256), used: 240 }.is_outgrown(10, 1));
        let unlimited = Memory { limit: None, used: 2 << 30 };
        assert_eq!([1 << 20, 1 << 30].map(|growth| unlimited.is_outgrown(growth, 9)), [false, true]);
    }

    #[test]
    fn instances_are_added_only_for_unused_threads() {
        for (waiting, initializing, seconds, expected) in [
            (0, 0, &[][..], false),
            (1, 0, &[0], true),
            (1, 1, &[], false),
            (99, 0, &[0, 0], false),
            (99, 1, &[0], false),
            (99, 0, &[0, 1, 1], true),
            (99, 0, &[1; 6], false),
        ] {
            let computing = seconds.iter().copied().map(Duration::from_secs).collect();
            let load = Load { waiting, initializing, computing, parallelism: 2 };
            assert_eq!(load.needs_instance(), expected, "{load:?}");
        }
    }
}
