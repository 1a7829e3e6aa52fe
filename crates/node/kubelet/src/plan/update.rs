//! Decides whether the new version of a DaemonSet's pod works. See [`coracle_device_rollout`].

use std::collections::BTreeSet;
use std::time::Duration;

use coracle_device_rollout as rollout;
use coracle_objects::object;
use coracle_objects::pod::reason::RUNTIME_RESTARTED;
use k8s_openapi::api::core::v1::{Container, Pod};
use serde::{Deserialize, Serialize};

use super::probe::Timing;
use super::view::{ContainerKind, ContainerPhase, ContainerRecord, containers};

/// The default time to become ready, in addition to the delays that the pod's probes declare.
const DEADLINE_DEFAULT: Duration = Duration::from_secs(60);
/// How long a container without a readiness probe must run. It is ready even if it is about to crash.
const UNPROBED_READY_MIN: Duration = Duration::from_secs(5);
/// The number of container exits that fails an update before its deadline.
const CRASHES_MAX: u32 = 3;
/// How often a trial can start. A version that takes the whole device down never reaches its deadline.
const STARTS_MAX: u32 = 5;

/// The durable progress of a replacement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The predecessor runs while the replacement is downloaded.
    Preparing,
    /// The predecessor is suspended, and the replacement has been started this many times.
    Trial(u32),
    /// The replacement has been available.
    Confirmed,
    /// The replacement never runs again, for this reason.
    Failed(String),
}

impl Phase {
    /// The phase in which a trial starts after `starts` interrupted ones.
    #[must_use]
    pub fn next_trial(starts: u32) -> Self {
        if starts >= STARTS_MAX {
            return Self::Failed(format!(
                "the node restarted {starts} times before the new version was available"
            ));
        }
        Self::Trial(starts.saturating_add(1))
    }

    /// The phase, given the `stored` one and whether the pod's status shows a confirmation.
    #[must_use]
    pub fn effective(stored: Option<Self>, is_reported: bool) -> Option<Self> {
        if is_reported && !matches!(stored, Some(Self::Failed(_))) { Some(Self::Confirmed) } else { stored }
    }

    /// Whether the predecessor must not run.
    #[must_use]
    pub fn suspends_predecessor(&self) -> bool {
        matches!(self, Self::Trial(_) | Self::Confirmed)
    }
}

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
    pub fn next_phase(self, is_past_deadline: bool) -> Option<Phase> {
        match self {
            Self::Working => Some(Phase::Confirmed),
            Self::Untested => is_past_deadline.then_some(Phase::Confirmed),
            Self::Failing(message) => is_past_deadline.then_some(Phase::Failed(message)),
        }
    }
}

/// One attempt to make a replacement available. Times are monotonic, from the start of the attempt.
#[derive(Debug, Clone)]
pub struct Trial {
    /// When the pod must be ready.
    pub deadline: Duration,
    min_ready: Duration,
    ready_since: Option<Duration>,
    /// The exited containers at the last observation.
    exited: BTreeSet<String>,
    crashes: u32,
}

impl Trial {
    /// Starts a trial. Containers that have already exited, as in a power cut, do not count as crashes.
    #[must_use]
    pub fn new(pod: &Pod, records: &[ContainerRecord]) -> Self {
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
            deadline: seconds(rollout::DEADLINE).unwrap_or(DEADLINE_DEFAULT + declared),
            min_ready: seconds(rollout::MIN_READY).unwrap_or_default().max(floor),
            ready_since: None,
            exited: exited(records).map(|record| record.id.clone()).collect(),
            crashes: 0,
        }
    }

    /// Records the pod's state. Returns the next phase once the outcome is known.
    pub fn observe(
        &mut self,
        pod: &Pod,
        records: &[ContainerRecord],
        is_ready: bool,
        now: Duration,
    ) -> Option<Phase> {
        let mut last_crash = None;
        for record in exited(records) {
            if is_unexpected_exit(pod, record) && !self.exited.contains(&record.id) {
                self.crashes = self.crashes.saturating_add(1);
                self.ready_since = None;
                last_crash = Some(record);
            }
        }
        self.exited = exited(records).map(|record| record.id.clone()).collect();
        self.ready_since = is_ready.then_some(self.ready_since.unwrap_or(now));
        if let Some(ContainerRecord { name, exit_code, .. }) =
            last_crash.filter(|_| self.crashes >= CRASHES_MAX)
        {
            return Some(Phase::Failed(format!(
                "container {name} exited repeatedly, last with code {exit_code}"
            )));
        }
        match self.ready_since {
            Some(since) => (now.saturating_sub(since) >= self.min_ready).then_some(Phase::Confirmed),
            None => (now >= self.deadline).then(|| {
                Phase::Failed(format!("the new version was not ready within {}s", self.deadline.as_secs()))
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
            !was_stopped && record.reason != RUNTIME_RESTARTED && is_unexpected_exit(pod, record)
        })
    }
}

