//! One step of a rollout: which ReplicaSets to scale up or down.

use std::cmp::Reverse;
use std::sync::Arc;

use coracle_objects::action::Plan;
use coracle_objects::autonomy::is_pod_away;
use coracle_objects::object;
use coracle_objects::reason::Reason;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{DeploymentSpec, ReplicaSet};

use super::{DESIRED_REPLICAS, Limits, MAX_REPLICAS, PlannedSet, Snapshot, history, revision, status};
use crate::prefetch;

/// A Deployment's ReplicaSets while a plan is being computed.
pub(super) struct Rollout<'a> {
    pub(super) snapshot: &'a Snapshot,
    pub(super) spec: &'a DeploymentSpec,
    pub(super) limits: Limits,
    pub(super) now: Timestamp,
    /// The ReplicaSet with the current template.
    pub(super) new: Option<PlannedSet>,
    /// The others, oldest first.
    pub(super) old: Vec<PlannedSet>,
    /// `status.collisionCount`: how often a generated name was already taken.
    pub(super) collisions: i32,
    pub(super) report: Vec<Reason>,
    wait: Option<Reason>,
}

impl<'a> Rollout<'a> {
    pub(super) fn new(
        snapshot: &'a Snapshot,
        spec: &'a DeploymentSpec,
        mut sets: Vec<Arc<ReplicaSet>>,
        now: Timestamp,
    ) -> Self {
        sets.sort_by_key(|set| age_key(set));
        let mut new = None;
        let mut old = Vec::new();
        for set in &sets {
            let template = set.spec.template.as_ref();
            let current = template.is_some_and(|template| revision::same_template(template, &spec.template));
            if current && new.is_none() {
                new = Some(PlannedSet::existing(set));
            } else {
                old.push(PlannedSet::existing(set));
            }
        }
        let status = snapshot.deployment.status.as_ref();
        let collisions = status.and_then(|status| status.collision_count).unwrap_or(0);
        let limits = Limits::of(spec);
        Rollout { snapshot, spec, limits, now, new, old, collisions, report: Vec::new(), wait: None }
    }

    /// Plans the next scaling or rollout step.
    pub(super) fn plan_next_step(&mut self, plan: &mut Plan) {
        let paused = self.spec.paused == Some(true);
        self.refresh_new();
        if paused || self.is_scaling() {
            self.scale();
            return;
        }
        if let Some(pod) = self.prefetch(plan) {
            // An empty ReplicaSet records the revision for an undo, and starts the progress deadline.
            self.ensure_new();
            if let Some(new) = self.new.as_mut().filter(|new| new.old_size.is_none()) {
                new.set_size(0);
            }
            self.wait = Some(Reason::WaitsForPrefetch(pod));
        } else if self.limits.rolling {
            self.rolling_update();
        } else {
            self.recreate();
        }
    }

    /// Has the autonomous nodes of old pods download the new images. Returns a pod whose node has not finished.
    fn prefetch(&self, plan: &mut Plan) -> Option<String> {
        let mut waiting = None;
        for pod in &self.snapshot.pods {
            let owns =
                |set: &PlannedSet| object::is_controlled_by(&pod.metadata, object::uid(&set.set.metadata));
            let next = self.spec.template.spec.as_ref().filter(|_| !self.new.as_ref().is_some_and(owns));
            if prefetch::sync(pod, next, &self.snapshot.devices, plan) {
                waiting.clone_from(&pod.metadata.name);
            }
        }
        waiting
    }

    /// Whether the Deployment was resized since its ReplicaSets were last scaled.
    fn is_scaling(&self) -> bool {
        self.all_sets().filter(|planned| planned.size() > 0).any(|planned| {
            let annotated = object::annotation(&planned.set.metadata, DESIRED_REPLICAS);
            let annotated: Option<i32> = annotated.and_then(|text| text.parse().ok());
            annotated.is_some_and(|annotated| annotated != self.limits.desired)
        })
    }

    pub(super) fn all_sets(&self) -> impl Iterator<Item = &PlannedSet> {
        self.old.iter().chain(&self.new)
    }

    fn total(&self) -> i32 {
        self.all_sets().map(PlannedSet::size).fold(0, i32::saturating_add)
    }

    fn next_revision(&self) -> i64 {
        self.old.iter().map(|planned| revision::number(&planned.set)).max().unwrap_or(0).saturating_add(1)
    }

    fn refresh_new(&mut self) {
        let next = self.next_revision();
        let Some(new) = self.new.as_mut() else { return };
        revision::sync_annotations(new, &self.snapshot.deployment, next);
        let min_ready = self.spec.min_ready_seconds;
        let spec = &mut new.set.spec;
        if spec.min_ready_seconds.unwrap_or(0) != min_ready.unwrap_or(0) {
            spec.min_ready_seconds = min_ready;
            new.changed = true;
        }
    }

