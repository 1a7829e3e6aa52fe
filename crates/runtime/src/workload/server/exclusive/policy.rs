//! Decides when to add an instance and when to recycle one. Decision 47 explains the rules.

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

    /// Whether new instances can take `bytes`. A quarter of the limit is left for growth and for urgent requests.
    pub(super) fn fits(self, bytes: u64, is_urgent: bool) -> bool {
        self.limit.is_none_or(|limit| self.used + bytes <= if is_urgent { limit } else { limit / 4 * 3 })
    }
}

/// The load on instances that are expensive to create.
#[derive(Debug, Clone, Copy)]
pub(super) struct Load {
    /// Requests without an instance.
    pub(super) waiting: usize,
    pub(super) initializing: usize,
    /// Instances that are computing a response, and that are likely to be free soon.
    pub(super) computing: usize,
    /// How many instances can compute at a time.
    pub(super) parallelism: usize,
}

impl Load {
    /// Whether another instance would shorten the queue. It would not if the others use all the CPU.
    pub(super) fn needs_instance(self) -> bool {
        self.initializing < self.waiting && self.computing + self.initializing < self.parallelism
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
    fn only_urgent_requests_use_the_last_quarter() {
        let memory = Memory { limit: Some(100), used: 50 };
        let cases = [(25, false), (26, false), (50, true), (51, true)];
        assert_eq!(cases.map(|(bytes, is_urgent)| memory.fits(bytes, is_urgent)), [true, false, true, false]);
    }

    #[test]
    fn instances_are_added_only_for_unused_threads() {
        for (waiting, initializing, computing, expected) in
            [(0, 0, 0, false), (1, 0, 1, true), (1, 1, 0, false), (99, 0, 2, false), (99, 1, 1, false)]
        {
            let load = Load { waiting, initializing, computing, parallelism: 2 };
            assert_eq!(load.needs_instance(), expected, "{load:?}");
        }
    }
}
