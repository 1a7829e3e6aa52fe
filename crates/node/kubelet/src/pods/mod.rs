//! The pod manager: one shared entry per pod on this node, each with an inbox for updates.
//!
//! An update (of the object, its containers or its probes) goes into the entry's inbox, and the entry is
//! queued if it has no running worker. Delayed work is scheduled in [`Timers`]. So an idle pod costs only
//! memory.

mod allocations;
mod updates;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use coracle_client::Delta;
use coracle_client::events::Type;
use coracle_cri::runtime::v1 as cri;
use coracle_device_rollout as rollout;
use coracle_objects::object::{self, is_finished};
use coracle_objects::pod::health::Failure;
use coracle_objects::pod::host_ports;
use coracle_objects::pod::resources::{Resources, pod_requests};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use self::allocations::Allocations;
use self::updates::Updates;
use crate::config::Config;
use crate::convert;
use crate::events::EventRecorder;
use crate::identity::PodId;
use crate::node_state::NodeState;
use crate::plan::eviction::CRITICAL_PRIORITY;
use crate::plan::messaging::Report;
use crate::plan::probe::{ContainerProbes, ProbeKind};
use crate::plan::{ContainerPhase, ContainerRecord, Eviction, Sandbox, admission};
use crate::timers::Timers;

/// All pods of the node by uid.
pub(crate) struct PodManager {
    config: Arc<Config>,
    events: EventRecorder,
    node: Arc<NodeState>,
    entries: Mutex<HashMap<String, Arc<PodEntry>>>,
    allocations: Mutex<Allocations>,
    pub(crate) updates: Updates,
    timers: Timers<String>,
    /// Pods that have updates and no worker.
    queue: mpsc::UnboundedSender<Arc<PodEntry>>,
}

/// One pod.
pub(crate) struct PodEntry {
    /// The pod's UID, namespace and name.
    pub(crate) id: PodId,
    /// When this kubelet first saw the pod.
    pub(crate) first_seen: Timestamp,
    /// `first_seen` on the monotonic clock.
    pub(crate) since: Instant,
    inbox: Mutex<Inbox>,
    /// Counts updates that must interrupt what the worker is doing.
    pub(crate) urgent: watch::Sender<u64>,
    observed: Mutex<Arc<ObservedPod>>,
}

/// A snapshot of a worker's state, for other components to read.
#[derive(Debug, Default)]
pub(crate) struct ObservedPod {
    pub(crate) pod: Arc<Pod>,
    pub(crate) sandboxes: Vec<Sandbox>,
    pub(crate) containers: Vec<ContainerRecord>,
    pub(crate) probes: BTreeMap<String, ContainerProbes>,
    /// Images that the runtime is compiling for containers not yet created, or that an update needs.
    pub(crate) reserved_images: Vec<String>,
    /// Whether the pod is terminating or terminal.
    pub(crate) is_ending: bool,
    /// Whether the pod is stopping or has stopped for its replacement.
    pub(crate) is_suspended: bool,
    /// Whether the pod's volumes are set up.
    pub(crate) has_volumes: bool,
    /// Why the kubelet has evicted or rejected the pod, such as `Evicted` or `UpdateFailed`.
    pub(crate) eviction_reason: Option<&'static str>,
    /// Whether this kubelet considers all containers ready. The pod's status can be from an earlier one.
    pub(crate) is_ready: bool,
    /// The failure in the status that this kubelet last computed.
    pub(crate) failure: Option<Failure>,
    /// Why containers cannot start, by name.
    pub(crate) obstacles: BTreeMap<String, String>,
}

impl ObservedPod {
    /// Whether the pod has a running container, or a sandbox that holds its host ports.
    pub(crate) fn is_running(&self) -> bool {
        self.sandboxes.iter().any(|s| s.ready)
            || self.containers.iter().any(|c| c.state == ContainerPhase::Running)
    }

    /// The current result of a container's probe, if it has one.
    pub(crate) fn probe_result(&self, container_id: &str, kind: ProbeKind) -> Option<bool> {
        self.probes.get(container_id)?.verdict(kind)
    }
}

