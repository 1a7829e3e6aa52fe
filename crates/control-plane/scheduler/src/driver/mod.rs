//! The scheduling loop: applies changes, schedules pods while the binder has capacity, then sleeps until the
//! next event.

mod default_spread;

use std::sync::Arc;
use std::time::{Duration, Instant};

use coracle_client::{Delta, Informer, Informers, Subscription};
use coracle_objects::object::is_finished;
use coracle_objects::pod::node_name;
use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::storage::v1::StorageClass;
use tracing::{debug, warn};

use self::default_spread::DefaultSpread;
use crate::binder::{BindError, BindOutcome, Binder};
use crate::cluster::Cluster;
use crate::framework::{ClusterEvent, Framework, NodeChange};
use crate::metrics::Observer;
use crate::plugins::ALL;
use crate::pod_info::{PodInfo, Uid, uid};
use crate::preemption::Nomination;
use crate::queue::{Attempt, Queue, Queued};
use crate::reporter::Reporter;
use crate::schedule::{Failure, Placement, schedule_observed};
use crate::{DEFAULT_NAME, preemption};

/// Pods scheduled before the loop applies new changes and yields to other tasks.
const BATCH: usize = 32;

/// The task's state.
pub(crate) struct Scheduler {
    name: String,
    framework: Framework,
    cluster: Cluster,
    queue: Queue,
    binder: Binder,
    reporter: Reporter,
    observer: Observer,
    budgets: Informer<PodDisruptionBudget>,
    default_spread: DefaultSpread,
    /// The node index at which the next cycle starts in a large cluster.
    next_start_index: usize,
    /// The epoch of the queue's timestamps.
    started: Instant,
}

/// The informers have been shut down.
struct InformersStopped;

/// The event that woke the loop.
enum Wakeup {
    Pod(Delta<Pod>),
    Node(Delta<Node>),
    Namespace(Delta<Namespace>),
    Claim(Delta<PersistentVolumeClaim>),
    Volume(Delta<PersistentVolume>),
    Class(Delta<StorageClass>),
    Bound(BindOutcome),
    Deadline,
}

/// The scheduler's informers.
pub(crate) struct Sources {
    pods: Informer<Pod>,
    nodes: Informer<Node>,
    namespaces: Informer<Namespace>,
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    classes: Informer<StorageClass>,
}

/// Subscriptions to those informers.
struct Changes {
    pods: Subscription<Pod>,
    nodes: Subscription<Node>,
    namespaces: Subscription<Namespace>,
    claims: Subscription<PersistentVolumeClaim>,
    volumes: Subscription<PersistentVolume>,
    classes: Subscription<StorageClass>,
}

impl Sources {
    pub(crate) fn new(informers: &Informers) -> Self {
        Self {
            pods: informers.get(),
            nodes: informers.get(),
            namespaces: informers.get(),
            claims: informers.get(),
            volumes: informers.get(),
            classes: informers.get(),
        }
    }

    /// Waits for all informers to sync.
    pub(crate) async fn synced(&self) {
        tokio::join!(
            self.pods.synced(),
            self.nodes.synced(),
            self.namespaces.synced(),
            self.claims.synced(),
            self.volumes.synced(),
            self.classes.synced(),
        );
    }

    fn subscribe(&self) -> Changes {
        Changes {
            pods: self.pods.subscribe(),
            nodes: self.nodes.subscribe(),
            namespaces: self.namespaces.subscribe(),
            claims: self.claims.subscribe(),
            volumes: self.volumes.subscribe(),
            classes: self.classes.subscribe(),
        }
    }
}

impl Scheduler {
    pub(crate) fn new(
        name: String,
        version: coracle_api::Version,
        binder: Binder,
        reporter: Reporter,
        observer: Observer,
        informers: &Informers,
    ) -> Self {
        Self {
            name,
            framework: Framework::new(ALL),
            cluster: Cluster::new(version),
            queue: Queue::default(),
            binder,
            reporter,
            observer,
            budgets: informers.get(),
            default_spread: DefaultSpread::new(informers),
            next_start_index: 0,
            started: Instant::now(),
        }
    }

    /// Runs until the informers end.
    pub(crate) async fn run(mut self, sources: &Sources) {
        self.default_spread.synced().await;
        let mut changes = sources.subscribe();
        loop {
            self.apply_changes(&mut changes);
            while let Some(outcome) = self.binder.try_next() {
                self.finish_binding(outcome);
            }
            self.expire_assumed(&sources.pods);

            self.schedule_batch();
            self.observer.queue(&mut self.queue);

            if self.has_work() {
                tokio::task::yield_now().await;
            } else if self.sleep(&mut changes).await.is_err() {
                return;
            }
        }
    }

