//! The scheduling queue: the pending pods, and when to retry each.
//!
//! | queue | holds | a pod leaves it |
//! |---|---|---|
//! | active | pods ready for scheduling, by rank | when it is attempted |
//! | back-off | recently attempted pods that an event may have helped | when its back-off expires, or no pod is active |
//! | paused | pods whose last attempt failed with an error, not a rejection | when its back-off expires |
//! | unschedulable | pods that no node can run | when an event may help, or after a timeout |
//! | gated | pods that may not be scheduled yet | when it is updated |
//! | in flight | attempted pods that are being bound | when it is bound or requeued |
//!
//! The time is monotonic, from any origin, and always an argument.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use super::framework::{ClusterEvent, Framework, Rank, Rejection};
use super::pod_info::{PodInfo, Uid};

/// The backoff after a pod's first failed attempt; it doubles with every further one.
pub const BACKOFF_MIN: Duration = Duration::from_secs(1);
/// The maximum backoff.
pub const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// An unschedulable pod is retried after this long even without a relevant event, as a safety net.
pub const UNSCHEDULABLE_MAX: Duration = Duration::from_secs(300);

const POD_ADD: &str = "UnschedulablePodAdd";
const POD_UPDATE: &str = "UnschedulablePodUpdate";
const ATTEMPT_FAILURE: &str = "ScheduleAttemptFailure";

/// A scheduling attempt.
#[derive(Debug, Clone)]
pub struct Attempt {
    /// The pod.
    pub pod: Arc<PodInfo>,
    /// The attempt number, from 1.
    pub number: u32,
    /// When this attempt started.
    pub started_at: Duration,
    /// When the pod first became active.
    pub queued_at: Duration,
}

/// The number of pods in each queue, excluding those in flight.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PendingPods {
    /// Pods that are ready for scheduling.
    pub active: usize,
    /// Pods in the back-off and paused queues.
    pub backoff: usize,
    /// Pods that no node can run.
    pub unschedulable: usize,
    /// Pods that may not be scheduled yet.
    pub gated: usize,
}

/// Why pods entered a queue, in kube-scheduler's terms.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Arrival {
    /// `active`, `backoff` or `unschedulable`. The last includes gated pods.
    pub queue: &'static str,
    /// The cause, such as `NodeAdd`.
    pub event: &'static str,
}

/// The result of adding a pod to the queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Queued {
    /// It is queued.
    Waiting,
    /// A `PreEnqueue` plugin holds it back.
    Gated(Rejection),
}

/// The queue.
#[derive(Debug, Default)]
pub struct Queue {
    entries: HashMap<Uid, Entry>,
    active: BTreeMap<(Rank, u64), Uid>,
    backoff: BTreeMap<(Duration, u64), Uid>,
    paused: BTreeMap<(Duration, u64), Uid>,
    unschedulable: BTreeMap<(Duration, u64), Uid>,
    gated: usize,
    /// Counts since the last [`Queue::take_arrivals`].
    arrivals: BTreeMap<Arrival, u64>,
    /// Makes keys distinct, and orders what is otherwise equal.
    serial: u64,
}

#[derive(Debug)]
struct Entry {
    pod: Arc<PodInfo>,
    attempts: u32,
    /// The time of its last attempt.
    attempted_at: Duration,
    /// When it first became active.
    queued_at: Option<Duration>,
    rejected_by: Vec<&'static str>,
    state: QueueState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum QueueState {
    Active(Rank, u64),
    Backoff(Duration, u64),
    Paused(Duration, u64),
    Unschedulable(Duration, u64),
    Gated,
    InFlight,
}

impl Queue {
    /// Whether there is no pod, not even in flight.
    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether the pod is in the queue, in flight included.
    pub fn contains(&self, uid: &str) -> bool {
        self.entries.contains_key(uid)
    }

    /// The number of pods in each queue.
    pub fn pending(&self) -> PendingPods {
        PendingPods {
            active: self.active.len(),
            backoff: self.backoff.len() + self.paused.len(),
            unschedulable: self.unschedulable.len(),
            gated: self.gated,
        }
    }

    /// Returns how many pods entered each queue since the last call.
    pub fn take_arrivals(&mut self) -> BTreeMap<Arrival, u64> {
        std::mem::take(&mut self.arrivals)
    }

