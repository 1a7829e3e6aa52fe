//! Directories and files for pods, in `<state>/pods/<uid>`.
//!
//! A volume stored elsewhere (in memory, or a claim's) is a symlink there, so that a restarted kubelet finds
//! it without the API server.
//!
//! No pod spec can escape the pod's directory: volume names are sanitized, and [`container_mounts`] confines `subPath`.

pub(crate) mod archive;
mod atomic;
mod claimed;
mod container_mounts;
pub(crate) mod databases;
mod env_files;
pub(crate) mod limits;
mod memory;
mod node_root;
pub(crate) mod node_stores;
mod pinned;
mod reclaim;
mod unpack;
mod usage;

use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::Instant;
use std::{fs, io};

use coracle_objects::storage::local_path;
use coracle_util::corruption;
use coracle_util::fs::remove_tree;
use coracle_util::memory_dir;
use coracle_util::{durable, no_follow};
use k8s_openapi::api::core::v1::{Pod, Volume};

pub(crate) use self::claimed::{
    InitializeError, capacity, capacity_file, initialize, local_path_root as local_path_dir, namespace_bytes,
};
pub(crate) use self::container_mounts::{MountInput, Mounts, mounts};
pub(crate) use self::env_files::env_files;
pub(crate) use self::reclaim::{run as reclaim, run_fake as reclaim_fake};
pub(crate) use self::usage::{empty_dir_usage, tree_usage};
use crate::checkpoint;
use crate::config::Config;
use crate::metrics::KubeletMetrics;
use crate::plan::NodeFacts;
use crate::plan::env::EnvError;
use crate::plan::sources::Sources;
use crate::plan::volume::{SizeLimit, VolumeError, VolumeKind, is_local_path, kind, payload};

/// Directory levels from the pod's down to the volume's, in the layout of `volume_dir`.
const VOLUME_DIRS: usize = 2;

/// A failure to set up or mount a volume. The message is shown to users.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MountError {
    #[error("MountVolume.SetUp failed for volume \"{volume}\" : {source}")]
    Content { volume: String, source: VolumeError },
    #[error("MountVolume.SetUp failed for volume \"{volume}\" : {source}")]
    Io { volume: String, source: io::Error },
    #[error(
        "MountVolume.SetUp failed for volume \"{volume}\" : hostPath is not allowed on this node: an \
         administrator must start the node with --allow-host-path"
    )]
    HostPath { volume: String },
    #[error(
        "MountVolume.SetUp failed for volume \"{volume}\" : {kind} volumes are not supported by this kubelet"
    )]
    Unsupported { volume: String, kind: &'static str },
    #[error("the pod has no volume \"{volume}\"")]
    Unknown { volume: String },
    #[error(
        "MountVolume.SetUp failed for volume \"{volume}\" : the API server is unavailable and the \
         volume has not been set up before"
    )]
    Outage { volume: String },
    #[error(
        "MountVolume.SetUp failed for volume \"{volume}\" : {} is corrupt ({source}); connect the node to a \
         server to rebuild it", dir.display()
    )]
    Corrupt { volume: String, dir: PathBuf, source: io::Error },
    #[error(
        "MountVolume.SetUp failed for volume \"{volume}\" : directory {} is missing; to restore the data, run \
         `coracle backup volume restore {restore_args}`; to reset the volume and start empty, run \
         `kubectl annotate pv {name} {}=true`", dir.display(), local_path::CREATE_DIRECTORY
    )]
    Missing { volume: String, restore_args: String, name: String, dir: PathBuf },
    #[error("volumeDevices: block devices are not supported on this node")]
    Device,
    #[error("failed to prepare subPath for volumeMount \"{volume}\" of container \"{container}\": {source}")]
    SubPath { volume: String, container: String, source: SubPathError },
}

/// A failure to resolve a `subPath`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SubPathError {
    #[error(transparent)]
    Expression(#[from] EnvError),
    #[error("{path:?} must be relative and must not contain '..'")]
    NotInside { path: String },
    #[error("path {path:?} escapes the volume")]
    Escapes { path: String },
    #[error(transparent)]
    Volume(io::Error),
    #[error("{path:?}: {source}")]
    Io { path: String, source: io::Error },
}

