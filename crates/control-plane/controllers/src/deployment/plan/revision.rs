//! Revisions: which ReplicaSet has a template, how a new one is named and numbered.

use coracle_json::ToJson as _;
use coracle_objects::object;
use coracle_objects::well_known::{HASH_LABEL, REVISION, REVISION_HISTORY};
use k8s_openapi::api::apps::v1::{Deployment, DeploymentSpec, ReplicaSet, ReplicaSetSpec};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};

use super::{DESIRED_REPLICAS, Limits, MAX_REPLICAS, PlannedSet};
use crate::history::{HASH_CHARS, short_hash};

/// The longest list of earlier revision numbers, in characters; the oldest are dropped.
const HISTORY_CHARS_MAX: usize = 2000;

/// The longest name of an object, in characters.
const NAME_CHARS_MAX: usize = 253;

/// Deployment annotations that are not copied to ReplicaSets.
const SKIPPED_ANNOTATIONS: [&str; 6] = [
    "kubectl.kubernetes.io/last-applied-configuration",
    "deprecated.deployment.rollback.to",
    REVISION,
    REVISION_HISTORY,
    DESIRED_REPLICAS,
    MAX_REPLICAS,
];

/// The start of the names of a Deployment's ReplicaSets. A long name is shortened to leave space for the hash.
#[must_use]
pub fn name_prefix(deployment: &str) -> String {
    let kept = deployment.chars().take(NAME_CHARS_MAX - HASH_CHARS - 1);
    kept.chain(['-']).collect()
}

/// Whether two templates are the same but for the hash label.
pub(super) fn same_template(a: &PodTemplateSpec, b: &PodTemplateSpec) -> bool {
    a.spec == b.spec && bare_meta(a) == bare_meta(b)
}

/// A template's metadata without the hash label, with empty maps as absent ones.
fn bare_meta(template: &PodTemplateSpec) -> ObjectMeta {
    let mut meta = template.metadata.clone().unwrap_or_default();
    if let Some(labels) = meta.labels.as_mut() {
        labels.remove(HASH_LABEL);
    }
    meta.labels = meta.labels.filter(|labels| !labels.is_empty());
    meta.annotations = meta.annotations.filter(|annotations| !annotations.is_empty());
    meta
}

/// Hashes the template and the collision count.
pub(super) fn hash(template: &PodTemplateSpec, collisions: i32) -> String {
    let bare = PodTemplateSpec { metadata: Some(bare_meta(template)), spec: template.spec.clone() };
    // Serializing Kubernetes types cannot fail and is deterministic.
    short_hash(bare.to_json().unwrap_or_default().as_bytes(), collisions)
}

/// A ReplicaSet's revision number, 0 if it has none.
pub(super) fn number(set: &ReplicaSet) -> i64 {
    let text = object::annotation(&set.metadata, REVISION);
    text.and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Builds the ReplicaSet for the Deployment's template, with zero replicas.
pub(super) fn new_replica_set(deployment: &Deployment, spec: &DeploymentSpec, name_hash: &str) -> ReplicaSet {
    let mut template = spec.template.clone();
    let labels = template.metadata.get_or_insert_default().labels.get_or_insert_default();
    labels.insert(HASH_LABEL.to_owned(), name_hash.to_owned());
    let set_labels = labels.clone();
    let mut selector: LabelSelector = spec.selector.clone();
    let match_labels = selector.match_labels.get_or_insert_default();
    match_labels.insert(HASH_LABEL.to_owned(), name_hash.to_owned());
    ReplicaSet {
        metadata: ObjectMeta {
            name: Some(name_prefix(object::name(&deployment.metadata)) + name_hash),
            namespace: deployment.metadata.namespace.clone(),
            labels: Some(set_labels),
            owner_references: Some(vec![object::controller_reference(deployment)]),
            ..ObjectMeta::default()
        },
        spec: ReplicaSetSpec {
            replicas: Some(0),
            min_ready_seconds: spec.min_ready_seconds,
            selector,
            template: Some(template),
        },
        status: None,
    }
}

/// Copies the Deployment's annotations to the new ReplicaSet and raises its revision number.
pub(super) fn sync_annotations(planned: &mut PlannedSet, deployment: &Deployment, revision: i64) {
    for (key, value) in deployment.metadata.annotations.iter().flatten() {
        if !SKIPPED_ANNOTATIONS.contains(&key.as_str()) {
            planned.annotate(key, value);
        }
    }
    let old = number(&planned.set);
    if old >= revision {
        return;
    }
    if old > 0 {
        let history = object::annotation(&planned.set.metadata, REVISION_HISTORY);
        let history = extend_history(history.unwrap_or_default(), old);
        planned.annotate(REVISION_HISTORY, &history);
    }
    planned.annotate(REVISION, &revision.to_string());
}

fn extend_history(history: &str, revision: i64) -> String {
    let mut numbers: Vec<String> =
        history.split(',').filter(|part| !part.is_empty()).map(str::to_owned).collect();
    numbers.push(revision.to_string());
    let mut length = numbers.iter().map(|number| number.len() + 1).sum::<usize>();
    let mut dropped = 0;
    while dropped + 1 < numbers.len() && length > HISTORY_CHARS_MAX {
        length -= numbers[dropped].len() + 1;
        dropped += 1;
    }
    numbers.drain(..dropped);
    numbers.join(",")
}

/// Records the Deployment's replica counts on a ReplicaSet, for proportional scaling later.
pub(super) fn set_replicas_annotations(planned: &mut PlannedSet, limits: Limits) {
    planned.annotate(DESIRED_REPLICAS, &limits.desired.to_string());
    planned.annotate(MAX_REPLICAS, &limits.desired.saturating_add(limits.surge).to_string());
}
