//! Rotates the logs of running containers, which CRI leaves to the kubelet. Retention is decided by
//! `plan::log_rotation`, and by the [`budget`] of each namespace.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::Timestamp;

use super::budget;
use crate::config::Config;
use crate::convert::log_path;
use crate::cri::Runtime;
use crate::plan::log_rotation::{COMPRESSED, Policy, UNFINISHED};
use crate::plan::{ContainerPhase, log_rotation};
use crate::pods::PodManager;

/// How often log sizes are checked (upstream's `containerLogMonitorInterval`).
const PERIOD: Duration = Duration::from_secs(10);
/// Larger logs stay uncompressed, since compression delays the rotation of all other logs.
const COMPRESSION_BYTES_MAX: u64 = 128 << 20;

/// Rotates the logs of all pods periodically; never returns.
pub(crate) async fn run(config: &Config, runtime: &Runtime, pods: &PodManager) {
    let policy = config.settings.log_rotation;
    loop {
        tokio::time::sleep(PERIOD).await;
        // The namespaces that were slow to fail in this pass, as when their worker hangs.
        let mut stalled = std::collections::HashSet::new();
        for entry in pods.all() {
            let observed = entry.observed();
            for record in observed.containers.iter().filter(|record| record.state == ContainerPhase::Running)
            {
                if stalled.contains(&entry.id.namespace) {
                    break;
                }
                let started_at = tokio::time::Instant::now();
                let path = entry.id.log_dir(&config.log_dir).join(log_path(&record.name, record.attempt));
                if let Err(error) = rotate_if_needed(runtime, policy, &record.id, &path).await {
                    tracing::warn!(path = %path.display(), %error, "failed to rotate container log");
                    if started_at.elapsed() > PERIOD / 2 {
                        stalled.insert(entry.id.namespace.clone());
                    }
                }
            }
        }
        enforce_budgets(config, pods).await;
    }
}

async fn enforce_budgets(config: &Config, pods: &PodManager) {
    let mut in_use = std::collections::HashSet::new();
    for entry in pods.all() {
        let dir = entry.id.log_dir(&config.log_dir);
        let observed = entry.observed();
        let running = observed.containers.iter().filter(|record| record.state != ContainerPhase::Exited);
        in_use.extend(running.map(|record| dir.join(log_path(&record.name, record.attempt))));
    }
    let root = config.log_dir.clone();
    let enforce = move || match crate::stats::disk(&root).capacity {
        // The disk cannot be measured.
        0 => {}
        capacity => budget::enforce(&root, budget::budget_bytes(capacity), &in_use),
    };
    if let Err(error) = tokio::task::spawn_blocking(enforce).await {
        tracing::warn!(%error, "failed to enforce the log budgets");
    }
}

/// The file that the log at `path` was last rotated to, which is never compressed; `None` if there was no rotation.
pub(crate) async fn last_rotated(path: &Path) -> io::Result<Option<fs::Metadata>> {
    let path = path.to_owned();
    let find = move || {
        let prefix = format!("{}.", path.file_name().unwrap_or_default().display());
        let mut rotated = Vec::new();
        for entry in fs::read_dir(path.parent().unwrap_or(&path))? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with(&prefix) && !name.ends_with(COMPRESSED) && !name.ends_with(UNFINISHED) {
                rotated.push(entry.metadata()?);
            }
        }
        Ok(rotated.into_iter().max_by_key(|metadata| metadata.modified().ok()))
    };
    tokio::task::spawn_blocking(find).await.map_err(io::Error::other)?
}

async fn rotate_if_needed(runtime: &Runtime, policy: Policy, container: &str, path: &Path) -> io::Result<()> {
    let reopen = async || runtime.reopen_log(container).await.map_err(io::Error::other);
    let size = match tokio::fs::metadata(path).await {
        Ok(meta) => meta.len(),
        // An earlier rotation was interrupted.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return reopen().await,
        Err(error) => return Err(error),
    };
    if size < policy.max_bytes {
        return Ok(());
    }
    let owned = path.to_owned();
    let task = tokio::task::spawn_blocking(move || rotate(&owned, policy));
    let rotated = task.await.map_err(io::Error::other)??;
    if let Err(error) = reopen().await {
        // The runtime still writes to the old file, so restore its name for readers.
        tokio::fs::rename(rotated, path).await?;
        return Err(error);
    }
    Ok(())
}

