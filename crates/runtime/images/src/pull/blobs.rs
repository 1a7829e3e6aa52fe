//! Blob downloads: resumable even across processes, charged to a namespace, and verified against the
//! manifest's size and digest.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use coracle_util::corruption;
use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _};
use http::HeaderMap;
use http_body_util::BodyDataStream;
use oci_spec::image::{Descriptor, ImageManifest};
use rustix::fs::{FlockOperation, flock};

use super::download::{Blob, Download, Source, SourceResponse};
use super::{Inner, Progress, PullError};
use crate::delta::Content;
use crate::form::Purpose;
use crate::oci::digest_of;
use crate::registry::{RegistryError, Session};
use crate::store::{DiskAccount, NAMESPACES_DIR};
use crate::{CompilationTarget, Digest, DiskError, Reference, Store};

/// Leftovers of pulls are never deleted before this age, since the pull may be in progress.
const LEFTOVER_AGE_MIN: Duration = Duration::from_secs(24 * 3600);
/// Partial and complete downloads are kept until this age, because a device may be offline for a long time.
const LEFTOVER_AGE_MAX: Duration = Duration::from_secs(14 * 24 * 3600);
/// Maximum total size of the downloads between those ages. The newest that fit are kept.
const LEFTOVER_BYTES_MAX: u64 = 512 << 20;

