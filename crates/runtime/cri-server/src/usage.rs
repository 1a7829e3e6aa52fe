//! A snapshot of what a container has used.

use std::time::Duration;

use coracle_images::Digest;
use serde::{Deserialize, Serialize};

use crate::account::REQUEST_BUCKETS;
use crate::workload::Workload;

/// The largest memory size, disk size or instance count that a worker can report. Sums of them do not overflow.
const AMOUNT_MAX: u64 = 1 << 44;

/// Counters since the container started, and current amounts.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Usage {
    /// When the node received it, in nanoseconds since 1970.
    #[serde(skip)]
    pub(crate) measured_at: Option<i64>,
    pub(crate) cpu_ns: u64,
    pub(crate) cpu_periods: u64,
    pub(crate) throttled_periods: u64,
    pub(crate) throttled_seconds: u64,
    pub(crate) memory_bytes: u64,
    pub(crate) memory_peak_bytes: u64,
    pub(crate) oom_kills: u64,
    /// The size of the writable layer.
    pub(crate) written_bytes: u64,
    pub(crate) instances: u64,
    pub(crate) cold_starts: u64,
    pub(crate) warm_starts: u64,
    /// The cumulative count of each of the [`REQUEST_BUCKETS`].
    pub(crate) requests: [u64; REQUEST_BUCKETS.len()],
    pub(crate) failed_requests: u64,
    pub(crate) program: Option<ProgramLoad>,
}

/// How a container's main program was loaded.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct ProgramLoad {
    pub(crate) module: Digest,
    pub(crate) is_cached: bool,
    pub(crate) time: Duration,
}

impl Usage {
    pub(crate) fn of(workload: &Workload) -> Self {
        let account = workload.account();
        let throttling = account.cpu().throttling();
        let mut buckets = account.requests().buckets();
        let origin = workload.program().map(|program| &program.origin);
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
            program: origin.map(|origin| ProgramLoad {
                module: origin.module,
                is_cached: origin.is_cached,
                time: origin.load_time,
            }),
        }
    }

    /// Limits the amounts that a worker has reported.
    pub(crate) fn clamped(mut self) -> Self {
        for amount in [&mut self.memory_bytes, &mut self.written_bytes, &mut self.instances] {
            *amount = AMOUNT_MAX.min(*amount);
        }
        self
    }

    /// Keeps only the counters, since an exited container holds nothing.
    pub(crate) fn after_exit(self) -> Self {
        Self { memory_bytes: 0, written_bytes: 0, instances: 0, program: None, ..self }
    }
}
