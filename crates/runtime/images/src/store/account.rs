//! Charges what a namespace writes to its share of the disk.
//!
//! A namespace pays for its unfinished downloads, and for the record, blobs, files and compiled code of each image
//! that it was the first to pull. The files are the only lasting state: an account measures them at its first charge,
//! adds each later one, and measures again before it rejects a write.

use std::collections::{BTreeSet, HashSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use coracle_util::disk_reserve::Unreserved;
use parking_lot::Mutex;

use super::content::record_path;
use super::{ImageInfo, Record, SpaceError, Store, Usage, measure};
use crate::{CODE_BYTES_MAX, CompilationTarget, Digest, DiskError, disk};

/// The directory in `ingest/` that has one for each namespace.
pub(crate) const NAMESPACES_DIR: &str = "namespaces";
/// The most compiled code that a namespace can cache, in bytes. Its least recently used code is evicted.
const NAMESPACE_CODE_BYTES_MAX: u64 = CODE_BYTES_MAX / 2;

/// The disk usage of a namespace while it writes.
#[derive(Debug)]
pub(crate) struct DiskAccount {
    store: Store,
    /// `None` for the administrator's own pulls and loads.
    namespace: Option<String>,
    dir: PathBuf,
    /// An upper bound; `None` until it is measured.
    held: Mutex<Option<Usage>>,
    /// Held during a measurement, so that writers share it.
    measuring: Mutex<()>,
    /// The digests that each running download needs.
    needed: Mutex<Vec<Weak<Vec<Digest>>>>,
}

impl Store {
    /// The namespace that an image is charged to.
    pub fn owner(&self, image: &ImageInfo) -> Option<String> {
        self.record(&image.id)?.owner
    }

    /// Caches compiled code, if any namespace that owns an image with the module has space for it. Blocking.
    ///
    /// # Errors
    /// If there is no space, or the file cannot be written.
    pub fn cache_code(
        &self,
        module: &Digest,
        target: &CompilationTarget,
        code: &[u8],
    ) -> Result<(), SpaceError> {
        let mut charged = Ok(());
        for namespace in self.module_owners(module) {
            charged = self.charge_code(&namespace, code.len() as u64);
            if charged.is_ok() {
                break;
            }
        }
        charged?;
        Ok(self.code_cache().put(module, target, code)?)
    }

    /// The account for a download of `bytes` of a module's code. A full namespace must not block the other owners.
    pub(crate) fn code_account(&self, module: &Digest, bytes: u64) -> Result<Arc<DiskAccount>, DiskError> {
        let mut owners = self.module_owners(module);
        let last = owners.pop_last().unwrap_or_default();
        for namespace in owners {
            let account = self.account(&namespace)?;
            if account.make_room(Usage::of_file(bytes)).is_ok() {
                return Ok(account);
            }
        }
        self.account(&last)
    }

    /// Whether `namespace` has unfinished downloads.
    pub fn has_downloads(&self, namespace: &str) -> bool {
        let dir = self.inner.existing_dir().map(|dir| namespace_dir(&dir.join("ingest"), namespace));
        dir.and_then(|dir| fs::read_dir(dir).ok()).is_some_and(|mut entries| entries.next().is_some())
    }

    /// Deletes the unfinished downloads of `namespace`, except those of running pulls. Blocking.
    ///
    /// # Errors
    /// If the namespace's directory cannot be used.
    pub fn remove_downloads(&self, namespace: &str) -> Result<(), DiskError> {
        self.account(namespace)?.remove_abandoned_downloads(None);
        Ok(())
    }

    /// The account of `namespace`. The empty name is the administrator.
    pub(crate) fn account(&self, namespace: &str) -> Result<Arc<DiskAccount>, DiskError> {
        let mut dir = self.ingest_dir()?;
        if !namespace.is_empty() {
            dir = namespace_dir(&dir, namespace);
            disk::create_dir(&dir)?;
        }
        Ok(self.inner.accounts.get_or_create(namespace.to_owned(), || DiskAccount {
            store: self.clone(),
            namespace: (!namespace.is_empty()).then(|| namespace.to_owned()),
            dir,
            held: Mutex::default(),
            measuring: Mutex::default(),
            needed: Mutex::default(),
        }))
    }

    /// The owners of the images that contain `module`. Empty if the administrator has provided it too.
    pub(crate) fn module_owners(&self, module: &Digest) -> BTreeSet<String> {
        if self.resolve(&module.to_string()).is_some() {
            return BTreeSet::new();
        }
        let owners: Option<BTreeSet<String>> = self
            .records()
            .filter(|(_, record)| record.modules.iter().any(|listed| listed.digest == *module))
            .map(|(_, record)| record.owner)
            .collect();
        owners.unwrap_or_default()
    }

    fn charge_code(&self, namespace: &str, bytes: u64) -> Result<(), SpaceError> {
        let modules = modules_of(&self.records_of(namespace));
        self.code_cache().evict_among(&modules, NAMESPACE_CODE_BYTES_MAX.saturating_sub(bytes));
        self.account(namespace)?.charge(Usage::of_file(bytes))
    }

    fn record_usage(&self, id: &Digest) -> Option<Usage> {
        let file = record_path(&self.inner.existing_dir()?, id).metadata().ok()?;
        Some(Usage::of_file(file.len()))
    }

    fn records_of(&self, namespace: &str) -> Vec<(Digest, Record)> {
        self.records().filter(|(_, record)| record.owner.as_deref() == Some(namespace)).collect()
    }

    fn records(&self) -> impl Iterator<Item = (Digest, Record)> {
        let images = self.loaded_images();
        let ids: HashSet<Digest> =
            images.values().filter(|image| image.has_record).map(|image| image.digest).collect();
        ids.into_iter().filter_map(|id| Some((id, self.record(&id)?)))
    }
}

impl DiskAccount {
    pub(crate) fn namespace(&self) -> Option<&str> {
        self.namespace.as_deref()
    }

    /// The directory for the namespace's downloads and scratch files.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Keeps the downloads whose names contain one of `digests` while the result exists.
    pub(crate) fn protect(&self, digests: Vec<Digest>) -> Arc<Vec<Digest>> {
        let digests = Arc::new(digests);
        let mut needed = self.needed.lock();
        needed.retain(|digests| digests.strong_count() > 0);
        needed.push(Arc::downgrade(&digests));
        digests
    }

    /// Accounts for a write that is about to happen. Blocks if the namespace must be measured.
    pub(crate) fn charge(&self, more: Usage) -> Result<(), SpaceError> {
        if self.try_charge(more) {
            return Ok(());
        }
        self.make_room(more)?;
        *self.held.lock().get_or_insert_default() += more;
        Ok(())
    }

    /// Like [`Self::charge`], but returns `false` instead of blocking.
    pub(crate) fn try_charge(&self, more: Usage) -> bool {
        match &mut *self.held.lock() {
            Some(held) if self.check(*held, more).is_ok() => {
                *held += more;
                true
            }
            _ => false,
        }
    }

    /// Checks that `more` would fit, and deletes the namespace's abandoned downloads if that is necessary. Blocking.
    pub(crate) fn make_room(&self, more: Usage) -> Result<(), SpaceError> {
        let _measuring = self.measuring.lock();
        let known = *self.held.lock();
        if self.check(known.unwrap_or_else(|| self.measure()), more).is_ok() {
            return Ok(());
        }
        if self.check(self.measure(), more).is_ok() {
            return Ok(());
        }
        self.remove_abandoned_downloads(None);
        self.check(self.measure(), more)
    }

    /// Deletes the namespace's downloads that no running pull needs: all of them, or those of `only` these blobs. Blocking.
    pub(crate) fn remove_abandoned_downloads(&self, only: Option<&[Digest]>) {
        // The administrator's directory is shared with other processes.
        if self.namespace.is_none() {
            return;
        }
        // Held throughout, so that no pull starts to use a file that is about to be deleted.
        let needed = self.needed.lock();
        let running: Vec<_> = needed.iter().filter_map(Weak::upgrade).collect();
        for entry in fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_among = |digests: &[Digest]| digests.iter().any(|digest| name.contains(&digest.to_hex()));
            if only.is_none_or(is_among)
                && !running.iter().any(|digests| is_among(digests))
                && entry.path().is_file()
                && let Err(error) = disk::remove(&entry.path())
            {
                tracing::debug!(%error, "failed to remove abandoned download");
            }
        }
    }

    fn check(&self, held: Usage, more: Usage) -> Result<(), SpaceError> {
        let free = Unreserved::at(&self.dir).map_err(DiskError::new("measure", &self.dir))?;
        held.check_share(self.namespace(), more, free)
    }

    /// Measures and records what the namespace holds.
    fn measure(&self) -> Usage {
        let mut usage = Usage::default();
        if let Some(namespace) = &self.namespace {
            // First, so that an image that is committed meanwhile is not missed.
            usage += measure(std::slice::from_ref(&self.dir));
            let records = self.store.records_of(namespace);
            let blobs: HashSet<Digest> =
                records.iter().flat_map(|(id, record)| record.parts().chain([*id])).collect();
            for file in blobs.iter().filter_map(|blob| self.store.existing_blob_path(blob)?.metadata().ok()) {
                usage += Usage::of_file(file.len());
            }
            for (id, record) in &records {
                usage += self.store.record_usage(id).unwrap_or_default();
                usage += record.root_usage.unwrap_or_default();
            }
            usage += self.store.code_cache().usage_of(&modules_of(&records));
        }
        *self.held.lock() = Some(usage);
        usage
    }
}

fn namespace_dir(ingest: &Path, namespace: &str) -> PathBuf {
    ingest.join(NAMESPACES_DIR).join(Digest::of(namespace.as_bytes()).to_hex())
}

fn modules_of(records: &[(Digest, Record)]) -> HashSet<Digest> {
    records.iter().flat_map(|(_, record)| &record.modules).map(|module| module.digest).collect()
}
