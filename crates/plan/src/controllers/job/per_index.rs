//! Failures counted for each index alone (`backoffLimitPerIndex`).
//!
//! The count travels with the pods: each carries that of its index in an annotation, and a failed
//! pod keeps its finalizer, and so its place in the API, until a successor has taken the count
//! over, its index has an end, or the Job has.

use std::collections::BTreeSet;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::JobSpec;
use k8s_openapi::api::core::v1::Pod;

use super::outcome;
use super::tally::index_of;
use crate::object;

/// How often the pods of the index before this one have failed.
pub(super) const FAILURES: &str = "batch.kubernetes.io/job-index-failure-count";

/// The most failures that an index may have; `None` if they are not counted so.
pub(super) fn limit(spec: &JobSpec) -> Option<i32> {
    spec.backoff_limit_per_index.filter(|_| spec.completion_mode.as_deref() == Some("Indexed"))
}

/// How often an index has failed with this pod.
pub(super) fn failures(spec: &JobSpec, pod: &Pod) -> i32 {
    let before = object::annotation(&pod.metadata, FAILURES).and_then(|text| text.parse().ok()).unwrap_or(0);
    let counts = object::phase(pod) == "Failed" && !outcome::is_ignored(spec, pod);
    i32::from(counts).saturating_add(before)
}

/// The indexes that are given up because of these pods.
pub(super) fn failed_indexes<'a>(
    spec: &'a JobSpec,
    limit: i32,
    pods: &'a [&Pod],
) -> impl Iterator<Item = u32> + 'a {
    let failed = pods.iter().filter(|pod| object::phase(pod) == "Failed");
    let exhausted = failed.filter(move |pod| failures(spec, pod) > limit || outcome::fails_index(spec, pod));
    exhausted.filter_map(|pod| index_of(pod))
}

/// Whether a failed pod's count is in no other pod yet.
pub(super) fn is_latest(spec: &JobSpec, pod: &Pod, pods: &[&Pod]) -> bool {
    let rank = |pod: &Pod| {
        let created = pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
        (object::is_active(pod), failures(spec, pod), created, pod.metadata.uid.clone())
    };
    let (index, own) = (index_of(pod), rank(pod));
    !pods.iter().any(|other| index_of(other) == index && rank(other) > own)
}

/// The pod whose count the next one of an index takes over.
pub(super) fn predecessor<'a>(kept: &[&'a Pod], index: u32) -> Option<&'a Pod> {
    kept.iter().copied().find(|pod| index_of(pod) == Some(index))
}

/// Of the indexes without a pod those that may have one now, and when the next may.
pub(super) fn due(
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
