//! Table tests of the update's transitions, and of what each phase means for the two pods.

use std::collections::BTreeSet;

use coracle_objects::pod::reason::{ERR_IMAGE_PULL, EVICTED, RUNTIME_RESTARTED};
use jiff::Timestamp;
use serde_json::json;

use super::Effect::{Poll, ReportRollback, StartTrial, WakePredecessor, WithholdStatus};
use super::*;
use crate::plan::backoff::{Failure, IMAGE_PULL};
use crate::plan::{ContainerPhase, Eviction};

/// The pod's age when its trial starts, in seconds. The deadline is 60 seconds later.
const START_S: u64 = 100;

/// The values behind an [`UpdateView`] of a replacement with one container.
struct Device {
    pod: Pod,
    containers: Vec<ContainerRecord>,
    state: PodSyncState,
    phase: Option<Phase>,
    trial: Option<Trial>,
    triggers: Option<Triggers>,
    is_ready: bool,
    is_running: bool,
    is_ending: bool,
    predecessor: Predecessor,
    has_resumed_predecessor: bool,
    is_other_version_running: bool,
    is_shutting_down: bool,
    age: Duration,
}

/// A name, a device, and the phase and effects of its next step.
type Row = (&'static str, Device, (Option<Phase>, Vec<Effect>));

#[test]
fn preparation_ends_with_the_switch_or_without_a_predecessor() {
    let orphan = || Device { predecessor: Predecessor::Gone, ..preparing() };
    let switch = || (Some(Phase::Trial(0)), vec![WakePredecessor]);
    check([
        ("new", Device { phase: None, ..preparing() }, (Some(Phase::Preparing), vec![])),
        ("nothing fetched", preparing(), stays([])),
        ("only volumes", preparing().volumes(Volumes::Mounted), stays([])),
        ("only images", preparing().prepared().volumes(Volumes::Unmounted), stays([])),
        ("prepared", preparing().prepared(), switch()),
        ("prepared orphan", orphan().prepared(), switch()),
        ("evicted", preparing().prepared().evicted(), stays([])),
        ("pull fails", preparing().pull_fails(), stays([])),
        ("mount fails", preparing().volumes(Volumes::Failed(failure("no volume"))), stays([])),
        ("orphan downloads", orphan(), stays([])),
        ("orphan's pull fails", orphan().pull_fails(), rolls_back("no route")),
        (
            "orphan's mount fails too",
            orphan().pull_fails().volumes(Volumes::Failed(failure("no volume"))),
            rolls_back("no volume"),
        ),
        ("predecessor may be restored", Device { age: RESTORE_TIMEOUT, ..orphan().pull_fails() }, stays([])),
    ]);
}

#[test]
fn trial_starts_once_every_other_version_has_stopped() {
    let waits = || stays([Poll, WithholdStatus]);
    let starts = |count| (Some(Phase::Trial(count)), vec![StartTrial]);
    check([
        ("predecessor is active", Device { predecessor: Predecessor::Active, ..switched(0) }, waits()),
        ("a version still runs", Device { is_other_version_running: true, ..switched(0) }, waits()),
        ("predecessor has stopped", switched(0), starts(1)),
        ("predecessor is gone", Device { predecessor: Predecessor::Gone, ..switched(0) }, starts(1)),
        ("one reboot", switched(1), starts(2)),
        ("four reboots", switched(4), starts(5)),
        (
            "reboot loop",
            switched(5),
            rolls_back("the node restarted 5 times before the new version was available"),
        ),
        ("evicted", switched(0).evicted(), rolls_back("low on memory")),
    ]);
}

#[test]
fn trial_ends_with_a_confirmation_or_a_rollback() {
    let available = |triggers| Device { triggers: Some(triggers), ..on_trial().ready().after(5) };
    let failing = || Triggers::Failing("trap".to_owned());
    let exits = |record: ContainerRecord| {
        let containers = ["a", "b", "c"].map(|id| ContainerRecord { id: id.to_owned(), ..record.clone() });
        Device { containers: containers.into(), ..on_trial() }
    };
    let exited = |code: i32| rolls_back(&format!("container c exited repeatedly, last with code {code}"));
    let waits = || stays([Poll, WithholdStatus]);
    check([
        ("starting", on_trial().after(59), waits()),
        ("deadline", on_trial().after(60), rolls_back("the new version was not ready within 60s")),
        ("no longer ready", on_trial().reports("Ready"), stays([Poll])),
        ("briefly ready", on_trial().ready().after(4), stays([Poll])),
        ("ready just in time", on_trial().after(59).ready().after(4), stays([Poll])),
        ("working", available(Triggers::Working), confirms()),
        ("untested", available(Triggers::Untested).after(54), stays([Poll])),
        ("untested at the deadline", available(Triggers::Untested).after(55), confirms()),
        ("failing", available(failing()).after(54), stays([Poll])),
        ("failing at the deadline", available(failing()).after(55), rolls_back("trap")),
        ("evicted", available(Triggers::Working).evicted(), rolls_back("low on memory")),
        ("two crashes", Device { containers: vec![crash(0), crash(1)], ..on_trial() }, waits()),
        ("three crashes", exits(crash(0)), exited(1)),
        ("three completions", exits(ContainerRecord { exit_code: 0, ..crash(0) }), exited(0)),
        ("three failed probes", exits(ContainerRecord { exit_code: 143, ..crash(0) }), exited(143)),
        (
            "three runtime restarts",
            exits(ContainerRecord { exit_code: 255, reason: RUNTIME_RESTARTED.to_owned(), ..crash(0) }),
            exited(255),
        ),
        ("debugging", exits(ContainerRecord { name: "debugger".to_owned(), ..crash(0) }), waits()),
    ]);
}

#[test]
fn ending_reported_and_shutting_down_apply_to_every_phase() {
    let withdrawn = || (Some(Phase::Failed("the update was withdrawn".to_owned())), vec![]);
    for (phase, if_ending, if_reported) in [
        (None, withdrawn(), confirms()),
        (Some(Phase::Preparing), withdrawn(), confirms()),
        (Some(Phase::Trial(0)), withdrawn(), confirms()),
        (Some(Phase::Trial(1)), withdrawn(), confirms()),
        (Some(Phase::Confirmed), withdrawn(), stays([])),
        (Some(failed()), stays([]), stays([])),
    ] {
        let device = || Device { phase: phase.clone(), ..switched(0).prepared() };
        let ending = || Device { is_ending: true, ..device() };
        check([
            ("ending", ending(), if_ending.clone()),
            ("ending after the report", ending().reports(rollout::CONFIRMED), if_ending),
            ("ending orphan", Device { predecessor: Predecessor::Gone, ..ending() }, stays([])),
            ("reported", device().reports(rollout::CONFIRMED), if_reported),
            ("shutdown", Device { is_shutting_down: true, ..device() }, stays([])),
            ("ending in a shutdown", Device { is_shutting_down: true, ..ending() }, stays([])),
        ]);
    }
}

#[test]
fn outcome_is_final() {
    for phase in [Phase::Confirmed, failed()] {
        let device = || Device { phase: Some(phase.clone()), ..switched(0) };
        check([
            ("ready", Device { is_ready: true, ..device() }, stays([])),
            ("evicted", device().evicted(), stays([])),
            ("crashing", Device { containers: (0..3).map(crash).collect(), ..device() }, stays([])),
        ]);
    }
}

#[test]
fn triggers_are_requested_only_to_confirm() {
    let available = || on_trial().ready().after(5);
    for (name, device, needs_triggers, keeps_trial) in [
        ("starting", on_trial(), false, true),
        ("briefly ready", on_trial().ready().after(4), false, true),
        ("available", available(), true, true),
        ("untested", Device { triggers: Some(Triggers::Untested), ..available() }, false, true),
        ("working", Device { triggers: Some(Triggers::Working), ..available() }, false, false),
        ("shutdown", Device { is_shutting_down: true, ..available() }, false, true),
    ] {
        let step = device.plan();
        assert_eq!((step.needs_triggers, step.trial.is_some()), (needs_triggers, keeps_trial), "{name}");
        assert_eq!(step.phase.is_none(), keeps_trial, "{name}");
    }
}

#[test]
fn suspended_replacement_abandons_its_trial() {
    let mut device = on_trial().after(60);
    device.state.hold = Some(Hold::Suspended);
    assert_eq!(device.plan(), Step::default());
}

#[test]
fn predecessor_resumes_once_after_the_replacement_has_stopped() {
    let rolled_back = || Device { phase: Some(failed()), ..switched(0) };
    for (name, device, expected) in [
        ("on trial", on_trial(), false),
        ("stopping", Device { is_running: true, ..rolled_back() }, false),
        ("stopped", rolled_back(), true),
        ("stopped in a shutdown", Device { is_shutting_down: true, ..rolled_back() }, true),
        ("withdrawn", Device { is_ending: true, ..switched(1) }, true),
        ("already resumed", Device { has_resumed_predecessor: true, ..rolled_back() }, false),
    ] {
        assert_eq!(device.plan().resumes_predecessor, expected, "{name}");
    }
}

#[test]
fn only_a_preparing_replacement_with_a_predecessor_is_deferred() {
    for (mut device, hold, expected) in [
        (preparing(), Some(Hold::Preparing), true),
        (preparing(), Some(Hold::Waiting), false),
        (preparing(), None, false),
        (preparing().evicted(), Some(Hold::Preparing), false),
        (Device { predecessor: Predecessor::Gone, ..preparing() }, Some(Hold::Preparing), false),
    ] {
        device.state.hold = hold;
        assert_eq!(can_defer(&device.state, device.predecessor), expected, "{:?}", device.state);
    }
}

#[test]
fn phase_determines_the_hold_and_the_condition() {
    for (phase, is_deferred, has_trial, hold, reason) in [
        (None, false, false, Some(Hold::Preparing), "Preparing"),
        (Some(Phase::Preparing), false, false, Some(Hold::Preparing), "Preparing"),
        (Some(Phase::Preparing), true, false, None, "Preparing"),
        (Some(Phase::Trial(1)), false, false, Some(Hold::Waiting), "Starting"),
        (Some(Phase::Trial(1)), false, true, None, "Starting"),
        (Some(Phase::Confirmed), false, false, None, "Available"),
        (Some(failed()), false, false, None, UPDATE_FAILED),
    ] {
        let found = standing(phase.as_ref(), is_deferred, has_trial);
        assert_eq!((found.hold, found.condition.reason), (hold, reason), "{phase:?}");
        assert_eq!(found.condition.is_true, reason == "Available", "{phase:?}");
        assert_eq!(found.is_rejected, reason == UPDATE_FAILED, "{phase:?}");
    }
}

#[test]
fn predecessor_is_suspended_while_the_replacement_runs_or_may_start() {
    let phases = [Phase::Preparing, Phase::Trial(0), Phase::Confirmed, failed()];
    for (replacement, age, expected) in [
        (Replacement::Running, RESTORE_TIMEOUT, [true; 4]),
        (Replacement::Stopped, RESTORE_TIMEOUT, [false, true, true, false]),
        (Replacement::Ended, Duration::ZERO, [false; 4]),
        (Replacement::Missing, Duration::ZERO, [false, true, true, false]),
        (Replacement::Missing, RESTORE_TIMEOUT, [false; 4]),
    ] {
        let found = phases.each_ref().map(|phase| is_suspended(phase, replacement, age));
        assert_eq!(found, expected, "{replacement:?} {age:?}");
    }
}

#[test]
fn stored_phases_keep_their_format() {
    let phases = [Phase::Preparing, Phase::Trial(2), Phase::Confirmed, failed()];
    let stored = json!(["Preparing", {"Trial": 2}, "Confirmed", {"Failed": "earlier"}]);
    assert_eq!(serde_json::to_value(&phases).unwrap(), stored);
    assert_eq!(serde_json::from_value::<Vec<Phase>>(stored).unwrap(), phases);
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
        let mut trial = Trial::new(&pod, &[crash(0)], Duration::ZERO);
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
    let init = json!([{"name": "init"}, {"name": "sidecar", "restartPolicy": "Always"}]);
    let spec = json!({"containers": [{"name": "c"}], "initContainers": init});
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
        (ContainerRecord { name: "sidecar".to_owned(), exit_code: 0, ..crash(2) }, true),
        // The kubelet has stopped it after a failed liveness probe.
        (ContainerRecord { exit_code: 143, ..crash(2) }, true),
        (ContainerRecord { name: "debugger".to_owned(), ..crash(2) }, false),
    ] {
        let records = [record];
        assert_eq!(detector.find_crash(&pod, &records, &restart_requests).is_some(), is_crash, "{records:?}");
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
fn handlers_have_until_the_deadline_to_succeed() {
    let failing = Triggers::Untested.max(Triggers::Failing("trap".into()));
    for (triggers, expected) in [
        (Triggers::Working, [Some(Phase::Confirmed), Some(Phase::Confirmed)]),
        (Triggers::Untested, [None, Some(Phase::Confirmed)]),
        (failing, [None, Some(Phase::Failed("trap".into()))]),
    ] {
        assert_eq!([false, true].map(|is_late| triggers.next_phase(is_late)), expected);
    }
}

fn check<const N: usize>(rows: [Row; N]) {
    for (name, device, expected) in rows {
        let step = device.plan();
        assert!(!step.needs_triggers, "{name}");
        assert_eq!((step.phase, step.effects), expected, "{name}, from {:?}", device.phase);
    }
}

fn stays<const N: usize>(effects: [Effect; N]) -> (Option<Phase>, Vec<Effect>) {
    (None, effects.into())
}

fn confirms() -> (Option<Phase>, Vec<Effect>) {
    (Some(Phase::Confirmed), vec![WakePredecessor])
}

fn rolls_back(cause: &str) -> (Option<Phase>, Vec<Effect>) {
    let event = ReportRollback(format!("Returned to the previous version: {cause}"));
    (Some(Phase::Failed(cause.to_owned())), vec![event])
}

/// A replacement that has fetched nothing, and whose predecessor runs.
fn preparing() -> Device {
    let metadata = json!({"uid": "new", "annotations": {(rollout::REPLACES): "old"}});
    let pod = json!({"metadata": metadata, "spec": {"containers": [{"name": "c"}]}});
    Device {
        pod: serde_json::from_value(pod).unwrap(),
        containers: Vec::new(),
        state: PodSyncState::default(),
        phase: Some(Phase::Preparing),
        trial: None,
        triggers: None,
        is_ready: false,
        is_running: false,
        is_ending: false,
        predecessor: Predecessor::Active,
        has_resumed_predecessor: false,
        is_other_version_running: false,
        is_shutting_down: false,
        age: Duration::from_secs(START_S),
    }
}

/// A replacement whose predecessor has stopped, and which earlier kubelets have started `starts` times.
fn switched(starts: u32) -> Device {
    Device { phase: Some(Phase::Trial(starts)), predecessor: Predecessor::Suspended, ..preparing() }
}

/// A replacement whose first trial has just started.
fn on_trial() -> Device {
    let device = switched(1);
    Device { trial: Some(Trial::new(&device.pod, &[], device.age)), is_running: true, ..device }
}

fn failed() -> Phase {
    Phase::Failed("earlier".to_owned())
}

fn failure(message: &str) -> Failure {
    Failure::after(None, IMAGE_PULL, ERR_IMAGE_PULL, message.to_owned(), Timestamp::UNIX_EPOCH)
}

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

impl Device {
    fn plan(&self) -> Step {
        plan(&UpdateView {
            pod: &self.pod,
            containers: &self.containers,
            state: &self.state,
            phase: self.phase.as_ref(),
            trial: self.trial.as_ref(),
            triggers: self.triggers.as_ref(),
            is_ready: self.is_ready,
            is_running: self.is_running,
            is_ending: self.is_ending,
            predecessor: self.predecessor,
            has_resumed_predecessor: self.has_resumed_predecessor,
            is_other_version_running: self.is_other_version_running,
            is_shutting_down: self.is_shutting_down,
            age: self.age,
        })
    }

    fn after(mut self, seconds: u64) -> Self {
        self.age += Duration::from_secs(seconds);
        self
    }

    /// Becomes ready, and takes the step that records it.
    fn ready(mut self) -> Self {
        self.is_ready = true;
        self.trial = self.plan().trial;
        self
    }

    /// Has a true condition in the pod's stored status.
    fn reports(mut self, condition: &str) -> Self {
        let status = json!({"conditions": [{"type": condition, "status": "True"}]});
        self.pod.status = serde_json::from_value(status).unwrap();
        self
    }

    fn volumes(mut self, volumes: Volumes) -> Self {
        self.state.volumes = volumes;
        self
    }

    fn prepared(mut self) -> Self {
        self.state.prepared.insert("c".to_owned());
        self.volumes(Volumes::Mounted)
    }

    fn pull_fails(mut self) -> Self {
        self.state.failures.insert("c".to_owned(), failure("no route"));
        self
    }

    fn evicted(mut self) -> Self {
        let message = "low on memory".to_owned();
        self.state.eviction = Some(Eviction { reason: EVICTED, message, grace_s: 0, is_rejection: false });
        self
    }
}
