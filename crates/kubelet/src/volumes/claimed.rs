//! Host paths of the PersistentVolumes bound to claims.
//!
//! The built-in provisioner's directories belong to this node and are created on first use. Any other host
//! path requires the administrator to allow `hostPath`.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use coracle_plan::storage::local_path;
use coracle_util::fs::remove_tree;
use k8s_openapi::api::core::v1::PersistentVolume;

use super::{MountError, check_host_path, node_root};
use crate::config::Config;

/// Prepares the PersistentVolume for the pod's `volume` and returns its host path.
pub(super) fn prepare(
    config: &Config,
    volume: &str,
    claimed: &PersistentVolume,
) -> Result<PathBuf, MountError> {
    let io_error = |source| MountError::Io { volume: volume.to_owned(), source };
    let spec = claimed.spec.clone().unwrap_or_default();
    if let (Some(node), Some(local)) = (local_path::node_of(claimed), &spec.local) {
        let own = claimed.metadata.name.as_ref().map(|name| local_path_root(config).join(name));
        if node != config.node_name || own.as_deref() != Some(Path::new(&local.path)) {
            let message = format!("{} is on node {node:?}", local.path);
            return Err(io_error(io::Error::other(message)));
        }
        let path = PathBuf::from(&local.path);
        // A guest's fsync is worthless if the volume itself can vanish.
        coracle_util::durable::create_dir_all(&path).map_err(io_error)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o777)).map_err(io_error)?;
        return if config.settings.node_mounts.is_some() {
            path.canonicalize().map_err(io_error)
        } else {
            Ok(path)
        };
    }
    let (path, kind) = match (&spec.local, &spec.host_path) {
        (Some(local), _) => (&local.path, None),
        (None, Some(host)) => (&host.path, host.type_.as_deref()),
        (None, None) => {
            let kind = "non-local, non-hostPath persistent";
            return Err(MountError::Unsupported { volume: volume.to_owned(), kind });
        }
    };
    if !config.settings.allow_host_path {
        return Err(MountError::HostPath { volume: volume.to_owned() });
    }
    let path = node_root::resolve(config, Path::new(path)).map_err(io_error)?;
    if spec.local.is_some() && !path.exists() {
        let message = format!("path {:?} does not exist", path.display());
        return Err(io_error(io::Error::other(message)));
    }
    check_host_path(kind.unwrap_or_default(), &path).map_err(io_error)?;
    Ok(path)
}

/// Where this node keeps the directories of the built-in provisioner.
pub(crate) fn local_path_root(config: &Config) -> PathBuf {
    config.state_dir.join("local-path")
}

/// Removes a volume's directory; a missing one is not an error.
pub(super) fn remove(config: &Config, name: &str) -> io::Result<()> {
    if !coracle_plan::kubelet::volume::is_local_path(name) || name.contains('/') {
        return Ok(());
    }
    match remove_tree(&local_path_root(config).join(name)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
