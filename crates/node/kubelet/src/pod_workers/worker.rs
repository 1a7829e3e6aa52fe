//! One pod's sync loop: apply updates, refresh, plan, execute, write the status.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use coracle_client::events::Type;
use coracle_objects::object::is_finished;
use coracle_objects::pod::health::MESSAGING_DEGRADED;
use coracle_objects::pod::resources::Resources;
use coracle_objects::pod::{health, reason};
use coracle_routing::local::LocalPod;
use coracle_util::clock::Clock;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::image_rules::PodRules;
use super::prefetch::{self, Prefetch};
use super::status::ReportedStatus;
use super::timing::SyncTiming;
use super::update::{self, UpdateState};
use super::{PodWorkers, execute, image, refresh, triggers};
use crate::config::Config;
use crate::events::EventRecorder;
use crate::logs::files;
use crate::node_state::NodeState;
use crate::plan::backoff::{API, Failure, add_seconds, is_waiting};
use crate::plan::messaging::Report;
use crate::plan::probe::{ContainerProbes, ProbeKind, Timing};
use crate::plan::sources::{has_dynamic_volumes, refresh_after_s};
use crate::plan::static_pod::is_static;
use crate::plan::{
    Action, ApiDelete, ContainerKind, ContainerPhase, ContainerRecord, GRACE_DEFAULT_S, Hold, Plan,
    PodSyncState, PodView, Sandbox, Volumes, containers, ephemeral_containers, field_path, plan, resize,
};
use crate::pods::{ObservedPod, PodEntry, PodManager, PodUpdate, RuntimePod};
use crate::probes::{ProbeKey, Prober};

/// Maximum consecutive plans in one sync: more than any pod needs, and few enough that a plan that never
/// converges cannot spin.
const ROUNDS_MAX: usize = 32;
/// Retry delay after a failed action that has no dedicated back-off.
const RETRY_DELAY_S: i64 = 2;
/// How long actions may take before the status is written without their outcome.
const INTERIM_DELAY: Duration = Duration::from_secs(1);

/// State that a worker keeps between runs.
pub(crate) struct Worker {
    pub(super) state: PodState,
    pub(super) written: ReportedStatus,
    timing: SyncTiming,
    prefetch: Option<Prefetch>,
}

/// A worker's view of its pod.
#[derive(Clone)]
pub(super) struct PodState {
    pub(super) clock: Clock,
    pub(super) pod: Arc<Pod>,
    pub(super) ephemeral: Vec<Container>,
    /// The image rules that apply to its containers.
    pub(super) rules: PodRules,
    pub(super) update: UpdateState,
    pub(super) deleted: bool,
    /// When this kubelet first saw the pod.
    pub(super) since: Instant,
    pub(super) sandboxes: Vec<Sandbox>,
    pub(super) containers: Vec<ContainerRecord>,
    pub(super) memory: PodSyncState,
    /// `false` if an interrupted call may have created something unknown here, which forces a relist.
    pub(super) complete: bool,
    pub(super) relisted: Option<RuntimePod>,
    pub(super) stale_containers: BTreeSet<String>,
    /// Containers that exited with their worker process. The next plan records their events.
    pub(super) worker_exits: Vec<ContainerRecord>,
    /// Containers that are being stopped or have been.
    pub(super) stopping: BTreeSet<String>,
    /// When the volumes' contents are next refreshed.
    pub(super) refresh_at: Option<Timestamp>,
    /// Whether the pod was evicted or suspended, but its files were kept so that it can resume.
    pub(super) has_retained_files: bool,
}

/// The outcome of syncing a pod.
enum SyncResult {
    /// The pod has been cleaned up completely.
    Finished,
    /// Idle until the next update or, if given, this time.
    Idle(Option<Timestamp>),
}

