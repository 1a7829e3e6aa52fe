//! ControllerRevisions: the templates that a StatefulSet or a DaemonSet has had, by number.
//!
//! A revision is created for each new template; one that is rolled back to gets the next number again.
//! `kubectl rollout history` lists them, and `rollout undo` sends one's data as a strategic merge patch,
//! which is why it contains `$patch: replace`. Those beyond the history limit that no pod has any more are
//! deleted, the oldest first.

use std::collections::BTreeSet;
use std::sync::Arc;

use coracle_json::{FromJson as _, ToJson as _};
use coracle_objects::action::{Plan, TypedObject, Write};
use coracle_objects::object;
use coracle_objects::object::{Claim, Labels};
use coracle_objects::reason::Reason;
use k8s_openapi::api::apps::v1::ControllerRevision;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use k8s_openapi::apimachinery::pkg::runtime::RawExtension;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

/// How many characters of a hash are in names.
pub(super) const HASH_CHARS: usize = 10;
/// No vowels and no digits that look like them, so that names spell nothing (as Kubernetes').
const HASH_ALPHABET: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";
/// Kubernetes' default of `spec.revisionHistoryLimit`.
const LIMIT_DEFAULT: i32 = 10;

/// Hashes `bytes` and the collision count into a short name suffix.
pub(super) fn short_hash(bytes: &[u8], collisions: i32) -> String {
    let mut digest = Sha256::new();
    digest.update(bytes);
    if collisions > 0 {
        digest.update(collisions.to_be_bytes());
    }
    let letter = |byte: &u8| char::from(HASH_ALPHABET[usize::from(*byte) % HASH_ALPHABET.len()]);
    digest.finalize().iter().take(HASH_CHARS).map(letter).collect()
}

/// The workload that owns the revisions.
pub(super) struct RevisionOwner<'a, K> {
    /// The StatefulSet or DaemonSet.
    pub(super) owner: &'a K,
    /// The selector of its pods and revisions.
    pub(super) selector: &'a LabelSelector,
    /// Its current pod template.
    pub(super) template: &'a PodTemplateSpec,
    /// The label under which a revision keeps its hash.
    pub(super) hash_label: &'static str,
    /// Its `status.collisionCount`.
    pub(super) collisions: i32,
}

/// The revisions of one owner, including the current template's.
pub(super) struct History {
    /// The revision of the current template.
    pub(super) update: Arc<ControllerRevision>,
    /// All revisions in ascending order, ending with `update`.
    pub(super) all: Vec<Arc<ControllerRevision>>,
    /// The new collision count.
    pub(super) collisions: i32,
}

impl History {
    /// Finds or creates the revision of the current template. `existing` holds the namespace's
    /// ControllerRevisions. Returns `None`, and fails the plan, if the template cannot be encoded.
    pub(super) fn ensure_revision<K: TypedObject>(
        workload: &RevisionOwner<'_, K>,
        existing: &[Arc<ControllerRevision>],
        plan: &mut Plan,
    ) -> Option<Self> {
        let data = match data_of(workload.template) {
            Ok(data) => data,
            Err(error) => {
                plan.write(Write::unencodable(workload.owner, &error));
                return None;
            }
        };

        let mut all = claim(workload, existing, plan);
        all.sort_by(|a, b| (a.revision, &a.metadata.name).cmp(&(b.revision, &b.metadata.name)));
        let next = all.last().and_then(|last| last.revision).unwrap_or(0) + 1;
        let mut collisions = workload.collisions;
        let mut fresh = new_revision(workload, &data, next, collisions);
        let equal =
            all.iter().rposition(|one| one.metadata.name == fresh.metadata.name || one.data.0 == data);
        match equal {
            Some(at) if at + 1 == all.len() => {}
            Some(at) => {
                let mut restored = ControllerRevision::clone(&all.remove(at));
                restored.revision = Some(next);
                plan.add_reason(Reason::ReturnsToRevision(object::name(&restored.metadata).to_owned()));
                plan.write(Write::update(&restored));
                all.push(Arc::new(restored));
            }
            None => {
                let is_taken = |name: &str| existing.iter().any(|one| object::name(&one.metadata) == name);
                while is_taken(object::name(&fresh.metadata)) {
                    collisions += 1;
                    fresh = new_revision(workload, &data, next, collisions);
                }
                plan.write(Write::create(&fresh));
                all.push(Arc::new(fresh));
            }
        }
        let update = all.last().cloned().unwrap_or_default();
        Some(History { update, all, collisions })
    }