/// Prunes and compresses rotated logs, then renames the current one with a timestamp. Returns the new path.
fn rotate(path: &Path, policy: Policy) -> io::Result<PathBuf> {
    let (Some(dir), Some(name)) = (path.parent(), path.file_name().and_then(|name| name.to_str())) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let prefix = format!("{name}.");
    let names: Vec<String> = fs::read_dir(dir)?
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .filter(|name| name.starts_with(&prefix))
        .collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let cleanup = log_rotation::plan_cleanup(&names, policy);
    for name in cleanup.remove {
        fs::remove_file(dir.join(name))?;
    }
    for name in cleanup.compress {
        // May fail on a full disk. The file is kept, and the next rotation retries.
        if let Err(error) = compress(&dir.join(name)) {
            tracing::warn!(name, %error, "failed to compress rotated log");
        }
    }
    let rotated = dir.join(format!("{prefix}{}", Timestamp::now().strftime("%Y%m%d-%H%M%S")));
    fs::rename(path, &rotated)?;
    Ok(rotated)
}

fn compress(path: &Path) -> io::Result<()> {
    if fs::metadata(path)?.len() > COMPRESSION_BYTES_MAX {
        return Ok(());
    }
    let with_suffix = |suffix: &str| {
        let mut name = path.to_owned().into_os_string();
        name.push(suffix);
        PathBuf::from(name)
    };
    let unfinished = with_suffix(UNFINISHED);
    if let Err(error) = write_compressed(path, &unfinished) {
        // Free the partial file: on a full disk, the running container needs the space.
        _ = fs::remove_file(&unfinished);
        return Err(error);
    }
    fs::rename(&unfinished, with_suffix(COMPRESSED))?;
    fs::remove_file(path)
}

fn write_compressed(path: &Path, to: &Path) -> io::Result<()> {
    let mut encoder = GzEncoder::new(File::create(to)?, Compression::default());
    // A worker process that still has the file open can extend it.
    io::copy(&mut File::open(path)?.take(COMPRESSION_BYTES_MAX), &mut encoder)?;
    encoder.finish()?.set_permissions(fs::metadata(path)?.permissions())
}

#[cfg(test)]
mod tests {
    use flate2::read::GzDecoder;

    use super::*;

    #[test]
    fn a_log_is_renamed_and_its_predecessor_compressed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        fs::write(&path, "new").unwrap();
        fs::write(dir.path().join("0.log.20260101-000000"), "old").unwrap();
        fs::write(dir.path().join("10.log"), "another attempt's").unwrap();
        let rotated = rotate(&path, Policy::default()).unwrap();
        assert_eq!(fs::read_to_string(rotated).unwrap(), "new");
        assert!(!path.exists() && dir.path().join("10.log").exists());
        let mut text = String::new();
        let old = File::open(dir.path().join("0.log.20260101-000000.gz")).unwrap();
        GzDecoder::new(old).read_to_string(&mut text).unwrap();
        assert_eq!(text, "old");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 3);
    }

    #[test]
    fn a_log_is_renamed_although_its_predecessor_cannot_be_compressed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        fs::write(&path, "new").unwrap();
        // Opens, but cannot be read.
        fs::create_dir(dir.path().join("0.log.20260101-000000")).unwrap();
        let rotated = rotate(&path, Policy::default()).unwrap();
        assert_eq!(fs::read_to_string(rotated).unwrap(), "new");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    }

    #[test]
    fn oversized_log_stays_uncompressed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log.20260101-000000");
        File::create(&path).unwrap().set_len(COMPRESSION_BYTES_MAX + 1).unwrap();
        compress(&path).unwrap();
        assert!(path.exists());
    }
}