impl Worker {
    pub(super) fn new(entry: &PodEntry, config: &Config) -> Self {
        let pod = Arc::clone(&entry.observed().pod);
        let memory = PodSyncState { first_seen: Some(entry.first_seen), ..PodSyncState::default() };
        let mut state = PodState {
            ephemeral: pod.spec.as_ref().map(ephemeral_containers).unwrap_or_default(),
            rules: PodRules::default(),
            clock: config.clock.clone(),
            update: UpdateState::default(),
            deleted: false,
            since: entry.since,
            sandboxes: Vec::new(),
            containers: Vec::new(),
            memory,
            // A static pod arrives without a runtime listing.
            complete: !is_static(&pod),
            relisted: None,
            stale_containers: BTreeSet::new(),
            worker_exits: Vec::new(),
            stopping: BTreeSet::new(),
            refresh_at: None,
            has_retained_files: false,
            pod,
        };
        state.match_rules(config);
        Self {
            timing: SyncTiming::new(&state.pod),
            state,
            written: ReportedStatus::default(),
            prefetch: None,
        }
    }
}

/// Syncs one pod until its inbox is empty and no action is left.
pub(super) async fn run(workers: Arc<PodWorkers>, entry: Arc<PodEntry>) {
    if let Some(fake) = &workers.config.fake {
        fake.throttle().await;
    }

    let worker = workers.worker(&entry);
    let mut worker = worker.lock().await;
    while let Some(update) = entry.take_update() {
        let started_at = Instant::now();
        let resumes = update.resume;
        let is_update = update.pod.is_some();
        worker.state.apply(update);
        worker.state.match_rules(&workers.config);
        if resumes && worker.state.may_resume(&workers) {
            worker.state.memory.eviction = None;
            let message = "Restarting the evicted pod, because the node is no longer under pressure";
            workers.events.pod_event(&entry.id, None, Type::Normal, "Resumed", message);
        }

        let Worker { state, prefetch, .. } = &mut *worker;
        prefetch::sync(&workers, &entry, state, prefetch);
        let result = Box::pin(sync(&workers, &entry, &mut worker)).await;
        let last = entry.observed();
        publish(&entry, &worker.state, last.is_ready, last.failure.clone());

        let operation = match result {
            SyncResult::Finished => "terminated",
            SyncResult::Idle(_) if worker.state.is_terminating() => "kill",
            SyncResult::Idle(_) if !worker.timing.has_synced() => "create",
            SyncResult::Idle(_) if is_update => "update",
            SyncResult::Idle(_) => "sync",
        };
        worker.timing.record_sync(&workers.node, &entry, operation, started_at);

        let until = match result {
            SyncResult::Finished => {
                remove_logs(&workers.config, &entry).await;
                if is_static(&worker.state.pod) {
                    workers.mirrors.remove(&worker.state.pod).await;
                }
                workers.forget(&entry.id.uid);
                return;
            }
            SyncResult::Idle(until) => until,
        };

        schedule_probes(&workers.prober, &entry, &worker.state);
        workers.pods.wake_after(&entry.id.uid, until.map(|at| workers.config.clock.until(at)));
    }
}

/// Removes the logs of a deleted pod.
async fn remove_logs(config: &Config, entry: &PodEntry) {
    if !config.is_real_node() {
        return;
    }
    let dir = entry.id.log_dir(&config.log_dir);
    let task = tokio::task::spawn_blocking(move || files::remove_pod(&dir));
    if let Ok(Err(error)) = task.await {
        tracing::warn!(pod = %entry.id.name, %error, "failed to remove pod logs; will retry at the next startup");
    }
}