    /// Creates the new ReplicaSet if there is none, with as many replicas as the strategy allows.
    fn ensure_new(&mut self) {
        if self.new.is_some() {
            return;
        }
        let deployment = &*self.snapshot.deployment;
        let hash = revision::hash(&self.spec.template, self.collisions);
        let set = revision::new_replica_set(deployment, self.spec, &hash);
        let name = object::name(&set.metadata);
        if self.snapshot.taken_names.contains(name) {
            self.report.push(Reason::NameCollision(name.to_string()));
            self.collisions += 1;
            return;
        }
        self.report.push(Reason::CreatesReplicaSet(name.to_string()));
        let mut planned = PlannedSet { set, old_size: None, changed: true };
        revision::sync_annotations(&mut planned, deployment, self.next_revision());
        planned.set_size(self.scaled_up_size(0));
        revision::set_replicas_annotations(&mut planned, self.limits);
        self.new = Some(planned);
    }

    /// The size to which the new ReplicaSet may scale up from the given one.
    fn scaled_up_size(&self, now: i32) -> i32 {
        if !self.limits.rolling {
            return self.limits.desired;
        }
        let headroom = self.limits.desired.saturating_add(self.limits.surge) - self.total();
        now + headroom.min(self.limits.desired - now).max(0)
    }

    fn rolling_update(&mut self) {
        let existed = self.new.is_some();
        self.ensure_new();
        if self.new.is_none() || !existed {
            return;
        }
        if !self.scale_new() {
            self.scale_down_old();
        }
    }

    fn scale_new(&mut self) -> bool {
        let Some(size) = self.new.as_ref().map(PlannedSet::size) else { return false };
        let desired =
            if size > self.limits.desired { self.limits.desired } else { self.scaled_up_size(size) };
        let limits = self.limits;
        let Some(new) = self.new.as_mut() else { return false };
        resize_if_different(new, desired, limits);
        desired != size
    }

    /// Scales old ReplicaSets down as far as availability allows. Unavailable replicas go first, since
    /// removing them costs no availability.
    fn scale_down_old(&mut self) {
        let limits = self.limits;
        let old_pods: i32 = self.old.iter().map(PlannedSet::size).fold(0, i32::saturating_add);
        if old_pods == 0 {
            return;
        }
        let new_unavailable = self.new.as_ref().map_or(0, |new| new.size() - new.available());
        let spare = self.total().saturating_sub(limits.min_available()).saturating_sub(new_unavailable);
        if spare <= 0 {
            self.wait = Some(Reason::WaitsForNewPods);
            return;
        }
        let mut cleaned = 0;
        for planned in &mut self.old {
            let unavailable = (planned.size() - planned.available()).max(0);
            let count = unavailable.min(spare - cleaned).min(planned.size());
            if count > 0 {
                resize(planned, planned.size() - count, limits);
                cleaned += count;
            }
        }
        let available: i32 = self.all_sets().map(PlannedSet::available).sum();
        let mut surplus = available.saturating_sub(limits.min_available());
        for planned in &mut self.old {
            let count = planned.size().min(surplus);
            if count > 0 {
                resize(planned, planned.size() - count, limits);
                surplus -= count;
            }
        }
    }

    fn recreate(&mut self) {
        let limits = self.limits;
        if self.old.iter().any(|planned| planned.size() > 0) {
            for planned in &mut self.old {
                resize_if_different(planned, 0, limits);
            }
            return;
        }
        if self.old_pods_run() {
            self.wait = Some(Reason::WaitsForOldPods);
            return;
        }
        self.ensure_new();
        if let Some(new) = self.new.as_mut() {
            resize_if_different(new, limits.desired, limits);
        }
    }

    fn old_pods_run(&self) -> bool {
        let new_uid = self.new.as_ref().map(|new| object::uid(&new.set.metadata));
        self.snapshot.pods.iter().any(|pod| {
            let owner = object::controller_of(&pod.metadata).map(|owner| owner.uid.as_str());
            let ours = self.old.iter().any(|old| Some(object::uid(&old.set.metadata)) == owner);
            ours && owner != new_uid && !object::is_finished(pod) && !is_pod_away(pod)
        })
    }

