//! Disk usage of pod volumes.

use std::collections::BTreeMap;
use std::path::Path;

use coracle_util::disk_usage::DiskUsage;
use k8s_openapi::api::core::v1::Pod;

use super::{memory, sanitize_name, volume_dir};
use crate::config::Config;
use crate::plan::volume::{VolumeKind, kind};

/// Maximum files scanned per volume; the rest are not counted.
const FILES_MAX: u64 = 1_000_000;

/// Bytes in each of the pod's emptyDirs, by name.
pub(crate) fn empty_dir_usage(config: &Config, uid: &str, pod: &Pod) -> BTreeMap<String, u64> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let sizes = volumes.filter_map(|volume| {
        let dir = match kind(volume) {
            VolumeKind::EmptyDir => volume_dir(config, uid, volume),
            VolumeKind::Memory => memory::pod_dir(config, uid).join(sanitize_name(&volume.name)),
            _ => return None,
        };
        let usage = tree_usage(&dir);
        // The directory itself is the kubelet's.
        Some((volume.name.clone(), if usage.files == 0 { 0 } else { usage.bytes }))
    });
    sizes.collect()
}

/// Disk usage of a directory tree, as far as it can be read.
pub(crate) fn tree_usage(root: &Path) -> DiskUsage {
    DiskUsage::at(root, FILES_MAX).unwrap_or_default()
}