async fn sync(workers: &PodWorkers, entry: &PodEntry, worker: &mut Worker) -> SyncResult {
    let Worker { state, written, timing, .. } = worker;
    written.release_if_observed(&state.pod);
    for _ in 0..ROUNDS_MAX {
        if let Err(error) = refresh::refresh(&workers.config, &workers.runtime, entry, state).await {
            tracing::debug!(pod = %entry.id.name, %error, "failed to query container runtime");
            return SyncResult::Idle(Some(add_seconds(state.clock.now(), RETRY_DELAY_S)));
        }

        state.init_probes();
        update::apply(&workers.pods, entry, state);
        if state.may_resume(workers) && *workers.node.shutting_down.borrow() {
            state.memory.hold = Some(Hold::Shutdown);
        }
        update::report_crash(workers, state);
        let next_trigger_check = triggers::report(workers, state).await;

        let mut next = next_plan(&workers.node, &workers.pods, state, written);
        next.requeue_at = earliest(next.requeue_at, next_trigger_check);
        record_events(&workers.events, entry, state, &next);
        publish_endpoint(&workers.config, entry, state, &next);
        timing.record_status(&workers.node, entry, next.status.as_ref());
        let mut conditions = next.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let is_ready =
            conditions.any(|condition| condition.type_ == "ContainersReady" && condition.status == "True");
        let failure =
            next.status.as_ref().and_then(|status| health::status_failure(status, state.is_terminating()));
        publish(entry, state, is_ready, failure);

        if update::advance(workers, entry, state, &mut next).await {
            continue;
        }
        if next.finished {
            return SyncResult::Finished;
        }

        // The status is normally written only once no action is left, which saves a write per round.
        if next.actions.is_empty() {
            return report_status(workers, entry, state, written, next).await;
        }

        if !execute_plan(workers, entry, state, written, &next).await {
            return SyncResult::Idle(Some(add_seconds(state.clock.now(), RETRY_DELAY_S)));
        }
        if entry.has_update() {
            // No timer is needed: the caller takes the update and syncs again.
            return SyncResult::Idle(None);
        }
    }

    tracing::warn!(pod = %entry.id.name, "pod sync did not converge");
    SyncResult::Idle(Some(add_seconds(state.clock.now(), RETRY_DELAY_S)))
}

fn next_plan(node: &NodeState, pods: &PodManager, state: &mut PodState, written: &ReportedStatus) -> Plan {
    let now = state.clock.now();
    if state.has_retained_files && (state.is_terminating() || is_finished(&state.pod)) {
        // The pod will not resume after all, so have the plan remove its files.
        state.memory.volumes = Volumes::Mounted;
        state.has_retained_files = false;
    }

    // Marking the volumes as unmounted makes the plan set them up again, which refreshes their contents.
    let period_s = || state.pod.spec.as_ref().and_then(refresh_after_s).unwrap_or_default();
    let due = state.refresh_at.is_some_and(|at| !is_waiting(now, at, period_s()));
    if due && !state.is_terminating() && state.memory.volumes == Volumes::Mounted {
        state.memory.volumes = Volumes::Unmounted;
    }
    if let Some(spec) = &state.pod.spec {
        state.memory.observe_restart_all(spec, &state.containers, now);
    }

    let facts = node.facts();
    let nothing = Resources::default();
    let status: Cow<'_, _> = written.newest(&state.pod);
    let view = PodView {
        pod: &state.pod,
        ephemeral: &state.ephemeral,
        others: &nothing,
        gone: state.deleted,
        status: &status,
        node: &facts,
        sandboxes: &state.sandboxes,
        containers: &state.containers,
        state: &state.memory,
        now,
    };

    let uid = state.pod.metadata.uid.as_deref().unwrap_or_default();
    let others = resize::is_requested(&view).then(|| pods.requests_of_others(uid));
    let mut next = plan(&PodView { others: others.as_ref().unwrap_or(&nothing), ..view });
    if let Some(desired) = &mut next.status {
        state.rules.add_condition(desired, &status, now);
    }

    if state.memory.volumes == Volumes::Mounted && !state.is_terminating() {
        next.requeue_at = earliest(next.requeue_at, state.refresh_at);
    }
    next
}

