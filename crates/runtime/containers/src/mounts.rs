//! Converts the mounts in a container's CRI configuration to mount points of its file system.
//!
//! A host directory is used in place, and created if missing, as in other runtimes: an untyped `hostPath`
//! relies on that. A single file is pinned by a hard link next to the container's directory, so that
//! replacing the original later has no effect, as Kubernetes specifies for `subPath`. Across file systems no
//! link is possible, and the file is used in place.
//!
//! Coracle's kubelet sets these container annotations for what CRI has no field for:
//!
//! | annotation | value |
//! |---|---|
//! | `runtime.coracle.dev/memory-volumes` | by mount path, the volumes of the pod that are in memory: `{"/cache": {"volume": "cache", "bytes": 1048576, "path": "below/it"}}`; without `bytes` the runtime's default applies |
//! | `runtime.coracle.dev/ephemeral-storage-bytes` | how many bytes the container may write outside its volumes |
//! | `runtime.coracle.dev/pod-ephemeral-storage-bytes` | how many bytes of ephemeral storage the pod may use |
//! | `runtime.coracle.dev/volume-limits` | by mount path, a [`VolumeLimit`]: `{"/cache": {"root": "/host/cache", "bytes": 1048576, "ephemeral": true}}` |
//! | `runtime.coracle.dev/volume-groups` | by mount path, the group to which a volume belongs (`fsGroup`): `{"/cache": 2000}` |
//! | `runtime.coracle.dev/private-files` | by mount path, the names of the files that belong to the container's user: `{"/var/run/secrets": ["token"]}` |
//! | `runtime.coracle.dev/lasting-files` | the mount paths of files that are never replaced during the container's life, and so need no hard link: `["/etc/hosts"]` |
//! | `runtime.coracle.dev/resolved-mounts` | the mount paths whose host paths must contain no symlinks, such as those with a `subPath`: `["/data"]` |
//! | `runtime.coracle.dev/existing-mounts` | the mount paths whose host paths must not be created if they are missing, such as those of claims: `["/data"]` |

use std::collections::HashMap;
use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};

use coracle_cri::runtime::v1::{ContainerConfig, Mount};
use coracle_cri::{
    EPHEMERAL_STORAGE, EXISTING_MOUNTS, LASTING_FILES, MEMORY_VOLUMES, POD_EPHEMERAL_STORAGE, PRIVATE_FILES,
    RESOLVED_MOUNTS, VOLUME_GROUPS, VOLUME_LIMITS,
};
use coracle_file_quota::VolumeLimit;
use coracle_wasi::files::{self, HostDevice, MountPoint, MountSource, Ownership, Volumes};
use coracle_wasi::spec::SpecError;
use serde::{Deserialize, Serialize};

/// Bytes that a container may write outside of its volumes when nothing sets a limit.
const EPHEMERAL_BYTES_DEFAULT: u64 = 1 << 30;
/// Maximum symlinks followed while resolving a mount's host path.
const LINKS_MAX: usize = 40;

/// An in-memory volume, as described by the annotation.
#[derive(Clone, Serialize, Deserialize)]
pub struct MemoryVolume {
    volume: String,
    bytes: Option<u64>,
    #[serde(default)]
    path: String,
}

/// A mount whose source the node has checked.
#[derive(Clone, Serialize, Deserialize)]
pub struct ResolvedMount {
    /// The absolute path in the container.
    pub target: String,
    /// What appears at `target`.
    pub source: ResolvedSource,
    /// Whether the container may change it.
    pub writable: bool,
    ownership: Ownership,
    /// The storage limit of a source on the host, if it has one.
    pub limit: Option<VolumeLimit>,
}