/// One pod's sandboxes and containers, as the runtime lists them.
#[derive(Debug, Default, Clone, PartialEq)]
pub(crate) struct RuntimePod {
    /// Sandboxes: id, whether ready.
    pub(crate) sandboxes: Vec<(String, bool)>,
    /// Containers: id, sandbox, state.
    pub(crate) containers: Vec<(String, String, ContainerPhase)>,
}

/// The result of one probe.
#[derive(Debug, Clone)]
pub(crate) struct ProbeResult {
    pub(crate) container_id: String,
    pub(crate) kind: ProbeKind,
    pub(crate) success: bool,
}

#[derive(Default)]
struct Inbox {
    /// A worker runs, or is about to.
    queued: bool,
    update: Option<PodUpdate>,
}

/// The updates accumulated since the worker last took them.
#[derive(Default)]
pub(crate) struct PodUpdate {
    pub(crate) pod: Option<Arc<Pod>>,
    pub(crate) deleted: bool,
    pub(crate) relisted: Option<RuntimePod>,
    pub(crate) stale_containers: BTreeSet<String>,
    pub(crate) probes: Vec<ProbeResult>,
    pub(crate) eviction: Option<Eviction>,
    /// Whether to undo an eviction that the API server has not recorded.
    pub(crate) resume: bool,
    pub(crate) prune: bool,
    /// Whether a ConfigMap or Secret that the pod mounts has changed.
    pub(crate) has_changed_sources: bool,
    /// The ids of containers to restart.
    pub(crate) restarts: Vec<String>,
    pub(crate) messaging: Option<Report>,
}

impl PodManager {
    /// Creates an empty manager and the queue of pods that need a worker.
    pub(crate) fn new(
        config: Arc<Config>,
        events: EventRecorder,
        node: Arc<NodeState>,
    ) -> (Self, mpsc::UnboundedReceiver<Arc<PodEntry>>) {
        let (queue, queued) = mpsc::unbounded_channel();
        let entries = Mutex::default();
        let allocations = Mutex::default();
        let updates = Updates::load(&config);
        (Self { config, events, node, entries, allocations, updates, timers: Timers::new(), queue }, queued)
    }

    /// Applies a change of the pods bound to this node. `start` is the runtime's listing at start-up.
    pub(crate) fn handle_change(&self, change: &Delta<Pod>, start: &mut HashMap<String, RuntimePod>) {
        match change {
            Delta::Added(pod) => self.upsert(pod, start),
            Delta::Updated { old, new } => {
                if old.metadata.uid != new.metadata.uid {
                    self.handle_delete(old);
                }
                self.upsert(new, start);
            }
            Delta::Deleted(pod) => self.handle_delete(pod),
        }
    }

    fn upsert(&self, pod: &Arc<Pod>, start: &mut HashMap<String, RuntimePod>) {
        let Some(id) = PodId::of(pod) else { return };
        let mut entries = self.entries.lock();
        let known = entries.get(&id.uid).map(Arc::clone);
        if known.is_none() && *self.node.shutting_down.borrow() {
            // Ignore new pods during shutdown; the next start picks them up.
            return;
        }

        let is_new = known.is_none();
        let entry = known.unwrap_or_else(|| {
            let entry = Arc::new(PodEntry::new(id.clone(), Arc::clone(pod), self.config.clock.now()));
            entries.insert(id.uid.clone(), Arc::clone(&entry));
            entry
        });
        drop(entries);

        // A pod that the runtime already has was admitted before this kubelet started.
        let listed = start.remove(&id.uid);
        let rejection = self.admit(&id, pod, is_new && listed.is_none());

        let urgent = entry.is_urgent(pod);
        self.update(&entry, urgent, |update| {
            update.pod = Some(Arc::clone(pod));
            if listed.is_some() {
                update.relisted = listed;
            }
            if rejection.is_some() {
                update.eviction = rejection;
            }
        });
    }

    /// Accounts for a pod's requests and, if it is new, runs admission. Returns the rejection, if any.
    /// Critical pods skip the capacity check.
    fn admit(&self, id: &PodId, pod: &Pod, is_new: bool) -> Option<Eviction> {
        let spec = if is_finished(pod) { None } else { pod.spec.as_ref() };
        let requests = spec.map(pod_requests);
        let ports = spec.map(host_ports).unwrap_or_default();
        let has_started = pod.status.as_ref().is_some_and(|status| status.start_time.is_some());
        let priority = pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0);
        let versions = if is_new { self.other_versions(pod) } else { Vec::new() };

