//! Blobs and in-progress uploads on this server's disk. Both count toward the quota and their namespace's share.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use axum::body::Body;
use coracle_images::{Digest, SpaceError, Usage};
use coracle_util::disk_reserve::Unreserved;
use coracle_util::durable;
use futures::StreamExt;
use http::StatusCode;
use parking_lot::Mutex;
use rustix::fs::{FlockOperation, flock};
use tokio::io::AsyncWriteExt;

use crate::response::RegistryError;
use crate::shares::{Shares, Space};

/// How long an upload may stall.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Largest blob, in bytes.
pub(crate) const BLOB_BYTES_MAX: u64 = 2 << 30;
/// Unfinished uploads are removed after this long without a write.
const UPLOAD_AGE_MAX: Duration = Duration::from_secs(24 * 3600);
/// The same when their namespace needs the space.
const UPLOAD_AGE_SHORT: Duration = Duration::from_secs(600);
/// Maximum unfinished uploads of a namespace on one server. Further ones get 429.
const UPLOADS_MAX: usize = 1000;
/// Minimum age before a blob is garbage collected, unless its space is needed.
pub(crate) const BLOB_AGE_MIN: Duration = Duration::from_secs(3600);
/// For how long a blob is served without being checked against its digest again.
const VERIFIED_FOR: Duration = Duration::from_secs(60);

pub(crate) struct Blobs {
    dir: PathBuf,
    /// Whether blobs are fsynced before they are acknowledged.
    durable: bool,
    quota: u64,
    used: OnceLock<AtomicU64>,
    shares: Arc<Shares>,
    /// When each blob was last checked against its digest.
    verified: Mutex<HashMap<Digest, Instant>>,
    /// During a sweep, the blobs that were looked up since it began. They may have links that it has not read.
    spared: Mutex<Option<HashSet<Digest>>>,
}

/// The file of an upload.
#[derive(Clone)]
pub(crate) struct Upload {
    pub(crate) path: PathBuf,
    namespace: Option<String>,
    /// Whether its bytes count toward the quota. Those of a replica do so only once it is complete.
    is_counted: bool,
}

/// Removes an upload that no other request knows, unless it is taken out first.
pub(crate) struct RemoveOnDrop<'a>(pub(crate) &'a Blobs, pub(crate) Option<&'a Upload>);

impl Drop for RemoveOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(upload) = self.1 {
            // If this fails, garbage collection removes the file.
            let _ = self.0.remove_upload(upload);
        }
    }
}

fn space_error(error: SpaceError) -> RegistryError {
    let message = format!("{error}; delete unused images");
    RegistryError::new(StatusCode::INSUFFICIENT_STORAGE, "DENIED", message)
}

fn disk_error(error: io::Error) -> RegistryError {
    if error.kind() == io::ErrorKind::StorageFull {
        return RegistryError::new(StatusCode::INSUFFICIENT_STORAGE, "DENIED", "the registry disk is full");
    }
    RegistryError::internal("access blob storage")(error.into())
}

impl Blobs {
    /// Uses `dir`, which is created on the first write.
    pub(crate) fn new(dir: PathBuf, durable: bool, quota: u64) -> Self {
        Self {
            dir,
            durable,
            quota,
            used: OnceLock::new(),
            shares: Arc::default(),
            verified: Mutex::default(),
            spared: Mutex::default(),
        }
    }

    fn path(&self, digest: &Digest) -> PathBuf {
        self.dir.join("blobs/sha256").join(digest.to_hex())
    }

    /// The path of a blob, unless it is missing or does not have its `size`. If the caller knows of a link to the
    /// blob, the file remains as long as that link.
    pub(crate) fn find(&self, digest: &Digest, size: u64) -> Option<PathBuf> {
        if let Some(spared) = self.spared.lock().as_mut() {
            spared.insert(*digest);
        }
        Some(self.path(digest)).filter(|path| path.metadata().is_ok_and(|file| file.len() == size))
    }

