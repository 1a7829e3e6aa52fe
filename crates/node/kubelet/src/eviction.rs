//! Evicts pods that exceed their limits, and pods on a node under pressure. This module measures;
//! `crate::plan::limits` and `eviction` decide.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use coracle_client::events::Type;
use coracle_cri::runtime::v1 as cri;
use coracle_objects::object::is_finished;
use coracle_objects::pod::reason;
use coracle_objects::pod::resources::pod_requests;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;

use crate::config::Config;
use crate::cri::Runtime;
use crate::events::EventRecorder;
use crate::images::ImageGc;
use crate::node_state::NodeState;
use crate::plan::eviction::{
    Candidate, Level, Pressures, Shortage, Signal, ThresholdTracker, message, select_victim,
};
use crate::plan::limits::{CONTAINER_SIGNAL, EMPTY_DIR_SIGNAL, POD_SIGNAL, Usage, disk_bytes};
use crate::plan::{ContainerPhase, ContainerRecord, Eviction, limits};
use crate::pods::{PodEntry, PodManager};
use crate::stats::{Stats, disk, memory, pid_availability};
use crate::{hosts_file, logs, termination_message, volumes};

/// Monitoring interval, as upstream.
const PERIOD: Duration = Duration::from_secs(10);

/// Evicts pods when their limits or the node's eviction thresholds are exceeded.
pub(crate) struct EvictionManager {
    pub(crate) config: Arc<Config>,
    pub(crate) runtime: Runtime,
    pub(crate) events: EventRecorder,
    pub(crate) node: Arc<NodeState>,
    pub(crate) pods: Arc<PodManager>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) images: Arc<ImageGc>,
}

impl EvictionManager {
    /// Checks limits and thresholds periodically; never returns.
    pub(crate) async fn run(&self) {
        self.initialize_metrics();
        let mut watch = ThresholdTracker::default();
        let mut image_dir: Option<PathBuf> = None;
        // The pods evicted since the node came under pressure.
        let mut victims = BTreeSet::new();
        let started = tokio::time::Instant::now();
        loop {
            tokio::time::sleep(PERIOD).await;
            if image_dir.is_none() {
                image_dir = self.runtime.image_mountpoint().await.map(PathBuf::from).ok();
            }
            self.enforce_limits().await;
            let policy = &self.config.settings.eviction;
            // Only differences matter, and the wall clock may be set back.
            let now = Timestamp::UNIX_EPOCH + started.elapsed();
            let (pressures, shortage) =
                watch.observe(policy, &self.observe_signals(image_dir.as_deref()), now);
            self.publish_pressures(pressures);
            if let Some(shortage) = shortage {
                victims.extend(self.reclaim(&shortage).await);
            } else if pressures == Pressures::default() {
                std::mem::take(&mut victims).iter().for_each(|uid| self.pods.resume(uid));
            }
        }
    }

    /// Starts the counters at zero, without which `rate()` misses the first eviction.
    fn initialize_metrics(&self) {
        let Some(metrics) = &self.node.metrics else { return };
        let thresholds = self.config.settings.eviction.thresholds.iter();
        let limits = [EMPTY_DIR_SIGNAL, POD_SIGNAL, CONTAINER_SIGNAL];
        for signal in thresholds.map(|threshold| threshold.signal.name()).chain(limits) {
            metrics.evictions.with([signal]);
        }
    }

