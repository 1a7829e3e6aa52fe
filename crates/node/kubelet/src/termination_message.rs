//! The termination message of a container: what it wrote to its
//! `terminationMessagePath`, or the end of its log, if it failed without any and its policy is
//! `FallbackToLogsOnError`.
//!
//! The path is a file of the kubelet's, mounted there; each attempt of a container has its own.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use coracle_cri::runtime::v1 as cri;
use k8s_openapi::api::core::v1::Container;
use tokio::sync::mpsc;

use crate::config::Config;
use crate::convert::log_path;
use crate::disk;
use crate::identity::PodId;
use crate::logs::{LogOptions, LogSource, copy};
use crate::plan::ContainerRecord;

/// The default `terminationMessagePath`.
const PATH_DEFAULT: &str = "/dev/termination-log";
/// Maximum bytes read from the end of the file.
const MESSAGE_BYTES_MAX: u64 = 4096;
/// Maximum log lines used as the fallback message.
const LOG_LINES_MAX: u64 = 80;
/// Maximum log bytes used as the fallback message.
const LOG_BYTES_MAX: usize = 2048;

/// Creates the termination message file and returns its mount.
pub(crate) fn create_mount(
    config: &Config,
    uid: &str,
    container: &Container,
    attempt: u32,
) -> io::Result<Option<cri::Mount>> {
    let path = container.termination_message_path.as_deref().unwrap_or(PATH_DEFAULT);
    let is_taken = container.volume_mounts.iter().flatten().any(|mount| mount.mount_path == path);
    if path.is_empty() || is_taken {
        return Ok(None);
    }
    let file = host_path(config, uid, &container.name, attempt);
    // Writable by any user the container runs as; set again because the umask applies at creation.
    disk::create(&file, 0o666)?.set_permissions(fs::Permissions::from_mode(0o666))?;
    Ok(Some(cri::Mount {
        container_path: path.to_owned(),
        host_path: file.to_string_lossy().into_owned(),
        ..Default::default()
    }))
}

/// Reads an exited container's termination message, which may be empty.
pub(crate) async fn read(
    config: &Config,
    id: &PodId,
    container: &Container,
    record: &ContainerRecord,
) -> String {
    let falls_back = container.termination_message_policy.as_deref() == Some("FallbackToLogsOnError");
    let path = host_path(config, &id.uid, &record.name, record.attempt);
    match read_tail(&path) {
        Ok(message) if !message.is_empty() => message,
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            format!("Error on reading termination log {}: {error}", path.display())
        }
        _ if falls_back && record.exit_code != 0 => {
            log_tail(id.log_dir(&config.log_dir).join(log_path(&record.name, record.attempt))).await
        }
        _ => String::new(),
    }
}

/// The file of one attempt of a container, whose name has no dots.
pub(crate) fn host_path(config: &Config, uid: &str, container: &str, attempt: u32) -> PathBuf {
    config.pod_dir(uid).join(format!("last-words-{container}.{attempt}"))
}

fn read_tail(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(MESSAGE_BYTES_MAX)))?;
    let mut bytes = Vec::new();
    file.take(MESSAGE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

async fn log_tail(path: PathBuf) -> String {
    let (sink, mut chunks) = mpsc::channel(1);
    let options = LogOptions { tail_lines: Some(LOG_LINES_MAX), ..LogOptions::default() };
    let copying = copy(LogSource { path, running: || false }, options, sink);
    let reading = async {
        let mut end = Vec::new();
        while let Some(Ok(bytes)) = chunks.recv().await {
            end.extend_from_slice(&bytes);
            let surplus = end.len().saturating_sub(LOG_BYTES_MAX);
            end.drain(..surplus);
        }
        end
    };
    let ((), end) = tokio::join!(copying, reading);
    String::from_utf8_lossy(&end).into_owned()
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use serde_json::json;

    use super::*;
    use crate::plan::ContainerPhase;

    fn ended(exit_code: i32) -> ContainerRecord {
        ContainerRecord {
            id: "id".into(),
            sandbox_id: "sandbox".into(),
            name: "c".into(),
            attempt: 1,
            state: ContainerPhase::Exited,
            created_at: Timestamp::UNIX_EPOCH,
            started_at: None,
            finished_at: None,
            exit_code,
            reason: String::new(),
            message: String::new(),
            image: String::new(),
            image_id: String::new(),
            hash: String::new(),
        }
    }

    #[tokio::test]
    async fn reads_message_from_file_or_log_tail() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config {
            state_dir: dir.path().join("state"),
            log_dir: dir.path().join("logs"),
            ..Config::default()
        };
        let id = PodId { uid: "u".into(), namespace: "ns".into(), name: "p".into() };
        let log = id.log_dir(&config.log_dir).join(log_path("c", 1));
        fs::create_dir_all(log.parent().unwrap()).unwrap();
        fs::write(&log, "2026-01-01T00:00:00Z stdout F it broke\n").unwrap();
        let of_policy = |policy: &str| -> Container {
            serde_json::from_value(json!({"name": "c", "terminationMessagePolicy": policy})).unwrap()
        };
        let plain = of_policy("File");
        let falls_back = of_policy("FallbackToLogsOnError");
        let mount = create_mount(&config, "u", &plain, 1).unwrap().unwrap();
        assert_eq!(mount.container_path, PATH_DEFAULT);
        for (container, code, expected) in
            [(&plain, 1, ""), (&falls_back, 0, ""), (&falls_back, 1, "it broke\n")]
        {
            assert_eq!(read(&config, &id, container, &ended(code)).await, expected, "{code}");
        }
        fs::write(&mount.host_path, "x".repeat(5000) + "done").unwrap();
        let message = read(&config, &id, &falls_back, &ended(1)).await;
        assert!(message.len() == 4096 && message.ends_with("xdone"));
    }
}