        let mut allocations = self.allocations.lock();
        let rejection =
            allocations.without(versions.iter().map(|other| other.id.uid.as_str()), |allocations| {
                if !is_new || has_started {
                    return None;
                }

                let requested = requests.as_ref()?;
                let facts = self.node.facts();
                let (others, pods) = allocations.usage_of_others(&id.uid);
                let pods_max = usize::try_from(self.config.pods_max).unwrap_or(usize::MAX);
                let insufficient = if priority < CRITICAL_PRIORITY {
                    admission::resource_rejection(requested, &others, pods, pods_max, &facts)
                } else {
                    None
                };
                let failed_predicate =
                    || admission::failed_predicate(pod, &ports, allocations.ports_of_others(&id.uid), &facts);
                let no_device =
                    || crate::devices::rejection(&self.config.settings.devices, requested, &others);

                admission::os_rejection(pod, &facts)
                    .or(insufficient)
                    .or_else(|| admission::size_rejection(spec?))
                    .or_else(no_device)
                    .or_else(failed_predicate)
                    .or_else(|| admission::sysctl_rejection(spec?))
            });

        allocations.set(&id.uid, requests);
        allocations.set_ports(&id.uid, ports);
        if let Some(Eviction { reason, message, .. }) = &rejection {
            allocations.reject(&id.uid);
            drop(allocations);
            self.events.pod_event(id, None, Type::Warning, reason, message);
        }
        rejection
    }

    fn handle_delete(&self, pod: &Pod) {
        let Some(uid) = pod.metadata.uid.as_deref() else { return };
        self.allocations.lock().forget(uid);
        if let Some(entry) = self.get(uid) {
            self.update(&entry, true, |update| update.deleted = true);
        }
    }

    /// Applies a full relist of the runtime. Returns the UIDs that belong to no known pod.
    pub(crate) fn handle_relist(&self, mut listed: HashMap<String, RuntimePod>) -> Vec<String> {
        for entry in self.all() {
            let listed = listed.remove(&entry.id.uid).unwrap_or_default();
            if !entry.observed().matches(&listed) {
                self.update(&entry, false, |update| update.relisted = Some(listed));
            }
        }
        listed.into_keys().collect()
    }

    /// Marks a container's status as stale and wakes its pod's worker.
    pub(crate) fn handle_container_event(&self, uid: &str, container_id: &str) {
        if let Some(entry) = self.get(uid) {
            self.update(&entry, false, |update| {
                update.stale_containers.insert(container_id.to_owned());
            });
        }
    }

    /// Delivers a probe result to the pod's worker.
    pub(crate) fn handle_probe_result(&self, uid: &str, result: ProbeResult) {
        if let Some(entry) = self.get(uid) {
            self.update(&entry, false, |update| update.probes.push(result));
        }
    }

    /// Requests removal of a terminated pod's containers and sandboxes.
    pub(crate) fn request_container_removal(&self, uid: &str) {
        if let Some(entry) = self.get(uid) {
            self.update(&entry, false, |update| update.prune = true);
        }
    }

    /// Requests that a pod's volumes get the current ConfigMaps and Secrets.
    pub(crate) fn refresh_volumes(&self, uid: &str) {
        if let Some(entry) = self.get(uid) {
            self.update(&entry, false, |update| update.has_changed_sources = true);
        }
    }

    /// Requests that a container is stopped, and started again without a backoff.
    pub(crate) fn request_restart(&self, entry: &Arc<PodEntry>, container_id: String) {
        self.update(entry, false, |update| update.restarts.push(container_id));
    }

    /// Delivers the state of a pod's MQTT queues and triggers to its worker.
    pub(crate) fn report_messaging(&self, entry: &Arc<PodEntry>, report: Report) {
        self.update(entry, false, |update| update.messaging = Some(report));
    }

    /// The total requests of the node's other pods.
    pub(crate) fn requests_of_others(&self, uid: &str) -> Resources {
        self.allocations.lock().usage_of_others(uid).0
    }

    /// Requests eviction of a pod.
    pub(crate) fn evict(&self, uid: &str, eviction: Eviction) {
        if let Some(entry) = self.get(uid) {
            self.update(&entry, true, |update| {
                update.eviction = Some(eviction);
                update.resume = false;
            });
        }
    }

    /// Requests that an evicted pod run again, if its eviction is not final.
    pub(crate) fn resume(&self, uid: &str) {
        if let Some(entry) = self.get(uid)
            && !*self.node.shutting_down.borrow()
        {
            self.update(&entry, false, |update| update.resume = true);
        }
    }

    /// Triggers a sync of a pod.
    pub(crate) fn wake(&self, uid: &str) {
        if let Some(entry) = self.get(uid) {
            self.update(&entry, false, |_| {});
        }
    }

    /// The pod that `pod` replaces.
    pub(crate) fn predecessor(&self, pod: &Pod) -> Option<Arc<PodEntry>> {
        self.get(rollout::predecessor_uid(pod)?).filter(|old| rollout::replaces(pod, &old.observed().pod))
    }

    /// The pods of the same DaemonSet that never run at the same time as `pod`, because either is a replacement.
    /// There can be several, since changes that the node missed arrive in any order.
    pub(crate) fn other_versions(&self, pod: &Pod) -> Vec<Arc<PodEntry>> {
        let owner = object::controller_of(&pod.metadata).filter(|owner| owner.kind == "DaemonSet");
        let Some(owner) = owner else { return Vec::new() };
        let is_version = |other: &Pod| {
            other.metadata.uid != pod.metadata.uid
                && other.metadata.namespace == pod.metadata.namespace
                && object::is_controlled_by(&other.metadata, &owner.uid)
                && (rollout::predecessor_uid(pod).is_some() || rollout::replaces(other, pod))
        };
        self.all().into_iter().filter(|entry| is_version(&entry.observed().pod)).collect()
    }

    /// Triggers a sync of the pod that `pod` replaces, even if its worker is busy.
    pub(crate) fn interrupt_predecessor(&self, pod: &Pod) {
        if let Some(entry) = self.predecessor(pod) {
            self.update(&entry, true, |_| {});
        }
    }

    /// The pod with this uid.
    pub(crate) fn get(&self, uid: &str) -> Option<Arc<PodEntry>> {
        self.entries.lock().get(uid).map(Arc::clone)
    }

    /// The newest pod of this name.
    pub(crate) fn find(&self, namespace: &str, name: &str) -> Option<Arc<PodEntry>> {
        let mut listed: Vec<_> =
            self.all().into_iter().filter(|e| e.id.namespace == namespace && e.id.name == name).collect();
        listed.sort_by_key(|e| e.observed().pod.metadata.creation_timestamp.as_ref().map(|t| t.0));
        listed.pop()
    }

    /// Every pod.
    pub(crate) fn all(&self) -> Vec<Arc<PodEntry>> {
        self.entries.lock().values().map(Arc::clone).collect()
    }

    /// Adds to a pod's updates and makes sure that a worker takes them; `urgent` ones interrupt what it
    /// is doing. Both happen under one lock, so that a worker that has taken them is not
    /// interrupted for them again.
    fn update(&self, entry: &Arc<PodEntry>, urgent: bool, add: impl FnOnce(&mut PodUpdate)) {
        let mut inbox = entry.inbox.lock();
        add(inbox.update.get_or_insert_default());
        if urgent {
            entry.urgent.send_modify(|count| *count += 1);
        }
        let start = !inbox.queued;
        inbox.queued = true;
        drop(inbox);
        if start {
            // The queue closes only when the kubelet stops.
            let _ = self.queue.send(Arc::clone(entry));
        }
    }

    /// Forgets a pod that has been cleaned up.
    pub(crate) fn forget(&self, uid: &str) {
        self.timers.clear(&uid.to_owned());
        self.entries.lock().remove(uid);
    }

    /// Schedules a sync after `delay`; `None` cancels the timer.
    pub(crate) fn wake_after(&self, uid: &str, delay: Option<Duration>) {
        match delay {
            Some(delay) => self.timers.set(uid.to_owned(), delay),
            None => self.timers.clear(&uid.to_owned()),
        }
    }

    /// Wakes pods as their timers expire; never returns.
    pub(crate) async fn run_timers(&self) {
        let mut jumps = self.config.clock.jumps();
        loop {
            tokio::select! {
                uid = self.timers.next() => self.wake(&uid),
                // Wake pods without a timer too: a worker may be about to set one from the old time.
                () = jumps.next() => self.all().iter().for_each(|entry| self.update(entry, false, |_| {})),
            }
        }
    }
}

