//! Turns a manifest into a stored image: fetches its blobs, and has a confined job, [`Unpack`], inspect its modules and
//! unpack its layers.

mod contents;
mod job;
mod spin;

use std::collections::HashSet;
use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use oci_spec::image::{Descriptor, ImageConfiguration, ImageManifest};
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

use super::PullError;
use super::blobs::{self, Fetcher};
use crate::form::{FormatError, ImageFormat, Purpose};
use crate::oci::{self, DOCUMENT_BYTES_MAX, Document, digest_of, media};
use crate::store::{CommitError, DiskAccount, NewImage, Record, Repair, measure, tree_checksum};
use crate::unpack::{self, Unpacked};
use crate::{Digest, DiskError, ImageInfo, Reference, Store, Usage, disk};
pub(crate) use job::Unpack;

/// Maximum total size of an image's blobs, in bytes. Larger images are rejected.
pub(crate) const IMAGE_BYTES_MAX: u64 = 2 << 30;
/// Maximum size of what an image's record copies from its configuration, in bytes. Larger images are rejected.
const RUN_CONFIG_BYTES_MAX: u64 = 256 << 10;
/// Blobs of one image that are fetched at a time.
const FETCHES_MAX: usize = 3;

/// Fetches the blobs of the manifest `body`, and commits the image under `names`.
pub(crate) async fn assemble(
    fetcher: &Fetcher<'_>,
    body: Bytes,
    id: Digest,
    names: Vec<Reference>,
) -> Result<ImageInfo, PullError> {
    let store = fetcher.inner.store.clone();
    let account = Arc::clone(&fetcher.account);
    let manifest = parse_manifest(&body)?;
    let digests: Vec<Digest> = oci::blobs(&manifest).map(digest_of).collect::<Result<_, _>>()?;
    blobs::remove_stale_downloads(&store.ingest_dir()?, &digests);
    let digests = account.protect(digests);
    check_sizes(&manifest)?;

    fetcher.progress.add_total(oci::blobs(&manifest).map(Descriptor::size).sum());
    fetcher.fetch(&manifest, manifest.config()).await?;
    let purpose = fetcher.purpose;
    if oci::spin_application(&manifest).is_none() {
        ImageFormat::of(&manifest, &read_blob(fetcher, &digest_of(manifest.config())?)?, purpose)?;
    }
    let fetches: Vec<_> =
        manifest.layers().iter().map(|layer| fetcher.fetch(&manifest, layer).boxed()).collect();
    stream::iter(fetches).buffer_unordered(FETCHES_MAX).try_collect::<()>().await?;

    // The blobs are located afterward, because the namespace's previous turn may move them into the store.
    let turn = fetcher.inner.unpacking.wait(account.namespace().unwrap_or_default()).await;
    let locate = |digest: &Digest| Ok((*digest, fetcher.open(digest)?.1));
    let blobs = digests.iter().map(locate).collect::<Result<_, PullError>>()?;
    let downloads: Vec<PathBuf> = digests.iter().map(|digest| fetcher.download_path(digest)).collect();
    let is_local = fetcher.session.is_none();
    let has_credentials = fetcher.session.is_some_and(|session| session.has_credentials());

    let work = move |cancel: &CancellationToken| {
        let _held = (turn, digests);
        let assembly = Assembly { store: &store, account: &account, id, body, blobs, purpose };
        let (mut image, _scratch) = assembly.build(names, cancel)?;
        image.is_local = is_local;
        image.record.is_private |= has_credentials;
        let info = store.commit(image)?;
        // The blobs are in the store now.
        downloads.iter().try_for_each(|download| disk::remove(download))?;
        Ok(info)
    };
    coracle_confinement::job::supervise(work).await?
}

/// Commits a local image under `names`. `blobs` are its configuration and layers, in the manifest's order. Blocking.
pub(crate) fn load(
    store: &Store,
    body: &[u8],
    blobs: &[(Digest, Bytes)],
    names: Vec<Reference>,
) -> Result<ImageInfo, PullError> {
    check_sizes(&parse_manifest(body)?)?;
    let account = store.account("")?;
    let scratch = create_scratch(&account)?;
    let blobs = blobs
        .iter()
        .map(|(digest, blob)| stage(&account, &scratch, *digest, blob))
        .collect::<Result<_, _>>()?;

    let id = Digest::of(body);
    let body = Bytes::copy_from_slice(body);
    let assembly = Assembly { store, account: &account, id, body, blobs, purpose: Purpose::Run };
    let (image, _scratch) = assembly.build(names, &CancellationToken::new())?;
    Ok(store.commit(NewImage { is_local: true, ..image })?)
}

