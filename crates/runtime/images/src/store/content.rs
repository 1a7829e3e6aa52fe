//! Images with a manifest, from registries and archives. Their blobs are stored with loaded modules; their
//! files are unpacked once and shared as every container's root.
//!
//! Partial images are never visible: downloads stay in `ingest/` until [`Store::commit`] installs them under
//! the write lock. Removing an image deletes what no other image needs. A root still used by a container is
//! kept until that exits and another image is removed.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use coracle_util::{durable, sealed};
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use super::{ImageInfo, Inner, Loaded, OpenError, ReadError, Store, Usage};
use crate::disk::{self, DiskError};
use crate::index::IndexedImage;
use crate::{Digest, Platform, Reference, RunConfig};

/// A module of an image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Module {
    /// Its absolute path among the image's files, or the title of a layer that is a module; empty
    /// where it has none. In a Spin application, the component's id.
    pub path: String,
    /// For [`Store::module`] and the code cache.
    pub digest: Digest,
}

/// What containers of an image start from.
#[derive(Debug, Clone)]
pub struct Image {
    /// Its id.
    pub id: Digest,
    /// Its modules; at least one, unless it was pulled only for its files or is a Spin application with only
    /// static responses.
    pub modules: Vec<Module>,
    /// The image's defaults for running a container.
    pub run: RunConfig,
    /// Its declared platform.
    pub platform: Platform,
    /// Its files, if it has any besides modules that are layers.
    pub root: Option<Root>,
    /// The locked application of a Spin artifact, for [`Store::module`]. The pull validated only its layout.
    pub spin: Option<Digest>,
}

/// An image's unpacked, read-only files. They are not deleted while a handle exists.
#[derive(Debug, Clone)]
pub struct Root {
    path: Arc<PathBuf>,
    _lock: Arc<File>,
}

/// Roots are compared by path.
impl PartialEq for Root {
    fn eq(&self, other: &Self) -> bool {
        self.path == other.path
    }
}

impl Eq for Root {}

impl Root {
    /// The directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// The stored metadata of an image with a manifest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Record {
    /// The manifest's media type.
    pub(crate) media_type: String,
    /// Configuration and layers, as far as they were fetched.
    pub(crate) blobs: Vec<Digest>,
    pub(crate) modules: Vec<Module>,
    pub(crate) has_root: bool,
    /// Whether it was ever pulled with credentials.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_private: bool,
    /// The [`tree_checksum`](super::tree_checksum) of the root, if there is one and it could be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) root_checksum: Option<u32>,
    /// The namespace that was the first to pull it, and whose share of the disk it counts against.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) owner: Option<String>,
    /// The size of the root, including the files that it shares with others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) root_usage: Option<Usage>,
    pub(crate) platform: Platform,
    pub(crate) run: RunConfig,
    /// The blob that holds the locked application of a Spin artifact.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) spin: Option<Digest>,
}

impl Record {
    /// The blobs that the image needs in addition to its manifest. A digest may occur more than once.
    pub(super) fn parts(&self) -> impl Iterator<Item = Digest> {
        self.blobs.iter().copied().chain(self.modules.iter().map(|module| module.digest))
    }
}

/// A fully fetched image, ready to commit.
pub(crate) struct NewImage {
    pub(crate) id: Digest,
    pub(crate) record: Record,
    pub(crate) size: u64,
    /// The references to store it under.
    pub(crate) names: Vec<Reference>,
    /// Whether it was loaded locally, in which case it is never pulled.
    pub(crate) is_local: bool,
    /// Files with the content of blobs and modules. They are linked or copied, not moved.
    pub(crate) staged: Vec<(Digest, PathBuf)>,
    /// The directory of its files; it is moved.
    pub(crate) root: Option<PathBuf>,
}

/// An image could not be committed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CommitError {
    /// A blob was removed during the pull, which must be retried.
    #[error("blob {0} was removed concurrently")]
    MissingBlob(Digest),
    #[error(transparent)]
    Open(#[from] OpenError),
}

impl From<DiskError> for CommitError {
    fn from(error: DiskError) -> Self {
        Self::Open(error.into())
    }
}

pub(super) fn blob_path(dir: &Path, digest: &Digest) -> PathBuf {
    dir.join("blobs/sha256").join(digest.to_hex())
}

pub(super) fn record_path(dir: &Path, id: &Digest) -> PathBuf {
    dir.join("images").join(format!("{}.json", id.to_hex()))
}

pub(super) fn root_path(dir: &Path, id: &Digest) -> PathBuf {
    dir.join("roots").join(id.to_hex())
}

pub(super) fn read_record(dir: &Path, id: &Digest) -> Result<Record, ReadError> {
    let path = record_path(dir, id);
    let bytes = disk::read(&path)?.ok_or(ReadError::Absent(*id))?;
    let record = sealed::verify(&bytes).ok().and_then(|json| serde_json::from_slice(json).ok());
    record.ok_or(ReadError::Corrupt(path))
}

