//! Which pods of a StatefulSet to create or delete next.

use std::collections::{BTreeMap, BTreeSet};

use coracle_objects::action::{OutcomeEvents, Plan, Write};
use coracle_objects::autonomy::is_pod_away;
use coracle_objects::object;
use coracle_objects::reason::Reason;
use coracle_objects::work::decoded_size;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::Pod;

use super::{Claims, identity, retention, revision_of};
use crate::pod_creation::NamespacePods;
use crate::replicaset::plan::BURST_PODS_MAX;
use crate::{history, pod_creation, prefetch};

/// A StatefulSet with its current and update revisions, which may be the same.
pub(super) struct Rollout<'a> {
    pub(super) set: &'a StatefulSet,
    pub(super) spec: &'a StatefulSetSpec,
    /// The revision of pods below the partition.
    pub(super) current: &'a ControllerRevision,
    /// The revision of all other pods.
    pub(super) update: &'a ControllerRevision,
    pub(super) claims: &'a Claims,
    pub(super) devices: &'a BTreeSet<String>,
    pub(super) namespace_pods: NamespacePods,
    pub(super) now: Timestamp,
}

impl Rollout<'_> {
    /// The desired replica count.
    pub(super) fn desired_replicas(&self) -> i32 {
        self.spec.replicas.unwrap_or(1).max(0)
    }

    fn start_ordinal(&self) -> i32 {
        self.spec.ordinals.as_ref().and_then(|ordinals| ordinals.start).unwrap_or(0)
    }

    fn is_ordered(&self) -> bool {
        self.spec.pod_management_policy.as_deref() != Some("Parallel")
    }

    /// Whether an ordinal is outside the desired range.
    pub(super) fn is_surplus(&self, ordinal: i32) -> bool {
        !(self.start_ordinal()..self.start_ordinal().saturating_add(self.desired_replicas()))
            .contains(&ordinal)
    }

    /// The next creations and deletions; empty if the set is converged or waiting.
    pub(super) fn next_writes(&self, pods: &[&Pod], plan: &mut Plan) -> Vec<Write> {
        let mut writes = Vec::new();
        if self.ensure_replicas(pods, &mut writes, plan)
            && self.scale_down(pods, &mut writes, plan)
            && writes.is_empty()
        {
            self.rolling_update(pods, &mut writes, plan);
        }
        writes
    }

    /// Creates missing pods and deletes finished or stuck ones. Returns whether the next step may run.
    fn ensure_replicas(&self, pods: &[&Pod], writes: &mut Vec<Write>, plan: &mut Plan) -> bool {
        let existing = self.by_position(pods);
        let missing = (0..self.desired_replicas()).filter(|at| !existing.contains_key(at));
        let mut positions: Vec<i32> = missing.take(BURST_PODS_MAX).collect();
        let allowed = self.allowed_creations(pods, positions.len(), plan);
        let is_limited = allowed < positions.len();
        // A parallel set that can create no pod never reaches its rolling update, which could fix its pending pods.
        let may_replace_stuck = !self.is_ordered() && is_limited && allowed == 0;
        // An ordered set must still stop at its first missing pod.
        positions.truncate(allowed.max(1));
        for at in positions.into_iter().chain(existing.keys().copied()).collect::<BTreeSet<_>>() {
            let ordinal = self.start_ordinal().saturating_add(at);
            let Some(pod) = existing.get(&at).copied() else {
                if allowed > 0 {
                    self.create(at, ordinal, writes, plan);
                }
                if self.is_ordered() {
                    return false;
                }
                continue;
            };
            if is_pod_away(pod) && !object::is_finished(pod) {
                continue;
            }
            let name = object::name(&pod.metadata);
            if object::is_deleting(&pod.metadata) {
                plan.add_wait(object::reference(self.set), Reason::WaitsForTermination(name.to_string()));
            } else if object::is_finished(pod) {
                writes.push(self.delete(pod));
            } else if may_replace_stuck && self.is_updatable(at) && self.is_outdated(at, pod) && is_stuck(pod)
            {
                plan.add_reason(Reason::ReplacesBrokenPod(name.to_string()));
                writes.push(self.delete(pod));
            } else if self.is_available(pod, plan) {
                continue;
            } else {
                plan.add_wait(object::reference(self.set), Reason::WaitsForAvailable(name.to_string()));
                if object::phase(pod) == "Pending" {
                    // The pod may be waiting for a claim that was deleted.
                    writes.extend(self.missing_claims(ordinal, plan).unwrap_or_default());
                }
            }
            if self.is_ordered() {
                return false;
            }
        }
        !is_limited
    }

    /// The pods in the desired range, by their distance from the start ordinal.
    fn by_position<'p>(&self, pods: &[&'p Pod]) -> BTreeMap<i32, &'p Pod> {
        let ordinals = pods.iter().filter_map(|pod| Some((identity::ordinal_of(self.set, pod)?, *pod)));
        let desired = ordinals.filter(|(ordinal, _)| !self.is_surplus(*ordinal));
        desired.map(|(ordinal, pod)| (ordinal - self.start_ordinal(), pod)).collect()
    }

    fn allowed_creations(&self, pods: &[&Pod], missing: usize, plan: &mut Plan) -> usize {
        if missing == 0 {
            return 0;
        }
        let current = if self.partition() > 0 { decoded_size(&self.current.data) } else { 0 };
        let bytes = decoded_size(&(&self.spec.template, &self.spec.selector)).max(current)
            + identity::claims_size(self.spec);
        pod_creation::allowed(self.set, bytes, pods, self.namespace_pods, missing, plan)
    }

    /// Deletes excess pods, highest ordinal first. Returns whether the next step may run.
    fn scale_down(&self, pods: &[&Pod], writes: &mut Vec<Write>, plan: &mut Plan) -> bool {
        let mut surplus: Vec<(i32, &Pod)> = pods
            .iter()
            .filter_map(|pod| Some((identity::ordinal_of(self.set, pod)?, *pod)))
            .filter(|(ordinal, pod)| {
                self.is_surplus(*ordinal) && !(is_pod_away(pod) && object::is_deleting(&pod.metadata))
            })
            .collect();
        surplus.sort_by_key(|(ordinal, _)| std::cmp::Reverse(*ordinal));
        let unhealthy = surplus.iter().filter(|(_, pod)| !self.is_available(pod, plan));
        let first_unhealthy = unhealthy.map(|(ordinal, _)| *ordinal).min();
        for (ordinal, pod) in surplus {
            if object::is_deleting(&pod.metadata) {
                if self.is_ordered() {
                    return false;
                }
                continue;
            }
            // If one with a lower ordinal is unavailable too, that one must recover first.
            if self.is_ordered() && !self.is_available(pod, plan) && first_unhealthy != Some(ordinal) {
                plan.add_wait(
                    object::reference(self.set),
                    Reason::WaitsForPodsBefore(object::name(&pod.metadata).to_owned()),
                );
                return false;
            }
            writes.push(self.delete(pod));
            if self.is_ordered() {
                return false;
            }
        }
        true
    }

    /// Deletes outdated pods from the highest ordinal down to the partition, one or `maxUnavailable` at a
    /// time.
    fn rolling_update(&self, pods: &[&Pod], writes: &mut Vec<Write>, plan: &mut Plan) {
        let rolling =
            self.spec.update_strategy.as_ref().and_then(|strategy| strategy.rolling_update.as_ref());
        let max_unavailable = rolling.and_then(|rolling| rolling.max_unavailable.as_ref());
        let all = self.by_position(pods).into_iter().rev();
        let all: Vec<(i32, &Pod)> = all.filter(|(_, pod)| !is_pod_away(pod)).collect();
        let downloading = self.prefetch(&all, plan);
        let Some(max_unavailable) = max_unavailable else {
            return self.replace_next(&all, &downloading, writes, plan);
        };
        let max_unavailable =
            object::resolve_int_or_percent(max_unavailable, self.desired_replicas(), false).max(1);
        let unavailable = all.iter().filter(|(_, pod)| !self.is_available(pod, plan)).count();
        let mut budget = max_unavailable.saturating_sub(i32::try_from(unavailable).unwrap_or(i32::MAX));
        for (at, pod) in all {
            if !self.is_updatable(at) || !self.is_outdated(at, pod) || object::is_deleting(&pod.metadata) {
                continue;
            }
            // Deleting an unavailable pod uses none of the budget.
            if self.is_available(pod, plan) {
                if budget <= 0 || downloading.contains(&at) {
                    continue;
                }
                budget -= 1;
            }
            plan.add_reason(Reason::UpdatesPod(object::name(&pod.metadata).to_owned()));
            writes.push(self.delete(pod));
        }
    }

    /// Has the autonomous nodes of outdated pods download the new images. Returns the positions that must wait.
    fn prefetch(&self, all: &[(i32, &Pod)], plan: &mut Plan) -> BTreeSet<i32> {
        let mut downloading = BTreeSet::new();
        for &(at, pod) in all {
            let next = self
                .spec
                .template
                .spec
                .as_ref()
                .filter(|_| self.is_updatable(at) && self.is_outdated(at, pod));
            if prefetch::sync(pod, next, self.devices, plan) {
                let name = object::name(&pod.metadata).to_owned();
                plan.add_wait(object::reference(self.set), Reason::WaitsForPrefetch(name));
                downloading.insert(at);
            }
        }
        downloading
    }

    /// Deletes the highest outdated pod, whatever its state, once all higher ones are available.
    fn replace_next(
        &self,
        all: &[(i32, &Pod)],
        downloading: &BTreeSet<i32>,
        writes: &mut Vec<Write>,
        plan: &mut Plan,
    ) {
        for (at, pod) in all.iter().filter(|(at, _)| self.is_updatable(*at)) {
            if downloading.contains(at) {
                return;
            }
            let name = object::name(&pod.metadata);
            if self.is_outdated(*at, pod) && !object::is_deleting(&pod.metadata) {
                plan.add_reason(Reason::UpdatesPod(name.to_string()));
                return writes.push(self.delete(pod));
            }
            if !self.is_available(pod, plan) {
                return plan.add_wait(object::reference(self.set), Reason::WaitsWithUpdate(name.to_string()));
            }
        }
    }

    /// Whether this pod is replaced when there is a new template: never with `OnDelete`, and not below the
    /// partition.
    fn is_updatable(&self, at: i32) -> bool {
        let strategy = self.spec.update_strategy.as_ref().and_then(|strategy| strategy.type_.as_deref());
        strategy != Some("OnDelete") && at >= self.partition()
    }

    /// How many pods, from the first on, keep the revision that they have.
    pub(super) fn partition(&self) -> i32 {
        let strategy = self.spec.update_strategy.as_ref();
        let rolling = strategy.and_then(|strategy| strategy.rolling_update.as_ref());
        rolling.and_then(|rolling| rolling.partition).unwrap_or(0)
    }

    /// Whether a pod's revision differs from the desired one.
    fn is_outdated(&self, at: i32, pod: &Pod) -> bool {
        revision_of(pod) != Some(object::name(&self.revision(at).metadata))
    }

    fn revision(&self, at: i32) -> &ControllerRevision {
        if at < self.partition() { self.current } else { self.update }
    }

    fn is_available(&self, pod: &Pod, plan: &mut Plan) -> bool {
        self.has_been_ready(pod, plan) && !object::is_deleting(&pod.metadata)
    }

    /// Whether a pod, even a terminating one, has been ready for `minReadySeconds`. Requeues for when it will be.
    pub(super) fn has_been_ready(&self, pod: &Pod, plan: &mut Plan) -> bool {
        let min_ready_s = self.spec.min_ready_seconds.unwrap_or(0);
        match object::available_at(pod, min_ready_s) {
            Some(at) if at <= self.now => true,
            Some(at) => {
                plan.requeue(at);
                false
            }
            None => false,
        }
    }

    /// Adds the writes that create a pod, its claims first.
    fn create(&self, at: i32, ordinal: i32, writes: &mut Vec<Write>, plan: &mut Plan) {
        let Some(mut missing) = self.missing_claims(ordinal, plan) else { return };
        writes.append(&mut missing);
        let revision = self.revision(at);
        let template = history::template_of(revision).unwrap_or_else(|| self.spec.template.clone());
        let name = object::name(&revision.metadata);
        let pod = identity::new_pod(self.set, self.spec, &template, name, ordinal);
        writes.push(Write::create(&pod).with_events(OutcomeEvents {
            regarding: object::reference(self.set),
            succeeded: ("SuccessfulCreate", "created Pod "),
            failed: ("FailedCreate", "error creating Pod: "),
        }));
    }

    /// The writes that create a pod's missing claims; `None` while one of its claims is stale.
    fn missing_claims(&self, ordinal: i32, plan: &mut Plan) -> Option<Vec<Write>> {
        let pod_name = format!("{}-{ordinal}", object::name(&self.set.metadata));
        let mut missing = Vec::new();
        for (_, claim) in identity::new_claims(self.set, self.spec, ordinal) {
            match self.claims.get(object::name(&claim.metadata)) {
                Some(existing) if retention::is_stale(existing, &pod_name) => {
                    plan.add_wait(object::reference(self.set), Reason::WaitsForClaimOf(pod_name));
                    return None;
                }
                Some(_) => {}
                None => missing.push(Write::create(&claim)),
            }
        }
        Some(missing)
    }

    fn delete(&self, pod: &Pod) -> Write {
        Write::delete(pod).with_events(OutcomeEvents {
            regarding: object::reference(self.set),
            succeeded: ("SuccessfulDelete", "deleted Pod "),
            failed: ("FailedDelete", "error deleting Pod: "),
        })
    }
}

/// Whether a pod is `Pending` or has a waiting container, as in image pull or crash backoff.
fn is_stuck(pod: &Pod) -> bool {
    let statuses = pod.status.iter().flat_map(|status| {
        let init = status.init_container_statuses.iter().flatten();
        init.chain(status.container_statuses.iter().flatten())
    });
    let waits = |state: &k8s_openapi::api::core::v1::ContainerState| state.waiting.is_some();
    object::phase(pod) == "Pending" || statuses.into_iter().any(|one| one.state.as_ref().is_some_and(waits))
}