/// Sets up or refreshes every volume of a pod. Without `sources`, volumes that need them must already exist.
pub(crate) fn set_up(
    config: &Config,
    uid: &str,
    pod: &Pod,
    node: &NodeFacts,
    sources: Option<&Sources>,
    metrics: Option<&KubeletMetrics>,
) -> Result<(), MountError> {
    let mut size_limit = SizeLimit::default();
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).try_for_each(|volume| {
        let started_at = Instant::now();
        let result = set_up_volume(config, uid, pod, volume, node, sources, &mut size_limit);
        if let Some(metrics) = metrics {
            metrics.record_volume_mount(plugin_name(volume), started_at.elapsed(), result.is_err());
        }
        result
    })
}

fn set_up_volume(
    config: &Config,
    uid: &str,
    pod: &Pod,
    volume: &Volume,
    node: &NodeFacts,
    sources: Option<&Sources>,
    size_limit: &mut SizeLimit,
) -> Result<(), MountError> {
    let dir = volume_dir(config, uid, volume);
    let io_error = |source| MountError::Io { volume: volume.name.clone(), source };
    if sources.is_none() && needs_sources(volume) {
        fs::symlink_metadata(&dir).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => MountError::Outage { volume: volume.name.clone() },
            _ => io_error(error),
        })?;
        if matches!(kind(volume), VolumeKind::Claim) {
            claimed::resolve(config, uid, pod, volume)?;
        }
        if matches!(kind(volume), VolumeKind::Files) {
            atomic::verify(&dir).map_err(|source| {
                corruption::report(&dir, corruption::NEEDS_SERVER);
                MountError::Corrupt { volume: volume.name.clone(), dir, source }
            })?;
        }
        return Ok(());
    }
    let is_new = config.outlives_servers && dir.symlink_metadata().is_err();
    let none = Sources::default();
    let sources = sources.unwrap_or(&none);
    match kind(volume) {
        VolumeKind::EmptyDir => make_dir(&dir, 0o777).map_err(io_error)?,
        VolumeKind::Memory => {
            let target = memory::pod_dir(config, uid).join(sanitize_name(&volume.name));
            memory_dir::create(&config.state_dir)
                .and_then(|_| make_dir(&target, 0o777))
                .and_then(|()| link(&dir, &target))
                .map_err(io_error)?;
        }
        VolumeKind::Claim => match sources.volumes.get(&volume.name) {
            Some(claimed) => {
                let target = claimed::prepare(config, pod, volume, claimed)?;
                link(&dir, &target).map_err(io_error)?;
            }
            // A claim that is already linked is not fetched again.
            None => {
                claimed::resolve(config, uid, pod, volume)?;
            }
        },
        // The runtime mounts image volumes.
        VolumeKind::Image(_) => {}
        VolumeKind::Files => {
            let files = payload(volume, pod, node, sources, size_limit)
                .map_err(|source| MountError::Content { volume: volume.name.clone(), source })?;
            atomic::write(&dir, &files, config.outlives_servers).map_err(io_error)?;
        }
        VolumeKind::HostPath(path) => {
            if !config.settings.allow_host_path {
                return Err(MountError::HostPath { volume: volume.name.clone() });
            }
            let kind = volume.host_path.as_ref().and_then(|h| h.type_.as_deref()).unwrap_or_default();
            let path = node_root::resolve(config, Path::new(path));
            path.and_then(|path| check_host_path(config, kind, &path)).map_err(io_error)?;
        }
        VolumeKind::Unsupported(kind) => {
            return Err(MountError::Unsupported { volume: volume.name.clone(), kind });
        }
    }
    if is_new {
        checkpoint::sync_later(config, &dir);
    }
    Ok(())
}

/// Whether setting up a volume needs objects from the API server.
fn needs_sources(volume: &Volume) -> bool {
    matches!(kind(volume), VolumeKind::Files | VolumeKind::Claim)
}

/// Whether a claim's volume is already set up for the pod.
pub(crate) fn is_claim_set_up(config: &Config, uid: &str, pod: &Pod, volume: &Volume) -> bool {
    claimed::resolve(config, uid, pod, volume).is_ok()
}

/// Whether an entry of a pod's directory holds what its containers have written or mounted.
pub(crate) fn is_scratch(name: &str) -> bool {
    name.starts_with("kubernetes.io~empty-dir~") || name == pinned::DIR
}

