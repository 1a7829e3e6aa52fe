//! `DELETE /v2/<name>/manifests/<tag>?prune=true`, an extension of the distribution API. It deletes an image that has
//! no other use together with its blobs, without a grace period. With `minAge=SECONDS`, it spares the images and blobs
//! that were pushed more recently, since their users may not exist yet.
//!
//! A request reads all metadata of its repository. Its body can list further tags, one per line, which share that cost.

use std::collections::{HashMap, HashSet};

use axum::body::Body;
use coracle_images::Digest;
use coracle_store::RangeRequest;
use http::StatusCode;
use http::request::Parts;
use http_body_util::{BodyExt as _, Limited};

use crate::deletion::Deletion;
use crate::garbage::references;
use crate::metadata::{Inventory, link_key, manifest_key, repository_keys, tag_key};
use crate::response::{HandlerResult, RegistryError, empty};
use crate::route::Repository;
use crate::service::{Service, now_s};
use crate::uploads::parameter;

/// Maximum size of the list of further tags, in bytes. A longer one gets 400.
const TAGS_BYTES_MAX: usize = 64 << 10;
/// How many whole seconds may pass between the time that a push records and its response. A slower push records the
/// time again, so that `minAge` counts from its response.
const PUSH_SLACK_S: i64 = 1;

/// What to do for a request.
struct Plan {
    deletion: Deletion,
    /// The tags that the deletion includes.
    pruned: Vec<String>,
    /// The tags that remain, each with the reason.
    retained: Vec<(String, &'static str)>,
}

impl Service {
    /// 409 if an image remains, because it has another tag or is part of an index, is too recent, or is pushed
    /// meanwhile. The other images are still deleted. 404 if none of the tags exists.
    pub(crate) async fn prune(
        &self,
        repository: &Repository,
        tag: &str,
        parts: &Parts,
        body: Body,
    ) -> HandlerResult {
        let min_age_s: u32 = parameter(parts, "minAge")
            .map_or(Ok(0), |text| text.parse())
            .map_err(|_| RegistryError::bad_request("UNSUPPORTED", "minAge must be a number of seconds"))?;
        // Taken first, because the caller's knowledge that the images are unused dates from before the request.
        let recent_since = (min_age_s > 0).then(|| now_s() - i64::from(min_age_s) - PUSH_SLACK_S);
        let mut tags = read_tags(body).await?;
        tags.insert(tag.to_owned());

        let name = repository.as_str();
        let Plan { deletion, pruned, mut retained } = self.plan_prune(name, tags, recent_since).await?;
        if pruned.is_empty() && retained.is_empty() {
            return Err(RegistryError::not_found("MANIFEST_UNKNOWN", format!("{name}:{tag}")));
        }

        let deleted = deletion.execute(&self.0.metadata).await?;
        if !deleted.is_empty() {
            self.note_link_change();
            self.trigger_gc();
        }

        let changed = pruned.into_iter().filter(|tag| !deleted.contains(&tag_key(name, tag)));
        retained.extend(changed.map(|tag| (tag, "the image has changed")));
        match retained.first() {
            None => Ok(empty(StatusCode::ACCEPTED, &[])),
            Some((tag, reason)) => {
                let message = format!("failed to prune {name}:{tag}: {reason}");
                Err(RegistryError::new(StatusCode::CONFLICT, "DENIED", message))
            }
        }
    }

    async fn plan_prune(
        &self,
        name: &str,
        tags: HashSet<String>,
        recent_since: Option<i64>,
    ) -> Result<Plan, RegistryError> {
        let metadata = &self.0.metadata;
        let [tag_keys, manifest_keys, link_keys] = repository_keys(name);
        // The first read provides the revision, so whatever differs in the others counts as changed.
        let (mut found, permit) = metadata.scan(manifest_keys).await?;
        for range in [tag_keys, link_keys] {
            let more = metadata.0.range(RangeRequest::new(range)).await?;
            found.kvs.extend(more.kvs);
        }

        let name = name.to_owned();
        let planning = tokio::task::spawn_blocking(move || -> Result<Plan, RegistryError> {
            let _permit = permit;
            let inventory = Inventory { revision: found.revision, ..Inventory::of(&found.kvs)? };
            Ok(plan(&inventory, &name, &tags, recent_since))
        });
        planning.await.map_err(|error| RegistryError::internal("find unused images")(error.into()))?
    }
}

/// Whether a push that recorded the time `at` has taken so long that it must record the time again.
pub(crate) fn needs_renewal(at: i64) -> bool {
    now_s() > at + PUSH_SLACK_S
}

async fn read_tags(body: Body) -> Result<HashSet<String>, RegistryError> {
    let read = Limited::new(body, TAGS_BYTES_MAX).collect().await;
    let read = read
        .map_err(|error| RegistryError::bad_request("UNSUPPORTED", format!("failed to read tags: {error}")));
    let bytes = read?.to_bytes();
    Ok(String::from_utf8_lossy(&bytes).lines().map(str::to_owned).collect())
}

/// Plans to delete `tags` from the `inventory` of the repository `name`, except what was pushed since `recent_since`.
fn plan(inventory: &Inventory, name: &str, tags: &HashSet<String>, recent_since: Option<i64>) -> Plan {
    let is_old = |at: i64| recent_since.is_none_or(|since| at < since);
    let manifests: HashMap<_, _> =
        inventory.manifests.iter().map(|(_, digest, stored)| (*digest, stored)).collect();
    let mut retained = Vec::new();
    let mut old = HashMap::new();
    let mut blobs = HashSet::<Digest>::new();
    for (_, tag, digest) in inventory.tags.iter().filter(|(_, tag, _)| tags.contains(tag)) {
        match manifests.get(digest) {
            Some(stored) if is_old(stored.at) => {
                // If several of the tags have this manifest, it remains, whichever of them is tried.
                if old.insert(manifest_key(name, digest), tag.clone()).is_none() {
                    blobs.extend(references(stored));
                }
            }
            _ => retained.push((tag.clone(), "the image was pushed recently")),
        }
    }

    let mut keys: Vec<String> = old.keys().cloned().collect();
    let links = inventory.links.iter().filter(|(_, digest, link)| blobs.contains(digest) && is_old(link.at));
    keys.extend(links.map(|(_, digest, _)| link_key(name, digest)));

    let mut deletion = Deletion::new(inventory, keys);
    let mut pruned = Vec::new();
    for (manifest, tag) in old {
        if deletion.include_tag(&manifest, tag_key(name, &tag)) {
            pruned.push(tag);
        } else {
            retained.push((tag, "another tag or an index refers to the image"));
        }
    }
    Plan { deletion, pruned, retained }
}
