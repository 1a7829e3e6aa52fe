//! Blob downloads: serialized per digest, resumable even across processes, and verified against the
//! manifest's size and digest.

use std::collections::{BTreeSet, HashMap};
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _};
use http::HeaderMap;
use http_body_util::BodyDataStream;
use oci_spec::image::{Descriptor, ImageManifest};
use parking_lot::Mutex;
use rustix::fs::{FlockOperation, flock};

use super::download::{Blob, Download, Source, SourceResponse};
use super::{Inner, Progress, PullError};
use crate::delta::Content;
use crate::form::Purpose;
use crate::oci::{self, digest_of};
use crate::registry::{RegistryError, Session};
use crate::{CompilationTarget, Digest, DiskError, Reference, Store};

/// Leftovers of pulls are never deleted before this age, since the pull may be in progress.
const LEFTOVER_AGE_MIN: Duration = Duration::from_secs(24 * 3600);
/// Partial and complete downloads are kept until this age, because a device may be offline for a long time.
const LEFTOVER_AGE_MAX: Duration = Duration::from_secs(14 * 24 * 3600);
/// Maximum total size of the downloads between those ages. The newest that fit are kept.
const LEFTOVER_BYTES_MAX: u64 = 512 << 20;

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
    /// The pulled name, which decides the stored blobs that need not be downloaded. An archive has none, and may use any.
    pub(crate) name: Option<Reference>,
    /// The repository, if it is private. Pulls from other repositories do not see its unfinished downloads.
    pub(crate) scope: Option<String>,
    /// The images that deltas may be based on. `None` requests plain blobs.
    pub(crate) earlier: Option<Vec<ImageManifest>>,
}

impl Fetcher<'_> {
    /// Downloads a blob unless it is already present; [`Self::open`] then finds it.
    pub(crate) async fn fetch(
        &self,
        manifest: &ImageManifest,
        descriptor: &Descriptor,
    ) -> Result<(), PullError> {
        let blob = Blob { digest: digest_of(descriptor)?, size: descriptor.size() };
        let lock = self.inner.blob_locks.for_digest(blob.digest);
        let _guard = lock.lock().await;
        let complete = self.download_path(&blob.digest)?;
        let stored = self.inner.store.existing_blob_path(&blob.digest);
        let store = self.inner.store.clone();
        let name = self.name.clone();
        let downloaded = complete.clone();
        let is_present = tokio::task::spawn_blocking(move || {
            // Checked even if it may not be reused, because a commit does not replace a stored blob.
            let is_stored = remove_corrupt(stored.as_slice(), &blob.digest)?;
            let may_reuse = || name.is_none_or(|name| store.may_reuse_blob(&name, &blob.digest));
            Ok::<_, DiskError>(remove_corrupt(&[downloaded], &blob.digest)? || (is_stored && may_reuse()))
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
        let bases =
            self.earlier.as_ref().map(|earlier| self.inner.store.blob_bases(earlier, manifest, descriptor));
        let source = RegistryBlob(session, blob.digest);
        download(&source, blob, bases.as_deref(), &complete, self.progress, |part| {
            fs::rename(part, &complete)
        })
        .await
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
}

struct RegistryBlob<'a>(&'a Session, Digest);

impl Source for RegistryBlob<'_> {
    fn host(&self) -> String {
        self.0.host()
    }

    fn get(&self, headers: HeaderMap) -> BoxFuture<'_, Result<SourceResponse, RegistryError>> {
        Box::pin(async move {
            let response = self.0.blob(&self.1, headers).await?;
            Ok(response.map(|body| BodyDataStream::new(body).map_err(std::io::Error::other).boxed()))
        })
    }
}

/// Downloads the `code` that a server has compiled from `module`, as a delta from that of an earlier version.
///
/// # Errors
/// If the transfer fails. Another call resumes it.
pub fn download_code<'a>(
    store: &'a Store,
    module: Digest,
    target: &'a CompilationTarget,
    source: &'a dyn Source,
    code: Blob,
) -> BoxFuture<'a, Result<Vec<u8>, PullError>> {
    Box::pin(async move {
        let path = store.ingest_dir()?.join(format!("code-{}", code.digest.to_hex()));
        let bases = store.code_bases(&module, target);
        let progress = Progress::default();
        let take = |part: &Path| File::open(part).and_then(|file| fs::remove_file(part).map(|()| file));
        let mut file =
            tokio::fs::File::from(download(source, code, Some(&bases), &path, &progress, take).await?);
        let mut bytes = Vec::with_capacity(code.size as usize);
        tokio::io::copy(&mut file, &mut bytes).await.map_err(DiskError::new("read", &path))?;
        Ok(bytes)
    })
}