    /// Checks a blob unless another request has recently started to, so that requests cannot multiply the work.
    pub(crate) async fn verify_if_due(&self, digest: &Digest) -> Result<(), RegistryError> {
        {
            let mut verified = self.verified.lock();
            if verified.get(digest).is_some_and(|at| at.elapsed() < VERIFIED_FOR) {
                return Ok(());
            }
            verified.insert(*digest, Instant::now());
        }
        self.verify(digest).await
    }

    /// Checks a blob against its digest. A corrupt one is removed, even if the caller is canceled, and then counts as
    /// lost.
    pub(crate) async fn verify(&self, digest: &Digest) -> Result<(), RegistryError> {
        let path = self.path(digest);
        let expected = *digest;
        let is_intact = tokio::task::spawn_blocking(move || {
            if hash(&path)?.0 == expected {
                return Ok(true);
            }
            tracing::warn!(path = %path.display(), "removing corrupt blob");
            durable::remove_file(&path).map(|_| false)
        });
        let is_intact =
            is_intact.await.map_err(|error| RegistryError::internal("verify blob")(error.into()))?;
        self.verified.lock().remove(digest);
        match is_intact {
            Ok(true) => _ = self.verified.lock().insert(*digest, Instant::now()),
            Ok(false) => self.used().store(self.size(), Ordering::Relaxed),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(disk_error(error)),
        }
        Ok(())
    }

    /// Logs that a blob is missing here and that no other server has supplied it.
    pub(crate) fn report_lost(&self, digest: &Digest) {
        let path = self.path(digest);
        tracing::warn!(path = %path.display(), "blob is missing; start the other servers, or push the image again");
    }

    /// Whether `bytes` more would fit within the quota.
    pub(crate) fn fits_quota(&self, bytes: u64) -> bool {
        self.used().load(Ordering::Relaxed).saturating_add(bytes) <= self.quota
    }

    /// Checks that an upload of `bytes` would fit the quota, the disk, and the share of `namespace`.
    pub(crate) fn check_room(&self, namespace: Option<&str>, bytes: u64) -> Result<(), RegistryError> {
        if !self.fits_quota(bytes) {
            return Err(self.quota_exceeded());
        }
        self.shares.check(namespace, Usage::of_bytes(bytes), self.space()?).map_err(space_error)
    }

