//! Volumes in memory: one directory for each pod, in the kubelet's [`memory_dir`].

use std::fs;
use std::path::PathBuf;

use coracle_util::memory_dir;

use crate::config::Config;

/// The directory of a pod's memory-backed volumes.
pub(super) fn pod_dir(config: &Config, uid: &str) -> PathBuf {
    memory_dir::path(&config.state_dir).join(uid)
}

/// The UIDs of pods that have memory-backed volumes.
pub(super) fn pod_uids(config: &Config) -> Vec<String> {
    let Ok(entries) = fs::read_dir(memory_dir::path(&config.state_dir)) else { return Vec::new() };
    let names = entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.filter(|name| name != memory_dir::OWNER_LINK).collect()
}
