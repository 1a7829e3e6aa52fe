//! Pins images to digests, and deletes the uploaded images that no release or workload uses.
//!
//! An image counts as uploaded if its only tag is `upload-` and the start of its digest. It is private to its
//! namespace, so only that namespace is searched for uses. Nothing is deleted after a failed read.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use coracle_api::status::Status;
use coracle_images::{CLUSTER_REGISTRY, Digest, Reference, builtin};
use coracle_json::FromJson as _;
use http::Request;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use crate::caller::{Client, Handler, PAGE_OBJECTS};
use crate::id::AppId;
use crate::journal::{Journal, Lock};
use crate::query::invalid;
use crate::release::RELEASE;

const TAG_PREFIX: &str = "upload-";
/// The seconds before each pass that follows a notification. Pods and ReplicaSets take a while to disappear.
const PASS_DELAYS_S: [u64; 8] = [1, 2, 2, 3, 10, 20, 60, 300];
/// Applications with scheduled passes. Further ones are left to the sweep.
const PENDING_MAX: usize = 4096;
/// A pass stops after this long, because what it has read is out of date.
const PASS_TIMEOUT: Duration = Duration::from_secs(30);
/// The delays before the first sweep of all repositories, and between sweeps.
const SWEEP_DELAYS: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(3600));

