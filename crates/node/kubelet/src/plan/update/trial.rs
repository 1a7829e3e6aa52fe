//! Judges whether a pod's containers work: during a replacement's trial, and for the rest of a rollout.
//!
//! [`health::classify_exit`] classifies each exit. This module decides which classes count.

use std::collections::BTreeSet;
use std::time::Duration;

use coracle_device_rollout as rollout;
use coracle_objects::object;
use coracle_objects::pod::health::{self, FailureReason};
use k8s_openapi::api::core::v1::{Container, Pod};

use super::Phase;
use crate::plan::probe::Timing;
use crate::plan::view::{ContainerKind, ContainerPhase, ContainerRecord, containers};

/// The default time to become ready, in addition to the delays that the pod's probes declare.
const DEADLINE_DEFAULT: Duration = Duration::from_secs(60);
/// How long a container without a readiness probe must run. It is ready even if it is about to crash.
const UNPROBED_READY_MIN: Duration = Duration::from_secs(5);
/// The number of container exits that fails an update before its deadline.
const CRASHES_MAX: u32 = 3;

/// The state of a container's MQTT and cron triggers, from best to worst.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Triggers {
    /// Each has handled an event, or there are none.
    Working,
    /// One has had no event, perhaps because its broker is unreachable.
    Untested,
    /// One has only failed, most recently with this message.
    Failing(String),
}

impl Triggers {
    /// The next phase of an otherwise available replacement. Its handlers have until the deadline to succeed.
    #[must_use]
    pub fn next_phase(&self, is_past_deadline: bool) -> Option<Phase> {
        match self {
            Self::Working => Some(Phase::Confirmed),
            Self::Untested => is_past_deadline.then_some(Phase::Confirmed),
            Self::Failing(message) => is_past_deadline.then(|| Phase::Failed(message.clone())),
        }
    }
}

/// One attempt to make a replacement available. Times are the pod's [ages](super).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trial {
    started_at: Duration,
    /// How long the pod has to become ready.
    timeout: Duration,
    min_ready: Duration,
    ready_since: Option<Duration>,
    /// The exited containers at the last observation.
    exited: BTreeSet<String>,
    crashes: u32,
}

impl Trial {
    /// Starts a trial. Containers that have already exited, as in a power cut, do not count as crashes.
    #[must_use]
    pub fn new(pod: &Pod, records: &[ContainerRecord], now: Duration) -> Self {
        let seconds = |key: &str| {
            let seconds: u32 = object::annotation(&pod.metadata, key)?.parse().ok()?;
            Some(Duration::from_secs(seconds.into()))
        };
        let all = || pod.spec.iter().flat_map(containers);
        let declared: Duration = all().map(|(_, container)| startup_time(container)).sum();
        let is_unprobed =
            all().any(|(kind, one)| kind != ContainerKind::Init && one.readiness_probe.is_none());
        let floor = if is_unprobed { UNPROBED_READY_MIN } else { Duration::ZERO };
        Self {
            started_at: now,
            timeout: seconds(rollout::DEADLINE).unwrap_or(DEADLINE_DEFAULT + declared),
            min_ready: seconds(rollout::MIN_READY).unwrap_or_default().max(floor),
            ready_since: None,
            exited: exited(records).map(|record| record.id.clone()).collect(),
            crashes: 0,
        }
    }

    /// When the pod must be ready.
    #[must_use]
    pub fn deadline(&self) -> Duration {
        self.started_at + self.timeout
    }

    /// Records the pod's state. Returns the next phase once the outcome is known.
    pub(super) fn observe(
        &mut self,
        pod: &Pod,
        records: &[ContainerRecord],
        is_ready: bool,
        now: Duration,
    ) -> Option<Phase> {
        // Interruptions count too, because the new version may be what stops the runtime.
        let mut last_crash = None;
        for record in exited(records) {
            if exit_failure(pod, record).is_some() && !self.exited.contains(&record.id) {
                self.crashes = self.crashes.saturating_add(1);
                self.ready_since = None;
                last_crash = Some(record);
            }
        }
        self.exited = exited(records).map(|record| record.id.clone()).collect();
        self.ready_since = is_ready.then_some(self.ready_since.unwrap_or(now));

        if let Some(ContainerRecord { name, exit_code, .. }) = last_crash
            && self.crashes >= CRASHES_MAX
        {
            return Some(Phase::Failed(format!(
                "container {name} exited repeatedly, last with code {exit_code}"
            )));
        }
        match self.ready_since {
            Some(since) => (now.saturating_sub(since) >= self.min_ready).then_some(Phase::Confirmed),
            None => (now >= self.deadline()).then(|| {
                Phase::Failed(format!("the new version was not ready within {}s", self.timeout.as_secs()))
            }),
        }
    }
}

/// Distinguishes the crashes of a pod's containers from the exits that the node has caused.
#[derive(Debug, Clone)]
pub struct CrashDetector {
    /// The IDs of the containers whose exits are not crashes.
    ignored: BTreeSet<String>,
}

impl CrashDetector {
    /// Ignores the containers that have already exited, because they may have stopped with the node.
    #[must_use]
    pub fn new(records: &[ContainerRecord]) -> Self {
        Self { ignored: exited(records).map(|record| record.id.clone()).collect() }
    }

    /// Ignores all current containers, because the kubelet is stopping them.
    pub fn expect_exits(&mut self, records: &[ContainerRecord]) {
        self.ignored = records.iter().map(|record| record.id.clone()).collect();
    }

    /// Finds a container that has crashed or failed a probe. An operator stopped those in `restart_requests`.
    #[must_use]
    pub fn find_crash<'a>(
        &self,
        pod: &Pod,
        records: &'a [ContainerRecord],
        restart_requests: &BTreeSet<String>,
    ) -> Option<&'a ContainerRecord> {
        exited(records).find(|record| {
            let was_stopped = self.ignored.contains(&record.id) || restart_requests.contains(&record.id);
            !was_stopped
                && exit_failure(pod, record).is_some_and(|reason| reason != FailureReason::Interrupted)
        })
    }
}

/// Classifies an exit, unless the container was meant to exit.
fn exit_failure(pod: &Pod, record: &ContainerRecord) -> Option<FailureReason> {
    // This omits ephemeral containers, which `kubectl debug` adds.
    let mut all = pod.spec.iter().flat_map(containers);
    let (kind, _) = all.find(|(_, container)| container.name == record.name)?;

    match health::classify_exit(Some(&record.reason), record.exit_code)? {
        FailureReason::Completed if kind == ContainerKind::Init => None,
        reason => Some(reason),
    }
}

fn exited(records: &[ContainerRecord]) -> impl Iterator<Item = &ContainerRecord> {
    records.iter().filter(|record| record.state == ContainerPhase::Exited)
}

/// How long a healthy container can take to become ready, according to its probes.
fn startup_time(container: &Container) -> Duration {
    let time = |timing: Timing, runs: u32| timing.initial_delay_s + timing.period_s * i64::from(runs);
    let startup = container
        .startup_probe
        .as_ref()
        .map(Timing::of)
        .map_or(0, |timing| time(timing, timing.failure_threshold));
    let readiness = container
        .readiness_probe
        .as_ref()
        .map(Timing::of)
        .map_or(0, |timing| time(timing, timing.success_threshold));
    Duration::from_secs(u32::try_from(startup.saturating_add(readiness)).unwrap_or(u32::MAX).into())
}