    /// Whether [`Queue::pop`] would give a pod.
    pub fn is_ready(&self, now: Duration) -> bool {
        let due = self.next_deadline().is_some_and(|due| due <= now);
        due || !self.active.is_empty() || !self.backoff.is_empty()
    }

    /// Adds or updates a pod. Only a change of its spec or labels requeues an unschedulable pod.
    pub fn put(&mut self, framework: &Framework, pod: Arc<PodInfo>, now: Duration) -> Queued {
        let gate = framework.pre_enqueue(&pod).err();
        let uid = Arc::clone(&pod.uid);
        match self.entries.get_mut(&uid) {
            Some(entry) => {
                let is_updated = is_relevant_update(&entry.pod, &pod);
                let state = entry.state;
                entry.pod = pod;
                match (state, &gate) {
                    (QueueState::InFlight, _) => {}
                    (QueueState::Gated, None) => self.activate(framework, &uid, POD_UPDATE, now),
                    (QueueState::Gated, Some(_)) => {}
                    (_, Some(_)) => self.move_to(&uid, QueueState::Gated, POD_UPDATE),
                    (QueueState::Unschedulable(..), None) if is_updated => {
                        self.requeue(framework, &uid, POD_UPDATE, now)
                    }
                    (QueueState::Active(..), None) if is_updated => {
                        self.activate(framework, &uid, POD_UPDATE, now)
                    }
                    _ => {}
                }
            }
            None => {
                // Not in any queue until it is moved below.
                let state = QueueState::InFlight;
                let entry = Entry {
                    pod,
                    attempts: 0,
                    attempted_at: now,
                    queued_at: None,
                    rejected_by: Vec::new(),
                    state,
                };
                self.entries.insert(Arc::clone(&uid), entry);
                match gate {
                    None => self.activate(framework, &uid, POD_ADD, now),
                    Some(_) => self.move_to(&uid, QueueState::Gated, POD_ADD),
                }
            }
        }
        gate.map_or(Queued::Waiting, Queued::Gated)
    }

    /// Removes a pod that was deleted or bound.
    pub fn remove(&mut self, uid: &str) {
        if let Some(entry) = self.entries.remove(uid) {
            self.leave(entry.state);
        }
    }

    /// Takes the next pod and marks it in flight. If none is active, one is taken from the backoff queue
    /// early, since that backoff only lets others go first.
    pub fn pop(&mut self, framework: &Framework, now: Duration) -> Option<Attempt> {
        self.flush(framework, now);
        let next = self.active.pop_first().map(|(_, uid)| uid);
        let uid = next.or_else(|| {
            let (_, uid) = self.backoff.pop_first()?;
            self.count_arrival("active", "PopFromBackoffQ");
            Some(uid)
        })?;
        let entry = self.entries.get_mut(&uid)?;
        entry.state = QueueState::InFlight;
        entry.attempts = entry.attempts.saturating_add(1);
        entry.attempted_at = now;
        let queued_at = entry.queued_at.unwrap_or(now);
        Some(Attempt { pod: Arc::clone(&entry.pod), number: entry.attempts, started_at: now, queued_at })
    }

    /// Moves an in-flight pod to the unschedulable set, with the plugins that rejected it.
    pub fn mark_unschedulable(&mut self, uid: &str, rejected_by: Vec<&'static str>, now: Duration) {
        let Some((uid, entry)) = self.in_flight(uid) else { return };
        entry.rejected_by = rejected_by;
        let state = QueueState::Unschedulable(now, self.next_serial());
        self.move_to(&uid, state, ATTEMPT_FAILURE);
    }

    /// Requeues an in-flight pod after an error. It waits out its whole backoff.
    pub fn retry(&mut self, framework: &Framework, uid: &str, now: Duration) {
        let Some((uid, entry)) = self.in_flight(uid) else { return };
        let due = entry.attempted_at + backoff_delay(entry.attempts);
        if due <= now {
            self.activate(framework, &uid, ATTEMPT_FAILURE, now);
        } else {
            let state = QueueState::Paused(due, self.next_serial());
            self.move_to(&uid, state, ATTEMPT_FAILURE);
        }
    }

