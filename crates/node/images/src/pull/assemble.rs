//! Turns a manifest into a stored image: fetches its blobs, validates module layers and unpacks tar layers.

mod contents;
mod spin;

use std::io::Read;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use oci_spec::image::{Descriptor, ImageManifest};

use super::PullError;
use super::blobs::{self, Fetcher};
use crate::form::{FormatError, ImageFormat, Purpose};
use crate::module_size::module_bytes_max;
use crate::oci::{self, DOCUMENT_BYTES_MAX, Document, digest_of, media};
use crate::store::{CommitError, NewImage, Record, Root, tree_checksum};
use crate::unpack::Unpacker;
use crate::{Digest, DiskError, ImageInfo, InspectError, ModuleReport, Reference, Store, disk};

/// Maximum total size of an image's blobs, in bytes. Larger images are rejected.
pub(crate) const IMAGE_BYTES_MAX: u64 = 2 << 30;
/// Blobs of one image that are fetched at a time.
const FETCHES_MAX: usize = 3;

/// Fetches the blobs of the manifest `body`, and commits the image under `names`.
pub(crate) async fn assemble(
    fetcher: &Fetcher<'_>,
    body: Bytes,
    id: Digest,
    names: Vec<Reference>,
) -> Result<ImageInfo, PullError> {
    let inner = fetcher.inner;
    let document = Document::parse(&body)?;
    let media_type = document.media_type().unwrap_or(media::MANIFEST).to_owned();
    let Document::Image(manifest) = document else {
        return Err(FormatError::EmptyIndex.into());
    };
    blobs::remove_stale_downloads(&inner.store.ingest_dir()?, &manifest);
    let size = check_sizes(&manifest)? + body.len() as u64;
    fetcher.progress.add_total(oci::blobs(&manifest).map(Descriptor::size).sum());
    fetcher.fetch(&manifest, manifest.config()).await?;
    let config = read_blob(fetcher, &digest_of(manifest.config())?)?;
    let purpose = fetcher.purpose;
    if oci::spin_application(&manifest).is_none() {
        ImageFormat::of(&manifest, &config, purpose)?;
    }
    let fetches: Vec<_> =
        manifest.layers().iter().map(|layer| fetcher.fetch(&manifest, layer).boxed()).collect();
    stream::iter(fetches).buffer_unordered(FETCHES_MAX).try_collect::<()>().await?;

    let scratch = inner.store.ingest_dir()?.join(format!("unpack-{:016x}", rand::random::<u64>()));
    let store = inner.store.clone();
    let opened = manifest.layers().iter().map(|layer| Ok(fetcher.open(&digest_of(layer)?)?.1));
    let paths: Vec<PathBuf> = opened.collect::<Result<_, PullError>>()?;
    let staged: Vec<(Digest, PathBuf)> = oci::blobs(&manifest)
        .map(|blob| Ok((digest_of(blob)?, fetcher.open(&digest_of(blob)?)?.1)))
        .collect::<Result<_, PullError>>()?;
    let downloads: Vec<PathBuf> =
        staged.iter().map(|(digest, _)| fetcher.download_path(digest)).collect::<Result<_, _>>()?;
    let is_local = fetcher.session.is_none();
    // A copy in a namespace's repository must not expose an image that was pulled with credentials.
    let is_private = fetcher.session.is_some_and(|session| session.has_credentials())
        || store.record(&id).is_some_and(|record| record.is_private);
    let work = move || {
        let manifest = &manifest;
        let config = &config;
        let work = Assembly {
            media_type: &media_type,
            manifest,
            config,
            paths: &paths,
            scratch: &scratch,
            is_local,
            is_private,
            purpose,
            previous: names.first().and_then(|name| store.newest_root(name)),
        };
        let done = work.build(&body, id, names, size, staged).and_then(|(image, unpacker)| {
            let info = store.commit(image)?;
            drop(unpacker);
            Ok(info)
        });
        let _ = std::fs::remove_dir_all(&scratch);
        if done.is_ok() {
            for download in &downloads {
                // The blob is in the store now.
                disk::remove(download)?;
            }
        }
        done
    };
    tokio::task::spawn_blocking(work).await.map_err(|error| PullError::Aborted(error.to_string()))?
}

/// Commits a local image under `names`. `blobs` are its configuration and layers, in the manifest's order. Blocking.
pub(crate) fn load(
    store: &Store,
    body: &[u8],
    blobs: &[(Digest, Bytes)],
    names: Vec<Reference>,
) -> Result<ImageInfo, PullError> {
    let (Document::Image(manifest), Some((_, config))) = (Document::parse(body)?, blobs.first()) else {
        return Err(FormatError::EmptyIndex.into());
    };
    let size = check_sizes(&manifest)? + body.len() as u64;
    let ingest = store.ingest_dir()?;
    let scratch = tempfile::tempdir_in(&ingest).map_err(DiskError::new("create directory in", &ingest))?;
    let mut staged = Vec::new();
    for (digest, blob) in blobs {
        let path = scratch.path().join(digest.to_hex());
        std::fs::write(&path, blob).map_err(DiskError::new("write", &path))?;
        staged.push((*digest, path));
    }
    let assembly = Assembly {
        media_type: media::MANIFEST,
        manifest: &manifest,
        config,
        paths: &staged.iter().skip(1).map(|(_, path)| path.clone()).collect::<Vec<_>>(),
        scratch: &scratch.path().join("unpack"),
        is_local: true,
        is_private: false,
        purpose: Purpose::Run,
        previous: names.first().and_then(|name| store.newest_root(name)),
    };
    let (image, _unpacker) = assembly.build(body, Digest::of(body), names, size, staged)?;
    Ok(store.commit(image)?)
}