impl PodEntry {
    fn new(id: PodId, pod: Arc<Pod>, first_seen: Timestamp) -> Self {
        let observed = ObservedPod { pod, ..ObservedPod::default() };
        Self {
            id,
            first_seen,
            since: Instant::now(),
            inbox: Mutex::new(Inbox::default()),
            urgent: watch::Sender::new(0),
            observed: Mutex::new(Arc::new(observed)),
        }
    }

    /// The worker's latest snapshot.
    pub(crate) fn observed(&self) -> Arc<ObservedPod> {
        Arc::clone(&self.observed.lock())
    }

    /// Copies the probe results in the inbox, except for the first `skipped`.
    pub(crate) fn pending_probe_results(&self, skipped: usize) -> Vec<ProbeResult> {
        self.inbox.lock().update.iter().flat_map(|update| &update.probes).skip(skipped).cloned().collect()
    }

    /// Publishes a new snapshot.
    pub(crate) fn publish(&self, observed: ObservedPod) {
        *self.observed.lock() = Arc::new(observed);
    }

    /// Whether no worker is queued or running for the pod.
    pub(crate) fn is_idle(&self) -> bool {
        !self.inbox.lock().queued
    }

    /// Takes the pending updates. After `None` the worker must exit.
    pub(crate) fn take_update(&self) -> Option<PodUpdate> {
        let mut inbox = self.inbox.lock();
        let update = inbox.update.take();
        if update.is_none() {
            // This happens under the inbox's lock, so any later update queues the pod again.
            inbox.queued = false;
        }
        update
    }

