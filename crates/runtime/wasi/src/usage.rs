//! A snapshot of what a container has used.

use std::time::Duration;

use coracle_host_interfaces::mqtt::QueueUsage;
use coracle_images::Digest;
use serde::{Deserialize, Serialize};

use crate::account::REQUEST_BUCKETS;
use crate::workload::Workload;

/// The largest memory size, disk size or instance count that a worker can report. Sums of them do not overflow.
const AMOUNT_MAX: u64 = 1 << 44;

/// Counters since the container started, and current amounts.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Usage {
    /// When the node received it, in nanoseconds since 1970.
    #[serde(skip)]
    pub measured_at: Option<i64>,
    /// CPU time of guests and their host calls, in nanoseconds.
    pub cpu_ns: u64,
    /// Elapsed periods of the CPU quota.
    pub cpu_periods: u64,
    /// The periods in which the quota ran out.
    pub throttled_periods: u64,
    /// Time spent waiting for the quota.
    pub throttled_seconds: u64,
    /// The memory that counts against the container's limit.
    pub memory_bytes: u64,
    /// The highest value of `memory_bytes`.
    pub memory_peak_bytes: u64,
    /// Instances that failed for lack of memory.
    pub oom_kills: u64,
    /// The size of the writable layer.
    pub written_bytes: u64,
    /// Instances that exist now.
    pub instances: u64,
    /// Instances that were created.
    pub cold_starts: u64,
    /// Requests that reused an instance.
    pub warm_starts: u64,
    /// The cumulative count of each of the [`REQUEST_BUCKETS`].
    pub requests: [u64; REQUEST_BUCKETS.len()],
    /// HTTP requests that failed.
    pub failed_requests: u64,
    /// Failed calls of MQTT and cron handlers. `None` if the container has no triggers.
    pub trigger_failures: Option<u64>,
    /// `None` if the container stores no MQTT messages, or has exited.
    pub queues: Option<QueueUsage>,
    /// `None` after the container has exited.
    pub program: Option<ProgramLoad>,
}

/// How a container's main program was loaded.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct ProgramLoad {
    /// The digest of the module's WebAssembly.
    pub module: Digest,
    /// Whether its code was in the code cache.
    pub is_cached: bool,
    /// How long compiling or loading took.
    pub time: Duration,
}

impl Usage {
    /// Measures a container in this process.
    pub fn of(workload: &Workload) -> Self {
        let account = workload.account();
        let throttling = account.cpu().throttling();
        let mut buckets = account.requests().buckets();
        let origin = workload.program().map(|program| &program.origin);
        let failures = workload.triggers().iter().map(|trigger| trigger.status.failures());
        Self {
            measured_at: None,
            cpu_ns: u64::try_from(account.cpu().used().as_nanos()).unwrap_or(u64::MAX),
            cpu_periods: throttling.periods,
            throttled_periods: throttling.throttled_periods,
            throttled_seconds: throttling.throttled_time.as_secs(),
            memory_bytes: account.memory_bytes(),
            memory_peak_bytes: account.memory_peak_bytes(),
            oom_kills: account.oom_kills(),
            written_bytes: workload.files().used_bytes(),
            instances: account.instances(),
            cold_starts: account.cold_starts(),
            warm_starts: account.warm_starts(),
            requests: std::array::from_fn(|_| buckets.next().map_or(0, |(_, count)| count)),
            failed_requests: account.requests().failed(),
            trigger_failures: failures.reduce(u64::saturating_add),
            queues: QueueUsage::of(workload.context()),
            program: origin.map(|origin| ProgramLoad {
                module: origin.module,
                is_cached: origin.is_cached,
                time: origin.load_time,
            }),
        }
    }

    /// Limits the amounts that a worker has reported.
    pub fn clamped(mut self) -> Self {
        for amount in [&mut self.memory_bytes, &mut self.written_bytes, &mut self.instances] {
            *amount = AMOUNT_MAX.min(*amount);
        }
        self
    }

    /// Adds the counters of the runs that the same container has hosted before.
    pub fn continuing(mut self, earlier: &Self) -> Self {
        for (counter, start) in [
            (&mut self.cpu_ns, earlier.cpu_ns),
            (&mut self.cpu_periods, earlier.cpu_periods),
            (&mut self.throttled_periods, earlier.throttled_periods),
            (&mut self.throttled_seconds, earlier.throttled_seconds),
            (&mut self.oom_kills, earlier.oom_kills),
            (&mut self.cold_starts, earlier.cold_starts),
        ] {
            *counter = counter.saturating_add(start);
        }
        self.memory_peak_bytes = self.memory_peak_bytes.max(earlier.memory_peak_bytes);
        self
    }

    /// Keeps only the counters, since an exited container holds nothing. The last size of its writable layer remains,
    /// because it can be a reason for eviction.
    pub fn after_exit(self) -> Self {
        Self { memory_bytes: 0, instances: 0, queues: None, program: None, ..self }
    }
}
