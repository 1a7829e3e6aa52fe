//! Which pods a Job creates and deletes.

use std::collections::BTreeSet;

use coracle_objects::action::{Action, OutcomeEvents, Plan, Write};
use coracle_objects::object;
use coracle_objects::reason::Reason;
use coracle_objects::work::decoded_size;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobSpec};
use k8s_openapi::api::core::v1::{EnvVar, EnvVarSource, ObjectFieldSelector, Pod, PodTemplateSpec};

use super::tally::{Tally, index_of, is_in_range, is_tracked, replaces_only_failed};
use super::{BURST_PODS_MAX, COMPLETION_INDEX, Snapshot, TRACKING_FINALIZER, per_index, remove_finalizer};
use crate::pod_creation;
use crate::replicaset::plan;

/// The API server cuts a longer `generateName`, which would remove the index.
const GENERATE_NAME_CHARS_MAX: usize = 58;
/// The environment variable with a pod's completion index.
const INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";
/// The labels that identify a Job's pods, each with its legacy unprefixed key.
const CONTROLLER_UID: [&str; 2] = ["batch.kubernetes.io/controller-uid", "controller-uid"];
pub(super) const JOB_NAME: [&str; 2] = ["batch.kubernetes.io/job-name", "job-name"];

/// The writes that bring the number of active pods to what it should be.
pub(super) fn reconcile_active(
    job: &Job,
    spec: &JobSpec,
    pods: &[&Pod],
    snapshot: &Snapshot,
    tally: &Tally<'_>,
    now: Timestamp,
    plan: &mut Plan,
) -> Vec<Action> {
    let indexed = spec.completion_mode.as_deref() == Some("Indexed");
    let active = tally.active.len();
    let parallelism = usize::try_from(spec.parallelism.unwrap_or(1)).unwrap_or(0);
    let desired = match spec.completions {
        Some(completions) => {
            let left = usize::try_from(completions - tally.succeeded).unwrap_or(0);
            parallelism.min(left.saturating_sub(tally.failed_indexes.len()))
        }
        None if tally.succeeded > 0 => active,
        None => parallelism,
    };
    let mut surplus = if indexed { invalid_index_pods(spec, tally) } else { Vec::new() };
    let fitting = active - surplus.len();
    if fitting > desired {
        let mut rest: Vec<&Pod> = tally
            .active
            .iter()
            .copied()
            .filter(|pod| !surplus.iter().any(|known| known.metadata.uid == pod.metadata.uid))
            .collect();
        rest.sort_by_key(|pod| {
            let created = pod.metadata.creation_timestamp.as_ref().map(|time| time.0);
            (object::is_ready(pod), object::phase(pod) == "Running", std::cmp::Reverse(created))
        });
        surplus.extend(rest.into_iter().take(fitting - desired));
    }
    if !surplus.is_empty() {
        plan.add_reason(Reason::TooManyPods { active, desired, deleted: surplus.len() });
        return stop_uncounted(job, &surplus);
    }
    let held = if replaces_only_failed(spec) { active + tally.terminating.len() } else { active };
    let missing = desired.saturating_sub(held).min(BURST_PODS_MAX);
    let template_bytes = decoded_size(&(&spec.template, &spec.selector));
    let missing = pod_creation::allowed(job, template_bytes, pods, snapshot.namespace_pods, missing, plan);
    if missing == 0 {
        return Vec::new();
    }
    if per_index::backoff_limit(spec).is_some() {
        return batch(create_per_index(job, spec, tally, missing, now, plan));
    }
    if let Some(at) = snapshot.backoff.until().filter(|at| *at > now) {
        plan.add_wait(object::reference(job), Reason::BacksOffUntil(at));
        plan.requeue(at);
        return Vec::new();
    }
    plan.add_reason(Reason::TooFewPods { active, desired, created: missing });
    if indexed {
        let free = free_indexes(spec, tally).take(missing);
        batch(free.map(|index| creation(job, spec, Some(index), Vec::new())).collect())
    } else {
        batch(vec![creation(job, spec, None, Vec::new()); missing])
    }
}

/// Creates pods under `backoffLimitPerIndex`, where each index has its own backoff.
fn create_per_index(
    job: &Job,
    spec: &JobSpec,
    tally: &Tally<'_>,
    missing: usize,
    now: Timestamp,
    plan: &mut Plan,
) -> Vec<Write> {
    let before = |index| per_index::predecessor(&tally.awaiting_replacement, index);
    let until = |index| before(index).map(per_index::backoff_until);
    // As in Kubernetes, a later index does not take the place of one that is backing off.
    let candidates = free_indexes(spec, tally).take(missing);
    let (ready, next) = per_index::indexes_past_backoff(candidates.collect(), now, until);
    if let Some(at) = next {
        plan.add_wait(object::reference(job), Reason::BacksOffUntil(at));
        plan.requeue(at);
    }
    plan.add_reason(Reason::RetriesIndexes { active: tally.active.len(), created: ready.len() });
    let create = |index| creation(job, spec, Some(index), per_index::annotations(spec, before(index)));
    ready.into_iter().map(create).collect()
}

/// The action that runs independent writes concurrently, if there are any.
pub(super) fn batch(writes: Vec<Write>) -> Vec<Action> {
    if writes.is_empty() { Vec::new() } else { vec![Action::Batch(writes)] }
}