/// Executes a plan's actions. Returns false if an action without its own back-off failed.
async fn execute_plan(
    workers: &PodWorkers,
    entry: &PodEntry,
    state: &mut PodState,
    written: &mut ReportedStatus,
    next: &Plan,
) -> bool {
    let mut urgent = entry.urgent.subscribe();

    // The final status is written before the object is deleted, so that watchers see how the pod ended.
    if next.actions.contains(&Action::DeletePod)
        && let Some(status) = &next.status
        && let Err(error) = written.write(workers, entry, &state.pod, status.clone()).await
    {
        state.record_delete_failure(error.to_string());
        return true;
    }

    // Updates that came before now are in the inbox, and `take_update` will hand them out.
    urgent.mark_unchanged();
    if entry.has_update() {
        return true;
    }

    // Final clean-up is a series of short calls, and must not be interrupted by the deletion update that it
    // causes itself.
    let interruptible = !next.actions.contains(&Action::DeletePod);
    let stops = next.actions.iter().any(|action| matches!(action, Action::StopContainers(_)));
    let probed =
        (stops && state.is_terminating() && !state.memory.probes.is_empty()).then(|| Box::new(state.clone()));
    let deadline = update::deadline(state);
    // The purpose of a pod delay is that clients see the interim status.
    let pod_delay = workers.config.settings.pod_delay;
    let interim_delay = if pod_delay.is_zero() { INTERIM_DELAY } else { INTERIM_DELAY.min(pod_delay / 2) };

    // The outcome is `None` if the actions were interrupted. Slow actions, such as an image pull, continue
    // while an interim status is written.
    let outcome = {
        let mut task = Box::pin(execute::execute(workers, entry, state, &next.actions));
        tokio::select! {
            biased;
            done = &mut task => Some(done),
            _ = urgent.changed(), if interruptible => None,
            () = tokio::time::sleep(interim_delay) => {
                let finished = CancellationToken::new();
                let report = async {
                    if let Some(status) = &next.status {
                        // A failed write is retried at the end of the sync.
                        let pod = entry.observed().pod.clone();
                        let _ = written.write(workers, entry, &pod, status.clone()).await;
                    }
                    if let Some(state) = probed {
                        Box::pin(report_readiness(workers, entry, state, written, &finished)).await;
                    }
                };
                let task = async {
                    let _finish = finished.clone().drop_guard();
                    task.await
                };
                tokio::select! {
                    done = async { tokio::join!(task, report).0 } => Some(done),
                    () = deadline => None,
                    _ = urgent.changed(), if interruptible => None,
                }
            }
        }
    };

    if outcome.is_none() {
        // A call was canceled midway, so only the runtime knows what it created.
        state.complete = false;
    }
    outcome.unwrap_or(true)
}

/// Reports probe results while a terminating pod's containers stop, which can take the whole grace period and must
/// not be interrupted. `state` is a copy, so the results stay in the inbox for the next sync.
async fn report_readiness(
    workers: &PodWorkers,
    entry: &PodEntry,
    mut state: Box<PodState>,
    written: &mut ReportedStatus,
    finished: &CancellationToken,
) {
    let mut seen = 0;
    while finished.run_until_cancelled(tokio::time::sleep(INTERIM_DELAY)).await.is_some() {
        let probes = entry.pending_probe_results(seen);
        if probes.is_empty() {
            continue;
        }
        seen += probes.len();
        state.apply(PodUpdate { probes, ..PodUpdate::default() });
        let next = next_plan(&workers.node, &workers.pods, &mut state, written);
        publish_endpoint(&workers.config, entry, &state, &next);
        if let Some(status) = next.status {
            // A failed write is retried with the next result.
            let _ = written.write(workers, entry, &state.pod, status).await;
        }
    }
}

