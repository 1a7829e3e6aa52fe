//! The content store: images by digest, and the references that resolve to them.
//!
//! State: built-in modules (static bytes, never on disk), and loaded ones, on disk or, for
//! a store without a directory, in memory. A loaded name hides a built-in one, so that a
//! user may replace a sample. Images from registries are in `store/content.rs`.

mod access;
mod account;
mod bases;
mod builtin;
mod content;
mod integrity;
mod usage;

use std::collections::{HashMap, HashSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use coracle_util::corruption;
use parking_lot::{Mutex, RwLock};

use crate::disk::{self, DiskError};
use crate::index::{self, Images, IndexedImage, OpenError, Stamp};
use crate::module_size::{describe_module_limit, mebibytes, module_bytes_max};
use crate::weak_map::WeakMap;
use crate::{CodeCache, Digest, InvalidReference, Reference};

pub use access::PrivateImage;
pub(crate) use account::{DiskAccount, NAMESPACES_DIR};
pub use builtin::{Builtin, BuiltinEntry, StaticBytes};
pub(crate) use content::{CommitError, NewImage, Record};
pub use content::{Image, Module, Root};
pub(crate) use integrity::{Repair, tree_checksum};
pub(crate) use usage::measure;
pub use usage::{SHARE_BYTES_MIN, SpaceError, Usage};

/// Modules under their names. Clones share one store.
#[derive(Clone, Debug)]
pub struct Store {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    builtins: RwLock<HashMap<Reference, Builtin>>,
    loaded: Mutex<Loaded>,
    dir: Option<PathBuf>,
    /// Temporary directory for pulls into an in-memory store; created on first use.
    scratch: Mutex<Option<tempfile::TempDir>>,
    code: CodeCache,
    /// The images whose record and files this process has checked.
    verified: Mutex<HashSet<Digest>>,
    /// Held during an image's check, so that pods that start together share it.
    verifying: WeakMap<Digest, Mutex<()>>,
    /// The accounts of the namespaces that are writing.
    accounts: WeakMap<String, DiskAccount>,
    /// The disk usage of blobs and roots, and the index that it was measured for.
    measured: Mutex<Option<(Arc<Images>, Usage)>>,
}

#[derive(Debug, Default)]
struct Loaded {
    /// Copy-on-write, so readers keep a consistent snapshot.
    images: Arc<Images>,
    /// The stamp of the index file that `images` was read from.
    stamp: Option<Stamp>,
    /// Modules of a store without a directory.
    in_memory: HashMap<Digest, Bytes>,
}

/// An image and all its references.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageInfo {
    /// SHA-256 of its manifest, or of a module that was loaded as it is.
    pub id: Digest,
    /// Names with tags, sorted.
    pub repo_tags: Vec<String>,
    /// Repositories with this digest, sorted.
    pub repo_digests: Vec<String>,
    /// Its size in a registry, in bytes.
    pub size: u64,
    /// Embedded in the binary: cannot be removed, and uses no disk space.
    pub builtin: bool,
    /// Whether it has a manifest. A module that was loaded as it is, or is built in, has none.
    pub has_manifest: bool,
}