    /// Evicts the pods that exceed a storage limit.
    async fn enforce_limits(&self) {
        let mut limited = self.pods.all();
        limited.retain(|entry| {
            let observed = entry.observed();
            let is_active = !observed.containers.is_empty()
                && observed.eviction_reason.is_none()
                && !is_finished(&observed.pod);
            is_active && limits::has_limit(&observed.pod)
        });
        if limited.is_empty() || !self.config.is_real_node() {
            return;
        }

        // Without statistics, the other files still count.
        let mut stats = self.runtime.container_stats().await.unwrap_or_default();
        for entry in &limited {
            let observed = entry.observed();
            for failed in observed.containers.iter().filter(|container| has_failed(container)) {
                stats.extend(self.runtime.stats_of_container(&failed.id).await.unwrap_or_default());
            }
        }
        let layer = |stats: cri::ContainerStats| {
            Some((stats.attributes?.id, stats.writable_layer?.used_bytes?.value))
        };
        let layers: Arc<HashMap<String, u64>> = Arc::new(stats.into_iter().filter_map(layer).collect());
        for entry in limited {
            let measure = {
                let config = Arc::clone(&self.config);
                let entry = Arc::clone(&entry);
                let layers = Arc::clone(&layers);
                move || local_storage_usage(&config, &entry, &layers)
            };
            let usage = tokio::task::spawn_blocking(measure).await.unwrap_or_default();
            if let Some((signal, message)) = limits::exceeded(&entry.observed().pod, &usage) {
                self.evict(&entry, signal, message, limits::GRACE_S);
            }
        }
    }

    async fn empty_dir_usage(&self, entry: &PodEntry) -> BTreeMap<String, u64> {
        let config = Arc::clone(&self.config);
        let uid = entry.id.uid.clone();
        let pod = Arc::clone(&entry.observed().pod);
        let measured =
            tokio::task::spawn_blocking(move || volumes::empty_dir_usage(&config, &uid, &pod)).await;
        measured.unwrap_or_default()
    }

    fn evict(&self, entry: &PodEntry, signal: &str, message: String, grace_s: i64) {
        // A pod that is slow to stop can be selected again.
        if let Some(metrics) =
            self.node.metrics.as_ref().filter(|_| entry.observed().eviction_reason.is_none())
        {
            metrics.evictions.with([signal]).inc();
        }
        self.events.pod_event(&entry.id, None, Type::Warning, reason::EVICTED, &message);
        let eviction = Eviction { reason: reason::EVICTED, message, grace_s, is_rejection: false };
        self.pods.evict(&entry.id.uid, eviction);
    }

    /// Measures capacity and availability for each eviction signal.
    fn observe_signals(&self, image_dir: Option<&Path>) -> BTreeMap<Signal, Level> {
        let memory = memory();
        let mut levels = BTreeMap::from([
            (Signal::MemoryAvailable, Level { capacity: memory.total, available: memory.available }),
            (Signal::PidAvailable, pid_availability()),
        ]);
        let mut add = |dir: &Path, bytes: Signal, files: Signal| {
            let disk = disk(dir);
            levels.insert(bytes, Level { capacity: disk.capacity, available: disk.available });
            // Some file systems report no inode counts.
            if disk.inodes > 0 {
                levels.insert(files, Level { capacity: disk.inodes, available: disk.inodes_free });
            }
        };
        add(&self.config.state_dir, Signal::NodeFsAvailable, Signal::NodeFsInodesFree);
        if let Some(dir) = image_dir {
            add(dir, Signal::ImageFsAvailable, Signal::ImageFsInodesFree);
        }
        levels
    }

    /// Publishes the pressures for the Node's conditions.
    fn publish_pressures(&self, pressures: Pressures) {
        let changed = self
            .node
            .pressures
            .send_if_modified(|current| std::mem::replace(current, pressures) != pressures);
        if changed {
            tracing::info!(?pressures, "node pressure conditions changed");
        }
    }