/// Checks an image's record and unpacked files, and rebuilds them from its layers if they are corrupt. Removes the
/// image if its layers are unusable too. Blocks while it reads the files.
pub fn verify(store: &Store, image: &ImageInfo) {
    store.verify(image, || {
        for purpose in [Purpose::Run, Purpose::Files] {
            let Err(error) = rebuild(store, image, purpose) else { return Repair::Done };
            if matches!(error, PullError::Space(_) | PullError::Aborted(_)) {
                tracing::warn!(%error, "failed to rebuild corrupt image; retrying at its next use");
                return Repair::Postponed;
            }
            tracing::debug!(%error, "failed to rebuild image");
        }
        Repair::Impossible
    });
}

fn rebuild(store: &Store, image: &ImageInfo, purpose: Purpose) -> Result<(), PullError> {
    let path = intact_blob(store, &image.id)?;
    let body = Bytes::from(std::fs::read(&path).map_err(DiskError::new("read", &path))?);
    let locate = |blob| {
        let digest = digest_of(blob)?;
        Ok((digest, intact_blob(store, &digest)?))
    };
    let manifest = parse_manifest(&body)?;
    let blobs = oci::blobs(&manifest).map(locate).collect::<Result<_, PullError>>()?;

    // A nearly full disk has no space for a second root.
    if let Some(record) = store.record(&image.id) {
        store.remove_root_if_corrupt(&image.id, record.root_checksum)?;
    }

    // The new files replace the old ones, so they need no more of the owner's share.
    let account = store.account("")?;
    let assembly = Assembly { store, account: &account, id: image.id, body, blobs, purpose };
    let (mut rebuilt, _scratch) = assembly.build(Vec::new(), &CancellationToken::new())?;
    rebuilt.record.is_private |= store.record(&image.id).is_none();
    store.remove_root_if_corrupt(&image.id, rebuilt.record.root_checksum)?;
    store.commit(rebuilt)?;
    Ok(())
}

/// Returns the path of a stored blob after checking it against its digest.
fn intact_blob(store: &Store, digest: &Digest) -> Result<PathBuf, PullError> {
    let lost = || PullError::from(CommitError::MissingBlob(*digest));
    let path = store.existing_blob_path(digest).ok_or_else(lost)?;
    let (found, _) =
        std::fs::File::open(&path).and_then(Digest::of_reader).map_err(DiskError::new("read", &path))?;
    if found == *digest { Ok(path) } else { Err(lost()) }
}

fn parse_manifest(body: &[u8]) -> Result<ImageManifest, PullError> {
    match Document::parse(body)? {
        Document::Image(manifest) => Ok(ImageManifest::clone(&manifest)),
        Document::Index(_) => Err(FormatError::EmptyIndex.into()),
    }
}

fn check_sizes(manifest: &ImageManifest) -> Result<(), PullError> {
    let too_large = |what, bytes, max| Err(PullError::TooLarge { what, bytes, max });
    let bytes = oci::blobs(manifest).fold(0_u64, |sum, blob| sum.saturating_add(blob.size()));
    if bytes > IMAGE_BYTES_MAX {
        return too_large("layers", bytes, IMAGE_BYTES_MAX);
    }
    if manifest.config().size() > DOCUMENT_BYTES_MAX as u64 {
        return too_large("configuration", manifest.config().size(), DOCUMENT_BYTES_MAX as u64);
    }
    Ok(())
}

fn read_blob(fetcher: &Fetcher<'_>, digest: &Digest) -> Result<Vec<u8>, PullError> {
    let (mut file, path) = fetcher.open(digest)?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes).map_err(DiskError::new("read", &path))?;
    Ok(bytes)
}

fn create_scratch(account: &DiskAccount) -> Result<TempDir, DiskError> {
    let dir = account.dir();
    tempfile::Builder::new()
        .prefix("unpack-")
        .tempdir_in(dir)
        .map_err(DiskError::new("create directory in", dir))
}