/// Host paths are canonical.
#[derive(Clone, Serialize, Deserialize)]
pub enum ResolvedSource {
    /// A directory of the host.
    Directory(PathBuf),
    /// A file of the host, or the hard link that pins it.
    File(PathBuf),
    /// A device of the host.
    HostDevice(HostDevice),
    /// An image volume.
    Image {
        /// The host directory of the image's files.
        root: PathBuf,
        /// The directory to mount, relative to `root`.
        sub_path: String,
        /// Keeps the image's files on disk. It stays in the node.
        #[serde(skip)]
        lock: Option<coracle_images::Root>,
    },
    /// A volume in the memory of the process that runs the pod.
    Memory(MemoryVolume),
}

impl ResolvedMount {
    /// `volumes` are the pod's in-memory volumes.
    pub(crate) fn into_mount_point(self, volumes: &Volumes) -> MountPoint {
        let Self { target, source, writable, ownership, limit } = self;
        let source = match source {
            ResolvedSource::Directory(path) => MountSource::Directory(path),
            ResolvedSource::File(path) => MountSource::File(path),
            ResolvedSource::HostDevice(device) => MountSource::HostDevice(device),
            ResolvedSource::Image { root, sub_path, .. } => MountSource::Image(root, sub_path),
            ResolvedSource::Memory(MemoryVolume { volume, bytes, path }) => {
                MountSource::Memory(volumes.get_or_create(&volume, bytes, ownership.group), path)
            }
        };
        MountPoint { target, source, writable, ownership, limit }
    }
}

/// Resolves the sources of a container's mounts.
pub struct MountResolver<'a> {
    /// The source of image volumes.
    pub images: &'a coracle_images::Store,
    /// The pod's namespace, which must have access to the images.
    pub namespace: &'a str,
    /// The container's writable layer; hard links to mounted files go next to it.
    pub upper_dir: &'a Path,
    /// Whether a running guest can write to a host directory, and so plant symlinks there.
    pub is_guest_writable: &'a dyn Fn(&Path) -> bool,
}