/// A module could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The image reference is invalid.
    #[error(transparent)]
    Name(#[from] InvalidReference),
    /// A name to load under needs a tag; a digest is computed, not chosen.
    #[error("cannot load an image under digest reference {0}: specify a name with a tag")]
    ByDigest(Reference),
    /// It is not WebAssembly.
    #[error("{name} is not a WebAssembly module: {problem}")]
    NotWasm {
        /// The requested image name.
        name: String,
        /// The parser's error message.
        problem: String,
    },
    /// It is too large.
    #[error("{name} is too large: {} exceeds {}", mebibytes(*.size as u64), describe_module_limit())]
    TooLarge {
        /// The requested image name.
        name: String,
        /// Its size in bytes.
        size: usize,
    },
    /// Its embedded layers are invalid, or could not be stored.
    #[error(transparent)]
    Layers(Box<dyn std::error::Error + Send + Sync>),
    /// The store could not be written.
    #[error(transparent)]
    Open(#[from] OpenError),
}

/// A module could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// No image has it.
    #[error("module {0} not found in the image store")]
    Absent(Digest),
    /// The stored file is corrupt.
    #[error("{0} is corrupt; pull or load the image again")]
    Corrupt(PathBuf),
    /// It could not be read.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// An image was not removed.
#[derive(Debug, thiserror::Error)]
pub enum RemoveError {
    /// The image is built in.
    #[error("image {0} is built in and cannot be removed")]
    Builtin(String),
    /// The store cannot be changed.
    #[error(transparent)]
    Open(#[from] OpenError),
}

impl From<DiskError> for LoadError {
    fn from(error: DiskError) -> Self {
        Self::Open(error.into())
    }
}

impl From<DiskError> for RemoveError {
    fn from(error: DiskError) -> Self {
        Self::Open(error.into())
    }
}

impl Store {
    /// Opens or creates the store in `dir`. Without one, the store is in memory and not persisted.
    ///
    /// # Errors
    /// When the directory cannot be used or has an unsupported format.
    pub fn open(dir: Option<&Path>) -> Result<Self, OpenError> {
        Self::open_with_code_dir(dir, dir.map(|dir| dir.join("code")).as_deref())
    }

    /// Like [`Self::open`], with the code cache in `code`.
    pub(crate) fn open_with_code_dir(dir: Option<&Path>, code: Option<&Path>) -> Result<Self, OpenError> {
        if let Some(dir) = dir {
            disk::create_dir(dir)?;
            match prepare_dir(dir) {
                // The images on a full or read-only disk must remain usable.
                Err(OpenError::Disk(error)) if error.is_disk_fault() && dir.join("blobs").exists() => {
                    tracing::warn!(%error, cause = %error.source, "failed to repair the image store");
                }
                prepared => prepared?,
            }
        }
        let code = match CodeCache::open(code) {
            Err(error) if error.is_disk_fault() => {
                tracing::warn!(%error, cause = %error.source, "compiled code will not be cached");
                CodeCache::open(None)
            }
            opened => opened,
        };
        Self::with_code(dir, code?)
    }

    /// Creates a non-persistent store, in memory or in a new `dir` that other processes may load images into.
    /// Only the code cache in `code` persists, shared with other such stores; it is disabled if that
    /// directory is unusable.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn ephemeral(dir: Option<&Path>, code: Option<&Path>) -> Result<Self, OpenError> {
        if let Some(dir) = dir {
            disk::create_dir(&dir.join("blobs/sha256"))?;
        }
        let code = CodeCache::open(code).or_else(|error| {
            tracing::debug!(%error, "failed to open code cache; compiled code will not be persisted");
            CodeCache::open(None)
        });
        Self::with_code(dir, code?)
    }

    fn with_code(dir: Option<&Path>, code: CodeCache) -> Result<Self, OpenError> {
        let inner = Inner {
            builtins: RwLock::default(),
            loaded: Mutex::default(),
            dir: dir.map(Path::to_path_buf),
            scratch: Mutex::default(),
            code,
            verified: Mutex::default(),
            verifying: WeakMap::default(),
            accounts: WeakMap::default(),
            measured: Mutex::default(),
        };
        inner.refresh(&mut inner.loaded.lock())?;
        Ok(Self { inner: Arc::new(inner) })
    }

    /// The compiled code that belongs to this store's modules.
    pub fn code_cache(&self) -> &CodeCache {
        &self.inner.code
    }

    /// Registers a module embedded in the binary.
    ///
    /// # Errors
    /// If `reference` is invalid.
    pub fn add_builtin(&self, reference: &str, builtin: Builtin) -> Result<(), InvalidReference> {
        self.inner.builtins.write().insert(reference.parse()?, builtin);
        Ok(())
    }

    /// Stores a module without embedded layers under `reference`, retagging if that name exists. It is on disk on return.
    ///
    /// # Errors
    /// See [`LoadError`]; nothing has changed then.
    pub fn load(&self, module: &[u8], reference: &str) -> Result<ImageInfo, LoadError> {
        let name = check_load(module, reference)?;
        let entry = IndexedImage {
            digest: Digest::of(module),
            size: module.len() as u64,
            has_record: false,
            is_local: true,
        };
        let mut loaded = self.inner.loaded.lock();
        let _lock = self.inner.write_lock()?;
        self.inner.refresh(&mut loaded)?;
        match &self.inner.dir {
            Some(dir) => {
                disk::check_reserve(dir, entry.size)?;
                disk::replace(&content::blob_path(dir, &entry.digest), &[module])?;
            }
            None => {
                let bytes = Bytes::copy_from_slice(module);
                loaded.in_memory.insert(entry.digest, bytes);
            }
        }
        let replaced = Arc::make_mut(&mut loaded.images).insert(name, entry);
        self.inner.save(&mut loaded)?;
        if let Some(old) = replaced {
            self.inner.delete_unshared_content(&mut loaded, &old)?;
        }
        self.by_digest(&loaded.images, entry.digest)
            .ok_or_else(|| OpenError::Corrupt { path: PathBuf::from("index.json") }.into())
    }

    /// If `reference` names a loaded module by digest, stores that name, so that the module remains when its tag moves.
    /// Other images have such a name from the start.
    ///
    /// # Errors
    /// When the store cannot be written.
    pub fn retain_by_digest(&self, reference: &str) -> Result<(), OpenError> {
        let name =
            reference.parse::<Reference>().ok().and_then(|name| Some(name.with_digest(name.digest()?)));
        let Some(name) = name.filter(|name| !self.loaded_images().contains_key(name)) else { return Ok(()) };
        let mut loaded = self.inner.loaded.lock();
        let _lock = self.inner.write_lock()?;
        self.inner.refresh(&mut loaded)?;
        let tagged =
            loaded.images.iter().find(|(tag, entry)| entry.is_local && tag.with_digest(entry.digest) == name);
        if let Some((_, &entry)) = tagged {
            Arc::make_mut(&mut loaded.images).insert(name, entry);
            self.inner.save(&mut loaded)?;
        }
        Ok(())
    }

    /// Looks up an image by reference or id (`sha256:…`).
    pub fn resolve(&self, reference: &str) -> Option<ImageInfo> {
        self.find(&self.loaded_images(), reference)
    }

    /// Like `resolve`, but only for locally loaded or built-in images, which are never pulled.
    pub fn resolve_local(&self, reference: &str) -> Option<ImageInfo> {
        let loaded = self.loaded_images();
        let image = self.find(&loaded, reference)?;
        // An id would also parse as `name:tag`.
        let name = reference.parse::<Reference>().ok().filter(|_| reference.parse::<Digest>().is_err());
        let is_local = match name {
            // The id of a pulled image must not bypass the registry's authorization.
            None => image.builtin || loaded.values().any(|entry| entry.digest == image.id && entry.is_local),
            Some(name) if name.digest().is_some() => !image.has_manifest,
            Some(name) => loaded.get(&name).is_none_or(|entry| entry.is_local),
        };
        is_local.then_some(image)
    }

    fn find(&self, loaded: &Images, reference: &str) -> Option<ImageInfo> {
        if let Ok(digest) = reference.parse::<Digest>() {
            return self.by_digest(loaded, digest);
        }
        let name: Reference = reference.parse().ok()?;
        // A digest takes precedence over a tag. It may be the digest of an index.
        if let Some(digest) = name.digest() {
            let id = loaded.get(&name.with_digest(digest)).map_or(digest, |entry| entry.digest);
            return self.by_digest(loaded, id);
        }
        let digest = loaded.get(&name).map(|entry| entry.digest);
        let digest = digest.or_else(|| Some(self.inner.builtins.read().get(&name)?.digest))?;
        self.by_digest(loaded, digest)
    }

    /// Lists all images, sorted by id.
    pub fn list(&self) -> Vec<ImageInfo> {
        self.select(&self.loaded_images(), |_| true)
    }

    /// The ids of the images that came from a registry.
    pub fn pulled_ids(&self) -> Vec<String> {
        self.loaded_images()
            .values()
            .filter(|entry| !entry.is_local)
            .map(|entry| entry.digest.to_string())
            .collect()
    }

    /// The images whose digest matches `predicate`, sorted by id.
    fn select(&self, loaded: &Images, predicate: impl Fn(&Digest) -> bool) -> Vec<ImageInfo> {
        let mut images: HashMap<Digest, ImageInfo> = HashMap::new();
        let builtins = self.inner.builtins.read();
        for (name, entry) in loaded.iter().filter(|(_, entry)| predicate(&entry.digest)) {
            let image = image(&mut images, entry.digest, entry.size);
            image.has_manifest |= entry.has_record;
            image.add_name(name);
        }
        for (name, builtin) in builtins.iter().filter(|(_, builtin)| predicate(&builtin.digest)) {
            let image = image(&mut images, builtin.digest, builtin.module.size());
            image.builtin = true;
            if !loaded.contains_key(name) {
                image.add_name(name);
            }
        }
        let mut list: Vec<ImageInfo> = images.into_values().collect();
        for image in &mut list {
            image.repo_tags.sort();
            image.repo_digests.sort();
            image.repo_digests.dedup();
        }
        list.sort_by_key(|image| image.id);
        list
    }

    /// The module's bytes. Those from disk are checked against their digest. If that fails, the images that
    /// contain the module are removed, so that they are pulled again.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn module(&self, id: &Digest) -> Result<Bytes, ReadError> {
        let builtin = self.inner.builtins.read();
        if let Some(builtin) = builtin.values().find(|builtin| builtin.digest == *id) {
            return Ok(builtin.module.read());
        }
        drop(builtin);
        if let Some(module) = self.inner.loaded.lock().in_memory.get(id) {
            return Ok(module.clone());
        }
        let dir = self.inner.existing_dir().ok_or(ReadError::Absent(*id))?;
        let path = content::blob_path(&dir, id);
        let error = match disk::read(&path)? {
            Some(bytes) if Digest::of(&bytes) == *id => return Ok(bytes.into()),
            Some(_) => ReadError::Corrupt(path),
            None => ReadError::Absent(*id),
        };
        self.discard_module(&dir, id);
        Err(error)
    }

    /// Removes an image, given any of its names or its id, with all its names and its
    /// compiled code. False when there was none.
    ///
    /// # Errors
    /// When it is built in, or the store cannot be written.
    pub fn remove(&self, reference: &str) -> Result<bool, RemoveError> {
        let Some(image) = self.resolve(reference) else {
            return Ok(false);
        };
        if image.builtin {
            return Err(RemoveError::Builtin(reference.to_owned()));
        }
        let mut loaded = self.inner.loaded.lock();
        let _lock = self.inner.write_lock()?;
        self.inner.refresh(&mut loaded)?;
        let names = Arc::make_mut(&mut loaded.images);
        let removed = names.extract_if(.., |_, entry| entry.digest == image.id).last();
        self.inner.save(&mut loaded)?;
        if let Some((_, entry)) = removed {
            self.inner.delete_unshared_content(&mut loaded, &entry)?;
        }
        Ok(true)
    }

    /// Removes one reference of a loaded or pulled image, and the image with its last tag. Returns `false` if
    /// the reference does not exist.
    ///
    /// # Errors
    /// When the name is built in, or the store cannot be written.
    pub fn untag(&self, reference: &str) -> Result<bool, RemoveError> {
        let Ok(name) = reference.parse::<Reference>() else {
            return Ok(false);
        };
        let mut loaded = self.inner.loaded.lock();
        let _lock = self.inner.write_lock()?;
        self.inner.refresh(&mut loaded)?;
        let names = Arc::make_mut(&mut loaded.images);
        let Some(entry) = names.remove(&name) else {
            let builtin = self.inner.builtins.read().contains_key(&name);
            return if builtin { Err(RemoveError::Builtin(reference.to_owned())) } else { Ok(false) };
        };
        let is_same = |other: &IndexedImage| other.digest == entry.digest;
        if !names.iter().any(|(name, other)| name.tag().is_some() && is_same(other)) {
            names.retain(|_, other| !is_same(other));
        }
        self.inner.save(&mut loaded)?;
        self.inner.delete_unshared_content(&mut loaded, &entry)?;
        Ok(true)
    }

    /// Where the store is, if on disk.
    pub fn dir(&self) -> Option<&Path> {
        self.inner.dir.as_deref()
    }

    fn by_digest(&self, loaded: &Images, digest: Digest) -> Option<ImageInfo> {
        self.select(loaded, |one| *one == digest).pop()
    }

    /// Returns the current index, or the last known one if the file cannot be read.
    fn loaded_images(&self) -> Arc<Images> {
        let mut loaded = self.inner.loaded.lock();
        if let Err(error) = self.inner.refresh(&mut loaded) {
            tracing::warn!(%error, "failed to read image index; using the last known index");
        }
        Arc::clone(&loaded.images)
    }
}

