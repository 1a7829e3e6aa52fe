//! Blob downloads: serialized per digest, resumable even across processes, and verified against the
//! manifest's size and digest.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File, OpenOptions};
use std::io::{Read, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use coracle_util::backoff::Backoff;
use http::StatusCode;
use http::header::CONTENT_RANGE;
use http_body_util::BodyExt;
use oci_spec::image::Descriptor;
use parking_lot::Mutex;
use rustix::fs::{FlockOperation, flock};
use tokio::io::{AsyncSeekExt, AsyncWriteExt};

use super::{Inner, Progress, PullError};
use crate::digest::Hasher;
use crate::form::Purpose;
use crate::oci::digest_of;
use crate::registry::{RegistryError, Session};
use crate::{Digest, DiskError};

/// How long a download may stall before it is resumed with a new request.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Consecutive attempts without progress before a download fails.
const ATTEMPTS_MAX: u32 = 5;
/// The retry delay doubles with each such attempt.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(250);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(2);
/// Partial downloads older than this are deleted.
const LEFTOVER_AGE_MAX: Duration = Duration::from_secs(24 * 3600);

/// The expected digest and size in bytes of a download.
#[derive(Clone, Copy)]
pub(crate) struct Blob {
    pub(crate) digest: Digest,
    pub(crate) size: u64,
}

/// Per-digest download locks.
#[derive(Default)]
pub(crate) struct Locks(Mutex<HashMap<Digest, Weak<tokio::sync::Mutex<()>>>>);

impl Locks {
    fn for_digest(&self, digest: Digest) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.0.lock();
        if let Some(lock) = locks.get(&digest).and_then(Weak::upgrade) {
            return lock;
        }
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = Arc::default();
        locks.insert(digest, Arc::downgrade(&lock));
        lock
    }
}

/// Downloads blobs into the ingest directory.
pub(crate) struct Fetcher<'a> {
    pub(crate) inner: &'a Inner,
    /// `None` for archives, whose blobs must already be present.
    pub(crate) session: Option<&'a Session>,
    pub(crate) progress: &'a Progress,
    pub(crate) purpose: Purpose,
    /// The stored blobs that need not be downloaded. An archive may use any.
    pub(crate) reusable: HashSet<Digest>,
    /// The repository, if it is private. Pulls from other repositories do not see its unfinished downloads.
    pub(crate) scope: Option<String>,
}

impl Fetcher<'_> {
    /// Downloads a blob unless it is already present; [`Self::open`] then finds it.
    pub(crate) async fn fetch(&self, descriptor: &Descriptor) -> Result<(), PullError> {
        let blob = Blob { digest: digest_of(descriptor)?, size: descriptor.size() };
        let lock = self.inner.blob_locks.for_digest(blob.digest);
        let _guard = lock.lock().await;
        let complete = self.download_path(&blob.digest)?;
        let stored = self.inner.store.existing_blob_path(&blob.digest);
        let may_reuse = self.session.is_none() || self.reusable.contains(&blob.digest);
        let downloaded = complete.clone();
        let is_present = tokio::task::spawn_blocking(move || {
            // Checked even if it may not be reused, because a commit does not replace a stored blob.
            let is_stored = remove_corrupt(stored.as_slice(), &blob.digest)?;
            Ok::<_, DiskError>(remove_corrupt(&[downloaded], &blob.digest)? || (is_stored && may_reuse))
        });
        if is_present.await.map_err(|error| PullError::Aborted(error.to_string()))?? {
            self.progress.add_done(blob.size);
            return Ok(());
        }
        let Some(session) = self.session else {
            return Err(PullError::Corrupt {
                from: "the archive".to_owned(),
                expected: blob.digest.to_string(),
                found: "nothing".to_owned(),
            });
        };
        let (part, file) = open_partial(&complete)?;
        let fetched = self.download(session, blob, &part, file).await;
        if matches!(fetched, Ok(()) | Err(PullError::Corrupt { .. } | PullError::TooLarge { .. })) {
            let done = if fetched.is_ok() { fs::rename(&part, &complete) } else { fs::remove_file(&part) };
            done.map_err(DiskError::new("write", &part))?;
        }
        fetched
    }

    /// Opens a fetched blob in the ingest directory or the store, where a concurrent pull may have moved it.
    pub(crate) fn open(&self, digest: &Digest) -> Result<(File, PathBuf), PullError> {
        let fetched = self.download_path(digest)?;
        let candidates = [Some(fetched.clone()), self.inner.store.existing_blob_path(digest), Some(fetched)];
        let opened =
            candidates.into_iter().flatten().find_map(|path| File::open(&path).ok().map(|file| (file, path)));
        opened.ok_or(PullError::Removed)
    }

    /// Where a downloaded blob stays until its image is committed.
    pub(crate) fn download_path(&self, digest: &Digest) -> Result<PathBuf, DiskError> {
        let name = match &self.scope {
            Some(scope) => format!("{}-{}", digest.to_hex(), Digest::of(scope.as_bytes()).to_hex()),
            None => digest.to_hex(),
        };
        Ok(self.inner.store.ingest_dir()?.join(name))
    }

    /// Downloads the rest of a possibly partial file, with retries, and verifies it.
    async fn download(
        &self,
        session: &Session,
        blob: Blob,
        path: &Path,
        file: File,
    ) -> Result<(), PullError> {
        let (file, mut hasher, mut received) = tokio::task::spawn_blocking(move || hash_partial(file))
            .await
            .map_err(|error| PullError::Aborted(error.to_string()))?
            .map_err(DiskError::new("read", path))?;
        let mut file = tokio::fs::File::from_std(file);
        self.progress.add_done(received);
        let (mut attempts, mut backoff) = (0, Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX));
        while received < blob.size {
            let before = received;
            let failed =
                match receive(session, blob, (&mut file, path), (&mut hasher, &mut received), self.progress)
                    .await
                {
                    Ok(()) => continue,
                    Err(PullError::Registry(error)) if error.is_transient() => error,
                    Err(error) => return Err(error),
                };
            if received > before {
                attempts = 0;
                backoff.reset();
            }
            attempts += 1;
            if attempts >= ATTEMPTS_MAX {
                return Err(failed.into());
            }
            tracing::debug!(digest = %blob.digest, have = received, error = %failed, "resuming blob download");
            backoff.sleep().await;
        }
        file.flush().await.map_err(DiskError::new("write", path))?;
        let found = hasher.finish();
        if received > blob.size || found != blob.digest {
            return Err(PullError::Corrupt {
                from: session.host(),
                expected: blob.digest.to_string(),
                found: found.to_string(),
            });
        }
        Ok(())
    }
}

