//! Env files (`fileKeyRef`) that a pod's containers write to its volumes for later containers.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use k8s_openapi::api::core::v1::{Container, Pod};
use rustix::fs::{Mode, OFlags};

use super::container_mounts::host_path;
use crate::config::Config;
use crate::plan::env_file::EnvFile;

/// Maximum bytes read from a file; variables beyond that are not found.
const BYTES_MAX: u64 = 1 << 20;
/// Maximum files per container; further ones count as missing.
const FILES_MAX: usize = 16;

/// Reads the files that a container's `fileKeyRef`s name, keyed by volume and path. Skips unreadable ones.
pub(crate) fn env_files(
    config: &Config,
    uid: &str,
    pod: &Pod,
    container: &Container,
) -> BTreeMap<(String, String), EnvFile> {
    let variables = container.env.iter().flatten();
    let references = variables.filter_map(|variable| variable.value_from.as_ref()?.file_key_ref.as_ref());
    // Many variables may come from one file.
    let paths: BTreeSet<(&str, &str)> =
        references.map(|reference| (reference.volume_name.as_str(), reference.path.as_str())).collect();
    let mut files = BTreeMap::new();
    for (name, path) in paths.into_iter().take(FILES_MAX) {
        let volume =
            pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).find(|volume| volume.name == name);
        let Some(volume) = volume else { continue };
        let root = host_path(config, uid, pod, volume, "", container);
        let text =
            root.map_err(|error| io::Error::other(error.to_string())).and_then(|root| read(&root, path));
        match text {
            Ok(text) => {
                files.insert((name.to_owned(), path.to_owned()), EnvFile::parse(&text));
            }
            Err(error) => {
                tracing::warn!(volume = %name, %path, %error, "failed to read environment file");
            }
        }
    }
    files
}

/// Reads a file below `root`. Symlinks, which guests control, cannot escape it, and a FIFO does not block.
fn read(root: &Path, path: &str) -> io::Result<String> {
    let root = File::open(root)?;
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK;
    #[cfg(target_os = "linux")]
    let file = {
        let inside = rustix::fs::ResolveFlags::IN_ROOT | rustix::fs::ResolveFlags::NO_MAGICLINKS;
        rustix::fs::openat2(&root, path, flags, Mode::empty(), inside)?
    };
    // No link is followed at all; the API server rejects paths that have `..`.
    #[cfg(target_os = "macos")]
    let file =
        rustix::fs::openat(&root, path.trim_start_matches('/'), flags | OFlags::NOFOLLOW_ANY, Mode::empty())?;
    let mut text = String::new();
    File::from(file).take(BYTES_MAX).read_to_string(&mut text)?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn symlinks_cannot_escape_the_volume() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("volume");
        fs::create_dir(&root).unwrap();
        fs::write(dir.path().join("env"), "outside").unwrap();
        fs::write(root.join("env"), "inside").unwrap();
        symlink("../env", root.join("link")).unwrap();
        symlink(dir.path().join("env"), root.join("absolute")).unwrap();
        assert_eq!(read(&root, "env").unwrap(), "inside");
        assert_eq!(read(&root, "link").unwrap(), "inside");
        assert!(read(&root, "absolute").is_err());
    }
}