impl MountResolver<'_> {
    /// Resolves all mounts and devices of a container.
    ///
    /// # Errors
    /// If a path is not absolute or a source is unavailable.
    pub fn mount_points(&self, config: &ContainerConfig) -> Result<Vec<ResolvedMount>, SpecError> {
        let in_memory: HashMap<String, MemoryVolume> =
            annotation(config, MEMORY_VOLUMES)?.unwrap_or_default();
        let lasting: Vec<String> = annotation(config, LASTING_FILES)?.unwrap_or_default();
        let groups: HashMap<String, u32> = annotation(config, VOLUME_GROUPS)?.unwrap_or_default();
        let private: HashMap<String, Vec<String>> = annotation(config, PRIVATE_FILES)?.unwrap_or_default();
        let resolved: Vec<String> = annotation(config, RESOLVED_MOUNTS)?.unwrap_or_default();
        let existing: Vec<String> = annotation(config, EXISTING_MOUNTS)?.unwrap_or_default();
        let limits: HashMap<String, VolumeLimit> = annotation(config, VOLUME_LIMITS)?.unwrap_or_default();
        // The guest that planted a symlink may have exited since the kubelet resolved the path.
        let without_symlinks = MountResolver { is_guest_writable: &|_| true, ..*self };
        let mounts = config.mounts.iter().enumerate();
        let points = mounts.map(|(index, mount)| {
            let may_be_replaced = !lasting.contains(&mount.container_path);
            let group = groups.get(&mount.container_path).copied();
            let private_files = private.get(&mount.container_path).cloned().unwrap_or_default();
            let ownership = Ownership { group, private_files };
            let resolver = if resolved.contains(&mount.container_path) { &without_symlinks } else { self };
            let may_create = !existing.contains(&mount.container_path);
            let index = may_be_replaced.then_some(index);
            let point = resolver.mount_point(mount, index, may_create, &in_memory, ownership)?;
            let limit = limits.get(&mount.container_path).map(|limit| self.canonical_limit(limit));
            Ok(ResolvedMount { limit: limit.transpose()?, ..point })
        });
        points.chain(config.devices.iter().map(device)).collect()
    }

    /// Resolves one mount. With an `index`, a host file is pinned by a hard link named after it.
    fn mount_point(
        &self,
        mount: &Mount,
        index: Option<usize>,
        may_create: bool,
        in_memory: &HashMap<String, MemoryVolume>,
        ownership: Ownership,
    ) -> Result<ResolvedMount, SpecError> {
        let target = mount_path(&mount.container_path)?;
        let source = match (&mount.image, in_memory.get(&mount.container_path)) {
            (Some(image), _) => self.image_source(&image.image, &mount.image_sub_path)?,
            (None, Some(volume)) => ResolvedSource::Memory(volume.clone()),
            (None, None) => self.host_source(Path::new(&mount.host_path), index, may_create)?,
        };
        let writable = !mount.readonly && !matches!(source, ResolvedSource::Image { .. });
        Ok(ResolvedMount { target, source, writable, ownership, limit: None })
    }

    fn canonical_limit(&self, limit: &VolumeLimit) -> Result<VolumeLimit, SpecError> {
        let canonical = |path: &Path| {
            if coracle_file_broker::stat_without_links(path).is_some() {
                return Ok(path.to_owned());
            }
            real_path(path, self.is_guest_writable).map_err(|error| SpecError::Mount {
                what: path.display().to_string(),
                problem: error.to_string(),
            })
        };
        let capacity_file = limit.capacity_file.as_deref().map(canonical).transpose()?;
        Ok(VolumeLimit { root: canonical(&limit.root)?, capacity_file, ..*limit })
    }

    fn image_source(&self, name: &str, path: &str) -> Result<ResolvedSource, SpecError> {
        let failed = |problem: &str| SpecError::Mount { what: name.to_owned(), problem: problem.to_owned() };
        let found = self
            .images
            .resolve_for(name, self.namespace)
            .ok_or_else(|| failed("the image is not on this node"))?;
        let image = self.images.image(&found).map_err(|error| failed(&error.to_string()))?;
        let root = image.root.ok_or_else(|| failed("the image is a single module and has no files"))?;
        let canonical = root.path().canonicalize().map_err(|error| failed(&error.to_string()))?;
        Ok(ResolvedSource::Image { root: canonical, sub_path: path.to_owned(), lock: Some(root) })
    }

    fn host_source(
        &self,
        path: &Path,
        index: Option<usize>,
        may_create: bool,
    ) -> Result<ResolvedSource, SpecError> {
        let failed = |error: io::Error| SpecError::Mount {
            what: path.display().to_string(),
            problem: error.to_string(),
        };
        let (path, is_directory) =
            resolve_or_create(path, may_create, self.is_guest_writable).map_err(failed)?;
        if files::is_private(&path) {
            return Err(failed(io::Error::other("the directory of SQLite databases cannot be mounted")));
        }
        if is_directory {
            return Ok(ResolvedSource::Directory(path));
        }
        let Some(index) = index else { return Ok(ResolvedSource::File(path)) };
        let link = mount_link_path(self.upper_dir, index);
        match files::hard_link(&path, &link) {
            Ok(()) => Ok(ResolvedSource::File(link)),
            Err(error) => {
                tracing::debug!(path = %path.display(), %error, "failed to hard-link file; mounting the original path");
                Ok(ResolvedSource::File(path))
            }
        }
    }
}

/// The path of the hard link that pins a container's file mount `index`. It is next to the container's
/// directory, which most containers never need.
pub fn mount_link_path(dir: &Path, index: usize) -> PathBuf {
    dir.with_extension(format!("mount-{index}"))
}

/// Deletes the directory of a writable layer in the background. Most containers never create one.
pub fn remove_layer(dir: PathBuf) {
    if !dir.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
        tokio::task::spawn_blocking(move || coracle_util::fs::remove_tree(&dir));
    }
}