/// Completes the partial file of `path`, and passes it to `take` while it is still locked.
async fn download<T>(
    source: &dyn Source,
    blob: Blob,
    bases: Option<&[Content]>,
    path: &Path,
    progress: &Progress,
    take: impl FnOnce(&Path) -> std::io::Result<T>,
) -> Result<T, PullError> {
    let (part, file) = open_partial(path)?;
    let mut download = Download::resume(source, blob, (&part, file), progress).await?;
    let outcome = download.run(bases).await;
    if matches!(outcome, Err(PullError::Corrupt { .. } | PullError::TooLarge { .. })) {
        crate::disk::remove(&part)?;
    }
    outcome?;
    Ok(take(&part).map_err(DiskError::new("write", &part))?)
}

/// Removes those of a blob's files that do not match its digest, as after a power loss. Returns whether an
/// intact one remains.
fn remove_corrupt(paths: &[PathBuf], digest: &Digest) -> Result<bool, DiskError> {
    let mut is_present = false;
    for path in paths {
        match File::open(path).and_then(Digest::of_reader) {
            Ok((found, _)) if found == *digest => is_present = true,
            Ok(_) => crate::disk::remove(path)?,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(DiskError::new("read", path)(error)),
        }
    }
    Ok(is_present)
}

/// Downloads a blob into an existing file, without retries or digest verification.
pub(crate) async fn download_to(session: &Session, blob: Blob, to: &Path) -> Result<(), PullError> {
    let opened = OpenOptions::new().read(true).write(true).truncate(true).open(to);
    let file = opened.map_err(DiskError::new("write", to))?;
    let source = RegistryBlob(session, blob.digest);
    let progress = Progress::default();
    Download::resume(&source, blob, (to, file), &progress).await?.request(None).await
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

/// Deletes old leftovers of interrupted pulls, except those that a pull of `manifest` can use.
pub(crate) fn remove_stale_downloads(ingest: &Path, manifest: &ImageManifest) {
    let old = fs::read_dir(ingest).into_iter().flatten().flatten().filter_map(|entry| {
        let meta = entry.metadata().ok()?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let age = meta.modified().ok()?.elapsed().ok()?;
        let is_needed = oci::blobs(manifest).any(|blob| name.starts_with(blob.digest().digest()));
        (age >= LEFTOVER_AGE_MIN && !is_needed).then(|| (age, entry.path(), meta.len()))
    });
    let mut room = LEFTOVER_BYTES_MAX;
    for (age, path, bytes) in old.collect::<BTreeSet<_>>() {
        if age < LEFTOVER_AGE_MAX && bytes <= room && path.is_file() {
            room -= bytes;
            continue;
        }
        let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        if let Err(error) = removed {
            tracing::debug!(path = %path.display(), %error, "failed to remove stale download");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_downloads_are_kept_within_limits() {
        let dir = tempfile::tempdir().unwrap();
        let needed = Digest::of(b"");
        let cases = [
            ("active.part".to_owned(), 0, LEFTOVER_BYTES_MAX, true),
            ("complete".to_owned(), 2, 1, true),
            ("large.part".to_owned(), 3, LEFTOVER_BYTES_MAX, false),
            ("small.part".to_owned(), 4, 1, true),
            ("expired.part".to_owned(), 15, 1, false),
            (needed.to_hex(), 15, 1, true),
        ];
        for (name, days, bytes, _) in &cases {
            let file = File::create(dir.path().join(name)).unwrap();
            file.set_len(*bytes).unwrap();
            file.set_modified(std::time::SystemTime::now() - Duration::from_secs(*days * 24 * 3600)).unwrap();
        }
        let config = serde_json::json!({"digest": needed, "size": 1, "mediaType": "x"});
        let manifest = serde_json::json!({"schemaVersion": 2, "config": config, "layers": []});
        remove_stale_downloads(dir.path(), &serde_json::from_str(&manifest.to_string()).unwrap());
        for (name, _, _, is_kept) in cases {
            assert_eq!(dir.path().join(&name).exists(), is_kept, "{name}");
        }
    }
}
