//! Reads the directories of images, which never change, and caches them for a pod that creates many containers.
//!
//! In a worker, a directory takes a request to the node, and another for each of its subdirectories and links.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use coracle_file_broker::{self as broker, Location, Open};
use parking_lot::Mutex;
use rustix::fs::{Dir, FileType, RawMode};

use super::host::error_code;
use super::node::Result;
use super::tree::MODE_BITS;

/// The memory of one pod's cache, in bytes. Directories that do not fit are read each time. Nothing is evicted, since
/// the pod's containers nearly always read the same ones.
const CACHE_BYTES_MAX: usize = 512 << 10;
/// The memory of a cached directory or entry besides its names, in bytes.
const OVERHEAD_BYTES: usize = 96;

/// An entry of an image's directory.
pub(super) struct Entry {
    pub(super) name: String,
    pub(super) kind: EntryKind,
}

pub(super) enum EntryKind {
    Directory { mode: u32 },
    Link { target: String },
    File,
}

/// The cached directories of one pod.
#[derive(Default)]
pub(super) struct Listings(Mutex<Cached>);

#[derive(Default)]
struct Cached {
    by_path: HashMap<PathBuf, Arc<[Entry]>>,
    bytes: usize,
}

/// Calls `visit` for each entry of the directory at `path`, until it fails.
pub(super) fn for_each(
    path: &Path,
    cache: Option<&Listings>,
    visit: &mut dyn FnMut(&Entry) -> Result<()>,
) -> Result<()> {
    let cached = cache.and_then(|cache| cache.0.lock().by_path.get(path).cloned());
    if let Some(entries) = cached {
        return entries.iter().try_for_each(visit);
    }

    let mut entries = Vec::new();
    let mut bytes = OVERHEAD_BYTES + path.as_os_str().len();
    let directory = broker::open(Location::Trusted(path), Open::List).map_err(error_code)?;
    for found in Dir::new(directory).map_err(error_code)? {
        let found = found.map_err(error_code)?;
        // WASI names are UTF-8; skip any others.
        let Some(name) = found.file_name().to_str().ok().filter(|name| !matches!(*name, "." | "..")) else {
            continue;
        };
        let Some(kind) = read_kind(&path.join(name), found.file_type())? else { continue };
        let entry = Entry { name: name.to_owned(), kind };
        visit(&entry)?;

        bytes += entry.bytes();
        if cache.is_some() && bytes <= CACHE_BYTES_MAX {
            entries.push(entry);
        }
    }

    if let Some(cache) = cache {
        let mut cached = cache.0.lock();
        if cached.bytes + bytes <= CACHE_BYTES_MAX {
            cached.bytes += bytes;
            cached.by_path.insert(path.to_owned(), entries.into());
        }
    }
    Ok(())
}

/// Returns `None` for a link whose target is not UTF-8.
fn read_kind(path: &Path, listed: FileType) -> Result<Option<EntryKind>> {
    let file_type = match listed {
        FileType::Unknown => {
            let found = broker::open(Location::Trusted(path), Open::Inspect).map_err(error_code)?;
            FileType::from_raw_mode(found.metadata()?.mode() as RawMode)
        }
        known => known,
    };
    if file_type.is_dir() {
        return Ok(Some(EntryKind::Directory { mode: broker::metadata(path)?.mode() & MODE_BITS }));
    }
    if !file_type.is_symlink() {
        return Ok(Some(EntryKind::File));
    }
    let target = broker::read_link(Location::Trusted(path)).map_err(error_code)?;
    Ok(String::from_utf8(target).ok().map(|target| EntryKind::Link { target }))
}

impl Entry {
    fn bytes(&self) -> usize {
        let target_bytes = if let EntryKind::Link { target } = &self.kind { target.len() } else { 0 };
        OVERHEAD_BYTES + self.name.len() + target_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_directory_is_read_once() {
        let image = tempfile::tempdir().unwrap();
        std::fs::create_dir(image.path().join("first")).unwrap();
        let cache = Listings::default();
        let count = |cache: Option<&Listings>| {
            let mut entries = 0;
            let mut visit = |_: &Entry| -> Result<()> {
                entries += 1;
                Ok(())
            };
            for_each(image.path(), cache, &mut visit).unwrap();
            entries
        };

        assert_eq!(count(Some(&cache)), 1);
        std::fs::write(image.path().join("second"), "").unwrap();
        assert_eq!(count(Some(&cache)), 1);
        assert_eq!(count(None), 2);
    }
}