    /// Applies all pending changes; pods last, since scheduling them depends on the rest.
    fn apply_changes(&mut self, changes: &mut Changes) {
        while let Some(change) = changes.namespaces.try_next() {
            self.namespace_changed(&change);
        }
        while let Some(change) = changes.classes.try_next() {
            self.class_changed(&change);
        }
        while let Some(change) = changes.volumes.try_next() {
            self.volume_changed(&change);
        }
        while let Some(change) = changes.claims.try_next() {
            self.claim_changed(&change);
        }
        while let Some(change) = changes.nodes.try_next() {
            self.node_changed(&change);
        }
        while let Some(change) = changes.pods.try_next() {
            self.pod_changed(&change);
        }
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn has_work(&self) -> bool {
        self.binder.has_capacity() && self.queue.is_ready(self.now())
    }

    async fn sleep(&mut self, changes: &mut Changes) -> Result<(), InformersStopped> {
        // While the binder is full, a pod that is due cannot be scheduled, and its deadline would make the
        // loop spin. A finished binding wakes the loop instead.
        let queue = if self.binder.has_capacity() { self.queue.next_deadline() } else { None };
        let deadline = [queue, self.cluster.next_deadline()].into_iter().flatten().min();
        let deadline = deadline.map(|due| tokio::time::Instant::from_std(self.started + due));

        let wakeup = tokio::select! {
            change = changes.pods.next() => Wakeup::Pod(change.ok_or(InformersStopped)?),
            change = changes.nodes.next() => Wakeup::Node(change.ok_or(InformersStopped)?),
            change = changes.namespaces.next() => Wakeup::Namespace(change.ok_or(InformersStopped)?),
            change = changes.claims.next() => Wakeup::Claim(change.ok_or(InformersStopped)?),
            change = changes.volumes.next() => Wakeup::Volume(change.ok_or(InformersStopped)?),
            change = changes.classes.next() => Wakeup::Class(change.ok_or(InformersStopped)?),
            outcome = self.binder.next() => Wakeup::Bound(outcome),
            () = sleep_until(deadline) => Wakeup::Deadline,
        };

        match wakeup {
            Wakeup::Pod(change) => self.pod_changed(&change),
            Wakeup::Node(change) => self.node_changed(&change),
            Wakeup::Namespace(change) => self.namespace_changed(&change),
            Wakeup::Claim(change) => self.claim_changed(&change),
            Wakeup::Volume(change) => self.volume_changed(&change),
            Wakeup::Class(change) => self.class_changed(&change),
            Wakeup::Bound(outcome) => self.finish_binding(outcome),
            Wakeup::Deadline => {}
        }
        Ok(())
    }

    /// Applies a node change to the cache and the queue.
    pub(crate) fn node_changed(&mut self, change: &Delta<Node>) {
        let node = match change {
            Delta::Added(node) | Delta::Updated { new: node, .. } => node,
            Delta::Deleted(node) => {
                self.cluster.remove_node(node.metadata.name.as_deref().unwrap_or_default());
                return;
            }
        };
        let changed = self.cluster.set_node(node);
        if changed == NodeChange::NONE {
            return;
        }
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let Some(info) = self.cluster.node(name) else { return };
        let (event, cause) = if changed == NodeChange::ADDED {
            (ClusterEvent::NodeAdded(info), "NodeAdd")
        } else {
            (ClusterEvent::NodeUpdated(info, changed), "NodeUpdate")
        };
        let now = self.started.elapsed();
        self.queue.on_event(&self.framework, &event, cause, now);
    }

    fn namespace_changed(&mut self, change: &Delta<Namespace>) {
        let meta = &change.object().metadata;
        let gone = matches!(change, Delta::Deleted(_));
        let labels = (!gone).then(|| meta.labels.clone().unwrap_or_default());
        self.cluster.set_namespace(meta.name.as_deref().unwrap_or_default(), labels);
    }

    fn claim_changed(&mut self, change: &Delta<PersistentVolumeClaim>) {
        let meta = &change.object().metadata;
        let namespace = meta.namespace.as_deref().unwrap_or_default();
        let name = meta.name.as_deref().unwrap_or_default();
        self.cluster.storage_mut().set_claim(namespace, name, current(change));
        let cause = add_or_update(change, "PersistentVolumeClaimAdd", "PersistentVolumeClaimUpdate");
        self.storage_changed(Some((namespace, name)), cause);
    }

    fn volume_changed(&mut self, change: &Delta<PersistentVolume>) {
        let name = change.object().metadata.name.as_deref().unwrap_or_default();
        self.cluster.storage_mut().set_volume(name, current(change));
        self.storage_changed(None, add_or_update(change, "PersistentVolumeAdd", "PersistentVolumeUpdate"));
    }

    fn class_changed(&mut self, change: &Delta<StorageClass>) {
        let name = change.object().metadata.name.as_deref().unwrap_or_default();
        self.cluster.storage_mut().set_class(name, current(change));
        self.storage_changed(None, add_or_update(change, "StorageClassAdd", "StorageClassUpdate"));
    }

    fn storage_changed(&mut self, claim: Option<(&str, &str)>, cause: &'static str) {
        let now = self.now();
        self.queue.on_event(&self.framework, &ClusterEvent::StorageChanged(claim), cause, now);
    }

    /// Applies a pod change to the cache and the queue.
    pub(crate) fn pod_changed(&mut self, change: &Delta<Pod>) {
        match change {
            Delta::Deleted(pod) => self.remove_pod(&uid(pod)),
            Delta::Added(pod) => self.upsert_pod(pod),
            Delta::Updated { old, new } => {
                // Most updates of a running pod change only its status.
                let placed = node_name(new).is_some() && node_name(old) == node_name(new);
                let was = &old.metadata;
                let is = &new.metadata;
                let same = placed
                    && old.spec == new.spec
                    && was.labels == is.labels
                    && was.deletion_timestamp.is_some() == is.deletion_timestamp.is_some()
                    && is_finished(old) == is_finished(new);
                if same {
                    self.cluster.refresh_pod(new);
                } else {
                    self.upsert_pod(new);
                }
            }
        }
    }

    fn upsert_pod(&mut self, pod: &Arc<Pod>) {
        if is_finished(pod) {
            return self.remove_pod(&uid(pod));
        }
        let info = Arc::new(PodInfo::new(Arc::clone(pod)));
        if info.node_name().is_some() {
            self.queue.remove(&info.uid);
            match self.cluster.set_pod(Arc::clone(&info)) {
                Some(cached)
                    if cached.requests == info.requests
                        && cached.pod.metadata.labels == info.pod.metadata.labels => {}
                Some(cached) => {
                    self.assigned_pod_removed(&cached);
                    self.assigned_pod_added(&info);
                }
                None => self.assigned_pod_added(&info),
            }
        } else if self.is_responsible_for(&info) {
            self.enqueue(info);
        } else {
            self.queue.remove(&info.uid);
        }
    }

    fn is_responsible_for(&self, info: &PodInfo) -> bool {
        let requested = info.spec().and_then(|spec| spec.scheduler_name.as_deref());
        requested.unwrap_or(DEFAULT_NAME) == self.name && info.pod.metadata.deletion_timestamp.is_none()
    }

    fn enqueue(&mut self, info: Arc<PodInfo>) {
        // Already bound; the informer has not caught up yet.
        if self.cluster.has_pod(&info.uid) && !self.queue.contains(&info.uid) {
            return;
        }
        let now = self.now();
        if let Queued::Gated(_) = self.queue.put(&self.framework, Arc::clone(&info), now) {
            self.reporter.gated(&info);
        }
    }

    fn remove_pod(&mut self, uid: &Uid) {
        self.cluster.remove_nomination(uid);
        self.queue.remove(uid);
        if let Some(info) = self.cluster.remove_pod(uid) {
            self.assigned_pod_removed(&info);
        }
    }

    fn assigned_pod_added(&mut self, info: &PodInfo) {
        let now = self.now();
        self.queue.on_event(&self.framework, &ClusterEvent::PodAssigned(info), "AssignedPodAdd", now);
    }

    fn assigned_pod_removed(&mut self, info: &PodInfo) {
        let now = self.now();
        self.queue.on_event(&self.framework, &ClusterEvent::PodLeft(info), "AssignedPodDelete", now);
    }

    /// Expires assumed pods whose binding was written but never observed, and requeues those still unbound.
    fn expire_assumed(&mut self, pods: &Informer<Pod>) {
        let now = self.now();
        for info in self.cluster.expire(now) {
            warn!(
                pod = info.name(),
                namespace = info.namespace(),
                "assumed pod expired before its binding was confirmed"
            );
            self.assigned_pod_removed(&info);
            if let Some(pod) = pods.get(Some(info.namespace()), info.name()) {
                self.upsert_pod(&pod);
            }
        }
    }

    /// Schedules up to one batch of pods.
    pub(crate) fn schedule_batch(&mut self) {
        for _ in 0..BATCH {
            if !self.binder.has_capacity() {
                return;
            }
            let now = self.now();
            let Some(attempt) = self.queue.pop(&self.framework, now) else { return };
            self.schedule_one(attempt);
        }
    }

    fn schedule_one(&mut self, attempt: Attempt) {
        let pod = &attempt.pod;
        let tie = rand::random();
        let result = self.observer.algorithm(|observe| {
            let selector = self.default_spread.selector(pod).map(Box::new);
            let with_selector =
                selector.map(|selector| PodInfo { default_spread: Some(selector), ..PodInfo::clone(pod) });
            let pod = with_selector.as_ref().unwrap_or(pod);
            schedule_observed(&self.framework, &self.cluster, pod, &mut self.next_start_index, tie, observe)
        });

        match result {
            Ok(placement) => self.assume_and_bind(attempt, placement),
            Err(mut failure) => {
                let now = self.now();
                self.queue.mark_unschedulable(&pod.uid, failure.rejected_by(), now);
                let nominated = self.preempt(pod, &mut failure);

                let why = failure.to_string();
                debug!(pod = pod.name(), attempt = attempt.number, reason = why, "pod is unschedulable");
                self.reporter.unschedulable(pod, &why, nominated.as_deref());
                self.observer.attempt("unschedulable", &attempt, self.now());
            }
        }
    }

    /// Preempts lower-priority pods for this one. Returns the nominated node, if preemption helps.
    fn preempt(&mut self, pod: &Arc<PodInfo>, failure: &mut Failure) -> Option<Arc<str>> {
        let Failure::Unfit(unfit) = failure else { return None };
        let budgets = self.budgets.list();
        let started = Instant::now();
        let nomination = preemption::find(&self.framework, &mut self.cluster, pod, unfit, &budgets);
        self.observer.preemption(nomination.as_ref().map(|found| found.victims.len()), started);
        let Nomination { node, victims } = nomination?;

        unfit.post_filter.clear();

        // The nomination reserves the freed capacity against pods of equal or lower priority.
        self.cluster.nominate(pod, Arc::clone(&node));
        for victim in &victims {
            self.reporter.preempted(victim, pod, &node);
        }
        self.binder.preempt(pod, victims, self.reporter.now());
        Some(node)
    }

    fn assume_and_bind(&mut self, attempt: Attempt, placement: Placement) {
        let pod = &attempt.pod;
        let started = Instant::now();
        let Placement { node, state, .. } = placement;
        let actions = self.framework.binding_actions(&state, pod, &node);
        // The state shares the cluster's counts, which would otherwise be copied on write.
        drop(state);

        // The next cycle does not wait for this binding, so it must already count the pod on its node.
        self.cluster.storage_mut().assume_bindings(&pod.uid, &actions);
        self.cluster.assume(Arc::clone(pod), Arc::clone(&node));
        self.observer.extension_point("Reserve", "Success", started);
        self.binder.start(attempt, node, actions);
    }

    /// Handles the result of a binding.
    pub(crate) fn finish_binding(&mut self, outcome: BindOutcome) {
        let BindOutcome { attempt, node, result } = outcome;
        let now = self.now();
        match result {
            Ok(()) => self.observer.scheduled(&attempt, now),
            Err(_) => self.observer.attempt("error", &attempt, now),
        }

        let pod = attempt.pod;
        self.cluster.storage_mut().forget_assumed(&pod.uid);
        match result {
            Ok(()) => {
                self.queue.remove(&pod.uid);
                // The pod stays assumed until the informer confirms the binding or the assumption expires.
                self.cluster.binding_written(&pod.uid, now);
                self.assigned_pod_added(&pod);
                self.reporter.scheduled(&pod, &node);
            }
            Err(error) => {
                debug!(pod = pod.name(), %node, %error, "failed to bind pod");
                if self.cluster.forget_assumed(&pod.uid) {
                    // Other pods may have been rejected because of the capacity that this one held.
                    self.assigned_pod_removed(&pod);
                }
                if matches!(error, BindError::Gone) {
                    return self.queue.remove(&pod.uid);
                }

                // The pod has left the queue if it was deleted or bound in the meantime.
                if self.queue.contains(&pod.uid) {
                    self.queue.retry(&self.framework, &pod.uid, now);
                    self.reporter.failed(&pod, &format!("binding rejected: {error}"));
                }
            }
        }
    }
}

/// The object after a change; `None` if it was deleted.
fn current<K>(change: &Delta<K>) -> Option<Arc<K>> {
    match change {
        Delta::Added(object) | Delta::Updated { new: object, .. } => Some(Arc::clone(object)),
        Delta::Deleted(_) => None,
    }
}

/// Selects the event name for a change. A deletion counts as an update, since Kubernetes has no event for it.
fn add_or_update<K>(change: &Delta<K>, add: &'static str, update: &'static str) -> &'static str {
    if matches!(change, Delta::Added(_)) { add } else { update }
}

async fn sleep_until(deadline: Option<tokio::time::Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests;