    /// Requeues the unschedulable pods that an event may help, and returns their number. `cause` names the
    /// event in [`Arrival`].
    pub fn on_event(
        &mut self,
        framework: &Framework,
        event: &ClusterEvent<'_>,
        cause: &'static str,
        now: Duration,
    ) -> usize {
        if self.unschedulable.is_empty() || !framework.is_interested(event) {
            return 0;
        }
        let helped: Vec<Uid> = self
            .unschedulable
            .values()
            .filter(|uid| {
                let entry = self.entries.get(*uid);
                entry.is_some_and(|entry| framework.may_help(&entry.pod, &entry.rejected_by, event))
            })
            .cloned()
            .collect();
        for uid in &helped {
            self.requeue(framework, uid, cause, now);
        }
        helped.len()
    }

    /// When the next backoff or unschedulable timeout expires.
    pub fn next_deadline(&self) -> Option<Duration> {
        let backoff = self.backoff.keys().next().map(|(due, _)| *due);
        let paused = self.paused.keys().next().map(|(due, _)| *due);
        let timeout = self.unschedulable.keys().next().map(|(since, _)| *since + UNSCHEDULABLE_MAX);
        [backoff, paused, timeout].into_iter().flatten().min()
    }

    fn flush(&mut self, framework: &Framework, now: Duration) {
        while let Some(uid) = first_due(&self.backoff, now).or_else(|| first_due(&self.paused, now)) {
            self.activate(framework, &uid, "BackoffComplete", now);
        }
        let timeout = now.checked_sub(UNSCHEDULABLE_MAX);
        while let Some(uid) = timeout.and_then(|since| first_due(&self.unschedulable, since)) {
            self.requeue(framework, &uid, "UnschedulableTimeout", now);
        }
    }

    /// Activates a pod, or moves it to the backoff queue until its backoff expires.
    fn requeue(&mut self, framework: &Framework, uid: &Uid, cause: &'static str, now: Duration) {
        let Some(entry) = self.entries.get(uid) else { return };
        let due = entry.attempted_at + backoff_delay(entry.attempts);
        if entry.attempts == 0 || due <= now {
            self.activate(framework, uid, cause, now);
        } else {
            let state = QueueState::Backoff(due, self.next_serial());
            self.move_to(uid, state, cause);
        }
    }

    fn activate(&mut self, framework: &Framework, uid: &Uid, cause: &'static str, now: Duration) {
        let Some(entry) = self.entries.get_mut(uid) else { return };
        entry.queued_at.get_or_insert(now);
        // A pod that is active already keeps its turn.
        let since = match entry.state {
            QueueState::Active((_, since), _) => since,
            _ => now,
        };
        let rank = framework.rank(&entry.pod, since);
        let state = QueueState::Active(rank, self.next_serial());
        self.move_to(uid, state, cause);
    }

    fn in_flight(&mut self, uid: &str) -> Option<(Uid, &mut Entry)> {
        let entry = self.entries.get_mut(uid).filter(|entry| entry.state == QueueState::InFlight)?;
        Some((Arc::clone(&entry.pod.uid), entry))
    }

    fn move_to(&mut self, uid: &Uid, state: QueueState, cause: &'static str) {
        let Some(entry) = self.entries.get_mut(uid) else { return };
        let left = std::mem::replace(&mut entry.state, state);
        self.leave(left);
        let queue = match state {
            QueueState::Active(rank, serial) => {
                self.active.insert((rank, serial), Arc::clone(uid));
                "active"
            }
            QueueState::Backoff(due, serial) => {
                self.backoff.insert((due, serial), Arc::clone(uid));
                "backoff"
            }
            QueueState::Paused(due, serial) => {
                self.paused.insert((due, serial), Arc::clone(uid));
                "backoff"
            }
            QueueState::Unschedulable(since, serial) => {
                self.unschedulable.insert((since, serial), Arc::clone(uid));
                "unschedulable"
            }
            QueueState::Gated => {
                self.gated += 1;
                "unschedulable"
            }
            QueueState::InFlight => return,
        };
        if std::mem::discriminant(&left) != std::mem::discriminant(&state) {
            self.count_arrival(queue, cause);
        }
    }

    fn leave(&mut self, state: QueueState) {
        match state {
            QueueState::Active(rank, serial) => drop(self.active.remove(&(rank, serial))),
            QueueState::Backoff(due, serial) => drop(self.backoff.remove(&(due, serial))),
            QueueState::Paused(due, serial) => drop(self.paused.remove(&(due, serial))),
            QueueState::Unschedulable(since, serial) => drop(self.unschedulable.remove(&(since, serial))),
            QueueState::Gated => self.gated -= 1,
            QueueState::InFlight => {}
        }
    }

