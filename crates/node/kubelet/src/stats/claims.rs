//! `kubelet_volume_stats_*`: the space and inodes of the PersistentVolumeClaims that pods mount.
//!
//! A provisioned volume has its own capacity, and other volumes have that of their file system. Usage of the former
//! takes a directory walk. A scrape therefore only starts a measurement when the last one is old, one runs at a time,
//! and a slow one finishes in the background. Nothing is measured on a node that is not scraped.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use coracle_metrics::{MetricSet as _, metrics};
use coracle_objects::storage::claim::volume_claim_name;
use coracle_util::disk_usage::DiskUsage;
use parking_lot::Mutex;

use super::{Disk, disk};
use crate::config::Config;
use crate::pods::ObservedPod;
use crate::volumes;

/// How long a measurement is reused, as in Kubernetes.
const REUSE_PERIOD: Duration = Duration::from_secs(60);
/// How long a scrape waits for a measurement before it reports the previous one.
const WAIT_MAX: Duration = Duration::from_millis(500);

metrics! {
    pub(crate) struct ClaimMetrics {
        /// Capacity in bytes of a provisioned volume, or of the file system of any other volume.
        capacity: Gauge("kubelet_volume_stats_capacity_bytes", ["namespace", "persistentvolumeclaim"]),
        /// Number of bytes of the volume's capacity that are free.
        available: Gauge("kubelet_volume_stats_available_bytes", ["namespace", "persistentvolumeclaim"]),
        /// Bytes used by a provisioned volume, or by the whole file system of any other volume.
        used: Gauge("kubelet_volume_stats_used_bytes", ["namespace", "persistentvolumeclaim"]),
        /// Number of inodes in the file system that holds the volume.
        inodes: Gauge("kubelet_volume_stats_inodes", ["namespace", "persistentvolumeclaim"]),
        /// Number of free inodes in the file system that holds the volume.
        inodes_free: Gauge("kubelet_volume_stats_inodes_free", ["namespace", "persistentvolumeclaim"]),
        /// Number of inodes used by a provisioned volume, or by the whole file system of any other volume.
        inodes_used: Gauge("kubelet_volume_stats_inodes_used", ["namespace", "persistentvolumeclaim"]),
    }
}

/// A claim's namespace and name.
type ClaimKey = [String; 2];

/// The latest measurement of each mounted claim.
#[derive(Default)]
pub(super) struct ClaimStats {
    measurements: Arc<Mutex<HashMap<ClaimKey, Measurement>>>,
    /// Held while measuring.
    measuring: Arc<tokio::sync::Mutex<()>>,
}

struct Measurement {
    at: Instant,
    /// `None` if the volume cannot be read.
    usage: Option<(Disk, DiskUsage)>,
}

impl ClaimStats {
    pub(super) async fn metrics(&self, config: &Config, pods: &[Arc<ObservedPod>]) -> ClaimMetrics {
        let claims = mounted_claims(config, pods);
        self.refresh(&claims, volumes::local_path_dir(config)).await;
        let metrics = ClaimMetrics::for_scrape();
        let mut measurements = self.measurements.lock();
        measurements.retain(|claim, _| claims.contains_key(claim));
        for ([namespace, name], measurement) in measurements.iter() {
            let Some((file_system, used)) = measurement.usage else { continue };
            let labels = [namespace.as_str(), name.as_str()];
            metrics.capacity.with(labels).set(file_system.capacity);
            metrics.available.with(labels).set(file_system.available);
            metrics.used.with(labels).set(used.bytes);
            // Some file systems have no inode counts.
            if file_system.inodes > 0 {
                metrics.inodes.with(labels).set(file_system.inodes);
                metrics.inodes_free.with(labels).set(file_system.inodes_free);
                metrics.inodes_used.with(labels).set(used.files);
            }
        }
        metrics
    }

    /// Measures the claims that have no recent measurement, unless an earlier call is still measuring.
    async fn refresh(&self, claims: &HashMap<ClaimKey, PathBuf>, provisioned_root: PathBuf) {
        let Ok(guard) = Arc::clone(&self.measuring).try_lock_owned() else { return };
        let mut due = claims.clone();
        due.retain(|claim, _| {
            self.measurements
                .lock()
                .get(claim)
                .is_none_or(|measurement| measurement.at.elapsed() >= REUSE_PERIOD)
        });
        if due.is_empty() {
            return;
        }
        let measurements = Arc::clone(&self.measurements);
        let task = tokio::task::spawn_blocking(move || {
            let _guard = guard;
            for (claim, dir) in due {
                let usage = measure(&dir, &provisioned_root);
                measurements.lock().insert(claim, Measurement { at: Instant::now(), usage });
            }
        });
        let _ = tokio::time::timeout(WAIT_MAX, task).await;
    }
}

/// The directory of each claim that a pod has set up.
fn mounted_claims(config: &Config, pods: &[Arc<ObservedPod>]) -> HashMap<ClaimKey, PathBuf> {
    let mut claims = HashMap::new();
    for pod in pods.iter().filter(|observed| observed.has_volumes).map(|observed| &observed.pod) {
        let (Some(uid), Some(namespace)) = (&pod.metadata.uid, &pod.metadata.namespace) else { continue };
        for volume in pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()) {
            if let Some(name) = volume_claim_name(pod, volume) {
                claims.insert([namespace.clone(), name], volumes::volume_dir(config, uid, volume));
            }
        }
    }
    claims
}

fn measure(dir: &Path, provisioned_root: &Path) -> Option<(Disk, DiskUsage)> {
    let dir = dir.canonicalize().ok()?;
    let mut file_system = Some(disk(&dir)).filter(|found| found.capacity > 0)?;
    let is_provisioned = provisioned_root.canonicalize().is_ok_and(|root| dir.starts_with(root));
    let capacity = volumes::capacity(&dir);
    // Any other directory could be as large as `/`.
    let used = if is_provisioned {
        volumes::tree_usage(&dir)
    } else {
        DiskUsage {
            bytes: file_system.capacity.saturating_sub(file_system.available),
            files: file_system.inodes.saturating_sub(file_system.inodes_free),
            is_partial: false,
        }
    };
    if let Some(capacity) = capacity.filter(|_| is_provisioned) {
        file_system.capacity = capacity;
        file_system.available = file_system.available.min(capacity.saturating_sub(used.bytes));
    }
    Some((file_system, used))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn reuses_recent_measurements() {
        let root = tempfile::tempdir().unwrap();
        let stats = ClaimStats::default();
        let claim = |name: &str| (["default".to_owned(), name.to_owned()], root.path().join(name));
        let claims = HashMap::from([claim("data"), claim("missing")]);
        let files_after_adding = async |file: &str| {
            fs::create_dir_all(root.path().join("data").join(file)).unwrap();
            stats.refresh(&claims, root.path().to_owned()).await;
            drop(stats.measuring.lock().await);
            let measurements = stats.measurements.lock();
            ["data", "missing"].map(|name| measurements[&claim(name).0].usage.map(|(_, used)| used.files))
        };
        assert_eq!(files_after_adding("a").await, [Some(1), None]);
        assert_eq!(files_after_adding("b").await, [Some(1), None]);
        stats.measurements.lock().clear();
        assert_eq!(files_after_adding("c").await, [Some(3), None]);
    }
}
