//! Blobs and in-progress uploads on this server's disk. Both count toward the quota.

use std::collections::HashMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use axum::body::Body;
use coracle_images::Digest;
use coracle_util::durable;
use futures::StreamExt;
use http::StatusCode;
use parking_lot::Mutex;
use rustix::fs::{FlockOperation, flock};
use tokio::io::AsyncWriteExt;

use crate::response::RegistryError;

/// How long an upload may stall.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Largest blob, in bytes.
pub(crate) const BLOB_BYTES_MAX: u64 = 2 << 30;
/// Unfinished uploads are removed after this long without a write.
const UPLOAD_AGE_MAX: Duration = Duration::from_secs(24 * 3600);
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
    /// When each blob was last checked against its digest.
    verified: Mutex<HashMap<Digest, Instant>>,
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
        Self { dir, durable, quota, used: OnceLock::new(), verified: Mutex::default() }
    }

    fn path(&self, digest: &Digest) -> PathBuf {
        self.dir.join("blobs/sha256").join(digest.to_hex())
    }

    /// The path of a blob, unless it is missing or does not have its `size`.
    pub(crate) fn find(&self, digest: &Digest, size: u64) -> Option<PathBuf> {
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

    /// The bytes used by blobs and uploads, measured on first use.
    fn used(&self) -> &AtomicU64 {
        self.used.get_or_init(|| AtomicU64::new(self.size()))
    }

    fn size(&self) -> u64 {
        dir_size(&self.dir.join("blobs/sha256")) + dir_size(&self.dir.join("uploads"))
    }

    /// Creates an upload's file and returns its path.
    pub(crate) fn create_upload(&self, id: &str) -> Result<PathBuf, RegistryError> {
        for sub in ["blobs/sha256", "uploads"] {
            durable::create_dir_all(&self.dir.join(sub)).map_err(disk_error)?;
        }
        let path = self.dir.join("uploads").join(id);
        OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path).map_err(disk_error)?;
        Ok(path)
    }

    /// Returns an upload's path and current length.
    pub(crate) fn stat_upload(&self, id: &str) -> Result<(PathBuf, u64), RegistryError> {
        let path = self.dir.join("uploads").join(id);
        match path.metadata() {
            Ok(meta) => Ok((path, meta.len())),
            Err(_) => Err(RegistryError::not_found("BLOB_UPLOAD_UNKNOWN", "upload")),
        }
    }

    /// Appends a body to an upload and returns the new length. Concurrent writers are rejected.
    pub(crate) async fn append(&self, path: &Path, body: Body) -> Result<u64, RegistryError> {
        let file = lock_upload(path)?;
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
            if self.used().fetch_add(more, Ordering::Relaxed) + more > self.quota {
                self.used().fetch_sub(more, Ordering::Relaxed);
                return Err(self.quota_exceeded());
            }
            file.write_all(&bytes).await.map_err(disk_error)?;
        }
        file.flush().await.map_err(disk_error)?;
        // Closing is not enough while a forked child shares the descriptor.
        flock(&file, FlockOperation::Unlock).map_err(|error| disk_error(error.into()))?;
        Ok(length)
    }

    pub(crate) fn quota_exceeded(&self) -> RegistryError {
        let message = format!("registry storage quota of {} bytes exceeded; delete unused tags", self.quota);
        RegistryError::new(StatusCode::INSUFFICIENT_STORAGE, "DENIED", message)
    }

    /// Verifies an upload's digest and commits it as a blob. Returns its size. A failure cancels the upload.
    pub(crate) async fn commit_upload(
        &self,
        upload: PathBuf,
        expected: Digest,
    ) -> Result<u64, RegistryError> {
        let target = self.path(&expected);
        let durable = self.durable;
        let path = upload.clone();
        let locked = lock_upload(&upload)?;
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
                durable::sync_path(&upload).map_err(disk_error)?;
            }
            // An existing blob is replaced by identical content, and must be counted only once.
            let duplicate_bytes = if target.exists() { size } else { 0 };
            fs::rename(&upload, &target).map_err(disk_error)?;
            if durable && let Some(parent) = target.parent() {
                durable::sync_path(parent).map_err(disk_error)?;
            }
            Ok((size, duplicate_bytes))
        };
        let done = tokio::task::spawn_blocking(commit).await;
        let committed = done.map_err(|error| RegistryError::internal("verify blob")(error.into()))?;
        if committed.is_err() {
            let _ = self.cancel_upload(&path);
        }
        let (size, duplicate_bytes) = committed?;
        self.verified.lock().insert(expected, Instant::now());
        self.used().fetch_sub(duplicate_bytes, Ordering::Relaxed);
        Ok(size)
    }

    /// Charges the quota for bytes that were not written through `append`.
    pub(crate) fn add_usage(&self, bytes: u64) {
        self.used().fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn cancel_upload(&self, upload: &Path) -> Result<(), RegistryError> {
        let size = upload.metadata().map_or(0, |meta| meta.len());
        fs::remove_file(upload).map_err(disk_error)?;
        self.used().fetch_sub(size, Ordering::Relaxed);
        Ok(())
    }

    /// Removes blobs for which `is_needed` is false, unless they are younger than `age_min`, and abandoned uploads.
    pub(crate) fn sweep(&self, age_min: Option<Duration>, is_needed: impl Fn(&Digest) -> bool) {
        let old = |entry: &fs::DirEntry, age: Duration| {
            let modified = entry.metadata().and_then(|meta| meta.modified());
            modified.is_ok_and(|at| SystemTime::now().duration_since(at).is_ok_and(|since| since > age))
        };
        let entries = |sub: &str| fs::read_dir(self.dir.join(sub)).into_iter().flatten().flatten();
        let blobs = entries("blobs/sha256").filter(|entry| {
            let digest = format!("sha256:{}", entry.file_name().to_string_lossy()).parse::<Digest>();
            age_min.is_none_or(|age| old(entry, age)) && digest.is_ok_and(|digest| !is_needed(&digest))
        });
        for entry in blobs.chain(entries("uploads").filter(|entry| old(entry, UPLOAD_AGE_MAX))) {
            if let Err(error) = fs::remove_file(entry.path()) {
                tracing::warn!(path = %entry.path().display(), %error, "failed to remove blob");
            }
        }
        self.verified.lock().retain(|digest, _| is_needed(digest));
        self.used().store(self.size(), Ordering::Relaxed);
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

fn dir_size(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.metadata().ok()).map(|meta| meta.len()).sum()
}

fn hash(path: &Path) -> io::Result<(Digest, u64)> {
    Digest::of_reader(File::open(path)?)
}