    fn count_arrival(&mut self, queue: &'static str, event: &'static str) {
        *self.arrivals.entry(Arrival { queue, event }).or_default() += 1;
    }

    fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }
}

/// The first pod, if it is due.
fn first_due(waiting: &BTreeMap<(Duration, u64), Uid>, now: Duration) -> Option<Uid> {
    let (&(due, _), uid) = waiting.first_key_value()?;
    (due <= now).then(|| Arc::clone(uid))
}

fn backoff_delay(attempts: u32) -> Duration {
    let doublings = attempts.saturating_sub(1).min(16);
    (BACKOFF_MIN * (1 << doublings)).min(BACKOFF_MAX)
}

fn is_relevant_update(old: &PodInfo, new: &PodInfo) -> bool {
    old.pod.spec != new.pod.spec || old.pod.metadata.labels != new.pod.metadata.labels
}

#[cfg(test)]
mod tests {
    use coracle_test_support::builders::{MakeNode, MakePod};

    use super::*;
    use crate::framework::NodeChange;
    use crate::plugins::ALL;
    use crate::testing::{MakeNodeExt as _, MakePodExt as _};

    struct Bench {
        framework: Framework,
        queue: Queue,
    }

    impl Bench {
        fn new() -> Self {
            Self { framework: Framework::new(ALL), queue: Queue::default() }
        }

        fn put(&mut self, pod: MakePod, at: u64) -> Queued {
            self.queue.put(&self.framework, pod.info(), seconds(at))
        }

        fn pop(&mut self, at: u64) -> Option<String> {
            let attempt = self.queue.pop(&self.framework, seconds(at))?;
            Some(attempt.pod.name().to_owned())
        }

        fn fail(&mut self, name: &str, plugin: &'static str, at: u64) {
            self.queue.mark_unschedulable(&format!("default/{name}"), vec![plugin], seconds(at));
        }

        fn event(&mut self, event: &ClusterEvent<'_>, at: u64) -> usize {
            self.queue.on_event(&self.framework, event, "NodeAdd", seconds(at))
        }
    }

    fn seconds(at: u64) -> Duration {
        Duration::from_secs(at)
    }

    #[test]
    fn priority_then_age() {
        let mut bench = Bench::new();
        bench.put(MakePod::new("late"), 2);
        bench.put(MakePod::new("early"), 1);
        bench.put(MakePod::new("twin"), 1);
        bench.put(MakePod::new("urgent").priority(9), 3);
        let order: Vec<_> = (0..5).map(|_| bench.pop(4)).collect();
        let names: Vec<_> = order.iter().flatten().map(String::as_str).collect();
        assert_eq!(names, ["urgent", "early", "twin", "late"]);
    }

    #[test]
    fn relevant_event_requeues_pod_behind_others() {
        let mut bench = Bench::new();
        bench.put(MakePod::new("p").req(&[("cpu", "4")]), 0);
        bench.pop(0).unwrap();
        bench.fail("p", "NodeResourcesFit", 0);
        assert_eq!(bench.pop(100), None, "nothing has happened");

        let small = MakeNode::new("a").capacity(&[("cpu", "1"), ("pods", "9")]).info();
        let large = MakeNode::new("b").info();
        let labels =
            NodeChange::between(Some(&MakeNode::new("b").arc()), &MakeNode::new("b").label("a", "b").arc());
        assert_eq!(bench.event(&ClusterEvent::NodeAdded(&small), 0), 0, "too small");
        assert_eq!(bench.event(&ClusterEvent::NodeUpdated(&large, labels), 0), 0, "labels");
        assert_eq!(bench.event(&ClusterEvent::NodeAdded(&large), 0), 1);
        assert_eq!(bench.queue.next_deadline(), Some(seconds(1)));
        bench.put(MakePod::new("fresh"), 0);
        assert_eq!(bench.pop(0).as_deref(), Some("fresh"));
        assert!(bench.queue.is_ready(seconds(0)));
        assert_eq!(bench.pop(0).as_deref(), Some("p"), "no other pod is queued");
        assert!(!bench.queue.is_ready(seconds(1000)), "all are in flight");
        let arrivals = bench.queue.take_arrivals().into_iter();
        let arrivals: Vec<_> = arrivals.map(|(arrival, pods)| (arrival.queue, arrival.event, pods)).collect();
        let expected = [
            ("active", "PopFromBackoffQ", 1),
            ("active", POD_ADD, 2),
            ("backoff", "NodeAdd", 1),
            ("unschedulable", ATTEMPT_FAILURE, 1),
        ];
        assert_eq!(arrivals, expected);
    }