/// Removes everything that a pod has on disk.
pub(crate) fn tear_down(config: &Config, uid: &str) -> io::Result<()> {
    if !is_local_path(uid) {
        return Ok(());
    }
    durable::cancel_writes(&config.pod_dir(uid));
    remove_dirs([config.pod_dir(uid), memory::pod_dir(config, uid)])?;
    checkpoint::sync_later(config, &config.pods_dir());
    Ok(())
}

/// Removes a pod's `emptyDir` volumes, but keeps what it needs to start again without an API server.
pub(crate) fn remove_empty_dirs(config: &Config, uid: &str, pod: &Pod) -> io::Result<()> {
    if !is_local_path(uid) {
        return Ok(());
    }
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let on_disk = volumes.filter(|volume| matches!(kind(volume), VolumeKind::EmptyDir));
    remove_dirs(on_disk.map(|volume| volume_dir(config, uid, volume)).chain([memory::pod_dir(config, uid)]))
}

fn remove_dirs(dirs: impl IntoIterator<Item = PathBuf>) -> io::Result<()> {
    dirs.into_iter().try_for_each(|dir| match remove_tree(&dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    })
}

/// The uids of pods that have something on disk.
pub(crate) fn pod_uids_on_disk(config: &Config) -> Vec<String> {
    memory_dir::remove_abandoned();
    let mut uids = memory::pod_uids(config);
    let entries = fs::read_dir(config.pods_dir()).into_iter().flatten().flatten();
    uids.extend(entries.map(|entry| entry.file_name().to_string_lossy().into_owned()));
    uids.sort_unstable();
    uids.dedup();
    uids
}

/// `<pod>/kubernetes.io~<plugin>~<name>`: flat, as each extra level would have to be created and removed.
/// Volume names are DNS labels; separators in any other name are replaced.
pub(crate) fn volume_dir(config: &Config, uid: &str, volume: &Volume) -> PathBuf {
    let plugin = plugin_name(volume).replace('/', "~");
    let pod = config.pod_dir(uid);
    let name = sanitize_name(&volume.name);
    pod.join(format!("{plugin}~{name}"))
}

/// The name of the Kubernetes volume plugin that would handle `volume`.
pub(crate) fn plugin_name(volume: &Volume) -> &'static str {
    match kind(volume) {
        VolumeKind::EmptyDir | VolumeKind::Memory => "kubernetes.io/empty-dir",
        VolumeKind::Files if volume.config_map.is_some() => "kubernetes.io/configmap",
        VolumeKind::Files if volume.secret.is_some() => "kubernetes.io/secret",
        VolumeKind::Files if volume.downward_api.is_some() => "kubernetes.io/downward-api",
        VolumeKind::Files => "kubernetes.io/projected",
        VolumeKind::Claim => "kubernetes.io/local-volume",
        VolumeKind::HostPath(_) => "kubernetes.io/host-path",
        VolumeKind::Image(_) => "kubernetes.io/image",
        VolumeKind::Unsupported(_) => "unsupported",
    }
}

fn sanitize_name(name: &str) -> String {
    let name = name.replace(['/', '\0'], "_");
    if name.starts_with("..") { name.replace('.', "_") } else { name }
}

/// Creates or replaces the symlink `dir`, pointing at `target`.
fn link(dir: &Path, target: &Path) -> io::Result<()> {
    if fs::read_link(dir).is_ok_and(|known| known == target) {
        return Ok(());
    }
    if let Some(parent) = dir.parent() {
        fs::create_dir_all(parent)?;
    }
    match fs::remove_file(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    symlink(target, dir)
}

/// Creates a volume's directory. A new pod's is missing too, so they are created top-down to avoid failing
/// system calls.
fn make_dir(dir: &Path, mode: u32) -> io::Result<()> {
    let mut missing: Vec<&Path> = dir.ancestors().take(VOLUME_DIRS).collect();
    while let Some(dir) = missing.pop() {
        match fs::create_dir(dir) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            // The first pod of a node.
            Err(error) if error.kind() == io::ErrorKind::NotFound => fs::create_dir_all(dir)?,
            made => made?,
        }
    }
    // Volumes are refreshed every minute, and even an unchanged mode would be written to flash.
    if fs::metadata(dir)?.permissions().mode() & 0o777 == mode {
        return Ok(());
    }
    fs::set_permissions(dir, fs::Permissions::from_mode(mode))
}

