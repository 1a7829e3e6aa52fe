//! Deletes the uploaded images that no App, release, run or workload uses.
//!
//! An image counts as uploaded if its only tag is `upload-` and the start of its digest. The registry retains an image
//! that was just pushed, which covers the time until an App or a Run refers to it. Nothing is deleted after a failed
//! read.
//!
//! An event costs a lookup for each image of its object. A pass reads a whole repository, so it covers all the events of
//! the last seconds and prunes their images together.

use std::collections::HashMap;
use std::time::Duration;

use coracle_apps_types::{App, Release, Run, names};
use coracle_client::driver::Queue;
use coracle_client::{Delta, Informer, Informers, Object};
use coracle_images::{Digest, Reference};
use coracle_util::backoff::Backoff;
use futures::future::join_all;
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{Pod, PodSpec, PodTemplateSpec, ReplicationController};
use tokio::time::{Instant, sleep};

use crate::image_uses::{in_registry, in_unwatched_kinds, strings};
use crate::registry;

/// The index of objects by each uploaded image that they use, as `REPOSITORY:TAG`.
const BY_UPLOAD: &str = "upload";
/// The pause between losing a use and checking the repository. Pods and ReplicaSets take a moment to disappear.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// The pause between attempts while the registry retains an unused image. It doubles up to the maximum.
const RETRY_MIN: Duration = Duration::from_millis(1500);
const RETRY_MAX: Duration = Duration::from_secs(3600);
/// The delays before the first sweep of all repositories, and between sweeps.
const FIRST_SWEEP: Duration = Duration::from_secs(60);
const SWEEP_PERIOD: Duration = Duration::from_secs(6 * 3600);
/// Maximum concurrent reads of manifests.
const READS_MAX: usize = 32;

/// Why a repository could not be checked.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Registry(#[from] registry::Error),
    #[error("failed to list the users of images: {0}")]
    List(#[from] kube::Error),
}

/// Returns whether any object of one kind uses an image, given its key in [`BY_UPLOAD`].
type UseCheck = Box<dyn Fn(&str) -> bool + Send + Sync>;

struct Collector {
    client: kube::Client,
    /// The repositories to check, as `NAMESPACE/NAME`.
    queue: Queue<String>,
    /// Owners come before the objects that they create, so that an image that is handed on is not missed.
    users: Vec<UseCheck>,
    watches: tokio::task::JoinSet<()>,
}

/// The next attempt for a repository.
struct Retry {
    at: Instant,
    backoff: Backoff,
}

/// Runs until it is dropped.
pub(crate) async fn run(client: kube::Client, informers: Informers) {
    let watches = tokio::task::JoinSet::new();
    let mut collector = Collector { client, queue: Queue::new(), users: Vec::new(), watches };
    collector.track::<App>(informers.get(), |app| vec![&app.spec.template.image]).await;
    collector.track::<Release>(informers.get(), |release| vec![release.image()]).await;
    collector.track::<Run>(informers.get(), Run::images).await;
    collector.track::<Deployment>(informers.get(), |one| of_template(Some(&one.spec.template))).await;
    collector.track::<ReplicaSet>(informers.get(), |one| of_template(one.spec.template.as_ref())).await;
    collector.track::<StatefulSet>(informers.get(), |one| of_template(Some(&one.spec.template))).await;
    collector.track::<DaemonSet>(informers.get(), |one| of_template(Some(&one.spec.template))).await;
    collector.track::<ControllerRevision>(informers.get(), |one| strings(&one.data.0)).await;
    collector
        .track::<CronJob>(informers.get(), |one| {
            of_template(one.spec.job_template.spec.as_ref().map(|job| &job.template))
        })
        .await;
    collector
        .track::<Job>(informers.get(), |one| of_template(one.spec.as_ref().map(|job| &job.template)))
        .await;
    collector
        .track::<ReplicationController>(informers.get(), |one| {
            of_template(one.spec.as_ref().and_then(|spec| spec.template.as_ref()))
        })
        .await;
    collector.track::<Pod>(informers.get(), |pod| of_pod(pod.spec.as_ref())).await;
    tokio::join!(collector.work(), collector.sweep());
}

impl Collector {
    /// Indexes a kind by its images, and checks a repository when the kind's last use of an image there ends.
    async fn track<K: Object>(&mut self, informer: Informer<K>, images: fn(&K) -> Vec<&str>) {
        let keys = move |object: &K| uploads(in_registry(images(object)));
        informer.add_index(BY_UPLOAD, keys);
        informer.synced().await;

        let checked = informer.clone();
        self.users.push(Box::new(move |key| checked.bucket_len(BY_UPLOAD, key) > 0));

        let queue = self.queue.clone();
        let mut changes = informer.subscribe();
        self.watches.spawn(async move {
            while let Some(change) = changes.next().await {
                let (Delta::Updated { old, .. } | Delta::Deleted(old)) = change else { continue };
                for key in keys(&old).iter().filter(|key| informer.bucket_len(BY_UPLOAD, key) == 0) {
                    let repository = key.split_once(':').map_or("", |(repository, _)| repository);
                    queue.add_after(repository.to_owned(), SETTLE_TIME);
                }
            }
        });
    }