impl Inner {
    fn refresh(&self, loaded: &mut Loaded) -> Result<(), OpenError> {
        let Some(path) = self.index_path() else {
            return Ok(());
        };
        let stamp = index::file_stamp(&path)?;
        if stamp != loaded.stamp {
            match index::read(&path) {
                Ok(_) if stamp.is_none() => {
                    tracing::warn!(path = %path.display(), "image index is missing; using the last known index")
                }
                Ok(images) => loaded.images = Arc::new(images),
                // The next write replaces the file.
                Err(OpenError::Corrupt { .. }) => {
                    corruption::report(&path, "using the last known image index")
                }
                Err(error) => return Err(error),
            }
            loaded.stamp = stamp;
        }
        Ok(())
    }

    fn save(&self, loaded: &mut Loaded) -> Result<(), DiskError> {
        if let Some(path) = self.index_path() {
            index::write(&path, &loaded.images)?;
            loaded.stamp = index::file_stamp(&path)?;
        }
        Ok(())
    }

    fn write_lock(&self) -> Result<Option<fs::File>, DiskError> {
        self.dir.as_ref().map(|dir| disk::lock(&dir.join("lock"))).transpose()
    }

    fn index_path(&self) -> Option<PathBuf> {
        self.dir.as_ref().map(|dir| dir.join("index.json"))
    }
}