/// Writes a blob for a commit, which syncs it.
fn stage(
    account: &DiskAccount,
    scratch: &TempDir,
    digest: Digest,
    blob: &[u8],
) -> Result<(Digest, PathBuf), PullError> {
    account.charge(Usage::of_file(blob.len() as u64))?;
    let path = scratch.path().join(digest.to_hex());
    std::fs::write(&path, blob).map_err(DiskError::new("write", &path))?;
    Ok((digest, path))
}

/// The inputs for building an image once all its blobs are fetched.
struct Assembly<'a> {
    store: &'a Store,
    account: &'a DiskAccount,
    id: Digest,
    /// The manifest's text.
    body: Bytes,
    /// The files of the configuration and of the layers, in the manifest's order.
    blobs: Vec<(Digest, PathBuf)>,
    purpose: Purpose,
}

impl Assembly<'_> {
    /// Builds the image. The returned directory has its files, and must outlive the commit. Blocking.
    fn build(
        self,
        names: Vec<Reference>,
        cancel: &CancellationToken,
    ) -> Result<(NewImage, TempDir), PullError> {
        let Self { store, account, id, body, blobs, purpose } = self;
        let manifest = parse_manifest(&body)?;
        let scratch = create_scratch(account)?;
        let previous = names.first().and_then(|name| store.newest_root(name));

        let mut job = Unpack::request(purpose, body.clone(), &blobs).start(cancel)?;
        let Unpacked { modules, mut module_files, root } =
            unpack::receive(&mut job, account, scratch.path(), previous.as_ref().map(crate::Root::path))?;

        // A job must not gain access to another image's module by naming it.
        let mut staged = blobs.clone();
        let mut available: HashSet<Digest> = blobs.iter().map(|(digest, _)| *digest).collect();
        for module in modules.iter().filter(|module| available.insert(module.digest)) {
            staged.push((module.digest, module_files.remove(&module.digest).ok_or_else(|| job.violation())?));
        }
        drop(job);
        staged.push(stage(account, &scratch, id, &body)?);

        let (_, config_path) = blobs.first().ok_or(FormatError::EmptyIndex)?;
        let config =
            oci::parse_config(&std::fs::read(config_path).map_err(DiskError::new("read", config_path))?);
        let spin = oci::spin_application(&manifest).map(digest_of).transpose()?;
        if modules.is_empty() && spin.is_none() && purpose == Purpose::Run {
            return Err(without_module(&config));
        }

        let earlier = store.record(&id);
        let record = Record {
            media_type: Document::parse(&body)?.media_type().unwrap_or(media::MANIFEST).to_owned(),
            blobs: blobs.iter().map(|(digest, _)| *digest).collect(),
            modules,
            has_root: root.is_some(),
            // A copy in a namespace's repository must not expose an image that was pulled with credentials.
            is_private: earlier.as_ref().is_some_and(|record| record.is_private),
            root_checksum: root.as_deref().and_then(|root| tree_checksum(root).ok()),
            owner: earlier.map_or_else(|| account.namespace().map(str::to_owned), |record| record.owner),
            root_usage: root.is_some().then(|| measure(root.as_slice())),
            platform: oci::platform_of(&config),
            run: config.config().clone().unwrap_or_default(),
            spin,
        };
        charge_record(account, &record)?;
        let size = oci::blobs(&manifest).map(Descriptor::size).sum::<u64>() + body.len() as u64;
        Ok((NewImage { id, record, size, names, is_local: false, staged, root }, scratch))
    }
}

/// Limits and charges a record. Many images can share one configuration, but each record has a copy of it.
fn charge_record(account: &DiskAccount, record: &Record) -> Result<(), PullError> {
    let bytes = json_bytes(&(&record.run, &record.platform));
    if bytes > RUN_CONFIG_BYTES_MAX {
        return Err(PullError::TooLarge { what: "run configuration", bytes, max: RUN_CONFIG_BYTES_MAX });
    }
    Ok(account.charge(Usage::of_file(json_bytes(record)))?)
}

fn json_bytes(value: &impl serde::Serialize) -> u64 {
    serde_json::to_vec(value).map_or(u64::MAX, |json| json.len() as u64)
}

/// Explains why an image has nothing to run.
fn without_module(config: &ImageConfiguration) -> PullError {
    let os = config.os().to_string();
    let is_native = !os.is_empty() && !os.starts_with("wasi");
    if is_native { FormatError::native_platform(config).into() } else { PullError::NoModule }
}
