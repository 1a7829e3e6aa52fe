//! Resolves a container's volume mounts to paths on the host.
//!
//! A `subPath` is resolved component by component, rejecting symlinks that leave the volume.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use coracle_cri::runtime::v1 as cri;
use coracle_cri::{EXISTING_MOUNTS, RESOLVED_MOUNTS};
use coracle_util::no_follow;
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, Volume, VolumeMount};

use super::{MountError, SubPathError, claimed, node_root, pinned, volume_dir};
use crate::config::Config;
use crate::plan::env::{EnvError, expand_path};
use crate::plan::limits::empty_dir_limit;
use crate::plan::volume::{VolumeKind, is_local_path, kind};
use crate::volumes::limits::VolumeLimits;

/// What a container's mounts depend on, besides its specification.
pub(crate) struct MountInput<'a> {
    /// The pod's uid.
    pub(crate) uid: &'a str,
    /// Names the claims in errors.
    pub(crate) pod: &'a Pod,
    /// For `subPathExpr`.
    pub(crate) environment: &'a [(String, String)],
    /// Image references of image volumes, by volume name.
    pub(crate) images: &'a HashMap<String, String>,
}

/// The mounts of one container.
#[derive(Debug, Default)]
pub(crate) struct Mounts {
    pub(crate) list: Vec<cri::Mount>,
    /// Container annotations with which the runtime detects changes since the paths were checked.
    ///
    /// [`RESOLVED_MOUNTS`] lists the mounts that were resolved within a directory that pods can write to, where a
    /// symlink may be planted. [`EXISTING_MOUNTS`] lists those of claims, whose directory may be deleted.
    pub(crate) annotations: HashMap<String, String>,
    /// The storage limits of the mounts.
    pub(crate) limits: VolumeLimits,
}

/// Resolves a container's volume mounts to paths on the host.
pub(crate) fn mounts(
    config: &Config,
    spec: &PodSpec,
    container: &Container,
    input: &MountInput<'_>,
) -> Result<Mounts, MountError> {
    if container.volume_devices.as_ref().is_some_and(|devices| !devices.is_empty()) {
        return Err(MountError::Device);
    }
    let mut out = Vec::new();
    let mut resolved = Vec::new();
    let mut existing = Vec::new();
    let mut limits = VolumeLimits::default();
    for (index, mount) in container.volume_mounts.iter().flatten().enumerate() {
        let volume = spec
            .volumes
            .iter()
            .flatten()
            .find(|v| v.name == mount.name)
            .ok_or_else(|| MountError::Unknown { volume: mount.name.clone() })?;
        let sub_path = requested_sub_path(mount, input.environment).map_err(|error| MountError::SubPath {
            volume: mount.name.clone(),
            container: container.name.clone(),
            source: error.into(),
        })?;
        if let VolumeKind::Image(image) = kind(volume) {
            let reference = image.reference.clone().unwrap_or_default();
            out.push(cri::Mount {
                container_path: mount.mount_path.clone(),
                readonly: true,
                image: Some(cri::ImageSpec {
                    image: input.images.get(&volume.name).cloned().unwrap_or_else(|| reference.clone()),
                    user_specified_image: reference,
                    ..Default::default()
                }),
                image_sub_path: sub_path,
                ..Default::default()
            });
            continue;
        }
        let mut host_path = host_path(config, input.uid, input.pod, volume, &sub_path, container)?;
        if matches!(kind(volume), VolumeKind::Files) && !sub_path.is_empty() {
            host_path = pinned::hard_link_for_mount(config, input.uid, &container.name, index, &host_path)
                .map_err(|source| MountError::Io { volume: volume.name.clone(), source })?;
        }
        if is_confined(config, volume) || (!sub_path.is_empty() && !matches!(kind(volume), VolumeKind::Files))
        {
            resolved.push(mount.mount_path.as_str());
        }
        if matches!(kind(volume), VolumeKind::Claim) {
            existing.push(mount.mount_path.as_str());
            let directory = claimed::provisioned_directory(config, input.uid, volume)
                .map_err(|source| MountError::Io { volume: volume.name.clone(), source })?;
            if let Some(directory) = directory {
                limits.add_claim(&mount.mount_path, &directory);
            }
        }
        if matches!(kind(volume), VolumeKind::EmptyDir) {
            let root = volume_dir(config, input.uid, volume);
            limits.add_ephemeral(&mount.mount_path, &root, empty_dir_limit(volume));
        }
        // Volumes whose content the kubelet manages are always read-only.
        let managed = matches!(kind(volume), VolumeKind::Files)
            || volume.persistent_volume_claim.as_ref().is_some_and(|claim| claim.read_only == Some(true));
        out.push(cri::Mount {
            container_path: mount.mount_path.clone(),
            host_path: host_path.to_string_lossy().into_owned(),
            readonly: mount.read_only.unwrap_or(false)
                || managed
                || is_in_read_only_mount(config, volume, &host_path),
            ..Default::default()
        });
    }
    let annotations = [(RESOLVED_MOUNTS, resolved), (EXISTING_MOUNTS, existing)]
        .into_iter()
        .filter(|(_, paths)| !paths.is_empty())
        .map(|(name, paths)| (name.to_owned(), serde_json::json!(paths).to_string()))
        .collect();
    Ok(Mounts { list: out, annotations, limits })
}

