//! Host paths of the PersistentVolumes bound to claims.
//!
//! The built-in provisioner's directories belong to this node. Only [`initialize`] creates one, and a missing one
//! is an error. Pods link to them with relative paths, so that the data directory can move. Any other host path
//! is linked with an absolute path, and requires the administrator to allow `hostPath`.
//!
//! The capacity of a provisioned volume is in a file, from which the runtime reads it. So an expansion reaches running
//! containers, and the limit holds while the node is offline. The file's second line is the claim's namespace.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use coracle_client::Api;
use coracle_objects::object::annotation;
use coracle_objects::storage::claim::{capacity_bytes, volume_claim_name};
use coracle_objects::storage::local_path;
use coracle_util::disk_fault::DiskFault;
use coracle_util::disk_reserve::Unreserved;
use coracle_util::durable;
use k8s_openapi::api::core::v1::{PersistentVolume, Pod, Volume};
use kube::Client;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use super::{MountError, check_host_path, node_root, tree_usage, volume_dir};
use crate::api_call::{ApiError, with_timeout};
use crate::config::Config;

/// The path from a pod's directory to [`local_path_root`].
const LINK_PREFIX: &str = "../../local-path";
/// The directory of the capacity files, next to [`local_path_root`].
const CAPACITY_DIR: &str = "local-path-capacity";
/// Timeout for updating a PersistentVolume.
const PATCH_TIMEOUT: Duration = Duration::from_secs(10);

/// A failure to create a volume's directory. The message is shown to users.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InitializeError {
    #[error("failed to create the directory of PersistentVolume {name}: {source}")]
    Directory { name: String, source: io::Error },
    #[error("failed to mark PersistentVolume {name} as initialized: {source}")]
    Api { name: String, source: Box<ApiError> },
}

/// Creates the directory of one of this node's volumes if the volume requests it, and then removes the request.
///
/// Both steps can be repeated after a crash. A new volume must not be linked to a pod before this succeeds, so
/// that the request never outlives the first write.
pub(crate) async fn initialize(
    config: &Config,
    client: &Client,
    volume: &PersistentVolume,
) -> Result<(), InitializeError> {
    if !local_path::needs_directory(volume, &config.node_name) {
        return Ok(());
    }
    let name = volume.metadata.name.as_deref().unwrap_or_default();
    let failed = |source| InitializeError::Directory { name: name.to_owned(), source };
    let path = local_path_root(config).join(directory_name(volume).map_err(failed)?);
    let created = tokio::task::spawn_blocking(move || create_directory(&path)).await;
    created.unwrap_or_else(|error| Err(io::Error::other(error))).map_err(failed)?;
    let patch = Patch::Merge(json!({ "metadata": {
        "uid": volume.metadata.uid,
        "annotations": { local_path::CREATE_DIRECTORY: null },
    }}));
    let api = Api::<PersistentVolume>::all(client.clone());
    let params = PatchParams::default();
    let patched = with_timeout(PATCH_TIMEOUT, api.patch(name, &params, &patch)).await;
    patched.map(drop).map_err(|error| InitializeError::Api { name: name.to_owned(), source: Box::new(error) })
}

/// Durably creates a volume's directory. An existing one keeps its contents.
pub(super) fn create_directory(path: &Path) -> io::Result<()> {
    durable::create_dir_all(path)?;
    let is_new = open_to_all(path)?;
    // Sync even what existed: a concurrent or interrupted call may not have done so.
    match path.ancestors().take(3).try_for_each(durable::sync_path) {
        Err(error) if !is_new && DiskFault::from_error(&error).is_some() => Ok(()),
        synced => synced,
    }
}

/// Lets every user write to a directory, and returns whether that changed it. A read-only disk rejects even a change to
/// the same mode.
fn open_to_all(path: &Path) -> io::Result<bool> {
    if fs::metadata(path)?.permissions().mode() & 0o7777 == 0o777 {
        return Ok(false);
    }
    fs::set_permissions(path, fs::Permissions::from_mode(0o777)).map(|()| true)
}