/// Checks `path` against a `hostPath` type, creating it for the two `…OrCreate` types.
fn check_host_path(config: &Config, kind: &str, path: &Path) -> io::Result<()> {
    let is = |what: fn(&fs::FileType) -> bool| fs::metadata(path).is_ok_and(|meta| what(&meta.file_type()));
    let wrong = |what: &str| {
        Err(io::Error::other(format!("hostPath type check failed: {} is not {what}", path.display())))
    };
    // Only `node_root` returns canonical paths. Others may lead through an administrator's symlinks.
    let is_canonical = config.settings.node_mounts.is_some();
    let failed = |error: io::Error| {
        io::Error::new(error.kind(), format!("failed to create {}: {error}", path.display()))
    };
    match kind {
        "DirectoryOrCreate" if is_canonical && !path.exists() => {
            no_follow::create_dir_all(path).map_err(failed)
        }
        "FileOrCreate" if is_canonical && !path.exists() => no_follow::create_file(path).map_err(failed),
        "DirectoryOrCreate" if !path.exists() => fs::create_dir_all(path).map_err(failed),
        "FileOrCreate" if !path.exists() => match fs::File::create_new(path) {
            Err(_) if path.is_file() => Ok(()),
            created => created.map(drop).map_err(failed),
        },
        "DirectoryOrCreate" | "Directory" if !path.is_dir() => wrong("a directory"),
        "FileOrCreate" | "File" if !path.is_file() => wrong("a file"),
        "Socket" if !is(fs::FileType::is_socket) => wrong("a socket"),
        "CharDevice" if !is(fs::FileType::is_char_device) => wrong("a character device"),
        "BlockDevice" if !is(fs::FileType::is_block_device) => wrong("a block device"),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use std::sync::Arc;

    use coracle_cri::runtime::v1 as cri;
    use coracle_cri::{EXISTING_MOUNTS, RESOLVED_MOUNTS};
    use k8s_openapi::api::core::v1::PersistentVolume;
    use serde_json::json;

    use super::*;
    use crate::config::Settings;

    fn config(dir: &Path) -> Config {
        Config { state_dir: dir.to_owned(), ..Config::default() }
    }

    fn pod(volume: serde_json::Value, mount: serde_json::Value) -> Pod {
        serde_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "ns", "uid": "u"},
            "spec": {"volumes": [volume], "containers": [{"name": "c", "volumeMounts": [mount]}]}
        }))
        .unwrap()
    }

    fn run(config: &Config, pod: &Pod) -> Result<Vec<cri::Mount>, MountError> {
        run_with(config, pod, &Sources::default())
    }

    fn run_with(config: &Config, pod: &Pod, sources: &Sources) -> Result<Vec<cri::Mount>, MountError> {
        Ok(mounts_of(config, pod, sources)?.list)
    }

    fn mounts_of(config: &Config, pod: &Pod, sources: &Sources) -> Result<Mounts, MountError> {
        let spec = pod.spec.as_ref().unwrap();
        set_up(config, "u", pod, &NodeFacts::default(), Some(sources), None)?;
        let images = HashMap::from([("v".to_owned(), "sha256:1".to_owned())]);
        let input = MountInput { uid: "u", pod, environment: &[("X".into(), "one".into())], images: &images };
        mounts(config, spec, &spec.containers[0], &input)
    }

    fn claimed(spec: serde_json::Value, node: Option<&str>) -> Sources {
        let mut volume: PersistentVolume =
            serde_json::from_value(json!({"metadata": {"name": "pv"}, "spec": spec})).unwrap();
        if let Some(node) = node {
            volume.metadata.labels = Some([(local_path::NODE.to_owned(), node.to_owned())].into());
            let by =
                (coracle_objects::storage::PROVISIONED_BY.to_owned(), local_path::PROVISIONER.to_owned());
            volume.metadata.annotations = Some([by].into());
        }
        Sources { volumes: [("v".to_owned(), Arc::new(volume))].into(), ..Sources::default() }
    }

    #[test]
    fn resolves_claims_and_preserves_volumes_on_teardown() {
        let temp = tempfile::tempdir().unwrap();
        let config = config(temp.path());
        let claim = json!({"name": "v", "persistentVolumeClaim": {"claimName": "c"}});
        let pod = pod(claim, json!({"name": "v", "mountPath": "/data", "subPath": "a"}));
        let path = local_path_dir(&config).join("pv");
        fs::create_dir_all(&path).unwrap();
        let own = json!({"local": {"path": path}});
        let mounts = run_with(&config, &pod, &claimed(own.clone(), Some("localhost"))).unwrap();
        assert_eq!(Path::new(&mounts[0].host_path), path.canonicalize().unwrap().join("a"));
        tear_down(&config, "u").unwrap();
        assert!(path.join("a").is_dir(), "teardown removes only the link");
        let elsewhere = run_with(&config, &pod, &claimed(own, Some("other"))).unwrap_err().to_string();
        assert!(elsewhere.contains("is on node \"other\""), "{elsewhere}");
        claimed::remove(&config, "pv").unwrap();
        claimed::remove(&config, "..").unwrap();
        assert!(!path.exists() && local_path_dir(&config).exists());

        let host = json!({"hostPath": {"path": temp.path()}});
        let refused = run_with(&config, &pod, &claimed(host.clone(), None)).unwrap_err().to_string();
        assert!(refused.contains("--allow-host-path"), "{refused}");
        let settings = Settings { allow_host_path: true, ..Settings::default() };
        let open = Config { settings, ..config };
        assert!(run_with(&open, &pod, &claimed(host, None)).is_ok());
        let gone = json!({"local": {"path": "/nonexistent/x"}});
        let absent = run_with(&open, &pod, &claimed(gone, None)).unwrap_err().to_string();
        assert!(absent.contains("does not exist"), "{absent}");
    }

    #[test]
    fn missing_claim_directory_is_never_recreated() {
        let named = json!({"name": "v", "persistentVolumeClaim": {"claimName": "c"}});
        let ephemeral = json!({"name": "v", "ephemeral": {}});
        for (sub_path, claim, name) in [("", &named, "c"), ("a", &named, "c"), ("", &ephemeral, "p-v")] {
            let temp = tempfile::tempdir().unwrap();
            let config = config(temp.path());
            let pod = pod(claim.clone(), json!({"name": "v", "mountPath": "/data", "subPath": sub_path}));
            let path = local_path_dir(&config).join("pv");
            let sources = claimed(json!({"local": {"path": path}}), Some("localhost"));
            let error = run_with(&config, &pod, &sources).unwrap_err().to_string();
            assert!(error.contains(&format!("`coracle backup volume restore {name} FILE -n ns`")), "{error}");
            assert!(error.contains("annotate pv pv storage.coracle.dev/create-directory=true"), "{error}");

            fs::create_dir_all(&path).unwrap();
            // The runtime must not create the directory either, if it is deleted after this check.
            assert_eq!(
                mounts_of(&config, &pod, &sources).unwrap().annotations[EXISTING_MOUNTS],
                r#"["/data"]"#
            );
            fs::remove_dir_all(&path).unwrap();
            let offline = || set_up(&config, "u", &pod, &NodeFacts::default(), None, None);
            assert!(matches!(offline(), Err(MountError::Missing { .. })));
            // A container restarts without another volume setup.
            let spec = pod.spec.as_ref().unwrap();
            let images = HashMap::new();
            let input = MountInput { uid: "u", pod: &pod, environment: &[], images: &images };
            let restarted = mounts(&config, spec, &spec.containers[0], &input);
            assert!(matches!(restarted, Err(MountError::Missing { .. })));
            assert!(!path.exists());

            // A symlink loop causes an I/O error, for which a reset is the wrong advice.
            symlink("pv", &path).unwrap();
            assert!(matches!(offline(), Err(MountError::Io { .. })));
            assert!(matches!(run_with(&config, &pod, &sources), Err(MountError::Io { .. })));
        }
    }

    #[test]
    fn claims_follow_a_moved_data_directory() {
        let temp = tempfile::tempdir().unwrap();
        let old = config(&temp.path().join("old"));
        let new = config(&temp.path().join("new"));
        let claim = json!({"name": "v", "persistentVolumeClaim": {"claimName": "c"}});
        let pod = pod(claim, json!({"name": "v", "mountPath": "/data"}));
        let old_path = local_path_dir(&old).join("pv");
        let new_path = local_path_dir(&new).join("pv");
        let sources = claimed(json!({"local": {"path": old_path}}), Some("localhost"));
        fs::create_dir_all(&old_path).unwrap();
        run_with(&old, &pod, &sources).unwrap();
        fs::rename(&old.state_dir, &new.state_dir).unwrap();
        // The old directory remains if it was copied.
        fs::create_dir_all(&old_path).unwrap();

        set_up(&new, "u", &pod, &NodeFacts::default(), None, None).unwrap();
        assert_eq!(Path::new(&run(&new, &pod).unwrap()[0].host_path), new_path);
        tear_down(&new, "u").unwrap();
        assert_eq!(Path::new(&run_with(&new, &pod, &sources).unwrap()[0].host_path), new_path);
    }

    #[test]
    fn marks_the_mounts_that_pods_could_replace_with_symlinks() {
        let temp = tempfile::tempdir().unwrap();
        let host_dir = tempfile::tempdir().unwrap();
        let mut config = config(temp.path());
        config.settings.allow_host_path = true;
        let map = serde_json::from_value(json!({"data": {"a": "1"}})).unwrap();
        let sources =
            Sources { config_maps: [("m".to_owned(), Some(Arc::new(map)))].into(), ..Sources::default() };
        let is_marked = |config: &Config, volume: &serde_json::Value, sub_path: &str| {
            let pod = pod(volume.clone(), json!({"name": "v", "mountPath": "/x", "subPath": sub_path}));
            let annotations = mounts_of(config, &pod, &sources).unwrap().annotations;
            assert!(!annotations.contains_key(EXISTING_MOUNTS), "only claims must exist");
            annotations.get(RESOLVED_MOUNTS).is_some_and(|paths| paths == r#"["/x"]"#)
        };
        let empty = json!({"name": "v", "emptyDir": {}});
        let host = json!({"name": "v", "hostPath": {"path": host_dir.path()}});
        assert!(is_marked(&config, &empty, "a") && is_marked(&config, &host, "a"));
        assert!(!is_marked(&config, &empty, "") && !is_marked(&config, &host, ""));
        assert!(!is_marked(&config, &json!({"name": "v", "configMap": {"name": "m"}}), "a"));
        config.settings.node_mounts = Some(Vec::new());
        assert!(is_marked(&config, &host, ""));
    }

    #[test]
    fn claim_cannot_be_redirected_out_of_the_node_root() {
        let temp = tempfile::tempdir().unwrap();
        let settings =
            Settings { allow_host_path: true, node_mounts: Some(Vec::new()), ..Settings::default() };
        let config = Config { settings, ..config(temp.path()) };
        let claim = json!({"name": "v", "persistentVolumeClaim": {"claimName": "c"}});
        let pod = pod(claim, json!({"name": "v", "mountPath": "/data"}));
        let sources = claimed(json!({"hostPath": {"path": "/x"}}), None);
        let path = run_with(&config, &pod, &sources).unwrap().remove(0).host_path;
        fs::remove_dir(&path).unwrap();
        symlink("/etc", &path).unwrap();
        let spec = pod.spec.clone().unwrap();
        let images = HashMap::new();
        let input = MountInput { uid: "u", pod: &pod, environment: &[], images: &images };
        let error = mounts(&config, &spec, &spec.containers[0], &input).unwrap_err().to_string();
        assert!(error.contains("replaced with a symlink"), "{error}");
    }

    #[test]
    fn config_map_sub_path_updates_only_on_container_restart() {
        let temp = tempfile::tempdir().unwrap();
        let config = config(temp.path());
        let items = json!([{"key": "k", "path": "dir/file"}]);
        let map = |value: &str| {
            let map = serde_json::from_value(json!({"data": {"k": value}})).unwrap();
            Sources { config_maps: [("m".to_owned(), Some(Arc::new(map)))].into(), ..Sources::default() }
        };
        for (sub_path, file) in [("dir/file", ""), ("dir", "/file")] {
            let volume = json!({"name": "v", "configMap": {"name": "m", "items": items}});
            let pod = pod(volume, json!({"name": "v", "mountPath": "/x", "subPath": sub_path}));
            let first = run_with(&config, &pod, &map("old")).unwrap();
            let mounted = format!("{}{file}", first[0].host_path);
            set_up(&config, "u", &pod, &NodeFacts::default(), Some(&map("new")), None).unwrap();
            assert_eq!(fs::read_to_string(&mounted).unwrap(), "old", "{sub_path}");
            assert_eq!(run_with(&config, &pod, &map("new")).unwrap(), first);
            assert_eq!(fs::read_to_string(&mounted).unwrap(), "new", "{sub_path}");
        }
    }

    #[test]
    fn reuses_existing_volume_during_api_server_outage() {
        let temp = tempfile::tempdir().unwrap();
        let config = config(temp.path());
        let fields = json!({"items": [{"path": "name", "fieldRef": {"fieldPath": "metadata.name"}}]});
        let pod = pod(json!({"name": "v", "downwardAPI": fields}), json!({"name": "v", "mountPath": "/x"}));
        let alone = || set_up(&config, "u", &pod, &NodeFacts::default(), None, None);
        assert!(alone().unwrap_err().to_string().contains("the API server is unavailable"));
        run(&config, &pod).unwrap();
        alone().unwrap();
    }

    #[test]
    fn image_volumes_are_mounted_by_the_runtime() {
        let temp = tempfile::tempdir().unwrap();
        let volume = json!({"name": "v", "image": {"reference": "registry.test/files:1"}});
        let pod = pod(volume, json!({"name": "v", "mountPath": "/files", "subPath": "etc"}));
        let mounts = run(&config(temp.path()), &pod).unwrap();
        let image = mounts[0].image.as_ref().unwrap();
        assert_eq!((image.image.as_str(), mounts[0].image_sub_path.as_str()), ("sha256:1", "etc"));
        assert_eq!(image.user_specified_image, "registry.test/files:1");
        assert!(mounts[0].readonly && mounts[0].host_path.is_empty());
    }

    #[test]
    fn checks_host_path_types() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("new/dir");
        let file = temp.path().join("file");
        let config = config(temp.path());
        let dangling = temp.path().join("dangling");
        symlink(&file, &dangling).unwrap();
        let rows = [
            ("FileOrCreate", &dangling, false),
            ("Directory", &dir, false),
            ("DirectoryOrCreate", &dir, true),
            ("Directory", &dir, true),
            ("File", &file, false),
            ("FileOrCreate", &file, true),
            ("File", &file, true),
            ("DirectoryOrCreate", &file, false),
            ("Socket", &file, false),
            ("BlockDevice", &file, false),
            ("", &file, true),
        ];
        for (kind, path, fits) in rows {
            assert_eq!(check_host_path(&config, kind, path).is_ok(), fits, "{kind} {}", path.display());
        }
        let error = check_host_path(&config, "DirectoryOrCreate", Path::new("/dev/null/a")).unwrap_err();
        assert!(error.to_string().starts_with("failed to create /dev/null/a: "), "{error}");
        assert!(check_host_path(&config, "CharDevice", Path::new("/dev/null")).is_ok());
    }

    #[test]
    fn empty_dir_with_sub_path() {
        let temp = tempfile::tempdir().unwrap();
        let config = config(temp.path());
        let pod = pod(
            json!({"name": "v", "emptyDir": {}}),
            json!({"name": "v", "mountPath": "/data", "subPathExpr": "a/$(X)"}),
        );
        let mounts = run(&config, &pod).unwrap();
        assert_eq!(mounts[0].container_path, "/data");
        assert!(mounts[0].host_path.ends_with("kubernetes.io~empty-dir~v/a/one"));
        assert!(Path::new(&mounts[0].host_path).is_dir() && !mounts[0].readonly);
        assert_eq!(pod_uids_on_disk(&config), ["u"]);
        tear_down(&config, "u").unwrap();
        assert!(pod_uids_on_disk(&config).is_empty());
        tear_down(&config, "../..").unwrap();
    }

    #[test]
    fn reports_unsupported_and_missing_volumes() {
        let temp = tempfile::tempdir().unwrap();
        let config = config(temp.path());
        let mount = json!({"name": "v", "mountPath": "/x"});
        let host = pod(json!({"name": "v", "hostPath": {"path": "/"}}), mount.clone());
        let error = run(&config, &host).unwrap_err().to_string();
        assert!(error.contains("hostPath is not allowed"), "{error}");
        let nfs = pod(json!({"name": "v", "nfs": {"server": "s", "path": "/"}}), mount.clone());
        let error = run(&config, &nfs).unwrap_err().to_string();
        assert!(error.contains("nfs volumes are not supported"), "{error}");
        let map = pod(json!({"name": "v", "configMap": {"name": "gone"}}), mount);
        let error = run(&config, &map).unwrap_err().to_string();
        assert_eq!(error, "MountVolume.SetUp failed for volume \"v\" : configmap \"gone\" not found");
    }
}
