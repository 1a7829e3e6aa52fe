//! Per-index failure counts (`backoffLimitPerIndex`).
//!
//! Each pod carries its index's count in an annotation. A failed pod keeps its finalizer until a replacement
//! has inherited the count, or the index or the Job has finished.

use std::collections::BTreeSet;

use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::JobSpec;
use k8s_openapi::api::core::v1::Pod;

use super::backoff::{delay_s, finished_at};
use super::outcome;
use super::tally::{index_of, is_failed, is_tracked};

/// Pod annotation: the number of earlier failures of its index.
pub(super) const FAILURES: &str = "batch.kubernetes.io/job-index-failure-count";
/// Pod annotation: the number of earlier failures of its index that the failure policy ignored.
pub(super) const IGNORED_FAILURES: &str = "batch.kubernetes.io/job-index-ignored-failure-count";

/// The `backoffLimitPerIndex` of an Indexed Job, if set.
pub(super) fn backoff_limit(spec: &JobSpec) -> Option<i32> {
    spec.backoff_limit_per_index.filter(|_| spec.completion_mode.as_deref() == Some("Indexed"))
}

/// The failure count of a pod's index, including this pod.
pub(super) fn failure_count(spec: &JobSpec, pod: &Pod) -> i32 {
    let counts = is_failed(spec, pod) && !outcome::is_failure_ignored(spec, pod);
    i32::from(counts).saturating_add(inherited(pod, FAILURES))
}

/// The annotations that pass the counts of an index on to the pod that follows `predecessor`.
pub(super) fn annotations(spec: &JobSpec, predecessor: Option<&Pod>) -> Vec<(String, String)> {
    let failures = predecessor.map_or(0, |pod| failure_count(spec, pod));
    let ignored = predecessor.map_or(0, |pod| {
        i32::from(outcome::is_failure_ignored(spec, pod)).saturating_add(inherited(pod, IGNORED_FAILURES))
    });
    let mut annotations = vec![(FAILURES.to_owned(), failures.to_string())];
    if ignored > 0 {
        annotations.push((IGNORED_FAILURES.to_owned(), ignored.to_string()));
    }
    annotations
}

fn inherited(pod: &Pod, annotation: &str) -> i32 {
    object::annotation(&pod.metadata, annotation).and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// The indexes that these pods cause to fail permanently.
pub(super) fn failed_indexes<'a>(
    spec: &'a JobSpec,
    limit: i32,
    pods: &'a [&Pod],
) -> impl Iterator<Item = u32> + 'a {
    let failed = pods.iter().filter(|pod| is_tracked(pod) && is_failed(spec, pod));
    let exhausted =
        failed.filter(move |pod| failure_count(spec, pod) > limit || outcome::fails_index(spec, pod));
    exhausted.filter_map(|pod| index_of(pod))
}

/// Whether no replacement has inherited a failed pod's count yet.
pub(super) fn is_latest_attempt(spec: &JobSpec, pod: &Pod, pods: &[&Pod]) -> bool {
    let rank = |pod: &Pod| {
        let created = pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
        (object::is_active(pod), failure_count(spec, pod), created, pod.metadata.uid.clone())
    };
    let index = index_of(pod);
    let own = rank(pod);
    !pods.iter().any(|other| index_of(other) == index && rank(other) > own)
}

/// The pod whose count the next one of an index takes over.
pub(super) fn predecessor<'a>(kept: &[&'a Pod], index: u32) -> Option<&'a Pod> {
    kept.iter().copied().find(|pod| index_of(pod) == Some(index))
}

/// When the index of a failed pod may run again. Failures that the policy ignored also lengthen the backoff.
pub(super) fn backoff_until(failed: &Pod) -> Timestamp {
    let earlier = inherited(failed, FAILURES).saturating_add(inherited(failed, IGNORED_FAILURES));
    object::after(finished_at(failed), delay_s(earlier.saturating_add(1)))
}

/// Returns the free indexes whose backoff has expired, and the next expiry among the rest.
pub(super) fn indexes_past_backoff(
    free: BTreeSet<u32>,
    now: Timestamp,
    backoff_until: impl Fn(u32) -> Option<Timestamp>,
) -> (Vec<u32>, Option<Timestamp>) {
    let mut next: Option<Timestamp> = None;
    let mut ready = Vec::new();
    for index in free {
        match backoff_until(index).filter(|at| *at > now) {
            None => ready.push(index),
            Some(at) => next = Some(next.map_or(at, |known| known.min(at))),
        }
    }
    (ready, next)
}
