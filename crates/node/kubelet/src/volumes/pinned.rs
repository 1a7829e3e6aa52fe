//! Mounts of a `subPath` of a ConfigMap, a Secret or the like.
//!
//! Such a volume is replaced as a whole when its source changes ([`super::atomic`]). A container that has mounted
//! a part of it keeps that part as it was, until it starts again: hard links hold the files.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::config::Config;

/// Directory of these links within that of a pod.
pub(super) const DIR: &str = "volume-subpaths";

/// Hard-links `source`, a file or a directory tree, to a path private to mount `index` of `container`,
/// replacing that of the previous instance.
pub(super) fn hard_link_for_mount(
    config: &Config,
    uid: &str,
    container: &str,
    index: usize,
    source: &Path,
) -> io::Result<PathBuf> {
    let dir = config.pod_dir(uid).join(DIR).join(container);
    fs::create_dir_all(&dir)?;
    let target = dir.join(index.to_string());
    let removed = match fs::symlink_metadata(&target) {
        Ok(meta) if meta.is_dir() => fs::remove_dir_all(&target),
        Ok(_) => fs::remove_file(&target),
        Err(_) => Ok(()),
    };
    removed?;
    link_all(source, &target)?;
    Ok(target)
}

fn link_all(source: &Path, target: &Path) -> io::Result<()> {
    let meta = fs::metadata(source)?;
    if !meta.is_dir() {
        return fs::hard_link(source, target);
    }
    fs::create_dir(target)?;
    for entry in fs::read_dir(source)? {
        let entry = entry?;
        link_all(&entry.path(), &target.join(entry.file_name()))?;
    }
    fs::set_permissions(target, meta.permissions())
}