impl Store {
    /// Loads an image's modules, configuration and root.
    ///
    /// # Errors
    /// See [`ReadError`]. The removal of an image without a manifest is only noticed when its module is read.
    pub fn image(&self, info: &ImageInfo) -> Result<Image, ReadError> {
        let id = &info.id;
        if !info.has_manifest {
            return Ok(self.image_without_manifest(*id));
        }
        let dir = self.inner.existing_dir().ok_or(ReadError::Absent(*id))?;
        let check_again = |_: &ReadError| _ = self.inner.verified.lock().remove(id);
        let Record { modules, has_root, platform, run, spin, .. } =
            read_record(&dir, id).inspect_err(check_again)?;
        let root = has_root.then(|| open_root(root_path(&dir, id))).transpose().inspect_err(check_again)?;
        Ok(Image { id: *id, modules, run, platform, root, spin })
    }

    /// The record of an image with a manifest.
    pub(crate) fn record(&self, id: &Digest) -> Option<Record> {
        read_record(&self.inner.existing_dir()?, id).ok()
    }

    /// When an image with a manifest was last committed, if that is known.
    pub(crate) fn committed_at(&self, id: &Digest) -> Option<std::time::SystemTime> {
        record_path(&self.inner.existing_dir()?, id).metadata().ok()?.modified().ok()
    }

    /// The newest root in the repository of `name`. Files are not shared between repositories, because a
    /// modification time would reveal that another tenant has the same file.
    pub(crate) fn newest_root(&self, name: &Reference) -> Option<Root> {
        let dir = self.inner.existing_dir()?;
        let images = self.loaded_images();
        let related =
            images.iter().filter(|(known, _)| (known.domain(), known.path()) == (name.domain(), name.path()));
        let roots = related.map(|(_, image)| root_path(&dir, &image.digest));
        let (_, newest) =
            roots.filter_map(|root| Some((root.metadata().ok()?.modified().ok()?, root))).max()?;
        open_root(newest).ok()
    }

    /// The path of a blob, if it is in the store.
    pub(crate) fn existing_blob_path(&self, digest: &Digest) -> Option<PathBuf> {
        Some(blob_path(&self.inner.existing_dir()?, digest)).filter(|path| path.exists())
    }

    /// Returns the directory for downloads in progress, creating it if needed.
    pub(crate) fn ingest_dir(&self) -> Result<PathBuf, DiskError> {
        let dir = self.inner.content_dir()?.join("ingest");
        disk::create_dir(&dir)?;
        Ok(dir)
    }

    /// Adds an image to the store, or more references to an existing one.
    pub(crate) fn commit(&self, image: NewImage) -> Result<ImageInfo, CommitError> {
        let NewImage { id, record, size, names, is_local, staged, root } = image;
        let dir = self.inner.content_dir()?;
        if self.inner.dir.is_some() && !staged.is_empty() {
            // One sync for thousands of small files, before taking the lock.
            durable::sync_file_system(&dir).map_err(DiskError::new("sync", &dir))?;
        }
        let mut loaded = self.inner.loaded.lock();
        let _lock = self.inner.write_lock()?;
        self.inner.refresh(&mut loaded)?;
        for (digest, path) in &staged {
            let target = blob_path(&dir, digest);
            if !target.exists() {
                install_blob(path, &target).map_err(DiskError::new("write", &target))?;
            }
        }
        if let Some(missing) = record.parts().chain([id]).find(|digest| !blob_path(&dir, digest).exists()) {
            return Err(CommitError::MissingBlob(missing));
        }
        if let Some(root) = root {
            let target = root_path(&dir, &id);
            // Reuse a root that a container kept alive after its image was removed.
            if !target.exists() {
                fs::rename(&root, &target).map_err(DiskError::new("write", &target))?;
                self.inner.verified.lock().insert(id);
            }
        }
        if self.inner.dir.is_some() {
            for sub in ["blobs/sha256", "roots"] {
                let names = dir.join(sub);
                durable::sync_path(&names).map_err(DiskError::new("sync", &names))?;
            }
        }
        let path = record_path(&dir, &id);
        let text =
            serde_json::to_vec(&record).map_err(Into::into).map_err(DiskError::new("encode", &path))?;
        disk::replace(&path, &[&sealed::seal(&text)])?;
        let entry = IndexedImage { digest: id, size, has_record: true, is_local };
        let known = Arc::make_mut(&mut loaded.images);
        let replaced: Vec<IndexedImage> =
            names.into_iter().filter_map(|name| known.insert(name, entry)).collect();
        self.inner.save(&mut loaded)?;
        for old in replaced {
            self.inner.delete_unshared_content(&mut loaded, &old)?;
        }
        self.by_digest(&loaded.images, id).ok_or(CommitError::MissingBlob(id))
    }