    fn space(&self) -> Result<Space, RegistryError> {
        // The directory is created on the first write.
        let existing = self.dir.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("."));
        let disk = Unreserved::at(existing).map_err(disk_error)?;
        Ok(Space { disk, quota_bytes: self.quota, used_bytes: self.used().load(Ordering::Relaxed) })
    }

    /// Whether [`Self::track`] has been called for `namespace`.
    pub(crate) fn is_tracked(&self, namespace: &str) -> bool {
        self.shares.is_tracked(namespace)
    }

    /// Starts to charge `namespace`, which has linked `blobs` of these sizes.
    pub(crate) fn track(&self, namespace: &str, blobs: impl Iterator<Item = (Digest, u64)>) {
        let uploads =
            self.uploads_of(namespace).filter_map(|entry| Some((entry.path(), entry.metadata().ok()?.len())));
        let files = blobs.map(|(digest, bytes)| (self.path(&digest), bytes)).chain(uploads);
        self.shares.track(namespace, files.collect());
    }

    /// Removes the uploads of `namespace` that have had no write for some minutes.
    pub(crate) fn remove_idle_uploads(&self, namespace: &str) {
        for entry in self.uploads_of(namespace).filter(|entry| is_older(entry, UPLOAD_AGE_SHORT)) {
            // It may have been resumed or removed meanwhile.
            let _ = self.cancel_upload(&Upload {
                path: entry.path(),
                namespace: Some(namespace.to_owned()),
                is_counted: true,
            });
        }
    }

    fn uploads_of(&self, namespace: &str) -> impl Iterator<Item = fs::DirEntry> {
        let suffix = upload_suffix(namespace);
        let entries = fs::read_dir(self.dir.join("uploads")).into_iter().flatten().flatten();
        entries.filter(move |entry| entry.file_name().to_string_lossy().ends_with(&suffix))
    }

    /// An upload belongs to the namespace in which it began.
    fn upload(&self, namespace: Option<&str>, id: &str) -> Upload {
        let name = format!("{id}{}", namespace.map(upload_suffix).unwrap_or_default());
        Upload {
            path: self.dir.join("uploads").join(name),
            namespace: namespace.map(str::to_owned),
            is_counted: true,
        }
    }

    fn charge(&self, upload: &Upload, more: Usage) -> Result<(), RegistryError> {
        self.shares
            .charge(upload.namespace.as_deref(), &upload.path, more, self.space()?)
            .map_err(space_error)
    }

    /// The bytes used by blobs and uploads, measured on first use.
    fn used(&self) -> &AtomicU64 {
        self.used.get_or_init(|| AtomicU64::new(self.size()))
    }

    fn size(&self) -> u64 {
        dir_size(&self.dir.join("blobs/sha256")) + dir_size(&self.dir.join("uploads"))
    }

    /// Creates the file of an upload for a client.
    pub(crate) fn create_upload(&self, namespace: Option<&str>, id: &str) -> Result<Upload, RegistryError> {
        if let Some(namespace) = namespace
            && self.uploads_of(namespace).count() >= UPLOADS_MAX
        {
            self.remove_idle_uploads(namespace);
            let message =
                format!("namespace {namespace} exceeds the limit of {UPLOADS_MAX} unfinished uploads");
            return Err(RegistryError::new(StatusCode::TOO_MANY_REQUESTS, "TOOMANYREQUESTS", message));
        }
        let upload = self.upload(namespace, id);
        self.charge(&upload, Usage::of_file(0))?;
        self.create_file(&upload).inspect_err(|_| self.shares.end_upload(namespace, &upload.path, None))?;
        Ok(upload)
    }

    /// Creates the file for a blob that another server has accepted. It is charged when it is committed.
    pub(crate) fn create_replica(&self, namespace: Option<&str>, id: &str) -> Result<Upload, RegistryError> {
        let upload = Upload { is_counted: false, ..self.upload(namespace, id) };
        self.create_file(&upload).map(|()| upload)
    }

    fn create_file(&self, upload: &Upload) -> Result<(), RegistryError> {
        for sub in ["blobs/sha256", "uploads"] {
            durable::create_dir_all(&self.dir.join(sub)).map_err(disk_error)?;
        }
        OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&upload.path)
            .map(drop)
            .map_err(disk_error)
    }

    /// Returns an upload and its current length.
    pub(crate) fn stat_upload(
        &self,
        namespace: Option<&str>,
        id: &str,
    ) -> Result<(Upload, u64), RegistryError> {
        let upload = self.upload(namespace, id);
        match upload.path.metadata() {
            Ok(meta) => Ok((upload, meta.len())),
            Err(_) => Err(RegistryError::not_found("BLOB_UPLOAD_UNKNOWN", "upload")),
        }
    }

    /// Appends a body to an upload and returns the new length. Concurrent writers are rejected. An upload that runs out
    /// of space is canceled.
    pub(crate) async fn append(&self, upload: &Upload, body: Body) -> Result<u64, RegistryError> {
        let file = lock_upload(&upload.path)?;
        let mut length = file.metadata().map_err(disk_error)?.len();
        let mut file = tokio::fs::File::from_std(file);
        let mut frames = body.into_data_stream();
        loop {
            let bytes = match tokio::time::timeout(STALL_TIMEOUT, frames.next()).await {
                Ok(None) => break,
                Ok(Some(Ok(bytes))) => bytes,
                // Keep what was received, so that the client can resume.
                Ok(Some(Err(_))) | Err(_) => {
                    file.flush().await.map_err(disk_error)?;
                    return Err(RegistryError::bad_request(
                        "BLOB_UPLOAD_INVALID",
                        "the upload was interrupted",
                    ));
                }
            };
            let more = bytes.len() as u64;
            length += more;
            if length > BLOB_BYTES_MAX {
                let message = format!("blob exceeds the size limit of {BLOB_BYTES_MAX} bytes");
                return Err(RegistryError::new(StatusCode::PAYLOAD_TOO_LARGE, "SIZE_INVALID", message));
            }
            let charged = if self.fits_quota(more) {
                self.charge(upload, Usage::of_bytes(more))
            } else {
                Err(self.quota_exceeded())
            };
            if let Err(error) = charged {
                file.flush().await.map_err(disk_error)?;
                self.remove_upload(upload)?;
                return Err(error);
            }
            self.used().fetch_add(more, Ordering::Relaxed);
            file.write_all(&bytes).await.map_err(disk_error)?;
        }
        file.flush().await.map_err(disk_error)?;
        // Closing is not enough while a forked child shares the descriptor.
        flock(&file, FlockOperation::Unlock).map_err(|error| disk_error(error.into()))?;
        Ok(length)
    }

    fn quota_exceeded(&self) -> RegistryError {
        let message = format!("registry storage quota of {} bytes exceeded; delete unused tags", self.quota);
        RegistryError::new(StatusCode::INSUFFICIENT_STORAGE, "DENIED", message)
    }

    /// Verifies an upload's digest and commits it as a blob. Returns its size. A failure cancels the upload.
    pub(crate) async fn commit_upload(
        &self,
        upload: &Upload,
        expected: Digest,
    ) -> Result<u64, RegistryError> {
        let target = self.path(&expected);
        let durable = self.durable;
        let shares = Arc::clone(&self.shares);
        let Upload { path, namespace, .. } = upload.clone();
        let locked = lock_upload(&path)?;
        let commit = move || -> Result<(u64, u64), RegistryError> {
            // The lock is held until after the rename, even if the request is canceled.
            let (actual, size) = Digest::of_reader(&locked).map_err(disk_error)?;
            if actual != expected {
                return Err(RegistryError::bad_request(
                    "DIGEST_INVALID",
                    format!("digest mismatch: expected {expected}, got {actual}"),
                ));
            }
            if durable {
                durable::sync_path(&path).map_err(disk_error)?;
            }
            // An existing blob is replaced by identical content, and must be counted only once.
            let duplicate_bytes = if target.exists() { size } else { 0 };
            fs::rename(&path, &target).map_err(disk_error)?;
            shares.end_upload(namespace.as_deref(), &path, Some((&target, size)));
            if durable && let Some(parent) = target.parent() {
                durable::sync_path(parent).map_err(disk_error)?;
            }
            Ok((size, duplicate_bytes))
        };
        let done = tokio::task::spawn_blocking(commit).await;
        let committed = done.map_err(|error| RegistryError::internal("verify blob")(error.into()))?;
        if committed.is_err() {
            let _ = self.remove_upload(upload);
        }
        let (size, duplicate_bytes) = committed?;
        self.verified.lock().insert(expected, Instant::now());
        self.used().fetch_sub(duplicate_bytes, Ordering::Relaxed);
        Ok(size)
    }

    /// Commits a complete replica of `bytes`, which were not written through `append`.
    pub(crate) async fn commit_replica(
        &self,
        replica: &Upload,
        digest: Digest,
        bytes: u64,
    ) -> Result<(), RegistryError> {
        self.used().fetch_add(bytes, Ordering::Relaxed);
        self.commit_upload(&Upload { is_counted: true, ..replica.clone() }, digest).await.map(drop)
    }

    /// Removes an upload, unless a request is writing to it: its file would still take space.
    pub(crate) fn cancel_upload(&self, upload: &Upload) -> Result<(), RegistryError> {
        let _locked = lock_upload(&upload.path)?;
        self.remove_upload(upload)
    }

    fn remove_upload(&self, upload: &Upload) -> Result<(), RegistryError> {
        let size = upload.path.metadata().map_or(0, |meta| meta.len());
        fs::remove_file(&upload.path).map_err(disk_error)?;
        self.shares.end_upload(upload.namespace.as_deref(), &upload.path, None);
        if upload.is_counted {
            let subtract = |used: u64| Some(used.saturating_sub(size));
            let _ = self.used().try_update(Ordering::Relaxed, Ordering::Relaxed, subtract);
        }
        Ok(())
    }

    /// Prepares a [`Self::sweep`]. Call it before reading the links, and never during another sweep.
    pub(crate) fn begin_sweep(&self) {
        *self.spared.lock() = Some(HashSet::new());
    }

    /// Removes blobs for which `is_needed` is false, unless they are younger than `age_min`, and abandoned uploads.
    pub(crate) fn sweep(&self, age_min: Option<Duration>, is_needed: impl Fn(&Digest) -> bool) {
        let entries = |sub: &str| fs::read_dir(self.dir.join(sub)).into_iter().flatten().flatten();
        for entry in entries("blobs/sha256") {
            let name = format!("sha256:{}", entry.file_name().to_string_lossy());
            let Ok(digest) = name.parse::<Digest>() else { continue };
            if is_needed(&digest) || age_min.is_some_and(|age| !is_older(&entry, age)) {
                continue;
            }
            // Locked until the file is removed, so that a lookup either spares the blob or misses it.
            let spared = self.spared.lock();
            if spared.as_ref().is_none_or(|digests| !digests.contains(&digest)) {
                self.remove_swept(&entry.path());
            }
        }
        *self.spared.lock() = None;

        for entry in entries("uploads").filter(|entry| is_older(entry, UPLOAD_AGE_MAX)) {
            self.remove_swept(&entry.path());
        }
        self.verified.lock().retain(|digest, _| is_needed(digest));
        self.used().store(self.size(), Ordering::Relaxed);
    }

    fn remove_swept(&self, path: &Path) {
        match fs::remove_file(path) {
            Ok(()) => self.shares.release(path),
            Err(error) => tracing::warn!(path = %path.display(), %error, "failed to remove blob"),
        }
    }
}

