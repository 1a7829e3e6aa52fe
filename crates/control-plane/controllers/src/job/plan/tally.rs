//! Counting a Job's pods exactly once.

use std::collections::{BTreeSet, HashSet};

use coracle_objects::object;
use k8s_openapi::api::batch::v1::{JobSpec, JobStatus, UncountedTerminatedPods};
use k8s_openapi::api::core::v1::Pod;

use super::outcome::Verdict;
use super::{COMPLETION_INDEX, TRACKING_FINALIZER, indexes, outcome, per_index};

/// Pods that one status lists as uncounted at most; the rest wait for the next plan.
const UNCOUNTED_MAX: usize = 500;

/// A Job's pods, classified and counted.
#[derive(Default)]
pub(super) struct Tally<'a> {
    /// Pods that are neither finished nor terminating.
    pub(super) active: Vec<&'a Pod>,
    /// Deleted pods that have not finished yet.
    pub(super) terminating: Vec<&'a Pod>,
    /// Succeeded pods, including uncounted ones; for an Indexed Job, succeeded indexes.
    pub(super) succeeded: i32,
    /// Failed so far, counted or not, without those that the failure policy ignores.
    pub(super) failed: i32,
    /// The indexes that have succeeded.
    pub(super) completed_indexes: BTreeSet<u32>,
    /// The indexes that failed permanently.
    pub(super) failed_indexes: BTreeSet<u32>,
    /// Failed pods that keep their finalizer until a replacement inherits their failure count.
    pub(super) awaiting_replacement: Vec<&'a Pod>,
    /// Pods that are recorded in the status, so that their finalizer can be removed.
    pub(super) to_release: Vec<&'a Pod>,
    has_uncounted: bool,
}