/// Prepares the PersistentVolume for the pod's `volume` and returns the target of the pod's link to it.
pub(super) fn prepare(
    config: &Config,
    pod: &Pod,
    volume: &Volume,
    claimed: &PersistentVolume,
) -> Result<PathBuf, MountError> {
    let io_error = |source| MountError::Io { volume: volume.name.clone(), source };
    let spec = claimed.spec.clone().unwrap_or_default();
    if let (Some(node), Some(local)) = (local_path::node_of(claimed), &spec.local) {
        if node != config.node_name {
            let message = format!("{} is on node {node:?}", local.path);
            return Err(io_error(io::Error::other(message)));
        }
        // `local.path` is immutable, so it is outdated once the data directory has moved.
        let name = directory_name(claimed).map_err(io_error)?;
        let path = existing_directory(config, pod, volume, Path::new(name))?;
        open_to_all(&path).map_err(io_error)?;
        record_capacity(config, claimed).map_err(io_error)?;
        return Ok(Path::new(LINK_PREFIX).join(name));
    }
    let (path, kind) = match (&spec.local, &spec.host_path) {
        (Some(local), _) => (&local.path, None),
        (None, Some(host)) => (&host.path, host.type_.as_deref()),
        (None, None) => {
            let kind = "non-local, non-hostPath persistent";
            return Err(MountError::Unsupported { volume: volume.name.clone(), kind });
        }
    };
    if !config.settings.allow_host_path {
        return Err(MountError::HostPath { volume: volume.name.clone() });
    }
    let path = node_root::resolve(config, Path::new(path)).map_err(io_error)?;
    if spec.local.is_some() && !path.exists() {
        let message = format!("path {:?} does not exist", path.display());
        return Err(io_error(io::Error::other(message)));
    }
    // A `hostPath` without a type is created if it is missing. That cannot be left to the runtime, since
    // `resolve` requires the path to exist.
    let kind = kind.filter(|kind| !kind.is_empty());
    let default_kind = if path.try_exists().map_err(io_error)? { "" } else { "DirectoryOrCreate" };
    check_host_path(config, kind.unwrap_or(default_kind), &path).map_err(io_error)?;
    Ok(path)
}

/// Writes the capacity file of one of this node's volumes, unless it is up to date. Blocking.
pub(super) fn record_capacity(config: &Config, volume: &PersistentVolume) -> io::Result<()> {
    /// Keeps an outdated object from overwriting a larger capacity.
    static WRITING: parking_lot::Mutex<()> = parking_lot::Mutex::new(());

    if annotation(&volume.metadata, local_path::OVERCOMMIT) == Some("true") {
        return Ok(());
    }
    let directory = local_path_root(config).join(directory_name(volume)?);
    let bytes = u64::try_from(capacity_bytes(volume)).unwrap_or(u64::MAX);
    let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    let namespace = claim.and_then(|claim| claim.namespace.clone()).unwrap_or_default();
    let path = capacity_file(&directory);

    let _writing = WRITING.lock();
    let recorded = CapacityRecord::read(&path);
    let bytes = recorded.as_ref().map_or(bytes, |recorded| recorded.bytes.max(bytes));
    let record = CapacityRecord { bytes, namespace };
    if recorded.as_ref() == Some(&record) {
        return Ok(());
    }
    durable::create_dir_all(durable::parent(&path))?;
    durable::write(&path, format!("{}\n{}\n", record.bytes, record.namespace))
}

/// The recorded capacity of the volume in a directory of [`local_path_root`], in bytes, if it can be read.
pub(crate) fn capacity(directory: &Path) -> Option<u64> {
    CapacityRecord::read(&capacity_file(directory)).map(|record| record.bytes)
}

/// The bytes in a namespace's provisioned volumes, as far as they affect its share of the disk. Blocking.
///
/// The runtime counts only what running pods have written to. Without this figure, a namespace could get a new share
/// with each claim.
pub(crate) fn namespace_bytes(config: &Config, namespace: &str) -> io::Result<u64> {
    let disk = Unreserved::at(&config.state_dir)?;
    // The runtime counts what is written from now on, so the headroom remains free without a measurement.
    if disk.bytes > 2 * disk.headroom_max() {
        return Ok(0);
    }
    measure_namespace(config, namespace, disk.headroom_max())
}

/// Adds up the sizes of a namespace's volumes, until they reach `bytes_max`.
fn measure_namespace(config: &Config, namespace: &str, bytes_max: u64) -> io::Result<u64> {
    let entries = match fs::read_dir(config.state_dir.join(CAPACITY_DIR)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        entries => entries?,
    };
    let mut bytes: u64 = 0;
    for entry in entries {
        let entry = entry?;
        if CapacityRecord::read(&entry.path()).is_some_and(|record| record.namespace == namespace) {
            bytes = bytes.saturating_add(tree_usage(&local_path_root(config).join(entry.file_name())).bytes);
        }
        if bytes >= bytes_max {
            break;
        }
    }
    Ok(bytes)
}

/// The contents of a capacity file.
#[derive(PartialEq)]
struct CapacityRecord {
    bytes: u64,
    /// Empty if the volume has no claim.
    namespace: String,
}

impl CapacityRecord {
    fn read(path: &Path) -> Option<Self> {
        let text = fs::read_to_string(path).ok()?;
        let (bytes, namespace) = text.split_once('\n')?;
        Some(Self { bytes: bytes.parse().ok()?, namespace: namespace.trim_end().to_owned() })
    }
}

/// The file with the capacity of the volume in a directory of [`local_path_root`].
pub(crate) fn capacity_file(directory: &Path) -> PathBuf {
    durable::parent(directory).with_file_name(CAPACITY_DIR).join(directory.file_name().unwrap_or_default())
}