    async fn work(&self) {
        let mut retries = HashMap::<String, Retry>::new();
        while let Some(repository) = self.queue.next().await {
            // A pass that comes early has other images to delete, which may be only a moment too recent.
            let mut backoff = match retries.remove(&repository) {
                Some(retry) if retry.at <= Instant::now() => retry.backoff,
                _ => Backoff::new(RETRY_MIN, RETRY_MAX),
            };
            let is_clean = self.collect(&repository).await.unwrap_or_else(|error| {
                tracing::warn!(repository, %error, "failed to delete unused images");
                false
            });
            if !is_clean {
                let delay = backoff.next_delay();
                retries.insert(repository.clone(), Retry { at: Instant::now() + delay, backoff });
                self.queue.add_after(repository.clone(), delay);
            }
            self.queue.done(&repository);
        }
    }

    /// Finds the images that lost their last use while no leader was watching.
    async fn sweep(&self) {
        sleep(FIRST_SWEEP).await;
        loop {
            match registry::list(&self.client, "/v2/_catalog", "repositories").await {
                Ok(repositories) => {
                    repositories.into_iter().for_each(|repository| self.queue.add(repository))
                }
                Err(error) => tracing::warn!(%error, "failed to list repositories"),
            }
            sleep(SWEEP_PERIOD).await;
        }
    }

    /// Deletes the unused uploads of a repository. Returns whether none remains.
    async fn collect(&self, repository: &str) -> Result<bool, Error> {
        if !repository.contains('/') {
            return Ok(true);
        }
        let mut tags = registry::list(&self.client, &format!("/v2/{repository}/tags/list"), "tags").await?;
        tags.retain(|tag| tag.starts_with(names::UPLOAD_TAG_PREFIX) && self.is_unused(repository, tag));
        if tags.is_empty() {
            return Ok(true);
        }

        for key in uploads(in_unwatched_kinds(&self.client).await?) {
            if let Some((path, tag)) = key.split_once(':')
                && path == repository
            {
                tags.remove(tag);
            }
        }

        let tags: Vec<&str> = tags.iter().map(String::as_str).collect();
        let mut is_clean = true;
        for batch in tags.chunks(registry::PRUNED_TAGS_MAX) {
            let mut unused = self.find_uploads(repository, batch).await?;
            // Checked last, since the registry's grace period must cover the time between this and the request.
            unused.retain(|tag| self.is_unused(repository, tag));
            is_clean &= registry::prune(&self.client, repository, &unused).await?;
        }
        Ok(is_clean)
    }

    fn is_unused(&self, repository: &str, tag: &str) -> bool {
        let key = format!("{repository}:{tag}");
        !self.users.iter().any(|is_used| is_used(&key))
    }

    /// Those of `tags` that are derived from the digest of their manifest.
    async fn find_uploads<'a>(&self, repository: &str, tags: &[&'a str]) -> Result<Vec<&'a str>, Error> {
        let mut found = Vec::new();
        for chunk in tags.chunks(READS_MAX) {
            let mut checks = Vec::new();
            for tag in chunk {
                checks.push(self.is_upload(repository, tag));
            }
            let results = join_all(checks).await;

            for (tag, is_upload) in chunk.iter().zip(results) {
                if is_upload? {
                    found.push(*tag);
                }
            }
        }
        Ok(found)
    }

    async fn is_upload(&self, repository: &str, tag: &str) -> Result<bool, Error> {
        let manifest = registry::read(&self.client, &format!("/v2/{repository}/manifests/{tag}")).await?;
        Ok(manifest.is_some_and(|manifest| upload_tag(&Digest::of(&manifest)) == tag))
    }
}

/// The keys of those images that can be uploads.
fn uploads(images: impl IntoIterator<Item = Reference>) -> Vec<String> {
    let mut keys = Vec::new();
    for image in images {
        let by_tag = image.tag().filter(|tag| tag.starts_with(names::UPLOAD_TAG_PREFIX)).map(str::to_owned);
        let by_digest = image.digest().as_ref().map(upload_tag);
        keys.extend(by_tag.into_iter().chain(by_digest).map(|tag| format!("{}:{tag}", image.path())));
    }
    keys
}

fn upload_tag(manifest: &Digest) -> String {
    names::upload_tag(&manifest.to_hex())
}

fn of_template(template: Option<&PodTemplateSpec>) -> Vec<&str> {
    of_pod(template.and_then(|template| template.spec.as_ref()))
}

fn of_pod(spec: Option<&PodSpec>) -> Vec<&str> {
    let Some(spec) = spec else { return Vec::new() };
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let ephemeral = spec.ephemeral_containers.iter().flatten().map(|container| &container.image);
    let volumes = spec.volumes.iter().flatten().filter_map(|volume| Some(&volume.image.as_ref()?.reference));
    containers
        .map(|container| &container.image)
        .chain(ephemeral)
        .chain(volumes)
        .filter_map(Option::as_deref)
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn finds_uses_by_tag_and_digest_in_the_cluster_registry() {
        let digests = [0, 1, 2, 3].map(|byte| Digest::of(&[byte]));
        let spec = json!({
            "containers": [
                {"name": "a", "image": format!("coracle.local/a/web@{}", digests[0])},
                {"name": "b", "image": format!("coracle.local.test/a/web@{}", digests[3])},
            ],
            "initContainers": [{"name": "c", "image": format!("coracle.local/a/web:{}", upload_tag(&digests[1]))}],
            "volumes": [{"name": "d", "image": {"reference": format!("coracle.local/a/web:v1@{}", digests[2])}}],
        });
        let spec: PodSpec = serde_json::from_value(spec).unwrap();
        let expected: Vec<_> =
            digests[..3].iter().map(|digest| format!("a/web:{}", upload_tag(digest))).collect();
        assert_eq!(uploads(in_registry(of_pod(Some(&spec)))), expected);
    }
}