/// Opens an upload for exclusive access. Writes and the commit both need it, so a committed blob never changes.
fn lock_upload(path: &Path) -> Result<File, RegistryError> {
    let unknown = || RegistryError::not_found("BLOB_UPLOAD_UNKNOWN", "upload");
    let file = OpenOptions::new().read(true).append(true).open(path);
    let file =
        file.map_err(
            |error| if error.kind() == io::ErrorKind::NotFound { unknown() } else { disk_error(error) },
        )?;
    if flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
        let message = "another request is writing to this upload";
        return Err(RegistryError::new(StatusCode::CONFLICT, "BLOB_UPLOAD_INVALID", message));
    }
    // The previous holder of the lock may have committed the file. Upload names are never reused.
    if path.try_exists().map_err(disk_error)? { Ok(file) } else { Err(unknown()) }
}

fn upload_suffix(namespace: &str) -> String {
    format!(".{}", Digest::of(namespace.as_bytes()).to_hex())
}

fn is_older(entry: &fs::DirEntry, age: Duration) -> bool {
    let modified = entry.metadata().and_then(|meta| meta.modified());
    modified.is_ok_and(|at| SystemTime::now().duration_since(at).is_ok_and(|since| since > age))
}

fn dir_size(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.metadata().ok()).map(|meta| meta.len()).sum()
}

fn hash(path: &Path) -> io::Result<(Digest, u64)> {
    Digest::of_reader(File::open(path)?)
}