/// Writes the status, unless it is about to change again.
async fn report_status(
    workers: &PodWorkers,
    entry: &PodEntry,
    state: &mut PodState,
    written: &mut ReportedStatus,
    next: Plan,
) -> SyncResult {
    let hold = next.hold_until.filter(|at| *at > state.clock.now());
    let mut until = earliest(next.requeue_at, hold);
    if let (None, Some(status)) = (hold, next.status)
        && let Err(error) = written.write(workers, entry, &state.pod, status).await
    {
        tracing::debug!(pod = %entry.id.name, %error, "failed to update pod status");
        until = earliest(until, written.retry_at());
    }
    SyncResult::Idle(until)
}

fn record_events(events: &EventRecorder, entry: &PodEntry, state: &mut PodState, next: &Plan) {
    for exit in std::mem::take(&mut state.worker_exits) {
        events.pod_event(&entry.id, state.field_path(&exit.name), Type::Warning, &exit.reason, &exit.message);
    }
    for event in &next.events {
        let path = state.field_path(&event.container);
        let kind = if event.is_warning { Type::Warning } else { Type::Normal };
        events.pod_event(&entry.id, path, kind, event.reason, &event.message);
        state.memory.announced.insert(event.container.clone(), event.until);
    }
}

fn publish(entry: &PodEntry, state: &PodState, is_ready: bool, failure: Option<health::Failure>) {
    let failures = state.memory.failures.iter();
    let compiling = failures.filter(|(_, failure)| failure.reason == reason::COMPILING);
    let mut reserved_images: Vec<String> =
        compiling.filter_map(|(name, _)| state.container(name)?.image.clone()).collect();
    // A node under disk pressure may be unable to pull again what its pods need to start.
    let is_starting = !is_ready
        && !state.is_terminating()
        && !is_finished(&state.pod)
        && !state.update.deferral.is_decided();
    if state.memory.hold.is_some() || state.update.is_prepared || is_starting {
        for (_, container) in state.pod.spec.iter().flat_map(containers) {
            let image = image::previous_image(state, &container.name).or(container.image.as_deref());
            reserved_images.extend(image.map(str::to_owned));
        }
    }

    let observed = ObservedPod {
        pod: Arc::clone(&state.pod),
        sandboxes: state.sandboxes.clone(),
        containers: state.containers.clone(),
        probes: state.memory.probes.clone(),
        reserved_images,
        is_ready,
        failure,
        is_ending: state.is_terminating() || is_finished(&state.pod),
        is_suspended: state.memory.hold == Some(Hold::Suspended),
        // A refresh marks the volumes as unmounted, but leaves them in place.
        has_volumes: state.memory.volumes == Volumes::Mounted || state.refresh_at.is_some(),
        eviction_reason: state.memory.eviction.as_ref().map(|eviction| eviction.reason),
        obstacles: state
            .pod
            .spec
            .iter()
            .flat_map(containers)
            .filter_map(|(_, container)| {
                state.memory.obstacle(&container.name).map(|reason| (container.name.clone(), reason))
            })
            .collect(),
    };
    entry.publish(observed);
}

/// Reports the pod's address and readiness to the node's proxy and gateway, which do not wait for the API server.
fn publish_endpoint(config: &Config, entry: &PodEntry, state: &PodState, next: &Plan) {
    let Some(sender) = &config.local_pods else { return };
    let has_endpoint = !next.finished && !state.deleted && !is_static(&state.pod);
    let status = if has_endpoint { next.status.as_ref() } else { None };
    let has_sandbox = state.sandboxes.iter().any(|sandbox| sandbox.ready);
    sender.send_if_modified(|pods| {
        match status.and_then(|status| LocalPod::new(&state.pod, status, has_sandbox)) {
            Some(pod) => {
                pods.insert(entry.id.uid.clone(), pod.clone()).is_none_or(|old| !old.has_same_routes(&pod))
            }
            None => pods.remove(&entry.id.uid).is_some(),
        }
    });
}

