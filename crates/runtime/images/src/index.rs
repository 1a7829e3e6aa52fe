//! The index file, which maps references to images. Versioned JSON, reloaded whenever another process
//! replaces it. It has a checksum and a second copy, because nothing else records the names of loaded images.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use coracle_util::{corruption, sealed};
use serde::{Deserialize, Serialize};

use crate::disk::{self, DiskError};
use crate::{Digest, Reference};

/// Number of the format that this version writes.
const FORMAT: u32 = 2;
/// Oldest version that may still read what this one writes.
const OLDEST_READER: u32 = 2;

/// The store could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The directory cannot be used.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A newer Coracle wrote it.
    #[error(
        "{path} was written by a newer version (format {format}); use that version, or another data directory"
    )]
    Newer {
        /// The version file.
        path: PathBuf,
        /// The format number found.
        format: u32,
    },
    /// An older Coracle wrote it, in a format that this version cannot read.
    #[error(
        "{path} was written by an older version (format {format}); use that version, or another data directory"
    )]
    Older {
        /// The version file.
        path: PathBuf,
        /// The format number found.
        format: u32,
    },
    /// The file cannot be parsed.
    #[error("image index {path} is corrupt; restart Coracle to repair it")]
    Corrupt {
        /// The file.
        path: PathBuf,
    },
}

/// The image that a reference resolves to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IndexedImage {
    /// The image's id: the digest of its manifest, or of a module that was loaded.
    pub(crate) digest: Digest,
    pub(crate) size: u64,
    /// Whether it has a manifest and a record, as images from registries and archives do.
    pub(crate) has_record: bool,
    /// Whether it was loaded locally under this name, in which case it is never pulled.
    pub(crate) is_local: bool,
}

pub(crate) type Images = BTreeMap<Reference, IndexedImage>;

/// File metadata used to detect that the index has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    inode: u64,
    modified_ns: i128,
    size: u64,
}

#[derive(Serialize, Deserialize)]
struct VersionFile {
    format: u32,
    oldest_reader: u32,
}

#[derive(Serialize, Deserialize)]
struct IndexFile {
    format: u32,
    images: Vec<IndexRow>,
}

#[derive(Serialize, Deserialize)]
struct IndexRow {
    reference: String,
    digest: String,
    size: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_record: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_local: bool,
}

/// Rejects a directory in a format that this version cannot read, and marks a new one with the current format.
pub(crate) fn check_version(dir: &Path) -> Result<(), OpenError> {
    let path = dir.join("VERSION");
    let own = VersionFile { format: FORMAT, oldest_reader: OLDEST_READER };
    let own = serde_json::to_vec(&own).map_err(|_| OpenError::Corrupt { path: path.clone() })?;
    let Some(bytes) = disk::read(&path)? else {
        disk::create_once(&path, &own)?;
        return Ok(());
    };
    match serde_json::from_slice::<VersionFile>(&bytes)
        .ok()
        .filter(|version| version.oldest_reader <= version.format)
    {
        Some(version) if version.oldest_reader > FORMAT => {
            return Err(OpenError::Newer { path, format: version.format });
        }
        Some(version) if version.format < FORMAT => {
            return Err(OpenError::Older { path, format: version.format });
        }
        Some(_) => return Ok(()),
        None => corruption::report(&path, "replacing it"),
    }
    Ok(disk::replace(&path, &[&own])?)
}

/// Restores a corrupt or missing index from its copy, and the copy from the index. If both are unusable, the
/// store starts empty and images are pulled again. The caller holds the write lock.
pub(crate) fn repair(path: &Path) -> Result<(), DiskError> {
    let index = disk::read(path)?;
    let copy = disk::read(&copy_path(path))?;
    let is_intact = |bytes: &&Vec<u8>| parse(bytes).is_some();
    if let Some(index) = index.as_ref().filter(is_intact) {
        if copy.as_ref().is_some_and(|copy| !is_intact(&copy)) {
            corruption::report(&copy_path(path), "copying the image index again");
        }
        return if Some(index) == copy.as_ref() { Ok(()) } else { disk::replace(&copy_path(path), &[index]) };
    }
    if let Some(copy) = copy.as_ref().filter(is_intact) {
        corruption::report(path, "restoring it from its copy");
        return disk::replace(path, &[copy]);
    }
    if index.is_some() {
        corruption::report(path, "run `coracle image load` again for images that are in no registry");
    }
    disk::remove(path)
}

fn copy_path(path: &Path) -> PathBuf {
    path.with_extension("json.bak")
}

/// The file's identity now, or none when there is no file.
pub(crate) fn file_stamp(path: &Path) -> Result<Option<Stamp>, DiskError> {
    match fs::metadata(path) {
        Ok(meta) => Ok(Some(Stamp {
            inode: meta.ino(),
            modified_ns: i128::from(meta.mtime()) * 1_000_000_000 + i128::from(meta.mtime_nsec()),
            size: meta.size(),
        })),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(DiskError::new("read", path)(error)),
    }
}

/// Every name in the file, or in its copy if the file is corrupt; none when there is no file.
pub(crate) fn read(path: &Path) -> Result<Images, OpenError> {
    let Some(bytes) = disk::read(path)? else {
        return Ok(Images::new());
    };
    if let Some(images) = parse(&bytes) {
        return Ok(images);
    }
    // The repair fails on a read-only disk.
    let copy = disk::read(&copy_path(path))?.and_then(|copy| parse(&copy));
    let images = copy.ok_or_else(|| OpenError::Corrupt { path: path.to_path_buf() })?;
    corruption::report(path, "using its copy");
    Ok(images)
}

/// `None` if the content is corrupt.
fn parse(bytes: &[u8]) -> Option<Images> {
    let file: IndexFile = serde_json::from_slice(sealed::verify(bytes).ok()?).ok()?;
    let mut images = Images::new();
    for IndexRow { reference, digest, size, has_record, is_local } in file.images {
        let image = IndexedImage { digest: digest.parse().ok()?, size, has_record, is_local };
        images.insert(reference.parse().ok()?, image);
    }
    Some(images)
}

pub(crate) fn write(path: &Path, images: &Images) -> Result<(), DiskError> {
    let file = IndexFile {
        format: FORMAT,
        images: images
            .iter()
            .map(|(reference, entry)| IndexRow {
                reference: reference.to_string(),
                digest: entry.digest.to_string(),
                size: entry.size,
                has_record: entry.has_record,
                is_local: entry.is_local,
            })
            .collect(),
    };
    let text = serde_json::to_vec(&file).map_err(io::Error::other).map_err(DiskError::new("encode", path))?;
    let content = sealed::seal(&text);
    if disk::read(path)?.as_ref() == Some(&content) {
        return Ok(());
    }
    disk::replace(path, &[&content])?;
    disk::replace(&copy_path(path), &[&content])
}