    /// Deletes content that no image refers to, which an interrupted commit or removal leaves behind.
    pub(crate) fn remove_orphans(&self) -> Result<(), OpenError> {
        let Some(dir) = self.inner.existing_dir() else { return Ok(()) };
        // Writers hold both locks from installing content until the index refers to it.
        let mut loaded = self.inner.loaded.lock();
        let _lock = self.inner.write_lock()?;
        self.inner.refresh(&mut loaded)?;
        let mut needed = HashSet::new();
        for image in loaded.images.values() {
            needed.insert(blob_path(&dir, &image.digest));
            if image.has_record && needed.insert(record_path(&dir, &image.digest)) {
                // Without its record, any blob may belong to the image.
                let Ok(record) = read_record(&dir, &image.digest) else { return Ok(()) };
                needed.extend(record.parts().map(|digest| blob_path(&dir, &digest)));
            }
        }
        for sub in ["blobs/sha256", "images"] {
            let paths = fs::read_dir(dir.join(sub)).into_iter().flatten().flatten().map(|entry| entry.path());
            paths
                .filter(|path| path.is_file() && !needed.contains(path))
                .try_for_each(|path| disk::remove(&path))?;
        }
        sweep_roots(&dir);
        Ok(())
    }
}

/// Links a synced file into the store, or copies it atomically: later commits trust any blob that exists.
pub(super) fn install_blob(from: &Path, to: &Path) -> io::Result<()> {
    fs::hard_link(from, to).or_else(|_| {
        durable::write_with(to, durable::PRIVATE, |file| io::copy(&mut File::open(from)?, file).map(drop))
    })
}

/// Opens an image's root with a shared lock, which prevents its deletion.
fn open_root(path: PathBuf) -> Result<Root, ReadError> {
    let lock = File::open(&path).map_err(DiskError::new("read", &path))?;
    flock(&lock, FlockOperation::LockShared).map_err(Into::into).map_err(DiskError::new("lock", &path))?;
    Ok(Root { path: Arc::new(path), _lock: Arc::new(lock) })
}

impl Inner {
    /// The store's directory, if it has one yet.
    pub(super) fn existing_dir(&self) -> Option<PathBuf> {
        match &self.dir {
            Some(dir) => Some(dir.clone()),
            None => Some(self.scratch.lock().as_ref()?.path().to_owned()),
        }
    }

    /// Returns the store's directory, creating it and its subdirectories if needed.
    fn content_dir(&self) -> Result<PathBuf, DiskError> {
        let dir = match &self.dir {
            Some(dir) => dir.clone(),
            None => {
                let mut scratch = self.scratch.lock();
                let dir = match scratch.take() {
                    Some(dir) => dir,
                    None => tempfile::Builder::new()
                        .prefix("coracle-images-")
                        .tempdir()
                        .map_err(DiskError::new("create directory in", &std::env::temp_dir()))?,
                };
                scratch.insert(dir).path().to_owned()
            }
        };
        for sub in ["blobs/sha256", "images", "roots"] {
            disk::create_dir(&dir.join(sub))?;
        }
        Ok(dir)
    }

    /// Deletes an unreferenced image's content, except what other images share.
    pub(super) fn delete_unshared_content(
        &self,
        loaded: &mut Loaded,
        image: &IndexedImage,
    ) -> Result<(), DiskError> {
        let id = image.digest;
        if loaded.images.values().any(|entry| entry.digest == id) {
            return Ok(());
        }
        loaded.in_memory.remove(&id);
        self.verified.lock().remove(&id);
        let Some(dir) = self.existing_dir() else {
            self.code.remove(&id);
            return Ok(());
        };
        let parts = |entry: &IndexedImage| {
            let record = entry.has_record.then(|| read_record(&dir, &entry.digest).ok()).flatten();
            record.iter().flat_map(Record::parts).chain([entry.digest]).collect::<Vec<_>>()
        };
        let gone = parts(image);
        let needed: HashSet<Digest> = loaded.images.values().flat_map(parts).collect();
        let builtins = self.builtins.read();
        for digest in gone.iter().filter(|digest| !needed.contains(digest)) {
            disk::remove(&blob_path(&dir, digest))?;
            if !builtins.values().any(|builtin| builtin.digest == *digest) {
                self.code.remove(digest);
            }
        }
        disk::remove(&record_path(&dir, &id))?;
        sweep_roots(&dir);
        Ok(())
    }
}

/// Deletes the roots of removed images, unless a container still uses them.
fn sweep_roots(dir: &Path) {
    for entry in fs::read_dir(dir.join("roots")).into_iter().flatten().flatten() {
        let path = entry.path();
        let hex = entry.file_name().to_string_lossy().into_owned();
        if dir.join("images").join(format!("{hex}.json")).exists() {
            continue;
        }
        let free = File::open(&path)
            .is_ok_and(|root| flock(&root, FlockOperation::NonBlockingLockExclusive).is_ok());
        if free && let Err(error) = fs::remove_dir_all(&path) {
            tracing::warn!(path = %path.display(), %error, "failed to delete files of removed image");
        }
    }
}