    /// Scales the Deployment without advancing a rollout.
    fn scale(&mut self) {
        let limits = self.limits;
        let sizes: Vec<i32> = self.all_sets().map(PlannedSet::size).collect();
        if sizes.iter().filter(|size| **size > 0).count() <= 1 {
            // The only active ReplicaSet, or else the newest.
            let active = sizes.iter().position(|size| *size > 0);
            let at = active.or_else(|| sizes.len().checked_sub(1));
            let mut all = self.old.iter_mut().chain(&mut self.new);
            if let Some(planned) = at.and_then(|at| all.nth(at)) {
                resize(planned, limits.desired, limits);
            }
            return;
        }
        if self.is_saturated() {
            for planned in &mut self.old {
                resize_if_different(planned, 0, limits);
            }
        } else if limits.rolling {
            self.scale_in_proportion();
        }
    }

    /// Whether the new ReplicaSet has all desired replicas available.
    fn is_saturated(&self) -> bool {
        self.new.as_ref().is_some_and(|new| {
            let annotated = object::annotation(&new.set.metadata, DESIRED_REPLICAS);
            new.size() == self.limits.desired
                && annotated == Some(self.limits.desired.to_string().as_str())
                && new.available() == self.limits.desired
        })
    }

    fn scale_in_proportion(&mut self) {
        let limits = self.limits;
        let status = self.snapshot.deployment.status.as_ref();
        let running = status.and_then(|status| status.replicas).unwrap_or(0);
        let to_add = limits.max_replicas() - self.total();
        let mut active: Vec<&mut PlannedSet> =
            self.old.iter_mut().chain(&mut self.new).filter(|planned| planned.size() > 0).collect();
        // Scaling up favors larger and newer ReplicaSets, scaling down larger and older ones.
        active.sort_by_key(|planned| {
            let age = age_key(&planned.set);
            (Reverse(planned.size()), if to_add > 0 { Err(Reverse(age)) } else { Ok(age) })
        });
        let mut added = 0;
        let mut sizes = Vec::with_capacity(active.len());
        for planned in &active {
            let share = if to_add == added { 0 } else { proportional_delta(planned, limits, running) };
            let left = to_add.saturating_sub(added);
            let share = if to_add > 0 { share.min(left) } else { share.max(left) };
            added = added.saturating_add(share);
            sizes.push(planned.size().saturating_add(share));
        }
        if let Some(first) = sizes.first_mut() {
            *first = first.saturating_add(to_add.saturating_sub(added)).max(0);
        }
        for (planned, size) in active.into_iter().zip(sizes) {
            resize(planned, size.max(0), limits);
        }
    }

    /// Turns what was decided into actions, and adds the status.
    pub(super) fn into_plan(self, mut plan: Plan) -> Plan {
        let deployment = &*self.snapshot.deployment;
        let regarding = object::reference(deployment);
        if let Some(error) = &self.snapshot.creation_error
            && let Some(new) = &self.new
            && new.old_size.is_none()
        {
            // A failed write ends a plan, so the report precedes the next attempt.
            status::report_creation_error(&self, object::name(&new.set.metadata), error, &mut plan);
            new.write(regarding, &mut plan);
            return plan;
        }

        // Scale down first, so that quotas and node capacity are not briefly exceeded.
        for planned in self.old.iter().chain(&self.new) {
            planned.write(regarding.clone(), &mut plan);
        }
        history::trim(&self, &mut plan);
        status::update(&self, &mut plan);
        plan.report.extend(self.report);
        if let Some(reason) = self.wait {
            plan.add_wait(regarding, reason);
        }
        plan
    }
}

/// Sort key: oldest first, then by name.
fn age_key(set: &ReplicaSet) -> (Option<Timestamp>, String) {
    let created = set.metadata.creation_timestamp.as_ref().map(|time| time.0);
    (created, object::name(&set.metadata).to_owned())
}

fn resize(planned: &mut PlannedSet, size: i32, limits: Limits) {
    planned.set_size(size);
    revision::set_replicas_annotations(planned, limits);
}

/// Like [`resize`], but a ReplicaSet that has this size keeps its annotations.
fn resize_if_different(planned: &mut PlannedSet, size: i32, limits: Limits) {
    if planned.size() != size {
        resize(planned, size, limits);
    }
}

/// The replicas that a ReplicaSet gains or loses in proportional scaling.
fn proportional_delta(planned: &PlannedSet, limits: Limits, running: i32) -> i32 {
    let size = planned.size();
    if limits.desired == 0 {
        return -size;
    }
    let annotated = object::annotation(&planned.set.metadata, MAX_REPLICAS);
    let before = annotated.and_then(|text| text.parse().ok()).filter(|max_replicas: &i32| *max_replicas > 0);
    let before = i64::from(before.unwrap_or(running).max(1));
    let max_replicas = i64::from(limits.desired) + i64::from(limits.surge);
    // Rounded to the nearest.
    let scaled =
        (i128::from(size) * i128::from(max_replicas) * 2 + i128::from(before)) / (i128::from(before) * 2);
    i32::try_from(scaled).unwrap_or(i32::MAX) - size
}