/// Whether an exited container should have kept running or, if it is an init container, should have succeeded.
fn is_unexpected_exit(pod: &Pod, record: &ContainerRecord) -> bool {
    match pod.spec.iter().flat_map(containers).find(|(_, container)| container.name == record.name) {
        Some((ContainerKind::Init, _)) => record.exit_code != 0,
        Some(_) => true,
        // An ephemeral container, which `kubectl debug` added.
        None => false,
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

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use serde_json::json;

    use super::*;

    fn crash(attempt: u32) -> ContainerRecord {
        ContainerRecord {
            id: attempt.to_string(),
            sandbox_id: String::new(),
            name: "c".to_owned(),
            attempt,
            state: ContainerPhase::Exited,
            created_at: Timestamp::UNIX_EPOCH,
            started_at: None,
            finished_at: None,
            exit_code: 1,
            reason: String::new(),
            message: String::new(),
            image: String::new(),
            image_id: String::new(),
            hash: String::new(),
        }
    }

    #[test]
    fn trial_ends_on_stable_readiness_crashes_or_the_deadline() {
        let pod: Pod =
            serde_json::from_value(json!({"metadata": {}, "spec": {"containers": [{"name": "c"}]}})).unwrap();
        // Each step has the time, the number of crashes, and the readiness. Only the last one decides.
        for (steps, is_confirmed) in [
            (vec![(0, 0, true), (4, 0, true), (5, 0, true)], true),
            (vec![(0, 0, true), (5, 1, true), (10, 1, true)], true),
            (vec![(59, 0, true), (61, 0, true), (64, 0, true)], true),
            (vec![(0, 0, true), (3, 0, false), (60, 0, false)], false),
            (vec![(0, 1, true), (1, 2, false), (11, 3, false)], false),
        ] {
            let mut trial = Trial::new(&pod, &[crash(0)]);
            let mut outcome = None;
            for &(second, crashes, is_ready) in &steps {
                assert_eq!(outcome, None, "{steps:?}");
                let records: Vec<_> = (0..=crashes).map(crash).collect();
                outcome = trial.observe(&pod, &records, is_ready, Duration::from_secs(second));
            }
            assert_eq!(outcome.unwrap() == Phase::Confirmed, is_confirmed, "{steps:?}");
        }
    }

    #[test]
    fn exits_that_the_node_caused_are_not_crashes() {
        let spec = json!({"containers": [{"name": "c"}], "initContainers": [{"name": "init"}]});
        let pod: Pod = serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap();
        let mut detector = CrashDetector::new(&[crash(0)]);
        let restart_requests = BTreeSet::from([crash(1).id]);
        for (record, is_crash) in [
            (crash(0), false),
            (crash(1), false),
            (crash(2), true),
            (ContainerRecord { exit_code: 0, ..crash(2) }, true),
            (ContainerRecord { reason: RUNTIME_RESTARTED.to_owned(), ..crash(2) }, false),
            (ContainerRecord { name: "init".to_owned(), ..crash(2) }, true),
            (ContainerRecord { name: "init".to_owned(), exit_code: 0, ..crash(2) }, false),
            (ContainerRecord { name: "debugger".to_owned(), ..crash(2) }, false),
        ] {
            let records = [record];
            assert_eq!(
                detector.find_crash(&pod, &records, &restart_requests).is_some(),
                is_crash,
                "{records:?}"
            );
        }

        detector.expect_exits(&[ContainerRecord { state: ContainerPhase::Running, ..crash(2) }]);
        assert!(detector.find_crash(&pod, &[crash(2)], &restart_requests).is_none());
    }

    #[test]
    fn withdrawal_overrides_a_checkpointed_confirmation() {
        let failed = Some(Phase::Failed(String::new()));
        assert_eq!(Phase::effective(failed.clone(), true), failed);
        assert_eq!(Phase::effective(None, true), Some(Phase::Confirmed));
    }

    #[test]
    fn reboot_loop_fails_the_update() {
        assert_eq!(Phase::next_trial(1), Phase::Trial(2));
        assert!(!Phase::next_trial(STARTS_MAX).suspends_predecessor());
    }

    #[test]
    fn handlers_have_until_the_deadline_to_succeed() {
        let failing = Triggers::Untested.max(Triggers::Failing("trap".into()));
        for (triggers, expected) in [
            (Triggers::Working, [Some(Phase::Confirmed), Some(Phase::Confirmed)]),
            (Triggers::Untested, [None, Some(Phase::Confirmed)]),
            (failing, [None, Some(Phase::Failed("trap".into()))]),
        ] {
            assert_eq!([false, true].map(|is_late| triggers.clone().next_phase(is_late)), expected);
        }
    }
}