/// The directory of the provisioned volume that a pod's claim is linked to; `None` for any other volume.
pub(super) fn provisioned_directory(
    config: &Config,
    uid: &str,
    volume: &Volume,
) -> io::Result<Option<PathBuf>> {
    let target = fs::read_link(volume_dir(config, uid, volume))?;
    Ok(target.strip_prefix(LINK_PREFIX).ok().map(|name| local_path_root(config).join(name)))
}

/// Returns the host path that a pod's claim is linked to. The path must exist.
pub(super) fn resolve(config: &Config, uid: &str, pod: &Pod, volume: &Volume) -> Result<PathBuf, MountError> {
    let io_error = |source| MountError::Io { volume: volume.name.clone(), source };
    let target = fs::read_link(volume_dir(config, uid, volume)).map_err(io_error)?;
    if let Ok(name) = target.strip_prefix(LINK_PREFIX) {
        let path = existing_directory(config, pod, volume, name)?;
        return if config.settings.node_mounts.is_some() {
            path.canonicalize().map_err(io_error)
        } else {
            Ok(path)
        };
    }
    if !target.try_exists().map_err(io_error)? {
        return Err(io_error(io::Error::other(format!("path {:?} does not exist", target.display()))));
    }
    Ok(target)
}

/// Returns the directory of this node's PersistentVolume `name`, which the pod mounts as `volume`.
fn existing_directory(
    config: &Config,
    pod: &Pod,
    volume: &Volume,
    name: &Path,
) -> Result<PathBuf, MountError> {
    let dir = local_path_root(config).join(name);
    let source = match fs::metadata(&dir) {
        Ok(found) if found.is_dir() => return Ok(dir),
        Ok(_) => io::Error::from(io::ErrorKind::NotADirectory),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
            let claim = volume_claim_name(pod, volume).unwrap_or_default();
            return Err(MountError::Missing {
                volume: volume.name.clone(),
                restore_args: format!("{claim} FILE -n {namespace}"),
                name: name.display().to_string(),
                dir,
            });
        }
        Err(error) => error,
    };
    let source = io::Error::new(source.kind(), format!("failed to access {}: {source}", dir.display()));
    Err(MountError::Io { volume: volume.name.clone(), source })
}

/// The name of a volume's directory in [`local_path_root`]. Hidden names are reserved for restores.
fn directory_name(volume: &PersistentVolume) -> io::Result<&str> {
    let name = volume.metadata.name.as_deref().unwrap_or_default();
    if name.is_empty() || name.starts_with('.') || name.contains('/') {
        return Err(io::Error::other(format!("invalid volume name {name:?}")));
    }
    Ok(name)
}

/// Where this node keeps the directories of the built-in provisioner.
pub(crate) fn local_path_root(config: &Config) -> PathBuf {
    config.state_dir.join("local-path")
}

/// Removes a volume's directory; a missing one is not an error.
pub(super) fn remove(config: &Config, name: &str) -> io::Result<()> {
    if !crate::plan::volume::is_local_path(name) || name.contains('/') {
        return Ok(());
    }
    let directory = local_path_root(config).join(name);
    super::archive::remove_partial(&directory)?;
    let capacity_file = capacity_file(&directory);
    super::remove_dirs([directory, capacity_file])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measures_all_volumes_of_a_namespace() {
        const MIB: u64 = 1 << 20;
        let temp = tempfile::tempdir().unwrap();
        let config = Config { state_dir: temp.path().to_owned(), ..Config::default() };
        let measure = |namespace, bytes_max| measure_namespace(&config, namespace, bytes_max).unwrap() / MIB;
        assert_eq!(measure("a", u64::MAX), 0);

        for (name, namespace) in [("first", "a"), ("second", "a"), ("third", "b")] {
            let spec = json!({"capacity": {"storage": "1Gi"}, "claimRef": {"namespace": namespace}});
            let volume = serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap();
            record_capacity(&config, &volume).unwrap();
            let directory = local_path_root(&config).join(name);
            fs::create_dir_all(&directory).unwrap();
            fs::write(directory.join("file"), vec![1; MIB as usize]).unwrap();
            assert_eq!(capacity(&directory), Some(1 << 30));
        }
        assert_eq!([measure("a", u64::MAX), measure("b", u64::MAX), measure("a", 1)], [2, 1, 1]);
    }

    #[test]
    fn overcommitted_volume_has_no_limit() {
        let temp = tempfile::tempdir().unwrap();
        let config = Config { state_dir: temp.path().to_owned(), ..Config::default() };
        let metadata = json!({"name": "kind", "annotations": { local_path::OVERCOMMIT: "true" }});
        let volume = json!({"metadata": metadata, "spec": {"capacity": {"storage": "1Mi"}}});
        record_capacity(&config, &serde_json::from_value(volume).unwrap()).unwrap();
        assert_eq!(capacity(&local_path_root(&config).join("kind")), None);
    }
}
