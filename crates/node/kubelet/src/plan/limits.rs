//! Checks a pod's local storage usage against `sizeLimit` and its `ephemeral-storage` limits, as the eviction manager
//! of Kubernetes does.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, Volume};

use super::quantity::units;
use super::volume::{VolumeKind, kind};

/// The grace period for a pod over its limit, in seconds. Short, since its usage would keep growing.
pub const GRACE_S: i64 = 1;

/// The `eviction_signal` label of a pod that exceeds an `emptyDir` size limit.
pub const EMPTY_DIR_SIGNAL: &str = "emptydirfs.limit";
/// The same for the sum of its containers' limits.
pub const POD_SIGNAL: &str = "ephemeralpodfs.limit";
/// The same for the limit of one container.
pub const CONTAINER_SIGNAL: &str = "ephemeralcontainerfs.limit";

/// How far the runtime lets a pod exceed a limit, in bytes. It is more than a log record or a directory entry, so
/// that a pod whose writes fail is over its limit, and is evicted.
const MARGIN_BYTES: u64 = 64 << 10;

/// A pod's local storage usage, in bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage {
    /// Each emptyDir, by the volume's name.
    pub empty_dirs: BTreeMap<String, u64>,
    /// The writable layer and the log of each running container, by its name.
    pub containers: BTreeMap<String, u64>,
    /// The same for containers that have exited with an error. In Kubernetes, their writes beyond the limit would have
    /// succeeded, and their pod would have been evicted.
    pub failed_containers: BTreeMap<String, u64>,
    /// `/etc/hosts` and the termination messages.
    pub managed_files: u64,
}

/// The size at which the runtime fails writes, for a limit of `bytes`.
#[must_use]
pub fn enforced_bytes(bytes: u64) -> u64 {
    bytes.saturating_add(MARGIN_BYTES)
}

/// Whether a pod has a limit on local storage.
#[must_use]
pub fn has_limit(pod: &Pod) -> bool {
    let has_volume_limit = volumes(pod).any(|volume| empty_dir_limit(volume).is_some());
    has_volume_limit || pod.spec.as_ref().and_then(pod_limit).is_some()
}

/// The `sizeLimit` of an emptyDir, in bytes.
#[must_use]
pub fn empty_dir_limit(volume: &Volume) -> Option<u64> {
    positive(units(volume.empty_dir.as_ref()?.size_limit.as_ref()?)?)
}

/// The `ephemeral-storage` limit of a container, in bytes.
#[must_use]
pub fn container_limit(container: &Container) -> Option<u64> {
    positive(units(container.resources.as_ref()?.limits.as_ref()?.get("ephemeral-storage")?)?)
}

/// The highest sum of the limits of containers that run at the same time, in bytes, if any container has one.
#[must_use]
pub fn pod_limit(spec: &PodSpec) -> Option<u64> {
    let mut sidecars = 0_u64;
    let mut highest = 0;
    for container in spec.init_containers.iter().flatten() {
        let sum = sidecars.saturating_add(container_limit(container).unwrap_or(0));
        highest = highest.max(sum);
        if container.restart_policy.as_deref() == Some("Always") {
            sidecars = sum;
        }
    }
    let running = spec.containers.iter().filter_map(container_limit).fold(sidecars, u64::saturating_add);
    Some(highest.max(running)).filter(|bytes| *bytes > 0)
}