/// Makes the files that the kubelet has generated read-only, such as `/etc/hosts`. They outlast a run, which could
/// otherwise leave data in them for the next one.
///
/// # Errors
/// If the annotation that lists them is invalid.
pub fn protect_lasting_files(
    config: &ContainerConfig,
    mounts: &mut [ResolvedMount],
) -> Result<(), SpecError> {
    let lasting: Vec<String> = annotation(config, LASTING_FILES)?.unwrap_or_default();
    for path in lasting {
        let target = mount_path(&path)?;
        for mount in mounts.iter_mut().filter(|mount| mount.target == target) {
            mount.writable = false;
            mount.limit = None;
        }
    }
    Ok(())
}

fn device(device: &coracle_cri::runtime::v1::Device) -> Result<ResolvedMount, SpecError> {
    let is_readable = device.permissions.contains('r');
    let is_writable = device.permissions.contains('w');
    let source = ResolvedSource::HostDevice(HostDevice {
        path: device.host_path.clone().into(),
        is_readable,
        is_writable,
    });
    Ok(ResolvedMount {
        target: mount_path(&device.container_path)?,
        source,
        writable: is_writable,
        ownership: Ownership::default(),
        limit: None,
    })
}

/// The limits of ephemeral storage, in bytes.
pub(crate) struct EphemeralLimits {
    pub(crate) pod: Option<u64>,
    /// The writable layer and the log.
    pub(crate) container: Option<u64>,
    pub(crate) layer: u64,
}

pub(crate) fn ephemeral_limits(config: &ContainerConfig) -> Result<EphemeralLimits, SpecError> {
    let container = annotation(config, EPHEMERAL_STORAGE)?;
    let layer = container.unwrap_or(EPHEMERAL_BYTES_DEFAULT);
    Ok(EphemeralLimits { pod: annotation(config, POD_EPHEMERAL_STORAGE)?, container, layer })
}

fn annotation<T: for<'a> Deserialize<'a>>(
    config: &ContainerConfig,
    name: &'static str,
) -> Result<Option<T>, SpecError> {
    let text = config.annotations.get(name).map(|text| serde_json::from_str(text));
    text.transpose().map_err(|error| SpecError::Annotation { name, problem: error.to_string() })
}

/// Normalizes a mount path. Rejects relative paths, `..` and the root itself.
fn mount_path(path: &str) -> Result<String, SpecError> {
    let invalid = || SpecError::MountPath(path.to_owned());
    let mut clean = String::new();
    for part in Path::new(path).strip_prefix("/").map_err(|_| invalid())?.components() {
        match part {
            Component::Normal(name) => {
                clean.push('/');
                clean.push_str(name.to_str().ok_or_else(invalid)?);
            }
            Component::CurDir => {}
            _ => return Err(invalid()),
        }
    }
    if clean.is_empty() { Err(invalid()) } else { Ok(clean) }
}

/// Canonicalizes a host path and reports whether it is a directory. With `may_create`, creates a directory if it is
/// missing.
fn resolve_or_create(
    path: &Path,
    may_create: bool,
    is_guest_writable: &dyn Fn(&Path) -> bool,
) -> io::Result<(PathBuf, bool)> {
    // Fast path: few paths contain symlinks.
    if let Some(found) = coracle_file_broker::stat_without_links(path) {
        return Ok((path.to_owned(), found.is_dir()));
    }
    let path = real_path(path, is_guest_writable)?;
    match fs::symlink_metadata(&path) {
        Ok(found) => Ok((path, found.is_dir())),
        Err(error) if may_create && error.kind() == io::ErrorKind::NotFound => {
            coracle_util::no_follow::create_dir_all(&path)?;
            Ok((path, true))
        }
        Err(error) => Err(error),
    }
}