/// Ensures that every active probe has its next run scheduled.
fn schedule_probes(prober: &Prober, entry: &PodEntry, state: &PodState) {
    for record in state.containers.iter().filter(|c| c.state == ContainerPhase::Running) {
        let Some(probes) = state.memory.probes.get(&record.id) else { continue };
        let Some(container) = state.container(&record.name) else { continue };
        for kind in ProbeKind::ALL.into_iter().filter(|kind| probes.should_run(*kind)) {
            let Some(probe) = kind.of(container) else { continue };
            let first = Timing::of(probe).next_run(record.started_at.unwrap_or(record.created_at), None);
            let key = ProbeKey { uid: entry.id.uid.clone(), container_id: record.id.clone(), kind };
            prober.ensure_scheduled(key, state.clock.until(first));
        }
    }
}

impl PodState {
    fn apply(&mut self, update: PodUpdate) {
        if let Some(pod) = update.pod {
            // As upstream, editing the pod also refreshes volumes that project other objects.
            if is_edited(&self.pod, &pod) && pod.spec.as_ref().is_some_and(has_dynamic_volumes) {
                self.refresh_at = self.refresh_at.map(|_| self.clock.now());
            }
            self.ephemeral = pod.spec.as_ref().map(ephemeral_containers).unwrap_or_default();
            self.pod = pod;
        }

        if update.has_changed_sources {
            self.refresh_at = self.refresh_at.map(|_| self.clock.now());
        }
        self.deleted |= update.deleted;
        if update.relisted.is_some() {
            self.relisted = update.relisted;
        }
        self.stale_containers.extend(update.stale_containers);
        self.memory.prune |= update.prune;
        self.memory.restart_requests.extend(update.restarts);
        if update.eviction.is_some() {
            self.memory.eviction = update.eviction;
        }
        match update.messaging {
            Some(Report::Degraded(condition)) => {
                _ = self.memory.conditions.insert(MESSAGING_DEGRADED, condition)
            }
            Some(Report::Healthy) => _ = self.memory.conditions.remove(MESSAGING_DEGRADED),
            None => {}
        }

        for result in update.probes {
            let name = self.containers.iter().find(|c| c.id == result.container_id);
            let Some(name) = name.map(|c| c.name.clone()) else { continue };
            let pod = Arc::clone(&self.pod);
            let probe = container_of(&pod, &name).and_then(|c| result.kind.of(c));
            let Some(probe) = probe else { continue };
            if let Some(probes) = self.memory.probes.get_mut(&result.container_id) {
                probes.record(result.kind, probe, result.success);
            }
        }
    }

    /// Finds the image rules of new containers, and schedules the setup of the volumes that they may need.
    fn match_rules(&mut self, config: &Config) {
        let may_need_volumes = self.rules.update(&config.settings.image_rules, &self.pod, &self.ephemeral);
        if may_need_volumes && self.memory.volumes == Volumes::Mounted {
            self.refresh_at = Some(self.clock.now());
        }
    }

    /// Initializes probe state for newly running containers, and drops the state of removed ones.
    fn init_probes(&mut self) {
        self.memory.retain_probes(&self.containers);
        self.memory.applied.retain(|id, _| self.containers.iter().any(|c| c.id == *id));
        self.memory.restart_requests.retain(|id| self.containers.iter().any(|c| c.id == *id));
        self.stopping.retain(|id| self.containers.iter().any(|c| c.id == *id));
        let pod = Arc::clone(&self.pod);
        for record in self.containers.iter().filter(|c| c.state == ContainerPhase::Running) {
            if self.memory.probes.contains_key(&record.id) {
                continue;
            }
            let Some(container) = container_of(&pod, &record.name) else { continue };
            let status = pod.status.as_ref();
            let stored = status.and_then(|s| {
                let init = s.init_container_statuses.iter().flatten();
                init.chain(s.container_statuses.iter().flatten())
                    .find(|c| c.container_id.as_deref().is_some_and(|id| id.ends_with(&record.id)))
            });
            let ready = stored.is_some_and(|s| s.ready);
            let started = stored.is_some_and(|s| s.started == Some(true));
            let probes = ContainerProbes::new(container, ready, started);
            if !probes.is_empty() {
                self.memory.probes.insert(record.id.clone(), probes);
            }
        }
    }

