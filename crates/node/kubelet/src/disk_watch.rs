//! Keeps pods running while the disk is full or read-only (decision 78).
//!
//! A pod needs a few new files to start. An agent that starts on a faulty disk therefore keeps its pods' files in
//! memory. This module reports the fault, and requests a restart of the agent when those files must move: to memory
//! once a pod fails to start or stop, and back once the disk has recovered.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;

use coracle_client::events::Type;
use coracle_util::disk_fault::{self, DiskFault};
use coracle_util::fs::remove_tree;

use crate::config::Config;
use crate::events::EventRecorder;
use crate::node_state::NodeState;
use crate::volumes;

/// Interval between checks, which write nothing while the disk works.
const PERIOD: Duration = Duration::from_secs(5);

/// Publishes the disk's fault, and requests a restart when it is needed; never returns.
pub(crate) async fn run(config: &Config, node: &NodeState, events: &EventRecorder) {
    let Some(disk) = &config.disk else { return std::future::pending().await };
    let is_in_memory = config.memory_state_dir.is_some();
    let mut has_sync_failed = false;
    loop {
        let known = *node.disk_fault.borrow();
        let check: fn(&Path) -> Option<DiskFault> = if is_in_memory {
            disk_fault::probe_recovery
        } else if has_sync_failed || known.is_some() {
            disk_fault::probe
        } else {
            disk_fault::check
        };
        let data_dir = disk.data_dir.clone();
        let fault = tokio::task::spawn_blocking(move || check(&data_dir)).await.unwrap_or(known);

        if fault != known {
            node.disk_fault.send_replace(fault);
            match fault {
                Some(fault) => events.node_event(Type::Warning, fault.reason(), &describe(config, fault)),
                None => events.node_event(Type::Normal, "DiskWritable", "The disk is writable again"),
            }
        }
        let must_move = if is_in_memory { fault.is_none() } else { fault.is_some() && has_sync_failed };
        if must_move && let Some(restart) = &disk.restart {
            restart.cancel();
        }

        has_sync_failed = tokio::time::timeout(PERIOD, node.sync_failed.notified()).await.is_ok();
    }
}

/// The message of the Node's condition and of events.
pub(crate) fn describe(config: &Config, fault: DiskFault) -> String {
    let effect = if config.memory_state_dir.is_some() { "; pods' files are kept in memory" } else { "" };
    format!("Cannot write to the data directory: {fault}{effect}")
}

/// Copies the checkpoints and the pods' configuration from the disk to `to`, unless an earlier start has done so.
///
/// Containers start afresh there, as after an eviction. Init containers therefore run again, and fill new `emptyDir`
/// volumes.
pub(crate) fn copy_state(config: &Config, to: &Path) -> io::Result<()> {
    if to.try_exists()? {
        return Ok(());
    }
    let staged = to.with_extension("tmp");
    if staged.try_exists()? {
        remove_tree(&staged)?;
    }
    fs::create_dir(&staged)?;

    let pods = fs::read_dir(config.state_dir.join("pods")).into_iter().flatten().flatten();
    for pod in pods {
        let copy = staged.join("pods").join(pod.file_name());
        fs::create_dir_all(&copy)?;
        let entries = fs::read_dir(pod.path()).into_iter().flatten().flatten();
        for entry in entries.filter(|entry| !volumes::is_scratch(&entry.file_name().to_string_lossy())) {
            copy_if_readable(&entry.path(), &copy.join(entry.file_name()));
        }
    }
    for entry in
        fs::read_dir(&config.state_dir).into_iter().flatten().flatten().filter(|entry| entry.path().is_file())
    {
        copy_if_readable(&entry.path(), &staged.join(entry.file_name()));
    }
    fs::rename(staged, to)
}

/// What cannot be copied counts as lost, and a server rebuilds it.
fn copy_if_readable(from: &Path, to: &Path) {
    if let Err(error) = copy_with_modes(from, to) {
        tracing::warn!(path = %from.display(), %error, "failed to copy file to memory");
    }
}

/// The checksum of a projected volume covers its modes.
fn copy_with_modes(from: &Path, to: &Path) -> io::Result<()> {
    let metadata = from.symlink_metadata()?;
    if metadata.is_symlink() {
        return symlink(fs::read_link(from)?, to);
    }
    if !metadata.is_dir() {
        return fs::copy(from, to).map(drop);
    }

    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        copy_with_modes(&entry.path(), &to.join(entry.file_name()))?;
    }
    fs::set_permissions(to, metadata.permissions())
}