/// Removes those of a blob's files that do not match its digest, as after a power loss. Returns whether an
/// intact one remains.
fn remove_corrupt(paths: &[PathBuf], digest: &Digest) -> Result<bool, DiskError> {
    let mut is_present = false;
    for path in paths {
        match File::open(path).and_then(hash_partial).map(|(_, hasher, _)| hasher.finish()) {
            Ok(found) if found == *digest => is_present = true,
            Ok(_) => crate::disk::remove(path)?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(DiskError::new("read", path)(error)),
        }
    }
    Ok(is_present)
}

/// Makes one request for the remaining bytes.
async fn receive(
    session: &Session,
    blob: Blob,
    (file, path): (&mut tokio::fs::File, &Path),
    (hasher, received): (&mut Hasher, &mut u64),
    progress: &Progress,
) -> Result<(), PullError> {
    let response = session.blob(&blob.digest, *received).await?;
    let is_resumed = response.status() == StatusCode::PARTIAL_CONTENT
        && response
            .headers()
            .get(CONTENT_RANGE)
            .and_then(|range| range.to_str().ok())
            .is_none_or(|range| range.trim_start_matches("bytes ").starts_with(&format!("{received}-")));
    if *received > 0 && !is_resumed {
        // The server did not honor the range: start over.
        progress.subtract_done(*received);
        (*received, *hasher) = (0, Hasher::default());
        file.set_len(0).await.map_err(DiskError::new("write", path))?;
        file.seek(SeekFrom::Start(0)).await.map_err(DiskError::new("write", path))?;
    }
    let broken = |reason: String| RegistryError::Unreachable { host: session.host(), reason };
    let mut body = response.into_body();
    loop {
        let frame = match tokio::time::timeout(STALL_TIMEOUT, body.frame()).await {
            Ok(Some(Ok(frame))) => frame,
            Ok(None) if *received < blob.size => {
                return Err(broken("unexpected end of blob: the download is incomplete".to_owned()).into());
            }
            Ok(None) => return Ok(()),
            Ok(Some(Err(error))) => return Err(broken(error.to_string()).into()),
            Err(_) => return Err(broken("download stalled".to_owned()).into()),
        };
        let Ok(data) = frame.into_data() else { continue };
        *received += data.len() as u64;
        if *received > blob.size {
            return Err(PullError::TooLarge { what: "blobs", bytes: *received, max: blob.size });
        }
        hasher.update(&data);
        file.write_all(&data).await.map_err(DiskError::new("write", path))?;
        progress.add_done(data.len() as u64);
    }
}

/// Downloads a blob into an existing file, without retries or digest verification.
pub(crate) async fn download_to(session: &Session, blob: Blob, to: &Path) -> Result<(), PullError> {
    let opened = OpenOptions::new().write(true).truncate(true).open(to);
    let mut file = tokio::fs::File::from_std(opened.map_err(DiskError::new("write", to))?);
    let (mut hasher, mut received) = (Hasher::default(), 0);
    receive(session, blob, (&mut file, to), (&mut hasher, &mut received), &Progress::default()).await?;
    file.flush().await.map_err(DiskError::new("write", to))?;
    Ok(())
}

/// Opens and locks a blob's `.part` file, or a private one if another process holds the lock.
fn open_partial(complete: &Path) -> Result<(PathBuf, File), DiskError> {
    let mut opened = None;
    for extension in ["part".to_owned(), format!("{:016x}.part", rand::random::<u64>())] {
        let path = complete.with_extension(extension);
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(&path).map_err(DiskError::new("write", &path))?;
        let free = flock(&file, FlockOperation::NonBlockingLockExclusive).is_ok();
        opened = Some((path, file));
        if free {
            break;
        }
    }
    opened.ok_or_else(|| DiskError::new("write", complete)(std::io::ErrorKind::Other.into()))
}

/// Hashes a partial file to resume from; also returns its length.
fn hash_partial(mut file: File) -> std::io::Result<(File, Hasher, u64)> {
    let (mut hasher, mut length, mut chunk) = (Hasher::default(), 0, vec![0; 64 << 10]);
    loop {
        match file.read(&mut chunk)? {
            0 => return Ok((file, hasher, length)),
            read => {
                hasher.update(&chunk[..read]);
                length += read as u64;
            }
        }
    }
}

/// Deletes old leftovers of interrupted pulls.
pub(crate) fn remove_stale_downloads(ingest: &Path) {
    for entry in fs::read_dir(ingest).into_iter().flatten().flatten() {
        let age = entry.metadata().and_then(|meta| meta.modified()).ok().and_then(|at| at.elapsed().ok());
        if age.is_none_or(|age| age < LEFTOVER_AGE_MAX) {
            continue;
        }
        let path = entry.path();
        let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        if let Err(error) = removed {
            tracing::debug!(path = %path.display(), %error, "failed to remove stale download");
        }
    }
}