impl<'a> Tally<'a> {
    /// Counts `pods` and brings `status` up to date with the result.
    pub(super) fn of(spec: &JobSpec, pods: &[&'a Pod], status: &mut JobStatus) -> Self {
        let indexed = spec.completion_mode.as_deref() == Some("Indexed");
        let tracked: HashSet<&str> =
            pods.iter().filter(|pod| is_tracked(pod)).map(|pod| object::uid(&pod.metadata)).collect();
        let mut uncounted = status.uncounted_terminated_pods.take().unwrap_or_default();
        let succeeded = uncounted.succeeded.get_or_insert_default();
        let failed = uncounted.failed.get_or_insert_default();
        let mut counted_succeeded = status.succeeded.unwrap_or(0) + remove_released(succeeded, &tracked);
        let counted_failed = status.failed.unwrap_or(0) + remove_released(failed, &tracked);

        let mut tally = Self::with_indexes(spec, pods, status);
        let limit = per_index::backoff_limit(spec);
        let verdict = outcome::recorded_verdict(status);
        let counts_indexes = limit.is_some() && verdict.is_none();
        let has_failed = verdict.as_ref().is_some_and(|verdict| !verdict.success);
        for pod in pods.iter().copied() {
            if !tally.classify(spec, pod, verdict.is_some()) {
                continue;
            }
            // A pod that a failed Job has stopped counts as failed, even if it exits with code 0.
            let phase =
                if has_failed && object::is_deleting(&pod.metadata) { "Failed" } else { object::phase(pod) };
            let open = index_of(pod).is_some_and(|index| tally.is_index_open(spec, index));
            if counts_indexes && is_failed(spec, pod) && open && per_index::is_latest_attempt(spec, pod, pods)
            {
                tally.awaiting_replacement.push(pod);
                continue;
            }
            tally.to_release.push(pod);
            if phase == "Succeeded" && indexed {
                // `completedIndexes` records the success, so the uid is not listed.
                tally.completed_indexes.extend(index_of(pod).filter(|index| is_in_range(*index, spec)));
            } else if phase == "Succeeded" {
                tally.record(succeeded, pod);
            } else if counts_as_failure(spec, pod, verdict.as_ref()) {
                tally.record(failed, pod);
            }
        }
        let length = |uids: &[String]| i32::try_from(uids.len()).unwrap_or(i32::MAX);
        let held = i32::try_from(tally.awaiting_replacement.len()).unwrap_or(i32::MAX);
        tally.failed = (counted_failed + length(failed)).saturating_add(held);
        tally.has_uncounted =
            held > 0 || !tally.to_release.is_empty() || !succeeded.is_empty() || !failed.is_empty();
        if indexed {
            counted_succeeded = i32::try_from(tally.completed_indexes.len()).unwrap_or(i32::MAX);
            tally.succeeded = counted_succeeded;
            status.completed_indexes =
                Some(indexes::format(&tally.completed_indexes)).filter(|text| !text.is_empty());
        } else {
            tally.succeeded = counted_succeeded + length(succeeded);
        }
        status.failed_indexes = limit.map(|_| indexes::format(&tally.failed_indexes));
        let some = |count: i32| (count > 0).then_some(count);
        status.active = some(i32::try_from(tally.active.len()).unwrap_or(i32::MAX));
        status.ready = Some(tally.active.iter().map(|pod| i32::from(object::is_ready(pod))).sum());
        status.terminating = Some(i32::try_from(tally.terminating.len()).unwrap_or(i32::MAX));
        status.succeeded = some(counted_succeeded);
        status.failed = some(counted_failed);
        status.uncounted_terminated_pods = Some(UncountedTerminatedPods {
            succeeded: Some(std::mem::take(succeeded)).filter(|uids| !uids.is_empty()),
            failed: Some(std::mem::take(failed)).filter(|uids| !uids.is_empty()),
        });
        tally
    }

    /// An empty tally with the indexes that `status` records and those that have failed since.
    fn with_indexes(spec: &JobSpec, pods: &[&Pod], status: &JobStatus) -> Self {
        // Scaling down an elastic Indexed Job removes its highest indexes.
        let recorded = |text: Option<&str>| {
            let mut recorded = indexes::parse(text.unwrap_or_default());
            recorded.retain(|index| is_in_range(*index, spec));
            recorded
        };
        let completed = recorded(status.completed_indexes.as_deref());
        let mut failed_indexes = recorded(status.failed_indexes.as_deref());

        if let Some(limit) = per_index::backoff_limit(spec)
            && outcome::recorded_verdict(status).is_none()
        {
            failed_indexes.extend(
                per_index::failed_indexes(spec, limit, pods).filter(|index| is_in_range(*index, spec)),
            );
            failed_indexes.retain(|index| !completed.contains(index));
        }
        Self { completed_indexes: completed, failed_indexes, ..Self::default() }
    }

    /// Lists an active or terminating pod. Returns whether the pod has terminated and still has to be
    /// counted.
    fn classify(&mut self, spec: &JobSpec, pod: &'a Pod, is_finishing: bool) -> bool {
        if object::is_active(pod) {
            self.active.push(pod);
            return false;
        }
        if !object::is_finished(pod) {
            self.terminating.push(pod);
            if replaces_only_failed(spec) && !is_finishing {
                return false;
            }
        }
        is_tracked(pod)
    }

    /// Whether an index of the Job has neither succeeded nor failed permanently.
    fn is_index_open(&self, spec: &JobSpec, index: u32) -> bool {
        is_in_range(index, spec)
            && !self.completed_indexes.contains(&index)
            && !self.failed_indexes.contains(&index)
    }

    /// Lists a pod as uncounted. If the list is full, it keeps its finalizer until the next plan.
    fn record(&mut self, uids: &mut Vec<String>, pod: &'a Pod) {
        let uid = object::uid(&pod.metadata);
        if uids.iter().any(|known| known == uid) {
            return;
        }
        if uids.len() < UNCOUNTED_MAX {
            uids.push(uid.to_owned());
        } else {
            self.to_release.pop();
            self.has_uncounted = true;
        }
    }

    /// Whether every terminated pod has been counted.
    pub(super) fn all_finished_counted(&self) -> bool {
        !self.has_uncounted
    }
}

/// Whether a pod that has terminated, or is terminating, without success adds to `status.failed`.
fn counts_as_failure(spec: &JobSpec, pod: &Pod, verdict: Option<&Verdict>) -> bool {
    if has_invalid_index(spec, pod) {
        return false;
    }
    let has_succeeded = verdict.is_some_and(|verdict| verdict.success);
    if has_succeeded && !is_failed(spec, pod) {
        return false;
    }
    !outcome::is_failure_ignored(spec, pod)
}

/// Removes the pods that no longer have the tracking finalizer from `uids`, and returns their number.
fn remove_released(uids: &mut Vec<String>, tracked: &HashSet<&str>) -> i32 {
    let before = uids.len();
    uids.retain(|uid| tracked.contains(uid.as_str()));
    i32::try_from(before - uids.len()).unwrap_or(i32::MAX)
}

/// Whether a pod has failed, or is terminating and its Job does not wait for the result.
pub(super) fn is_failed(spec: &JobSpec, pod: &Pod) -> bool {
    match object::phase(pod) {
        "Failed" => true,
        "Succeeded" => false,
        _ => object::is_deleting(&pod.metadata) && !replaces_only_failed(spec),
    }
}

/// Whether the pod still has to be counted.
pub(super) fn is_tracked(pod: &Pod) -> bool {
    pod.metadata.finalizers.iter().flatten().any(|finalizer| finalizer == TRACKING_FINALIZER)
}

/// The completion index of a pod.
pub(super) fn index_of(pod: &Pod) -> Option<u32> {
    object::annotation(&pod.metadata, COMPLETION_INDEX)?.parse().ok()
}

/// Whether an index is one of the Job's.
pub(super) fn is_in_range(index: u32, spec: &JobSpec) -> bool {
    i64::from(index) < i64::from(spec.completions.unwrap_or(0))
}

/// Whether a pod of an Indexed Job has none of its indexes, for example because the Job was scaled down.
pub(super) fn has_invalid_index(spec: &JobSpec, pod: &Pod) -> bool {
    let is_indexed = spec.completion_mode.as_deref() == Some("Indexed");
    is_indexed && !index_of(pod).is_some_and(|index| is_in_range(index, spec))
}

/// Whether a terminating pod is replaced only once it has failed (KEP-3939).
pub(super) fn replaces_only_failed(spec: &JobSpec) -> bool {
    spec.pod_replacement_policy.as_deref() == Some("Failed")
}