impl ImageInfo {
    fn add_name(&mut self, name: &Reference) {
        if name.digest().is_some() {
            self.repo_digests.push(name.to_string());
            return;
        }
        self.repo_tags.push(name.to_string());
        self.repo_digests.push(name.with_digest(self.id).to_string());
    }
}

/// Checks the format of a store's directory, and creates or repairs its files.
fn prepare_dir(dir: &Path) -> Result<(), OpenError> {
    index::check_version(dir)?;
    disk::create_dir(&dir.join("blobs/sha256"))?;
    let _lock = disk::lock(&dir.join("lock"))?;
    Ok(index::repair(&dir.join("index.json"))?)
}

fn image(images: &mut HashMap<Digest, ImageInfo>, id: Digest, size: u64) -> &mut ImageInfo {
    images.entry(id).or_insert_with(|| ImageInfo {
        id,
        repo_tags: Vec::new(),
        repo_digests: Vec::new(),
        size,
        builtin: false,
        has_manifest: false,
    })
}

/// Checks a module and the name to load it under.
pub(crate) fn check_load(module: &[u8], reference: &str) -> Result<Reference, LoadError> {
    let name: Reference = reference.parse()?;
    if name.digest().is_some() {
        return Err(LoadError::ByDigest(name));
    }
    check_module(module, reference)?;
    crate::embedded::check_absent(module).map_err(|error| LoadError::Layers(error.into()))?;
    Ok(name)
}

/// Parses and validates the whole module, so that an invalid module is rejected before it reaches a node.
fn check_module(module: &[u8], name: &str) -> Result<(), LoadError> {
    if module.len() > module_bytes_max() {
        return Err(LoadError::TooLarge { name: name.to_owned(), size: module.len() });
    }
    let not_wasm = |problem| LoadError::NotWasm { name: name.to_owned(), problem };
    if !module.starts_with(b"\0asm") {
        return Err(not_wasm("missing \\0asm magic number".to_owned()));
    }
    wasmparser::Validator::new_with_features(wasmparser::WasmFeatures::all())
        .validate_all(module)
        .map(|_| ())
        .map_err(|error| not_wasm(error.to_string()))
}

#[cfg(test)]
mod tests;
