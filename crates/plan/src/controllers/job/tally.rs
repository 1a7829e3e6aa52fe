//! Counting a Job's pods exactly once.

use std::collections::{BTreeSet, HashSet};

use k8s_openapi::api::batch::v1::{JobSpec, JobStatus, UncountedTerminatedPods};
use k8s_openapi::api::core::v1::Pod;

use super::{COMPLETION_INDEX, TRACKING_FINALIZER, indexes, outcome, per_index};
use crate::object;

/// Pods that one status lists as uncounted at most; the rest wait for the next plan.
const UNCOUNTED_MAX: usize = 500;

/// A Job's pods, classified and counted.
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
        let by_failure_only = replaces_only_failed(spec);
        let tracked: HashSet<&str> =
            pods.iter().filter(|pod| is_tracked(pod)).map(|pod| object::uid(&pod.metadata)).collect();
        let mut uncounted = status.uncounted_terminated_pods.take().unwrap_or_default();
        let count = |uids: &mut Option<Vec<String>>| {
            let before = uids.as_ref().map_or(0, Vec::len);
            let left = uids.take().unwrap_or_default();
            let left: Vec<String> = left.into_iter().filter(|uid| tracked.contains(uid.as_str())).collect();
            let gone = before - left.len();
            *uids = Some(left);
            i32::try_from(gone).unwrap_or(i32::MAX)
        };
        let newly_succeeded = count(&mut uncounted.succeeded);
        let newly_failed = count(&mut uncounted.failed);
        let mut counted_succeeded = status.succeeded.unwrap_or(0) + newly_succeeded;
        let counted_failed = status.failed.unwrap_or(0) + newly_failed;

        let mut completed = indexes::parse(status.completed_indexes.as_deref().unwrap_or_default());
        let limit = per_index::backoff_limit(spec);
        let mut failed_indexes = indexes::parse(status.failed_indexes.as_deref().unwrap_or_default());
        if let Some(limit) = limit {
            failed_indexes.extend(
                per_index::failed_indexes(spec, limit, pods).filter(|index| is_in_range(*index, spec)),
            );
            failed_indexes.retain(|index| !completed.contains(index));
        }
        let counts_indexes = limit.is_some() && outcome::recorded_verdict(status).is_none();
        let mut tally = Tally {
            active: Vec::new(),
            terminating: Vec::new(),
            succeeded: 0,
            failed: 0,
            completed_indexes: BTreeSet::new(),
            failed_indexes: BTreeSet::new(),
            awaiting_replacement: Vec::new(),
            to_release: Vec::new(),
            has_uncounted: false,
        };
        let succeeded = uncounted.succeeded.get_or_insert_default();
        let failed = uncounted.failed.get_or_insert_default();
        let mut ready = 0;
        for pod in pods.iter().copied() {
            if object::is_active(pod) {
                ready += i32::from(object::is_ready(pod));
                tally.active.push(pod);
                continue;
            }
            let phase = object::phase(pod);
            if !object::is_finished(pod) {
                tally.terminating.push(pod);
                if by_failure_only {
                    continue;
                }
            }
            if !is_tracked(pod) {
                continue;
            }
            let open = index_of(pod).is_some_and(|index| {
                is_in_range(index, spec) && !completed.contains(&index) && !failed_indexes.contains(&index)
            });
            if counts_indexes && phase == "Failed" && open && per_index::is_latest_attempt(spec, pod, pods) {
                tally.awaiting_replacement.push(pod);
                continue;
            }
            tally.to_release.push(pod);
            if phase == "Succeeded" && indexed {
                // `completedIndexes` records the success, so the uid is not listed.
                completed.extend(index_of(pod).filter(|index| is_in_range(*index, spec)));
            } else if phase == "Succeeded" {
                tally.record(succeeded, pod);
            } else if !outcome::is_failure_ignored(spec, pod) {
                tally.record(failed, pod);
            }
        }
        let length = |uids: &[String]| i32::try_from(uids.len()).unwrap_or(i32::MAX);
        let held = i32::try_from(tally.awaiting_replacement.len()).unwrap_or(i32::MAX);
        tally.failed = (counted_failed + length(failed)).saturating_add(held);
        tally.has_uncounted =
            held > 0 || !tally.to_release.is_empty() || !succeeded.is_empty() || !failed.is_empty();
        if indexed {
            counted_succeeded = i32::try_from(completed.len()).unwrap_or(i32::MAX);
            tally.succeeded = counted_succeeded;
            status.completed_indexes = Some(indexes::format(&completed)).filter(|text| !text.is_empty());
        } else {
            tally.succeeded = counted_succeeded + length(succeeded);
        }
        status.failed_indexes = limit.map(|_| indexes::format(&failed_indexes));
        tally.completed_indexes = completed;
        tally.failed_indexes = failed_indexes;
        let some = |count: i32| (count > 0).then_some(count);
        status.active = some(i32::try_from(tally.active.len()).unwrap_or(i32::MAX));
        status.ready = Some(ready);
        status.terminating = Some(i32::try_from(tally.terminating.len()).unwrap_or(i32::MAX));
        status.succeeded = some(counted_succeeded);
        status.failed = some(counted_failed);
        status.uncounted_terminated_pods = Some(UncountedTerminatedPods {
            succeeded: Some(std::mem::take(succeeded)).filter(|uids| !uids.is_empty()),
            failed: Some(std::mem::take(failed)).filter(|uids| !uids.is_empty()),
        });
        tally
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

    /// Whether every pod that has ended is in the counters.
    pub(super) fn all_finished_counted(&self) -> bool {
        !self.has_uncounted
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

/// Whether a terminating pod is replaced only once it has failed (KEP-3939).
pub(super) fn replaces_only_failed(spec: &JobSpec) -> bool {
    spec.pod_replacement_policy.as_deref() == Some("Failed")
}