    /// Reclaims the starved resource: for disk by garbage collection first, otherwise by evicting one pod.
    /// Returns the UID of that pod.
    async fn reclaim(&self, shortage: &Shortage) -> Option<String> {
        let signal = shortage.threshold.signal;
        let event_message = format!("Attempting to reclaim {}", signal.resource());
        self.events.node_event(Type::Warning, "EvictionThresholdMet", &event_message);
        if signal.is_disk() && (self.images.remove_unused().await || self.prune_terminated()) {
            return None;
        }
        if signal.is_disk() && self.config.memory_state_dir.is_some() {
            // Pods have nothing on the disk that an eviction would delete.
            return None;
        }
        let entries = self.pods.all();
        let usage = self.stats.usage().await.ok();
        let mut candidates = Vec::new();
        for entry in &entries {
            let observed = entry.observed();
            if !observed.containers.iter().any(|c| c.state == ContainerPhase::Running) {
                continue;
            }
            let containers =
                usage.iter().flat_map(|usage| &usage.containers).filter(|one| one.uid == entry.id.uid);
            let usage: u64 = match signal {
                Signal::MemoryAvailable => containers.map(|one| one.memory_bytes).sum(),
                _ if signal.is_disk() => {
                    let layers: u64 = containers.map(|one| one.layer_bytes).sum();
                    layers.saturating_add(disk_bytes(&observed.pod, &self.empty_dir_usage(entry).await))
                }
                _ => 0,
            };
            if signal.is_futile_to_evict(usage) && self.node.is_autonomous(&self.config) {
                continue;
            }
            candidates.push(candidate(entry, &observed.pod, signal, usage));
        }
        let Some(victim) = select_victim(&candidates) else {
            tracing::warn!(?shortage, "eviction threshold met, but no pod can be evicted");
            return None;
        };
        if let Some(entry) = entries.iter().find(|entry| entry.id.uid == victim.uid) {
            let grace_s = match shortage.threshold.grace_s {
                0 => limits::GRACE_S,
                _ => self.config.settings.eviction.pod_grace_s,
            };
            self.evict(entry, signal.name(), message(shortage, victim), grace_s);
        }
        Some(victim.uid.clone())
    }

    /// Removes the containers and logs of terminated pods. Returns whether there were any.
    fn prune_terminated(&self) -> bool {
        let mut any = false;
        for entry in self.pods.all() {
            let observed = entry.observed();
            if is_finished(&observed.pod) && !observed.sandboxes.is_empty() {
                self.pods.request_container_removal(&entry.id.uid);
                any = true;
            }
        }
        any
    }
}

/// Measures a pod's files. `layers` has the size of each writable layer, by container ID. Blocking.
fn local_storage_usage(config: &Config, entry: &PodEntry, layers: &HashMap<String, u64>) -> Usage {
    let observed = entry.observed();
    let uid = &entry.id.uid;
    let size = |path: &Path| path.metadata().map_or(0, |metadata| metadata.len());
    let mut usage = Usage {
        empty_dirs: volumes::empty_dir_usage(config, uid, &observed.pod),
        managed_files: size(&hosts_file::host_path(config, uid)),
        ..Usage::default()
    };
    for container in &observed.containers {
        let message = termination_message::host_path(config, uid, &container.name, container.attempt);
        usage.managed_files = usage.managed_files.saturating_add(size(&message));

        let sizes = match container.state {
            ContainerPhase::Running => &mut usage.containers,
            _ if has_failed(container) => &mut usage.failed_containers,
            _ => continue,
        };
        let log_dir = entry.id.log_dir(&config.log_dir);
        let log = logs::files::attempt_bytes(&log_dir, &container.name, container.attempt);
        let layer = layers.get(&container.id).copied().unwrap_or(0);
        let size = sizes.entry(container.name.clone()).or_default();
        *size = layer.saturating_add(log).max(*size);
    }
    usage
}

fn has_failed(container: &ContainerRecord) -> bool {
    container.state == ContainerPhase::Exited && container.exit_code != 0
}

fn candidate(entry: &PodEntry, pod: &Pod, signal: Signal, usage: u64) -> Candidate {
    let spec = pod.spec.as_ref();
    let requests = spec.map(pod_requests).unwrap_or_default();
    let request = match signal {
        Signal::MemoryAvailable => requests.memory,
        Signal::NodeFsAvailable | Signal::ImageFsAvailable => requests.ephemeral_storage,
        _ => 0,
    };
    Candidate {
        uid: entry.id.uid.clone(),
        priority: spec.and_then(|spec| spec.priority).unwrap_or(0),
        request: u64::try_from(request).unwrap_or(0),
        usage,
    }
}