    /// The specification of a container.
    pub(super) fn container(&self, name: &str) -> Option<&Container> {
        let ephemeral = || self.ephemeral.iter().find(|container| container.name == name);
        container_of(&self.pod, name).or_else(ephemeral)
    }

    /// The `fieldPath` for events about a container.
    pub(super) fn field_path(&self, name: &str) -> Option<String> {
        let spec = self.pod.spec.as_ref()?;
        if let Some((kind, _)) = containers(spec).find(|(_, container)| container.name == name) {
            return Some(field_path(kind, name));
        }

        let is_ephemeral = self.ephemeral.iter().any(|container| container.name == name);
        is_ephemeral.then(|| field_path(ContainerKind::Ephemeral, name))
    }

    /// The IP of the container's sandbox.
    pub(super) fn ip_of(&self, container_id: &str) -> Option<String> {
        let sandbox_id = &self.containers.iter().find(|c| c.id == container_id)?.sandbox_id;
        self.sandboxes.iter().find(|s| s.id == *sandbox_id)?.ips.first().cloned()
    }

    /// The pod's termination grace period.
    pub(super) fn grace_s(&self) -> i64 {
        let spec = self.pod.spec.as_ref();
        spec.and_then(|spec| spec.termination_grace_period_seconds).unwrap_or(GRACE_DEFAULT_S)
    }

    /// Whether the pod is evicted but may run again. An autonomous node may be unable to report an eviction,
    /// and then no controller replaces the pod. Once the API server has recorded it, the eviction is final.
    pub(super) fn may_resume(&self, workers: &PodWorkers) -> bool {
        let restart_policy = self.pod.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref());
        self.memory.eviction.as_ref().is_some_and(|eviction| !eviction.is_rejection)
            && restart_policy.is_none_or(|policy| policy == "Always")
            && !self.is_terminating()
            && !is_finished(&self.pod)
            && workers.node.is_autonomous(&workers.config)
    }

    pub(super) fn is_terminating(&self) -> bool {
        self.deleted || self.pod.metadata.deletion_timestamp.is_some()
    }

    /// Records a failure to delete the Pod object.
    pub(super) fn record_delete_failure(&mut self, message: String) {
        let previous = match &self.memory.delete {
            ApiDelete::Failed(failure) => Some(failure),
            _ => None,
        };
        let failure = Failure::after(previous, API, "FailedDelete", message, self.clock.now());
        self.memory.delete = ApiDelete::Failed(failure);
    }

    /// Whether deleting the Pod object failed and is backing off.
    pub(super) fn delete_is_backing_off(&self) -> bool {
        matches!(&self.memory.delete, ApiDelete::Failed(f) if f.is_backing_off(self.clock.now()))
    }

    /// Marks the volumes as mounted and schedules their next refresh.
    pub(super) fn mark_mounted(&mut self) {
        self.memory.volumes = Volumes::Mounted;
        let after_s = self.pod.spec.as_ref().and_then(refresh_after_s);
        self.refresh_at = after_s.map(|after_s| add_seconds(self.clock.now(), after_s));
    }
}

/// Whether the pod's labels, annotations or spec changed.
fn is_edited(old: &Pod, new: &Pod) -> bool {
    let before = &old.metadata;
    let after = &new.metadata;
    before.annotations != after.annotations || before.labels != after.labels || old.spec != new.spec
}

fn container_of<'a>(pod: &'a Pod, name: &str) -> Option<&'a Container> {
    containers(pod.spec.as_ref()?).map(|(_, c)| c).find(|c| c.name == name)
}

/// The earlier of two optional times.
fn earliest(a: Option<Timestamp>, b: Option<Timestamp>) -> Option<Timestamp> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    }
}