/// An API path, a resource and a label selector.
type Collection = (&'static str, &'static str, &'static str);

const RELEASES: Collection = ("api/v1", "configmaps", RELEASE);
const SPIN_APPS: Collection = ("apis/core.spinkube.dev/v1alpha1", "spinapps", "");
/// Owners come before the objects that they create, so an image that is handed on is not missed.
const USERS: [Collection; 12] = [
    RELEASES,
    SPIN_APPS,
    ("apis/apps/v1", "deployments", ""),
    ("apis/apps/v1", "replicasets", ""),
    ("apis/apps/v1", "statefulsets", ""),
    ("apis/apps/v1", "daemonsets", ""),
    ("apis/apps/v1", "controllerrevisions", ""),
    ("apis/batch/v1", "cronjobs", ""),
    ("apis/batch/v1", "jobs", ""),
    ("api/v1", "replicationcontrollers", ""),
    ("api/v1", "podtemplates", ""),
    ("api/v1", "pods", ""),
];

/// Pins an image of the cluster's registry to its digest. Images that have a digest or are built in are returned
/// unchanged. `None` if only a node can resolve the image: it is in another registry, or may have been loaded there.
///
/// # Errors
/// 400 if the name is invalid or belongs to another namespace, whether or not the image exists.
pub(crate) async fn resolve(
    privileged: &Client,
    namespace: &str,
    image: &str,
) -> Result<Option<String>, Status> {
    let reference = image
        .parse::<Reference>()
        .map_err(|error| Status::bad_request(format!("invalid image {:?}: {}", error.text, error.problem)))?;
    if builtin::is_builtin(&reference) {
        return Ok(Some(image.to_owned()));
    }
    if reference.owner().is_some_and(|owner| owner != namespace) {
        let expected =
            format!("an image below {CLUSTER_REGISTRY}/{namespace}/; those of other namespaces are private");
        return Err(invalid("image", image, expected));
    }
    match (reference.digest(), reference.tag()) {
        (Some(_), _) => Ok(Some(image.to_owned())),
        (None, Some(tag)) if reference.domain() == CLUSTER_REGISTRY => {
            let manifest = read(privileged, format!("/v2/{}/manifests/{tag}", reference.path())).await?;
            Ok(manifest.map(|manifest| reference.with_digest(Digest::of(&manifest)).to_string()))
        }
        _ => Ok(None),
    }
}

/// Lists the images of the cluster's registry that releases use. The registry must keep them after their tags move.
///
/// # Errors
/// If the releases cannot be read.
pub async fn release_images(handler: Handler) -> Result<HashSet<Reference>, Status> {
    let client = Client::system(handler);
    let (api, resource, selector) = RELEASES;
    let mut images = HashSet::new();
    let mut token = String::new();
    loop {
        let path =
            format!("/{api}/{resource}?labelSelector={selector}&limit={PAGE_OBJECTS}&continue={token}");
        let page = client.send(Request::get(path), Body::empty()).await?;
        let page = Value::from_slice(&page).map_err(Status::internal)?;
        images.extend(page["items"].as_array().into_iter().flatten().filter_map(release_image));
        let Some(next) = next_token(&page) else { return Ok(images) };
        token = next;
    }
}

/// Tenants can write records, so a record cannot retain the images of another namespace.
fn release_image(record: &Value) -> Option<Reference> {
    let image: Reference = record["data"]["image"].as_str()?.parse().ok()?;
    let is_visible = image.owner().is_none_or(|owner| record["metadata"]["namespace"] == owner);
    (image.domain() == CLUSTER_REGISTRY && is_visible).then_some(image)
}

/// The percent-encoded token of a list's next page.
fn next_token(page: &Value) -> Option<String> {
    let next = page["metadata"]["continue"].as_str().filter(|next| !next.is_empty())?;
    Some(form_urlencoded::byte_serialize(next.as_bytes()).collect())
}

/// Deletes unused images. Clones share their queue.
#[derive(Clone, Default)]
pub(crate) struct Collector {
    /// The time and the index of each repository's next pass.
    pending: Arc<Mutex<HashMap<String, (Instant, usize)>>>,
    changed: Arc<Notify>,
}

impl Collector {
    /// Reports that some of the application's images are about to become unused.
    pub(crate) fn notify(&self, id: &AppId) {
        self.schedule(repository(id), 0);
    }

    /// Collects after notifications, and periodically for all applications; never returns.
    pub(crate) async fn run(self, privileged: Client, journal: Journal) {
        let passes = async {
            loop {
                let (repository, pass) = self.next_due().await;
                if !collect(&privileged, &journal, &repository).await {
                    self.schedule(repository, pass + 1);
                }
            }
        };
        let sweeps = async {
            sleep(SWEEP_DELAYS.0).await;
            loop {
                let catalog = list_names(&privileged, "/v2/_catalog", "repositories").await;
                let catalog =
                    catalog.inspect_err(|error| tracing::warn!(%error, "failed to list repositories"));
                for repository in catalog.unwrap_or_default() {
                    collect(&privileged, &journal, &repository).await;
                }
                sleep(SWEEP_DELAYS.1).await;
            }
        };
        tokio::select! {
            () = passes => {}
            () = sweeps => {}
        }
    }

    fn schedule(&self, repository: String, pass: usize) {
        let Some(&delay_s) = PASS_DELAYS_S.get(pass) else { return };
        let due = Instant::now() + Duration::from_secs(delay_s);
        let mut pending = self.pending.lock();
        if pending.len() < PENDING_MAX {
            let next = pending.entry(repository).or_insert((due, pass));
            *next = (next.0.min(due), next.1.min(pass));
            self.changed.notify_one();
        }
    }

    async fn next_due(&self) -> (String, usize) {
        loop {
            let first = self
                .pending
                .lock()
                .iter()
                .min_by_key(|entry| entry.1.0)
                .map(|entry| (entry.0.clone(), entry.1.0));
            match first {
                Some((repository, due)) if due <= Instant::now() => {
                    let pass = self.pending.lock().remove(&repository).map_or(0, |(_, pass)| pass);
                    return (repository, pass);
                }
                Some((_, due)) => _ = timeout_at(due, self.changed.notified()).await,
                None => self.changed.notified().await,
            }
        }
    }
}

/// Runs one pass. Returns whether the repository had no uploaded images.
async fn collect(client: &Client, journal: &Journal, repository: &str) -> bool {
    let id = repository.split_once('/').and_then(|(namespace, name)| AppId::new(namespace, name).ok());
    let Some(id) = id else { return true };
    let deadline = Instant::now() + PASS_TIMEOUT;
    let result = timeout_at(deadline, try_collect(client, journal, &id, deadline)).await;
    result.unwrap_or_else(|elapsed| Err(Status::timeout(elapsed, 0))).unwrap_or_else(|error| {
        tracing::warn!(repository, %error, "failed to delete unused images");
        false
    })
}

async fn try_collect(
    client: &Client,
    journal: &Journal,
    id: &AppId,
    deadline: Instant,
) -> Result<bool, Status> {
    let mut tags = list_names(client, &format!("/v2/{}/tags/list", repository(id)), "tags").await?;
    tags.retain(|tag| tag.starts_with(TAG_PREFIX));
    if tags.is_empty() {
        return Ok(true);
    }
    for collection in USERS {
        retain_unused(client, id, collection, &mut tags).await?;
    }
    if !tags.is_empty() {
        journal
            .with_lock(id, None, |lock| Box::pin(delete(client.clone(), id.clone(), lock, tags, deadline)))
            .await?;
    }
    Ok(false)
}

async fn delete(
    client: Client,
    id: AppId,
    lock: Lock,
    mut tags: BTreeSet<String>,
    deadline: Instant,
) -> Result<(), Status> {
    // A deployment may have been between its push and its record.
    retain_unused(&client, &id, RELEASES, &mut tags).await?;
    if let Some(operation) = lock.operation().await? {
        remove_used(
            &operation.record.spec.image.into(),
            &format!("{CLUSTER_REGISTRY}/{}", repository(&id)),
            &mut tags,
        );
    }
    for tag in tags {
        if Instant::now() >= deadline {
            break;
        }
        let path = format!("/v2/{}/manifests/{tag}", repository(&id));
        let manifest = read(&client, path.clone()).await?;
        // 409: the image has another tag or is part of an index, or a push interfered.
        if manifest.is_some_and(|manifest| upload_tag(&Digest::of(&manifest)) == tag)
            && let Err(status) =
                client.send(Request::delete(format!("{path}?prune=true")), Body::empty()).await
            && !matches!(status.code, 404 | 409)
        {
            return Err(status);
        }
    }
    Ok(())
}

/// Removes the tags of the images that the objects of a collection use.
async fn retain_unused(
    client: &Client,
    id: &AppId,
    collection: Collection,
    tags: &mut BTreeSet<String>,
) -> Result<(), Status> {
    let (api, resource, selector) = collection;
    let path = format!(
        "/{api}/namespaces/{}/{resource}?labelSelector={selector}&limit={PAGE_OBJECTS}",
        id.namespace
    );
    let repository = format!("{CLUSTER_REGISTRY}/{}", repository(id));
    let mut token = String::new();
    while !tags.is_empty() {
        let page = match client.send(Request::get(format!("{path}&continue={token}")), Body::empty()).await {
            // The definition is optional.
            Err(status) if status.code == 404 && collection == SPIN_APPS => break,
            page => Value::from_slice(&page?).map_err(Status::internal)?,
        };
        remove_used(&page["items"], &repository, tags);
        let Some(next) = next_token(&page) else { break };
        token = next;
    }
    Ok(())
}

/// Any string can name an image, which covers all kinds of containers, image volumes, and the settings of operators.
fn remove_used(value: &Value, repository: &str, tags: &mut BTreeSet<String>) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| remove_used(item, repository, tags)),
        // A status may name any repository that has the same content.
        Value::Object(fields) => {
            fields
                .iter()
                .filter(|field| field.0 != "status")
                .for_each(|field| remove_used(field.1, repository, tags));
        }
        Value::String(text) if text.starts_with(repository) => {
            if let Some(image) =
                text.parse::<Reference>().ok().filter(|image| image.repository() == repository)
            {
                tags.remove(image.tag().unwrap_or_default());
                tags.remove(&image.digest().as_ref().map(upload_tag).unwrap_or_default());
            }
        }
        _ => {}
    }
}