/// Checks an image's record and unpacked files, and rebuilds them from its layers if they are corrupt. If that fails,
/// removes the image. Blocks while it reads the files.
pub fn verify(store: &Store, image: &ImageInfo) {
    store.verify(image, || {
        [Purpose::Run, Purpose::Files].into_iter().any(|purpose| {
            let rebuilt = rebuild(store, image, purpose);
            rebuilt.inspect_err(|error| tracing::debug!(%error, "failed to rebuild image")).is_ok()
        })
    });
}

fn rebuild(store: &Store, image: &ImageInfo, purpose: Purpose) -> Result<(), PullError> {
    let read = |digest: &Digest| {
        let path = intact_blob(store, digest)?;
        Ok::<_, PullError>(std::fs::read(&path).map_err(DiskError::new("read", &path))?)
    };
    let body = read(&image.id)?;
    let document = Document::parse(&body)?;
    let media_type = document.media_type().unwrap_or(media::MANIFEST).to_owned();
    let Document::Image(manifest) = document else { return Err(FormatError::EmptyIndex.into()) };
    let paths = manifest.layers().iter().map(|layer| intact_blob(store, &digest_of(layer)?));
    let ingest = store.ingest_dir()?;
    let scratch = tempfile::tempdir_in(&ingest).map_err(DiskError::new("create directory in", &ingest))?;
    let assembly = Assembly {
        media_type: &media_type,
        manifest: &manifest,
        config: &read(&digest_of(manifest.config())?)?,
        paths: &paths.collect::<Result<Vec<_>, _>>()?,
        scratch: &scratch.path().join("unpack"),
        // `is_local` applies only to newly added image names, and this rebuild adds none.
        is_local: false,
        is_private: store.record(&image.id).is_none_or(|record| record.is_private),
        purpose,
        previous: None,
    };
    let (rebuilt, _unpacker) = assembly.build(&body, image.id, Vec::new(), image.size, Vec::new())?;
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

fn check_sizes(manifest: &ImageManifest) -> Result<u64, PullError> {
    let too_large = |what, bytes, max| Err(PullError::TooLarge { what, bytes, max });
    let bytes = oci::blobs(manifest).fold(0_u64, |sum, blob| sum.saturating_add(blob.size()));
    if bytes > IMAGE_BYTES_MAX {
        return too_large("layers", bytes, IMAGE_BYTES_MAX);
    }
    if manifest.config().size() > DOCUMENT_BYTES_MAX as u64 {
        return too_large("configuration", manifest.config().size(), DOCUMENT_BYTES_MAX as u64);
    }
    Ok(bytes)
}

fn read_blob(fetcher: &Fetcher<'_>, digest: &Digest) -> Result<Vec<u8>, PullError> {
    let (mut file, path) = fetcher.open(digest)?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes).map_err(DiskError::new("read", &path))?;
    Ok(bytes)
}

/// The inputs for building an image once all its blobs are fetched.
struct Assembly<'a> {
    media_type: &'a str,
    manifest: &'a ImageManifest,
    config: &'a [u8],
    /// The path of each layer's blob.
    paths: &'a [PathBuf],
    scratch: &'a Path,
    is_local: bool,
    is_private: bool,
    purpose: Purpose,
    /// The root to share unchanged files with.
    previous: Option<Root>,
}

impl Assembly<'_> {
    /// Builds the image. The returned unpacker owns staged files and must outlive the commit.
    fn build(
        &self,
        body: &[u8],
        id: Digest,
        names: Vec<Reference>,
        size: u64,
        mut staged: Vec<(Digest, PathBuf)>,
    ) -> Result<(NewImage, Option<Unpacker>), PullError> {
        // The commit syncs these files.
        std::fs::create_dir(self.scratch).map_err(DiskError::new("create directory", self.scratch))?;
        let manifest_path = self.scratch.join("manifest");
        std::fs::write(&manifest_path, body).map_err(DiskError::new("write", &manifest_path))?;
        staged.push((id, manifest_path));
        let config = oci::parse_config(self.config);
        let target = self.scratch.join("root");
        let locked_app = oci::spin_application(self.manifest);
        let (modules, unpacker) = match locked_app {
            Some(locked) => self.spin_contents(locked, &target)?,
            None => self.contents(&config, &target, &mut staged)?,
        };
        let root = unpacker.is_some().then_some(target);
        let record = Record {
            media_type: self.media_type.to_owned(),
            blobs: oci::blobs(self.manifest).map(digest_of).collect::<Result<_, _>>()?,
            modules,
            has_root: root.is_some(),
            is_private: self.is_private,
            root_checksum: root.as_deref().and_then(|root| tree_checksum(root).ok()),
            platform: oci::platform_of(&config),
            run: config.config().clone().unwrap_or_default(),
            spin: locked_app.map(digest_of).transpose()?,
        };
        let image = NewImage { id, record, size, names, is_local: self.is_local, staged, root };
        Ok((image, unpacker))
    }
}

/// Parses a layer that is a module.
fn inspect_layer(layer: &Descriptor, path: &Path) -> Result<ModuleReport, PullError> {
    if layer.size() > module_bytes_max() as u64 {
        return Err(PullError::ModuleTooLarge { bytes: layer.size() });
    }
    let bytes = std::fs::read(path).map_err(DiskError::new("read", path))?;
    if !bytes.starts_with(b"\0asm") {
        return Err(PullError::NotWasm(InspectError::MissingMagic));
    }
    // Full validation can take far more memory than the module's size, so it is left to the compiler process.
    ModuleReport::of(&bytes).map_err(PullError::NotWasm)
}
