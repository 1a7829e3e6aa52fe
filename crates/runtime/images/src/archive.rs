//! Saves and loads image archives: an OCI image layout in a tar file, as used by `docker load`, `podman`,
//! `skopeo` and `ctr`.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use futures::future::BoxFuture;
use oci_spec::image::{ANNOTATION_REF_NAME, Descriptor, ImageIndex, MediaType};
use serde_json::json;
use tar::{Builder, EntryType, Header};

use crate::form::{self, FormatError, Purpose};
use crate::oci::{DOCUMENT_BYTES_MAX, Document, annotation, describe, digest_of};
use crate::pull::assemble::assemble;
use crate::pull::blobs::Fetcher;
use crate::pull::{Progress, PullError, Puller, references_to_store};
use crate::push::{OciImage, PushError};
use crate::registry::http::Payload;
use crate::unpack::{self, UnpackError};
use crate::{Digest, DiskError, ImageInfo, Reference, Store, disk};

/// The annotation in which containerd and Docker store an image's full name.
const IMAGE_NAME: &str = "io.containerd.image.name";
/// Most bytes that an archive may unpack to; more is an error.
const ARCHIVE_BYTES_MAX: u64 = 8 << 30;

/// An archive could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The archive could not be unpacked.
    #[error(transparent)]
    Unpack(#[from] UnpackError),
    /// The archive contains no image, or none with a name.
    #[error("{0}")]
    NoImage(&'static str),
    /// One of its images could not be imported.
    #[error(transparent)]
    Image(#[from] PullError),
}

impl ArchiveError {
    /// Whether an image was rejected because it is not WebAssembly.
    #[must_use]
    pub fn is_linux_image(&self) -> bool {
        matches!(self, Self::Image(PullError::NoModule | PullError::Format(FormatError::NativePlatform(_))))
    }
}

impl From<DiskError> for ArchiveError {
    fn from(error: DiskError) -> Self {
        Self::Unpack(error.into())
    }
}

/// Writes images of a store into an archive.
///
/// # Errors
/// If an image is missing, or cannot be read or written.
pub fn save(store: &Store, images: &[String], out: &Path) -> Result<(), PushError> {
    let failed = |error: io::Error| crate::ReadError::from(DiskError::new("write", out)(error));
    let file = File::create(out).map_err(failed)?;
    let mut tar = Builder::new(io::BufWriter::new(file));
    let mut written = HashSet::new();
    let mut manifests = Vec::new();
    add(&mut tar, "oci-layout", br#"{"imageLayoutVersion":"1.0.0"}"#).map_err(failed)?;
    for name in images {
        let image = store.resolve(name).ok_or_else(|| PushError::NoImage(name.clone()))?;
        let parts = OciImage::of(store, &image.id)?;
        let manifest = (parts.digest, Payload::Bytes(parts.manifest.clone()));
        for (digest, payload) in parts.blobs.iter().chain([&manifest]) {
            if written.insert(*digest) {
                add_blob(&mut tar, digest, payload).map_err(failed)?;
            }
        }
        manifests.push(index_entry(name, parts));
    }
    let mut index = ImageIndex::default();
    index.set_media_type(Some(MediaType::ImageIndex)).set_manifests(manifests);
    add(&mut tar, "index.json", json!(index).to_string().as_bytes()).map_err(failed)?;
    let done = tar.into_inner().and_then(|mut buffer| buffer.flush());
    done.map_err(failed).map_err(Into::into)
}

/// The descriptor of an image in `index.json`, annotated with its name unless that has a digest.
fn index_entry(name: &str, parts: OciImage) -> Descriptor {
    let mut entry = describe(&parts.media_type, parts.manifest.len(), parts.digest);
    if let Some(full) = name.parse::<Reference>().ok().filter(|name| name.digest().is_none()) {
        let name = (IMAGE_NAME.to_owned(), full.to_string());
        let tag = (ANNOTATION_REF_NAME.to_owned(), full.tag().unwrap_or_default().to_owned());
        entry.set_annotations(Some([name, tag].into()));
    }
    entry
}

fn add(tar: &mut Builder<impl Write>, name: &str, content: &[u8]) -> io::Result<()> {
    add_from(tar, name, content.len() as u64, content)
}

fn add_blob(tar: &mut Builder<impl Write>, digest: &Digest, payload: &Payload) -> io::Result<()> {
    let name = format!("blobs/sha256/{}", digest.to_hex());
    match payload {
        Payload::Empty => add(tar, &name, b""),
        Payload::Bytes(bytes) => add(tar, &name, bytes),
        Payload::File(path, length) => add_from(tar, &name, *length, File::open(path)?),
    }
}

fn add_from(tar: &mut Builder<impl Write>, name: &str, length: u64, content: impl Read) -> io::Result<()> {
    let mut header = Header::new_ustar();
    header.set_size(length);
    header.set_mode(0o644);
    tar.append_data(&mut header, name, content)
}

impl Puller {
    /// Imports an archive's images into the store under their own names. `name` overrides that, and requires
    /// a single image.
    ///
    /// # Errors
    /// See [`ArchiveError`]. Images before the failing one stay imported. A Linux image is reported only after all
    /// other images are imported.
    pub fn load_archive<'a>(
        &'a self,
        path: &'a Path,
        name: Option<&'a Reference>,
    ) -> BoxFuture<'a, Result<Vec<(Reference, ImageInfo)>, ArchiveError>> {
        Box::pin(self.load_archive_inner(path, name))
    }

    async fn load_archive_inner(
        &self,
        path: &Path,
        name: Option<&Reference>,
    ) -> Result<Vec<(Reference, ImageInfo)>, ArchiveError> {
        let ingest = self.store().ingest_dir()?;
        let file = path.to_owned();
        let read = tokio::task::spawn_blocking(move || stage(&file, &ingest)).await;
        let index = read.map_err(|error| PullError::Aborted(error.to_string()))??;
        let entries = match Document::parse(&index).map_err(PullError::from)? {
            Document::Index(index) => index.manifests().clone(),
            Document::Image(_) => return Err(ArchiveError::NoImage("index.json is not an image index")),
        };
        if name.is_some() && entries.len() != 1 {
            return Err(ArchiveError::NoImage("the archive contains several images; load it without a name"));
        }
        let mut loaded = Vec::new();
        let mut rejected = None;
        for entry in entries {
            let Some(name) = name.cloned().or_else(|| name_of(&entry)) else {
                return Err(ArchiveError::NoImage(
                    "the archive does not name its image; specify a name with a tag",
                ));
            };
            match self.import_image(&entry, &name).await.map_err(ArchiveError::from) {
                Ok(image) => loaded.push((name, image)),
                Err(error) if error.is_linux_image() => rejected = Some(error),
                Err(error) => return Err(error),
            }
        }
        if let Some(error) = rejected {
            return Err(error);
        }
        if loaded.is_empty() {
            Err(ArchiveError::NoImage("the archive contains no images"))
        } else {
            Ok(loaded)
        }
    }

    async fn import_image(&self, entry: &Descriptor, name: &Reference) -> Result<ImageInfo, PullError> {
        let progress = Progress::default();
        let fetcher = Fetcher {
            inner: self.inner(),
            account: self.store().account("")?,
            session: None,
            progress: &progress,
            purpose: Purpose::Run,
            name: None,
            scope: None,
            earlier: None,
        };
        let top_digest = digest_of(entry)?;
        let mut id = top_digest;
        let mut body = Self::read_document(&fetcher, &top_digest)?;
        if let Document::Index(index) = Document::parse(&body)? {
            id = digest_of(form::select_manifest(&index)?)?;
            body = Self::read_document(&fetcher, &id)?;
        }
        let image = assemble(&fetcher, body.into(), id, references_to_store(name, top_digest, id)).await?;
        let ingest = self.store().ingest_dir()?;
        for digest in [top_digest, id] {
            disk::remove(&ingest.join(digest.to_hex()))?;
        }
        Ok(image)
    }

    fn read_document(fetcher: &Fetcher<'_>, digest: &Digest) -> Result<Vec<u8>, PullError> {
        let (mut file, path) = fetcher.open(digest)?;
        let mut bytes = Vec::new();
        let read = Read::by_ref(&mut file).take(DOCUMENT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes);
        read.map_err(DiskError::new("read", &path))?;
        Ok(bytes)
    }
}

/// The full image name in an index entry's annotations, if any.
fn name_of(entry: &Descriptor) -> Option<Reference> {
    let named = [IMAGE_NAME, ANNOTATION_REF_NAME].into_iter().filter_map(|key| annotation(entry, key));
    // Skip a bare tag, which would parse as a name.
    named.filter(|name| name.contains(['/', ':'])).find_map(|name| name.parse().ok())
}

/// The error message for a file that is not an image archive.
const NOT_AN_ARCHIVE: &str = "the file is not a WebAssembly module or an image archive";
const OLD_DOCKER: &str =
    "unsupported legacy `docker save` format; use Docker 25 or newer, or `skopeo copy … oci-archive:FILE`";

/// Extracts an archive's blobs into the ingest directory and returns its `index.json`.
fn stage(path: &Path, ingest: &Path) -> Result<Vec<u8>, ArchiveError> {
    let source = unpack::decompress(unpack::open(path)?).map_err(DiskError::new("read", path))?;
    let mut index = None;
    let mut is_old_docker = false;
    let mut is_archive = false;
    let read = unpack::for_each_member::<UnpackError>(source.take(ARCHIVE_BYTES_MAX), |member, content| {
        is_archive = true;
        let name = String::from_utf8_lossy(&member.name).trim_start_matches("./").to_owned();
        if !matches!(member.kind, EntryType::Regular | EntryType::Continuous) {
            return Ok(());
        }
        if name == "index.json" {
            let mut text = Vec::new();
            let read = content.take(DOCUMENT_BYTES_MAX as u64).read_to_end(&mut text);
            read.map_err(|error| UnpackError::Archive(error.to_string()))?;
            index = Some(text);
        } else if let Some(digest) = name.strip_prefix("blobs/sha256/") {
            let digest: Digest = format!("sha256:{digest}")
                .parse()
                .map_err(|error: crate::InvalidDigest| UnpackError::Archive(error.to_string()))?;
            stage_blob(content, &digest, ingest)?;
        } else if name == "manifest.json" {
            is_old_docker = true;
        }
        Ok(())
    });
    match read {
        Err(UnpackError::Archive(_)) if !is_archive => return Err(ArchiveError::NoImage(NOT_AN_ARCHIVE)),
        other => other?,
    }
    index.ok_or(ArchiveError::NoImage(if is_old_docker { OLD_DOCKER } else { NOT_AN_ARCHIVE }))
}

fn stage_blob(content: &mut dyn Read, digest: &Digest, ingest: &Path) -> Result<(), UnpackError> {
    let temp_path = ingest.join(format!("{}.{:016x}.part", digest.to_hex(), rand::random::<u64>()));
    let target = ingest.join(digest.to_hex());
    let staged = unpack::write_hashed(content, &temp_path).and_then(|found| {
        if found != *digest {
            return Err(UnpackError::Archive(format!("digest mismatch: expected {digest}, got {found}")));
        }
        std::fs::rename(&temp_path, &target).map_err(DiskError::new("write", &target))?;
        Ok(())
    });
    if staged.is_err() {
        let _ = std::fs::remove_file(&temp_path);
    }
    staged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_file_that_is_not_an_archive() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("noise");
        std::fs::write(&path, [0xd7; 5000]).unwrap();
        assert_eq!(stage(&path, dir.path()).unwrap_err().to_string(), NOT_AN_ARCHIVE);
    }
}