/// Reads all pages of the registry's catalog or of a list of tags.
async fn list_names(client: &Client, path: &str, field: &str) -> Result<BTreeSet<String>, Status> {
    let mut names = BTreeSet::<String>::new();
    loop {
        let count = names.len();
        let last = names.last().cloned().unwrap_or_default();
        if let Some(page) = read(client, format!("{path}?last={last}")).await? {
            let page = Value::from_slice(&page).map_err(Status::internal)?;
            names.extend(
                page[field].as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned),
            );
        }
        if names.len() == count {
            return Ok(names);
        }
    }
}

async fn read(client: &Client, path: String) -> Result<Option<Bytes>, Status> {
    match client.send(Request::get(path), Body::empty()).await {
        Err(status) if status.code == 404 => Ok(None),
        body => body.map(Some),
    }
}

fn repository(id: &AppId) -> String {
    format!("{}/{}", id.namespace, id.name)
}

/// The tag of an uploaded image.
pub(crate) fn upload_tag(manifest: &Digest) -> String {
    format!("{TAG_PREFIX}{:.16}", manifest.to_hex())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_release_retains_only_own_and_shared_images() {
        for (name, expected) in [
            ("coracle.local/a/x", true),
            ("coracle.local/x", true),
            ("coracle.local/b/x", false),
            ("c.test/b/x", false),
        ] {
            let image = format!("{name}@{}", Digest::of(b""));
            let record = json!({"metadata": {"namespace": "a"}, "data": {"image": image}});
            assert_eq!(release_image(&record).is_some(), expected, "{name}");
        }
    }

    #[test]
    fn finds_uses_by_tag_and_digest() {
        let repository = "coracle.local/a/web";
        let digests = [0, 1, 2, 3].map(|byte| Digest::of(&[byte]));
        let objects = json!([
            {"data": {"image": format!("{repository}@{}", digests[0])}},
            {"spec": {"initContainers": [{"image": format!("{repository}:{}", upload_tag(&digests[1]))}]}},
            {"spec": {"volumes": [{"image": {"reference": format!("{repository}:v1@{}", digests[2])}}]}},
            {"spec": {"image": format!("{repository}2@{}", digests[3])}},
        ]);
        let mut tags: BTreeSet<_> = digests.iter().map(upload_tag).collect();
        remove_used(&objects, repository, &mut tags);
        assert_eq!(tags, BTreeSet::from([upload_tag(&digests[3])]));
    }
}