/// Canonicalizes a host path. Rejects symlinks in guest-writable directories: a guest could replace a
/// directory that another container mounts with a link to anywhere.
fn real_path(path: &Path, is_guest_writable: &dyn Fn(&Path) -> bool) -> io::Result<PathBuf> {
    let mut real = PathBuf::from("/");
    let names =
        |path: &Path| path.components().rev().map(|part| part.as_os_str().to_owned()).collect::<Vec<_>>();
    let mut rest = names(path);
    let mut links = 0;
    while let Some(name) = rest.pop() {
        match Path::new(&name).components().next() {
            Some(Component::ParentDir) => drop(real.pop()),
            Some(Component::Normal(name)) => {
                let next = real.join(name);
                let Ok(target) = fs::read_link(&next) else {
                    real = next;
                    continue;
                };
                links += 1;
                if links > LINKS_MAX || is_guest_writable(&real) {
                    let message = format!(
                        "{} is a symbolic link in a guest-writable directory, or has too many levels of links",
                        next.display()
                    );
                    return Err(io::Error::other(message));
                }
                if target.is_absolute() {
                    real = PathBuf::from("/");
                }
                rest.extend(names(&target));
            }
            _ => {}
        }
    }
    Ok(real)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    fn mount(host: &Path, guest: &str) -> Mount {
        let host_path = host.display().to_string();
        let container_path = guest.to_owned();
        Mount { host_path, container_path, ..Default::default() }
    }

    fn points(dir: &Path, mounts: Vec<Mount>) -> Result<Vec<ResolvedMount>, SpecError> {
        points_of(dir, &ContainerConfig { mounts, ..Default::default() })
    }

    fn points_of(dir: &Path, config: &ContainerConfig) -> Result<Vec<ResolvedMount>, SpecError> {
        let images = coracle_images::Store::open(None).unwrap();
        coracle_images::builtin::register(&images).unwrap();
        let sources = MountResolver {
            images: &images,
            namespace: "default",
            upper_dir: &dir.join("own"),
            is_guest_writable: &|directory| directory.ends_with("shared"),
        };
        sources.mount_points(config)
    }

    #[test]
    fn file_mount_is_unaffected_by_replacing_the_source() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("key"), "old").unwrap();
        let found = points(dir.path(), vec![mount(&dir.path().join("key"), "/etc//./key")]).unwrap();
        assert_eq!(found[0].target, "/etc/key");
        fs::write(dir.path().join("new"), "new").unwrap();
        fs::rename(dir.path().join("new"), dir.path().join("key")).unwrap();
        // The result is the same the second time, when the container starts.
        for _ in 0..2 {
            let ResolvedSource::File(path) = &found[0].source else { panic!("expected a file mount") };
            assert_eq!(fs::read_to_string(path).unwrap(), "old");
            points(dir.path(), vec![mount(&dir.path().join("key"), "/etc/key")]).unwrap();
        }
    }

    #[test]
    fn lasting_file_is_mounted_from_its_original_path() {
        let dir = tempfile::tempdir().unwrap();
        let key = dir.path().join("key");
        fs::write(&key, "").unwrap();
        let mounts = vec![mount(&key, "/key"), mount(&key, "/other")];
        let annotations = [(LASTING_FILES.to_owned(), r#"["/key"]"#.to_owned())].into();
        let config = ContainerConfig { mounts, annotations, ..Default::default() };
        let found = points_of(dir.path(), &config).unwrap();
        assert!(matches!(&found[0].source, ResolvedSource::File(path) if *path == key));
        assert!(matches!(&found[1].source, ResolvedSource::File(path) if *path != key));
    }

    #[test]
    fn creates_missing_source_directory() {
        let dir = tempfile::tempdir().unwrap();
        let absent = dir.path().join("some/where");
        let found = points(dir.path(), vec![mount(&absent, "/x")]).unwrap();
        assert!(matches!(&found[0].source, ResolvedSource::Directory(path) if path.is_dir()));
        assert!(absent.is_dir());
    }

    #[test]
    fn does_not_recreate_the_source_of_an_existing_mount() {
        let dir = tempfile::tempdir().unwrap();
        let base = dir.path().canonicalize().unwrap();
        let volume = base.join("volume");
        let host_path = base.join("host-path");
        let existing = (EXISTING_MOUNTS.to_owned(), r#"["/data"]"#.to_owned());
        let resolved = (RESOLVED_MOUNTS.to_owned(), r#"["/data"]"#.to_owned());
        for (source, annotations) in
            [(volume.clone(), vec![existing.clone()]), (volume.join("sub-path"), vec![existing, resolved])]
        {
            let mounts = vec![mount(&host_path, "/host"), mount(&source, "/data")];
            let config = ContainerConfig {
                mounts,
                annotations: annotations.into_iter().collect(),
                ..Default::default()
            };
            fs::create_dir_all(&source).unwrap();
            assert!(points_of(&base, &config).is_ok());
            assert!(host_path.is_dir(), "other mounts are still created");
            fs::remove_dir_all(&volume).unwrap();
            assert!(matches!(points_of(&base, &config), Err(SpecError::Mount { .. })));
            assert!(!volume.exists());
        }
    }

    #[test]
    fn does_not_follow_symlinks_in_guest_writable_directories() {
        let dir = tempfile::tempdir().unwrap();
        let shared = dir.path().join("shared");
        let own = dir.path().join("own");
        fs::create_dir_all(shared.join("deep")).unwrap();
        fs::create_dir(&own).unwrap();
        symlink("/", shared.join("out")).unwrap();
        symlink("../shared/deep", own.join("in")).unwrap();
        let found = points(dir.path(), vec![mount(&own.join("in"), "/x")]).unwrap();
        assert!(matches!(&found[0].source, ResolvedSource::Directory(path) if path.ends_with("shared/deep")));
        for path in ["out", "out/etc"] {
            let refused = points(dir.path(), vec![mount(&shared.join(path), "/x")]);
            assert!(matches!(refused, Err(SpecError::Mount { .. })), "{path}");
        }
    }

    // Threat model: File system escapes
    #[test]
    fn does_not_follow_symlinks_in_resolved_mounts() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().canonicalize().unwrap().join("sub-path");
        let annotations = [(RESOLVED_MOUNTS.to_owned(), r#"["/x"]"#.to_owned())].into();
        let config = ContainerConfig { mounts: vec![mount(&path, "/x")], annotations, ..Default::default() };
        assert!(points_of(dir.path(), &config).is_ok());
        fs::remove_dir(&path).unwrap();
        symlink("/", &path).unwrap();
        assert!(points(dir.path(), config.mounts.clone()).is_ok());
        assert!(matches!(points_of(dir.path(), &config), Err(SpecError::Mount { .. })));
    }

    // Threat model: SQLite files
    #[test]
    fn database_directory_cannot_be_mounted() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join(".coracle-db")).unwrap();
        fs::write(dir.path().join(".coracle-db/file"), "").unwrap();
        symlink(".coracle-db", dir.path().join("link")).unwrap();
        for path in [".coracle-db", ".coracle-db/file", "link", "link/file"] {
            let refused = points(dir.path(), vec![mount(&dir.path().join(path), "/x")]);
            assert!(matches!(refused, Err(SpecError::Mount { .. })), "{path}");
        }
    }

    #[test]
    fn reports_invalid_mounts() {
        let dir = tempfile::tempdir().unwrap();
        for path in ["etc", "/a/../b", "/", ""] {
            let refused = points(dir.path(), vec![mount(dir.path(), path)]);
            assert_eq!(refused.err(), Some(SpecError::MountPath(path.to_owned())));
        }
        fs::write(dir.path().join("file"), "").unwrap();
        assert!(points(dir.path(), vec![mount(&dir.path().join("file/below"), "/x")]).is_err());
        for (image, problem) in [("nobody", "not on this node"), ("coracle.local/samples/cli", "no files")] {
            let image = coracle_cri::runtime::v1::ImageSpec { image: image.to_owned(), ..Default::default() };
            let mount = Mount { image: Some(image), ..mount(Path::new(""), "/x") };
            let error = points(dir.path(), vec![mount]).err().unwrap().to_string();
            assert!(error.contains(problem), "{error}");
        }
    }
}