/// Downloads blobs into the ingest directory.
pub(crate) struct Fetcher<'a> {
    pub(crate) inner: &'a Inner,
    pub(crate) account: Arc<DiskAccount>,
    /// `None` for archives, whose blobs must already be present.
    pub(crate) session: Option<&'a Session>,
    pub(crate) progress: &'a Progress,
    pub(crate) purpose: Purpose,
    /// The pulled name, which decides the stored blobs that need not be downloaded. An archive has none, and may use any.
    pub(crate) name: Option<Reference>,
    /// The registry or, if that is private, the repository. Pulls from others neither see nor wait for its downloads.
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
        let complete = self.download_path(&blob.digest);
        let lock = self.inner.download_locks.get_or_create(complete.clone(), Default::default);
        let _guard = lock.lock().await;
        let stored = self.inner.store.existing_blob_path(&blob.digest);
        let store = self.inner.store.clone();
        let name = self.name.clone();
        let downloaded = complete.clone();
        let is_present = tokio::task::spawn_blocking(move || {
            let may_reuse = || name.is_none_or(|name| store.may_reuse_blob(&name, &blob.digest));
            // Checked even if it may not be reused, because a commit does not replace a stored blob.
            let stored_size = stored.map(|path| intact_size(&path, &blob.digest)).transpose()?.flatten();
            match intact_size(&downloaded, &blob.digest)?.or_else(|| stored_size.filter(|_| may_reuse())) {
                // Limits are checked against the declared size.
                Some(found) if found != blob.size => {
                    Err(PullError::WrongSize { digest: blob.digest, declared: blob.size, found })
                }
                found => Ok(found.is_some()),
            }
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
        download(&source, blob, bases.as_deref(), &complete, &self.account, self.progress, |part| {
            fs::rename(part, &complete)
        })
        .await
    }

    /// Opens a fetched blob in the ingest directory or the store, where a concurrent pull may have moved it.
    pub(crate) fn open(&self, digest: &Digest) -> Result<(File, PathBuf), PullError> {
        let fetched = self.download_path(digest);
        let candidates = [Some(fetched.clone()), self.inner.store.existing_blob_path(digest), Some(fetched)];
        let opened =
            candidates.into_iter().flatten().find_map(|path| File::open(&path).ok().map(|file| (file, path)));
        opened.ok_or(PullError::Removed)
    }

    /// Where a downloaded blob stays until its image is committed.
    pub(crate) fn download_path(&self, digest: &Digest) -> PathBuf {
        let name = match &self.scope {
            Some(scope) => format!("{}-{}", digest.to_hex(), Digest::of(scope.as_bytes()).to_hex()),
            None => digest.to_hex(),
        };
        self.account.dir().join(name)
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
        let account = store.code_account(&module, code.size)?;
        let _needed = account.protect(vec![code.digest]);
        let path = account.dir().join(format!("code-{}", code.digest.to_hex()));
        let bases = store.code_bases(&module, target);
        let progress = Progress::default();
        let take = |part: &Path| File::open(part).and_then(|file| fs::remove_file(part).map(|()| file));
        let mut file = tokio::fs::File::from(
            download(source, code, Some(&bases), &path, &account, &progress, take).await?,
        );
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
    account: &Arc<DiskAccount>,
    progress: &Progress,
    take: impl FnOnce(&Path) -> std::io::Result<T>,
) -> Result<T, PullError> {
    let (part, file) = open_partial(path)?;
    let mut download = Download::resume(source, blob, (&part, file), progress).await?;
    download.charge_to(account).await?;
    let outcome = download.run(bases).await;
    if matches!(outcome, Err(PullError::Corrupt { .. } | PullError::TooLarge { .. })) {
        crate::disk::remove(&part)?;
    }
    outcome?;
    Ok(take(&part).map_err(DiskError::new("write", &part))?)
}

/// Returns the size of a blob's file. Removes one that does not match the digest, as after a power loss.
fn intact_size(path: &Path, digest: &Digest) -> Result<Option<u64>, DiskError> {
    match File::open(path).and_then(Digest::of_reader) {
        Ok((found, size)) if found == *digest => Ok(Some(size)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) if !corruption::is_bad_block(&error) => Err(DiskError::new("read", path)(error)),
        Ok(_) | Err(_) => {
            corruption::report(path, "the blob is pulled again");
            crate::disk::remove(path).map(|()| None)
        }
    }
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

/// Deletes what a node's earlier process has left: old downloads, and the scratch directories of namespaces.
pub(crate) fn remove_leftovers_at_start(ingest: &Path) {
    remove_stale_downloads(ingest, &[]);
    for namespace in entries(&ingest.join(NAMESPACES_DIR)) {
        entries(&namespace.path())
            .filter(|entry| entry.path().is_dir())
            .for_each(|entry| remove(&entry.path()));
        // It remains if it has downloads.
        let _ = fs::remove_dir(namespace.path());
    }
}

/// Deletes old leftovers of the interrupted pulls of all namespaces, except those of the `needed` blobs.
pub(crate) fn remove_stale_downloads(ingest: &Path, needed: &[Digest]) {
    let of_namespaces =
        entries(&ingest.join(NAMESPACES_DIR)).flat_map(|namespace| entries(&namespace.path()));
    let all = entries(ingest).filter(|entry| entry.file_name() != NAMESPACES_DIR).chain(of_namespaces);
    let old = all.filter_map(|entry| {
        let meta = entry.metadata().ok()?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let age = meta.modified().ok()?.elapsed().ok()?;
        let is_needed = || needed.iter().any(|digest| name.starts_with(&digest.to_hex()));
        (age >= LEFTOVER_AGE_MIN && !is_needed()).then(|| (age, entry.path(), meta.len()))
    });
    let mut room = LEFTOVER_BYTES_MAX;
    for (age, path, bytes) in old.collect::<BTreeSet<_>>() {
        if age < LEFTOVER_AGE_MAX && bytes <= room && path.is_file() {
            room -= bytes;
            continue;
        }
        remove(&path);
    }
}

fn entries(dir: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten()
}

fn remove(path: &Path) {
    if let Err(error) = coracle_util::fs::remove_tree(path) {
        tracing::debug!(path = %path.display(), %error, "failed to remove stale download");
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
            ("namespaces/a/recent.part".to_owned(), 0, 1, true),
            ("namespaces/a/expired.part".to_owned(), 15, 1, false),
            (needed.to_hex(), 15, 1, true),
        ];
        fs::create_dir_all(dir.path().join("namespaces/a")).unwrap();
        for (name, days, bytes, _) in &cases {
            let file = File::create(dir.path().join(name)).unwrap();
            file.set_len(*bytes).unwrap();
            file.set_modified(std::time::SystemTime::now() - Duration::from_secs(*days * 24 * 3600)).unwrap();
        }
        remove_stale_downloads(dir.path(), &[needed]);
        for (name, _, _, is_kept) in cases {
            assert_eq!(dir.path().join(&name).exists(), is_kept, "{name}");
        }
    }
}
