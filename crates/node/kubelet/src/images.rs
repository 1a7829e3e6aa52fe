//! Image garbage collection. This module queries the runtime and the disk; `crate::plan::image_gc`
//! decides what to remove.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use coracle_client::events::Type;
use coracle_cri::CHARGED_TO;
use coracle_cri::runtime::v1 as cri;
use jiff::Timestamp;
use tokio::sync::Mutex;

use crate::config::Config;
use crate::cri::{CallError, Runtime};
use crate::events::EventRecorder;
use crate::plan::image_gc::{Disk, ImageRecords, ListedImage, Policy, Removal};
use crate::pods::PodManager;

/// Collection interval, as upstream.
const PERIOD: Duration = Duration::from_secs(300);
/// How often an autonomous node reports that it cannot free enough space. Each event costs about 4 kB of traffic.
const AUTONOMOUS_REPORT_PERIOD: Duration = Duration::from_secs(6 * 3600);

/// Collects the node's unused images.
pub(crate) struct ImageGc {
    config: Arc<Config>,
    runtime: Runtime,
    events: EventRecorder,
    pods: Arc<PodManager>,
    /// Usage records of the node's images.
    records: Mutex<ImageRecords>,
    /// When a shortfall was last reported.
    reported_at: Mutex<Option<tokio::time::Instant>>,
}

impl ImageGc {
    pub(crate) fn new(
        config: Arc<Config>,
        runtime: Runtime,
        events: EventRecorder,
        pods: Arc<PodManager>,
    ) -> Self {
        Self { config, runtime, events, pods, records: Mutex::default(), reported_at: Mutex::default() }
    }

    /// Collects periodically, and for each namespace that has used up its share of the disk. Never returns.
    pub(crate) async fn run(&self) {
        tokio::join!(self.collect_periodically(), self.collect_for_namespaces());
    }

    async fn collect_for_namespaces(&self) {
        loop {
            let namespaces = self.runtime.pulls.next_out_of_space().await;
            if let Err(error) = self.remove_unused_of(&namespaces).await {
                tracing::warn!(%error, "image garbage collection failed");
            }
        }
    }

    /// Removes the unused images that are charged to `namespaces`, so that their next pulls have space.
    async fn remove_unused_of(&self, namespaces: &BTreeSet<String>) -> Result<(), CallError> {
        let _collecting = self.records.lock().await;
        let (images, in_use) = self.list_images().await?;
        let is_garbage = |image: &cri::Image| {
            let owner = image.spec.as_ref().and_then(|spec| spec.annotations.get(CHARGED_TO));
            owner.is_some_and(|owner| namespaces.contains(owner)) && !in_use.contains(&image.id)
        };
        self.remove(images.into_iter().filter(is_garbage).map(|image| image.id).collect()).await;
        Ok(())
    }

    async fn collect_periodically(&self) {
        loop {
            tokio::time::sleep(PERIOD.min(self.shortest_age())).await;
            if let Err(error) = self.collect_once(self.config.settings.image_gc).await {
                tracing::warn!(%error, "image garbage collection failed");
            }
        }
    }

    /// Removes all unused images, under disk pressure. Returns whether any were removed.
    pub(crate) async fn remove_unused(&self) -> bool {
        let policy = Policy { high_percent: 0, low_percent: 0, min_age_s: 0, max_age_s: 0 };
        self.collect_once(policy).await.unwrap_or(0) > 0
    }

    /// The policy's smallest non-zero age. It caps the interval, so that short ages are honored.
    fn shortest_age(&self) -> Duration {
        let policy = self.config.settings.image_gc;
        let ages = [policy.min_age_s, policy.max_age_s];
        let least = ages.into_iter().filter(|age| *age > 0).min().unwrap_or(i64::MAX);
        Duration::from_secs(least.unsigned_abs())
    }