    /// The revision with this name.
    pub(super) fn named(&self, name: &str) -> Option<&Arc<ControllerRevision>> {
        self.all.iter().find(|one| object::name(&one.metadata) == name)
    }

    /// Deletes revisions beyond `limit` that are not in use, by name or hash.
    pub(super) fn prune(&self, in_use: &BTreeSet<&str>, limit: Option<i32>, plan: &mut Plan) {
        // A negative limit keeps everything.
        let Ok(limit) = usize::try_from(limit.unwrap_or(LIMIT_DEFAULT)) else { return };
        let update = object::name(&self.update.metadata);
        let is_live = |one: &&Arc<ControllerRevision>| {
            let name = object::name(&one.metadata);
            let hash = name.rsplit('-').next().unwrap_or_default();
            name == update || in_use.contains(name) || in_use.contains(hash)
        };
        let old: Vec<_> = self.all.iter().filter(|one| !is_live(one)).collect();
        let surplus = old.len().saturating_sub(limit);
        for one in old.into_iter().take(surplus) {
            plan.write(Write::delete(&**one));
        }
    }
}

/// The template that a revision holds.
pub(super) fn template_of(revision: &ControllerRevision) -> Option<PodTemplateSpec> {
    let template = revision.data.0.pointer("/spec/template")?;
    PodTemplateSpec::from_value(template).ok()
}

/// The short hash in a revision's name.
pub(super) fn hash_of(revision: &ControllerRevision) -> &str {
    object::name(&revision.metadata).rsplit('-').next().unwrap_or_default()
}

fn claim<K: TypedObject>(
    workload: &RevisionOwner<'_, K>,
    existing: &[Arc<ControllerRevision>],
    plan: &mut Plan,
) -> Vec<Arc<ControllerRevision>> {
    let mut claimed = Vec::new();
    for one in existing {
        match object::claim(workload.owner, workload.selector, &**one) {
            Claim::Keep => claimed.push(Arc::clone(one)),
            Claim::Adopt(write) => {
                plan.write(write);
                claimed.push(Arc::clone(one));
            }
            Claim::Release(_) | Claim::Leave => {}
        }
    }
    claimed
}

/// A revision's data: a strategic merge patch that restores the template.
fn data_of(template: &PodTemplateSpec) -> serde_json::Result<Value> {
    let mut template = template.to_value()?;
    template["$patch"] = "replace".into();
    Ok(json!({ "spec": { "template": template } }))
}

fn new_revision<K: TypedObject>(
    workload: &RevisionOwner<'_, K>,
    data: &Value,
    revision: i64,
    collisions: i32,
) -> ControllerRevision {
    let owner = workload.owner.metadata();
    let hash = short_hash(data.to_string().as_bytes(), collisions);
    let mut labels: Labels =
        workload.template.metadata.as_ref().and_then(|meta| meta.labels.clone()).unwrap_or_default();
    labels.insert(workload.hash_label.to_owned(), hash.clone());
    ControllerRevision {
        metadata: ObjectMeta {
            name: Some(format!("{}-{hash}", object::name(owner))),
            namespace: owner.namespace.clone(),
            labels: Some(labels),
            annotations: owner.annotations.clone(),
            owner_references: Some(vec![object::controller_reference(workload.owner)]),
            ..ObjectMeta::default()
        },
        data: RawExtension(data.clone()),
        revision: Some(revision),
    }
}
