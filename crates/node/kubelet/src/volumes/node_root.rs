//! A node's own view of host paths, for nodes that stand in for kind's node containers.
//!
//! A `hostPath` volume refers to a private directory of the node, unless a [`NodeMount`] maps the path to a
//! directory of the machine. Symlinks cannot lead out of either.

use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};

use crate::config::{Config, NodeMount};

/// Returns the path on the machine for a path on the node.
pub(super) fn resolve(config: &Config, path: &Path) -> io::Result<PathBuf> {
    let Some(mounts) = &config.settings.node_mounts else { return Ok(path.to_owned()) };
    let mount = mount_at(mounts, path);
    let (root, below) = match mount {
        Some(mount) => (mount.source.clone(), mount.target.as_path()),
        None => {
            let root = config.state_dir.join("root");
            fs::create_dir_all(&root)?;
            (root, Path::new("/"))
        }
    };
    let root = root.canonicalize()?;
    let escapes = || io::Error::other(format!("hostPath {} leads outside of the node", path.display()));
    let mut resolved = root.clone();
    for component in path.strip_prefix(below).unwrap_or(path).components() {
        let Component::Normal(name) = component else { return Err(escapes()) };
        resolved.push(name);
        if resolved.is_symlink() {
            resolved = resolved.canonicalize()?;
        }
        if !resolved.starts_with(&root) {
            return Err(escapes());
        }
    }
    // A missing path would be created.
    if mount.is_some_and(|mount| mount.read_only) && !resolved.try_exists()? {
        return Err(io::ErrorKind::ReadOnlyFilesystem.into());
    }
    Ok(resolved)
}

/// Whether a path on the node is in a read-only mount.
pub(super) fn is_read_only(config: &Config, path: &Path) -> bool {
    let mounts = config.settings.node_mounts.as_deref().unwrap_or_default();
    mount_at(mounts, path).is_some_and(|mount| mount.read_only)
}

/// Whether a resolved path is in a read-only mount. If its directory is mounted twice, read-only wins.
pub(super) fn is_resolved_read_only(config: &Config, resolved: &Path) -> bool {
    let mounts = config.settings.node_mounts.iter().flatten();
    let containing = mounts.filter_map(|mount| {
        let source = mount.source.canonicalize().ok().filter(|source| resolved.starts_with(source))?;
        Some((source.components().count(), mount.read_only))
    });
    !resolved.starts_with(&config.state_dir) && containing.max().is_some_and(|(_, read_only)| read_only)
}

fn mount_at<'a>(mounts: &'a [NodeMount], path: &Path) -> Option<&'a NodeMount> {
    let containing = mounts.iter().filter(|mount| path.starts_with(&mount.target));
    containing.max_by_key(|mount| mount.target.components().count())
}

#[cfg(test)]
mod tests {
    use super::*;

    // Threat model: Host paths in kind
    #[test]
    fn confines_host_paths_to_the_node_and_its_mounts() {
        let temp = tempfile::tempdir().unwrap();
        let base = temp.path().canonicalize().unwrap();
        let mount = |source: &str, target: &str, read_only| {
            fs::create_dir(base.join(source)).unwrap();
            NodeMount { source: base.join(source), target: target.into(), read_only }
        };
        let mut config = Config { state_dir: base.join("state"), ..Config::default() };
        config.settings.node_mounts = Some(vec![mount("b", "/data/fixed", true), mount("a", "/data", false)]);
        std::os::unix::fs::symlink("/etc", base.join("a/out")).unwrap();
        for (path, expected) in [
            ("/etc/passwd", Some("state/root/etc/passwd")),
            ("/database", Some("state/root/database")),
            ("/data/new", Some("a/new")),
            ("/data/fixed", Some("b")),
            ("/data/fixed/new", None),
            ("/data/out/passwd", None),
            ("/data/../..", None),
        ] {
            assert_eq!(
                resolve(&config, path.as_ref()).ok(),
                expected.map(|relative| base.join(relative)),
                "{path}"
            );
        }
        assert!(is_read_only(&config, "/data/fixed".as_ref()) && !is_read_only(&config, "/data".as_ref()));
        assert!(is_resolved_read_only(&config, &base.join("b/c")));
        assert!(!is_resolved_read_only(&config, &base.join("a")));
    }
}