    /// Runs one collection and returns the number of images removed.
    async fn collect_once(&self, policy: Policy) -> Result<usize, CallError> {
        let mut records = self.records.lock().await;
        let runtime = &self.runtime;
        let recorded = self.config.image_pulls.ids();
        let (images, in_use) = self.list_images().await?;
        let listed = images.into_iter().map(|image| ListedImage {
            id: image.id,
            size: image.size,
            pinned: image.pinned,
        });
        let listed: Vec<ListedImage> = listed.collect();
        let present: BTreeSet<&str> = listed.iter().map(|image| image.id.as_str()).collect();
        let gone: BTreeSet<String> =
            recorded.into_iter().filter(|id| !present.contains(id.as_str())).collect();
        self.config.image_pulls.update(|pulls| pulls.forget(&gone)).await;
        let now = Timestamp::now();
        records.observe(listed, &in_use, now);
        let mountpoint = runtime.image_mountpoint().await?;
        let Ok(disk) = rustix::fs::statvfs(mountpoint.as_str()) else { return Ok(0) };
        let disk = Disk {
            capacity: disk.f_blocks.saturating_mul(disk.f_frsize),
            available: disk.f_bavail.saturating_mul(disk.f_frsize),
        };
        let Removal { images, shortfall } = records.plan_removal(policy, disk, now);
        let removed = self.remove(images).await;
        if let Some((wanted, found)) = shortfall.filter(|_| policy == self.config.settings.image_gc) {
            let mut reported_at = self.reported_at.lock().await;
            if self.config.settings.autonomous
                && reported_at.is_some_and(|at| at.elapsed() < AUTONOMOUS_REPORT_PERIOD)
            {
                return Ok(removed);
            }
            *reported_at = Some(tokio::time::Instant::now());
            let message = format!(
                "Failed to garbage collect required amount of images. Attempted to free {wanted} bytes, \
             but only found {found} bytes eligible to free."
            );
            self.events.node_event(Type::Warning, "FreeDiskSpaceFailed", &message);
        }
        Ok(removed)
    }

    /// Returns all images, and a set that contains the IDs of those in use.
    async fn list_images(&self) -> Result<(Vec<cri::Image>, BTreeSet<String>), CallError> {
        let runtime = &self.runtime;
        let images = runtime.list_images().await?;
        let mut in_use = BTreeSet::new();
        for container in runtime.containers(None).await? {
            in_use.extend([container.image_id, container.image_ref]);
            in_use.extend(container.image.map(|image| image.image));
        }
        // Images that are being compiled or that an update needs are in use, even without a container.
        for image in self.pods.all().iter().flat_map(|pod| pod.observed().reserved_images.clone()) {
            in_use.extend(runtime.image_status(&image).await?.map(|found| found.id));
        }
        // The runtime lists containers without their image volumes.
        for image in self.volume_images() {
            // An invalid reference must not stop the collection. The runtime also refuses to remove a mounted image.
            if let Ok(Some(found)) = runtime.image_status(&image).await {
                in_use.insert(found.id);
            }
        }
        // Containers may refer to an image by tag or digest instead of its ID.
        for image in &images {
            if image.repo_tags.iter().chain(&image.repo_digests).any(|name| in_use.contains(name)) {
                in_use.insert(image.id.clone());
            }
        }
        Ok((images, in_use))
    }

    /// The references of the running pods' image volumes.
    fn volume_images(&self) -> BTreeSet<String> {
        let mut references = BTreeSet::new();
        for observed in self.pods.all().iter().map(|pod| pod.observed()).filter(|pod| pod.is_running()) {
            let volumes = observed.pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
            references.extend(volumes.filter_map(|volume| volume.image.as_ref()?.reference.clone()));
        }
        references
    }

    /// Removes images by ID, and returns how many were removed.
    async fn remove(&self, images: Vec<String>) -> usize {
        let mut removed = 0;
        for image in images {
            match self.runtime.remove_image(&image).await {
                Ok(()) => {
                    tracing::info!(%image, "removed unused image");
                    removed += 1;
                }
                Err(error) => tracing::warn!(%image, %error, "failed to remove unused image"),
            }
        }
        removed
    }
}