    #[test]
    fn backoff_doubles_up_to_limit() {
        let pauses: Vec<u64> = (1..=6).map(|attempts| backoff_delay(attempts).as_secs()).collect();
        assert_eq!(pauses, [1, 2, 4, 8, 10, 10]);
        assert_eq!(backoff_delay(u32::MAX), BACKOFF_MAX);
        let mut bench = Bench::new();
        bench.put(MakePod::new("p"), 0);
        bench.pop(0).unwrap();
        bench.queue.retry(&bench.framework, "default/p", seconds(0));
        assert_eq!(bench.pop(0), None);
        bench.pop(1).unwrap();
        bench.queue.retry(&bench.framework, "default/p", seconds(1));
        assert_eq!(bench.pop(2), None);
        assert_eq!(bench.pop(3).as_deref(), Some("p"));
    }

    #[test]
    fn eventually_retries_unschedulable_pod() {
        let mut bench = Bench::new();
        bench.put(MakePod::new("p"), 0);
        bench.pop(0).unwrap();
        bench.fail("p", "NodeName", 0);
        assert_eq!(bench.queue.next_deadline(), Some(UNSCHEDULABLE_MAX));
        assert_eq!(bench.pop(299), None);
        assert_eq!(bench.pop(300).as_deref(), Some("p"));
    }

    #[test]
    fn gated_pod_waits_for_update() {
        let mut bench = Bench::new();
        let gated = bench.put(MakePod::new("p").gate("wait"), 0);
        assert!(matches!(gated, Queued::Gated(rejection) if rejection.plugin == "SchedulingGates"));
        assert_eq!((bench.pop(1), bench.queue.next_deadline()), (None, None));
        assert_eq!(bench.put(MakePod::new("p"), 2), Queued::Waiting);
        assert_eq!(bench.pop(2).as_deref(), Some("p"));
    }

    #[test]
    fn requeues_on_pod_updates_except_status() {
        let mut bench = Bench::new();
        bench.put(MakePod::new("p"), 0);
        bench.pop(0).unwrap();
        bench.fail("p", "NodeAffinity", 0);
        let mut status = MakePod::new("p").obj();
        status.status = Some(Default::default());
        let info = Arc::new(PodInfo::new(Arc::new(status)));
        bench.queue.put(&bench.framework, info, seconds(5));
        assert_eq!(bench.pop(5), None);
        bench.put(MakePod::new("p").label("a", "b"), 6);
        assert_eq!(bench.pop(6).as_deref(), Some("p"));
    }

    #[test]
    fn removed_pods_leave_no_trace() {
        let mut bench = Bench::new();
        for name in ["active", "flying", "stuck", "gated"] {
            bench.put(MakePod::new(name).priority(i32::from(name != "active")), 0);
        }
        bench.put(MakePod::new("gated").gate("g"), 0);
        assert_eq!(bench.pop(0).as_deref(), Some("flying"));
        assert_eq!(bench.pop(0).as_deref(), Some("stuck"));
        bench.fail("stuck", "NodeName", 0);
        assert_eq!(bench.queue.pending(), PendingPods { active: 1, backoff: 0, unschedulable: 1, gated: 1 });
        for name in ["active", "flying", "stuck", "gated"] {
            bench.queue.remove(&format!("default/{name}"));
        }
        assert!(bench.queue.is_empty() && bench.queue.next_deadline().is_none());
        assert_eq!(bench.queue.pending(), PendingPods::default());
        bench.fail("flying", "NodeName", 0);
        bench.queue.retry(&bench.framework, "default/flying", seconds(0));
        assert_eq!(bench.pop(1000), None);
    }

    #[test]
    fn any_node_requeues_pod_without_rejecting_plugin() {
        let mut bench = Bench::new();
        bench.put(MakePod::new("p"), 0);
        bench.pop(0).unwrap();
        bench.queue.mark_unschedulable("default/p", Vec::new(), seconds(0));
        assert_eq!(bench.event(&ClusterEvent::NodeAdded(&MakeNode::new("a").info()), 5), 1);
        assert_eq!(bench.pop(5).as_deref(), Some("p"));
    }
}
