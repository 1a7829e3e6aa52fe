//! Finds corrupt images. Those that cannot be rebuilt are removed, so that the kubelet pulls them again.
//!
//! Checks are lazy, because reading every image would delay the start of a device with slow flash. An image's
//! record and files are checked at its first use in a process. A module is checked whenever it is read, which
//! happens only if its compiled code is not cached.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use coracle_util::corruption;

use super::content::{blob_path, read_record, record_path, root_path};
use super::{ImageInfo, ReadError, Store};
use crate::{Digest, DiskError, disk};

/// Bytes that are read at a time.
const CHUNK_BYTES: usize = 64 << 10;

/// The result of rebuilding a corrupt image.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Repair {
    Done,
    /// Space or memory was short. The layers are kept, because an offline device cannot pull them again.
    Postponed,
    /// The layers are missing, unreadable, or rejected.
    Impossible,
}

impl Store {
    /// Whether [`verify`](crate::verify) would return without reading anything.
    pub fn is_verified(&self, image: &ImageInfo) -> bool {
        !image.has_manifest || self.inner.verified.lock().contains(&image.id)
    }

    /// Checks an image's record and files. If they are corrupt, calls `rebuild`, and removes the image if that
    /// is impossible. An image that cannot be read for another reason is kept.
    pub(crate) fn verify(&self, image: &ImageInfo, rebuild: impl FnOnce() -> Repair) {
        let lock = self.inner.verifying.get_or_create(image.id, Default::default);
        let _verifying = lock.lock();
        let Some(dir) = self.inner.existing_dir().filter(|_| !self.is_verified(image)) else { return };
        if let Some(path) = find_corruption(&dir, &image.id) {
            match rebuild() {
                Repair::Done => {}
                Repair::Postponed => return,
                Repair::Impossible => return self.discard(&image.id, &path),
            }
            corruption::report(&path, "rebuilt it from the image's layers");
        }
        self.inner.verified.lock().insert(image.id);
    }

    /// Deletes an image's root unless it has the checksum `expected`.
    pub(crate) fn remove_root_if_corrupt(&self, id: &Digest, expected: Option<u32>) -> Result<(), DiskError> {
        let Some(root) = self.inner.existing_dir().map(|dir| root_path(&dir, id)) else { return Ok(()) };
        if !root.exists() || tree_checksum(&root).ok() == expected {
            return Ok(());
        }
        fs::remove_dir_all(&root).map_err(DiskError::new("remove", &root))
    }

    /// Removes a module that is missing or corrupt, and every image that contains it.
    pub(super) fn discard_module(&self, dir: &Path, module: &Digest) {
        let contains = |id: &Digest| {
            id == module
                || read_record(dir, id).is_ok_and(|record| {
                    record.spin == Some(*module)
                        || record.modules.iter().any(|listed| listed.digest == *module)
                })
        };
        for image in self.select(&self.loaded_images(), contains).iter().filter(|image| !image.builtin) {
            let path = blob_path(dir, module);
            self.discard(&image.id, &path);
            if let Err(error) = disk::remove(&path) {
                tracing::warn!(%error, "failed to remove corrupt module");
            }
        }
    }

    fn discard(&self, id: &Digest, corrupt: &Path) {
        match self.remove(&id.to_string()) {
            Ok(false) => {}
            Ok(true) => corruption::report(
                corrupt,
                "the image is pulled again, unless it came from `coracle image load`",
            ),
            Err(error) => tracing::warn!(path = %corrupt.display(), %error, "failed to remove corrupt image"),
        }
    }
}

/// Returns the image's record or root, whichever is corrupt.
fn find_corruption(dir: &Path, id: &Digest) -> Option<PathBuf> {
    let expected = match read_record(dir, id) {
        Ok(record) => record.root_checksum?,
        Err(ReadError::Absent(_) | ReadError::Corrupt(_)) => return Some(record_path(dir, id)),
        Err(ReadError::Disk(_)) => return None,
    };
    let root = root_path(dir, id);
    tree_checksum(&root)
        .map_or_else(
            |error| error.kind() == ErrorKind::NotFound || corruption::is_bad_block(&error),
            |found| found != expected,
        )
        .then_some(root)
}

/// A CRC-32 of the names, contents and link targets below `root`, independent of their order.
pub(crate) fn tree_checksum(root: &Path) -> io::Result<u32> {
    let mut sum = 0_u32;
    let mut pending = vec![PathBuf::new()];
    let mut chunk = vec![0; CHUNK_BYTES];
    // A layer can give one large file any number of names.
    let mut by_inode = HashMap::new();
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(root.join(&dir))? {
            let entry = entry?;
            let path = dir.join(entry.file_name());
            let kind = entry.file_type()?;
            let mut hasher = crc32fast::Hasher::new();
            hasher.update(path.as_os_str().as_bytes());
            if kind.is_dir() {
                pending.push(path);
            } else if kind.is_symlink() {
                hasher.update(fs::read_link(entry.path())?.as_os_str().as_bytes());
            } else {
                let metadata = entry.metadata()?;
                let content = match by_inode.get(&metadata.ino()) {
                    Some(known) => crc32fast::Hasher::clone(known),
                    None => hash_file(&entry.path(), &mut chunk)?,
                };
                hasher.combine(&content);
                if metadata.nlink() > 1 && metadata.len() > 0 {
                    by_inode.insert(metadata.ino(), content);
                }
            }
            sum = sum.wrapping_add(hasher.finalize());
        }
    }
    Ok(sum)
}

fn hash_file(path: &Path, chunk: &mut [u8]) -> io::Result<crc32fast::Hasher> {
    let mut hasher = crc32fast::Hasher::new();
    let mut file = File::open(path)?;
    while let count @ 1.. = file.read(chunk)? {
        hasher.update(&chunk[..count]);
    }
    Ok(hasher)
}