/// The eviction signal and message, if the pod exceeds a limit.
#[must_use]
pub fn exceeded(pod: &Pod, usage: &Usage) -> Option<(&'static str, String)> {
    let spec = pod.spec.as_ref()?;
    for volume in volumes(pod) {
        if let Some(limit) = empty_dir_limit(volume)
            && usage.empty_dirs.get(&volume.name).is_some_and(|used| *used > limit)
        {
            let message = format!(
                "Usage of EmptyDir volume \"{}\" exceeds the limit \"{}\". ",
                volume.name,
                text(limit)
            );
            return Some((EMPTY_DIR_SIGNAL, message));
        }
    }

    let others = usage.managed_files.saturating_add(disk_bytes(pod, &usage.empty_dirs));
    let total = usage.containers.values().copied().fold(others, u64::saturating_add);
    if let Some(limit) = pod_limit(spec).filter(|limit| total > *limit) {
        let message = format!(
            "Pod ephemeral local storage usage exceeds the total limit of containers {}. ",
            text(limit)
        );
        return Some((POD_SIGNAL, message));
    }

    spec.containers.iter().chain(spec.init_containers.iter().flatten()).find_map(|container| {
        let limit = container_limit(container)?;
        let name = &container.name;
        let message =
            || format!("Container {name} exceeded its local ephemeral storage limit \"{}\". ", text(limit));
        let used = usage.containers.get(name).max(usage.failed_containers.get(name))?;
        (*used > limit).then(|| (CONTAINER_SIGNAL, message()))
    })
}

/// Sums the usage of a pod's disk-backed emptyDirs.
#[must_use]
pub fn disk_bytes(pod: &Pod, empty_dirs: &BTreeMap<String, u64>) -> u64 {
    let on_disk = volumes(pod).filter(|volume| matches!(kind(volume), VolumeKind::EmptyDir));
    on_disk.filter_map(|volume| empty_dirs.get(&volume.name)).copied().fold(0, u64::saturating_add)
}

fn volumes(pod: &Pod) -> impl Iterator<Item = &Volume> {
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten())
}

fn positive(bytes: i128) -> Option<u64> {
    (bytes > 0).then(|| u64::try_from(bytes).unwrap_or(u64::MAX))
}

/// Formats bytes as a quantity, with the largest unit that divides them.
fn text(bytes: u64) -> String {
    let units = [
        (1 << 30, "Gi"),
        (1_000_000_000, "G"),
        (1 << 20, "Mi"),
        (1_000_000, "M"),
        (1 << 10, "Ki"),
        (1000, "k"),
    ];
    let (size, suffix) = units.into_iter().find(|(size, _)| bytes.is_multiple_of(*size)).unwrap_or((1, ""));
    format!("{}{suffix}", bytes / size)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    // Threat model: Pod files
    #[test]
    fn evicts_for_the_first_exceeded_limit() {
        let limited = |name: &str, limit: &str| json!({"name": name, "resources": {"limits": {"ephemeral-storage": limit}}});
        let spec = json!({
            "initContainers": [limited("init", "3Ki")],
            "containers": [limited("a", "2Ki"), limited("b", "2Ki"), {"name": "unlimited"}],
            "volumes": [
                {"name": "disk", "emptyDir": {"sizeLimit": "1Ki"}},
                {"name": "memory", "emptyDir": {"medium": "Memory"}},
            ],
        });
        let pod: Pod = serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap();
        assert!(has_limit(&pod) && !has_limit(&Pod::default()));

        for (disk, container, managed_files, expected) in [
            (1024, 2048, 1024, None),
            (1025, 0, 0, Some("Usage of EmptyDir volume \"disk\" exceeds the limit \"1Ki\". ")),
            (
                1024,
                2048,
                1025,
                Some("Pod ephemeral local storage usage exceeds the total limit of containers 4Ki. "),
            ),
            (0, 2049, 0, Some("Container a exceeded its local ephemeral storage limit \"2Ki\". ")),
        ] {
            let usage = Usage {
                empty_dirs: [("disk".to_owned(), disk), ("memory".to_owned(), 1 << 20)].into(),
                containers: [("a".to_owned(), container)].into(),
                managed_files,
                ..Usage::default()
            };
            assert_eq!(exceeded(&pod, &usage).map(|(_, message)| message).as_deref(), expected);
        }

        // The files of a failed container are deleted, so they count only against its own limit.
        for (name, expected) in [("a", Some(CONTAINER_SIGNAL)), ("unlimited", None)] {
            let usage = Usage { failed_containers: [(name.to_owned(), 1 << 20)].into(), ..Usage::default() };
            assert_eq!(exceeded(&pod, &usage).map(|(signal, _)| signal), expected);
        }
    }
}