/// Deletes pods without counting them as failures, by removing the tracking finalizer first.
///
/// The pods are handled one at a time. In a batch, one conflict would leave the others running without a finalizer,
/// and their results would never be counted.
pub(super) fn stop_uncounted(job: &Job, pods: &[&Pod]) -> Vec<Action> {
    let mut actions = Vec::new();
    for (pod, deletion) in pods.iter().zip(deletions(job, pods)) {
        if is_tracked(pod) {
            actions.push(Action::Write(remove_finalizer(pod)));
        }
        actions.push(Action::Write(deletion));
    }
    actions
}

/// Deletes pods, with an event for each.
pub(super) fn deletions(job: &Job, pods: &[&Pod]) -> Vec<Write> {
    let outcome_events = OutcomeEvents {
        regarding: object::reference(job),
        succeeded: ("SuccessfulDelete", "Deleted pod: "),
        failed: ("FailedDelete", "Error deleting: "),
    };
    let some = pods.iter().take(BURST_PODS_MAX);
    some.map(|pod| Write::delete(*pod).with_events(outcome_events.clone())).collect()
}

/// Active pods whose index is completed, duplicated or out of range.
fn invalid_index_pods<'a>(spec: &JobSpec, tally: &Tally<'a>) -> Vec<&'a Pod> {
    let mut taken = BTreeSet::new();
    let fits = |pod: &Pod, taken: &mut BTreeSet<u32>| {
        index_of(pod).is_some_and(|index| {
            is_in_range(index, spec) && !tally.completed_indexes.contains(&index) && taken.insert(index)
        })
    };
    tally.active.iter().copied().filter(|pod| !fits(pod, &mut taken)).collect()
}

fn free_indexes(spec: &JobSpec, tally: &Tally<'_>) -> impl Iterator<Item = u32> {
    let mut taken: BTreeSet<u32> = tally.active.iter().filter_map(|pod| index_of(pod)).collect();
    if replaces_only_failed(spec) {
        taken.extend(tally.terminating.iter().filter_map(|pod| index_of(pod)));
    }
    let all = 0..u32::try_from(spec.completions.unwrap_or(0)).unwrap_or(0);
    all.filter(move |index| {
        let ended = tally.completed_indexes.contains(index) || tally.failed_indexes.contains(index);
        !taken.contains(index) && !ended
    })
}

fn creation(job: &Job, spec: &JobSpec, index: Option<u32>, annotations: Vec<(String, String)>) -> Write {
    let mut pod = pod(job, &spec.template, index);
    if !annotations.is_empty() {
        pod.metadata.annotations.get_or_insert_default().extend(annotations);
    }
    Write::create(&pod).with_events(OutcomeEvents {
        regarding: object::reference(job),
        succeeded: ("SuccessfulCreate", "Created pod: "),
        failed: ("FailedCreate", "Error creating: "),
    })
}

fn pod(job: &Job, template: &PodTemplateSpec, index: Option<u32>) -> Pod {
    let owner = object::controller_reference(job);
    let mut pod = plan::pod_from(template, &job.metadata, owner);
    pod.metadata.finalizers.get_or_insert_default().push(TRACKING_FINALIZER.to_owned());
    let labels = pod.metadata.labels.get_or_insert_default();
    for key in CONTROLLER_UID {
        labels.entry(key.to_owned()).or_insert_with(|| object::uid(&job.metadata).to_owned());
    }
    for key in JOB_NAME {
        labels.entry(key.to_owned()).or_insert_with(|| object::name(&job.metadata).to_owned());
    }
    if let Some(index) = index {
        set_completion_index(&mut pod, job, index);
    }
    pod
}

/// Puts the index into a pod's labels, annotations, name, hostname and environment.
fn set_completion_index(pod: &mut Pod, job: &Job, index: u32) {
    let text = index.to_string();
    let labels = pod.metadata.labels.get_or_insert_default();
    labels.insert(COMPLETION_INDEX.to_owned(), text.clone());
    let annotations = pod.metadata.annotations.get_or_insert_default();
    annotations.insert(COMPLETION_INDEX.to_owned(), text);
    let name = object::name(&job.metadata);
    let suffix = format!("-{index}-");
    let kept: String = name.chars().take(GENERATE_NAME_CHARS_MAX - suffix.len()).collect();
    pod.metadata.generate_name = Some(format!("{kept}{suffix}"));
    if let Some(spec) = pod.spec.as_mut() {
        spec.hostname = Some(format!("{name}-{index}"));
        let init = spec.init_containers.iter_mut().flatten();
        for container in init.chain(spec.containers.iter_mut()) {
            let env = container.env.get_or_insert_default();
            if !env.iter().any(|known| known.name == INDEX_VARIABLE) {
                env.push(index_variable());
            }
        }
    }
}

fn index_variable() -> EnvVar {
    let field_path = format!("metadata.labels['{COMPLETION_INDEX}']");
    let field_ref = Some(ObjectFieldSelector { field_path, api_version: None });
    let value_from = Some(EnvVarSource { field_ref, ..EnvVarSource::default() });
    EnvVar { name: INDEX_VARIABLE.to_owned(), value: None, value_from }
}