    /// Whether an update is pending.
    pub(crate) fn has_update(&self) -> bool {
        self.inbox.lock().update.is_some()
    }

    /// Whether the pod's deletion state or deletion grace period changed.
    fn is_urgent(&self, pod: &Pod) -> bool {
        let known = self.observed();
        let ending = |pod: &Pod| {
            let meta = &pod.metadata;
            (meta.deletion_timestamp.is_some(), meta.deletion_grace_period_seconds)
        };
        ending(pod) != ending(&known.pod)
    }
}

impl ObservedPod {
    /// Whether the runtime's listing matches this snapshot.
    fn matches(&self, listed: &RuntimePod) -> bool {
        let sandboxes: BTreeSet<(&str, bool)> =
            self.sandboxes.iter().map(|s| (s.id.as_str(), s.ready)).collect();
        let containers: HashMap<&str, ContainerPhase> =
            self.containers.iter().map(|c| (c.id.as_str(), c.state)).collect();
        let found_sandboxes: BTreeSet<(&str, bool)> =
            listed.sandboxes.iter().map(|(id, ready)| (id.as_str(), *ready)).collect();
        let found_containers: HashMap<&str, ContainerPhase> =
            listed.containers.iter().map(|(id, _, state)| (id.as_str(), *state)).collect();
        sandboxes == found_sandboxes && containers == found_containers
    }
}

impl RuntimePod {
    /// Adds a listed sandbox.
    pub(crate) fn add_sandbox(&mut self, sandbox: &cri::PodSandbox) {
        let ready = sandbox.state() == cri::PodSandboxState::SandboxReady;
        self.sandboxes.push((sandbox.id.clone(), ready));
    }

    /// Adds a listed container.
    pub(crate) fn add_container(&mut self, container: &cri::Container) {
        let state = convert::phase(container.state());
        self.containers.push((container.id.clone(), container.pod_sandbox_id.clone(), state));
    }
}