/// Whether a volume's own path was resolved by [`node_root`], where pods can write to its parent.
fn is_confined(config: &Config, volume: &Volume) -> bool {
    config.settings.node_mounts.is_some()
        && matches!(kind(volume), VolumeKind::HostPath(_) | VolumeKind::Claim)
}

fn is_in_read_only_mount(config: &Config, volume: &Volume, resolved: &Path) -> bool {
    match kind(volume) {
        VolumeKind::HostPath(path) => node_root::is_read_only(config, Path::new(path)),
        VolumeKind::Claim => node_root::is_resolved_read_only(config, resolved),
        _ => false,
    }
}

fn requested_sub_path(mount: &VolumeMount, environment: &[(String, String)]) -> Result<String, EnvError> {
    match (&mount.sub_path_expr, &mount.sub_path) {
        (Some(expr), _) if !expr.is_empty() => expand_path(expr, environment),
        (_, path) => Ok(path.clone().unwrap_or_default()),
    }
}

pub(super) fn host_path(
    config: &Config,
    uid: &str,
    pod: &Pod,
    volume: &Volume,
    sub: &str,
    container: &Container,
) -> Result<PathBuf, MountError> {
    let root = match kind(volume) {
        // Checked again, since a volume is not set up while only simulated containers mount it.
        VolumeKind::HostPath(_) if !config.settings.allow_host_path => {
            return Err(MountError::HostPath { volume: volume.name.clone() });
        }
        VolumeKind::HostPath(path) => node_root::resolve(config, Path::new(path))
            .map_err(|source| MountError::Io { volume: volume.name.clone(), source })?,
        VolumeKind::Claim => {
            let path = claimed::resolve(config, uid, pod, volume)?;
            if is_confined(config, volume) && path.ancestors().any(Path::is_symlink) {
                let source = io::Error::other("the volume was replaced with a symlink");
                return Err(MountError::Io { volume: volume.name.clone(), source });
            }
            path
        }
        VolumeKind::Memory => fs::read_link(volume_dir(config, uid, volume))
            .map_err(|source| MountError::Io { volume: volume.name.clone(), source })?,
        _ => volume_dir(config, uid, volume),
    };
    if sub.is_empty() {
        return Ok(root);
    }
    let create = !matches!(kind(volume), VolumeKind::Files) && !is_in_read_only_mount(config, volume, &root);
    // A confined root is already canonical, so any symlink in it was planted since.
    let root = if is_confined(config, volume) { Ok(root) } else { root.canonicalize() };
    let resolved = root.map_err(SubPathError::Volume).and_then(|root| sub_path(&root, sub, create));
    resolved.map_err(|source| MountError::SubPath {
        volume: volume.name.clone(),
        container: container.name.clone(),
        source,
    })
}

/// Resolves `sub` below the canonical path `root`, following symlinks only while they stay inside. Creates
/// missing directories if `create`. A pod can still plant a symlink in the result; see [`Mounts::annotations`].
fn sub_path(root: &Path, sub: &str, create: bool) -> Result<PathBuf, SubPathError> {
    let io_error = |source| SubPathError::Io { path: sub.to_owned(), source };
    if !is_local_path(sub) {
        return Err(SubPathError::NotInside { path: sub.to_owned() });
    }
    let mut at = root.to_owned();
    for part in sub.split('/').filter(|part| !part.is_empty()) {
        at.push(part);
        match fs::symlink_metadata(&at) {
            Ok(meta) if meta.is_symlink() => {
                at = at.canonicalize().map_err(io_error)?;
                if !at.starts_with(root) {
                    return Err(SubPathError::Escapes { path: sub.to_owned() });
                }
            }
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound && create => {
                // Inherit the volume's permissions.
                let mode = fs::metadata(root).map_err(SubPathError::Volume)?.permissions();
                no_follow::create_dir(&at, mode).map_err(io_error)?;
            }
            Err(error) => return Err(io_error(error)),
        }
    }
    Ok(at)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    // Threat model: File system escapes
    #[test]
    fn sub_path_cannot_escape_the_volume() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path().canonicalize().unwrap().join("v");
        fs::create_dir(&root).unwrap();
        symlink("/etc", root.join("out")).unwrap();
        fs::create_dir(root.join("in")).unwrap();
        symlink("in", root.join("link")).unwrap();
        assert!(sub_path(&root, "out/passwd", false).unwrap_err().to_string().contains("escapes the volume"));
        assert!(sub_path(&root, "../x", true).is_err());
        assert!(sub_path(&root, "/x", true).is_err());
        assert!(sub_path(&root, "link", false).unwrap().ends_with("in"));
        assert!(sub_path(&root, "absent", false).is_err());
        assert_eq!(sub_path(&root, "link/new", true).unwrap(), root.join("in/new"));
        // A directory was replaced with a symlink after it was checked.
        assert!(sub_path(&root.join("link"), "planted", true).is_err());
        assert!(!root.join("in/planted").exists());
    }
}
