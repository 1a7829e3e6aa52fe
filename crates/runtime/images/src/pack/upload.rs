//! Packs an untrusted upload in a confined job.
//!
//! The job sends an [`Outline`], and then each blob that is not a part of the upload itself.

use std::ops::Range;

use bytes::Bytes;
use coracle_confinement::job::{Failure, Input, Job, JobError, Limits, Parent, Request, Running};
use coracle_hint::Message;
use coracle_util::fair::{Quota, Share};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::bundle::NAMES_BYTES_MAX;
use super::{AppImage, AppKind, Bundle, PackError, SpinSummary};
use crate::oci::DOCUMENT_BYTES_MAX;
use crate::{Digest, module_bytes_max, set_module_bytes_max};

/// Memory allowed for any upload, in bytes.
const MEMORY_BASE_BYTES: u64 = 128 << 20;
/// Memory allowed for each byte after decompression: the upload, its files, their archive as it grows, and the layer.
const MEMORY_PER_BYTE: u64 = 6;
/// How much gzip can expand.
const EXPANSION_MAX: u64 = 1032;
/// CPU time allowed for any upload, and in addition for each MiB after decompression, in seconds.
const CPU_S_BASE: u64 = 30;
const CPU_S_PER_MIB: u64 = 1;
/// Maximum size of an [`Outline`], in bytes. It has the names of the files and of the embedded directories.
const OUTLINE_BYTES_MAX: usize = 3 * NAMES_BYTES_MAX;

/// An upload was not packed.
#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    /// It has too many bytes or files.
    #[error("{0}")]
    TooLarge(String),
    /// It is invalid, or takes too much memory or time. The text can end with hints.
    #[error("{0}")]
    Invalid(String),
    /// The image does not fit into the namespace's share of the memory for uploads.
    #[error("too many uploads in flight")]
    Busy,
    /// Another attempt may succeed.
    #[error("failed to pack the upload: {0}")]
    Interrupted(String),
}

impl From<JobError> for UploadError {
    fn from(error: JobError) -> Self {
        match error {
            JobError::Rejected(problem) => Self::Invalid(problem),
            JobError::Interrupted(cause) => Self::Interrupted(cause),
        }
    }
}

/// The job's parameters.
#[derive(Serialize, Deserialize)]
pub(crate) struct Pack {
    module_bytes_max: usize,
}

/// An [`AppImage`] without the contents of its blobs. The job sends one, or the message for [`UploadError::TooLarge`].
#[derive(Serialize, Deserialize)]
struct Outline {
    kind: Kind,
    manifest: String,
    blobs: Vec<Location>,
    names: Vec<String>,
}

#[derive(Serialize, Deserialize)]
enum Kind {
    /// With the index of its blob.
    Module(usize),
    Site,
    Spin(SpinSummary),
}

/// Where a blob is.
#[derive(Serialize, Deserialize)]
enum Location {
    Upload(Range<usize>),
    /// It follows, and has this many bytes.
    Sent(usize),
}

impl AppImage {
    /// Like [`Self::from_body`], but within limits. Dropping the future stops the work.
    ///
    /// A module stays in `body`. An archive is released, and its image takes a share of `memory` for `namespace`.
    ///
    /// # Errors
    /// See [`UploadError`].
    pub fn from_upload(
        body: Bytes,
        memory: &Quota,
        namespace: &str,
    ) -> BoxFuture<'static, Result<(Self, Option<Share>), UploadError>> {
        let expanded_bytes = (body.len() as u64 * EXPANSION_MAX).min(module_bytes_max() as u64);
        let limits = Limits {
            memory_bytes: MEMORY_BASE_BYTES + MEMORY_PER_BYTE * expanded_bytes,
            cpu_seconds: CPU_S_BASE + CPU_S_PER_MIB * (expanded_bytes >> 20),
        };
        let job = Pack { module_bytes_max: module_bytes_max() };
        let request = Request::new(&job, vec![Input::Bytes(body.clone())], limits);

        let memory = memory.clone();
        let namespace = namespace.to_owned();
        Box::pin(async move {
            coracle_confinement::job::supervise(move |cancel| {
                receive(request.start(cancel)?, body, &memory, &namespace)
            })
            .await?
        })
    }
}

fn receive(
    mut job: Running,
    mut body: Bytes,
    memory: &Quota,
    namespace: &str,
) -> Result<(AppImage, Option<Share>), UploadError> {
    let outline: Result<Outline, String> = job.receive(OUTLINE_BYTES_MAX)?;
    let Outline { kind, manifest, blobs: locations, names } = outline.map_err(UploadError::TooLarge)?;
    job.release_inputs();

    let sizes =
        locations.iter().map(|location| if let Location::Sent(bytes) = location { *bytes } else { 0 });
    let sent_bytes = sizes.fold(0, usize::saturating_add);
    let mut share = None;
    if Bundle::is_archive(&body) {
        body = Bytes::new();
        let bytes = names.iter().map(String::len).fold(sent_bytes, usize::saturating_add);
        share = Some(memory.try_take(namespace, bytes).ok_or(UploadError::Busy)?);
    } else if sent_bytes > body.len() + DOCUMENT_BYTES_MAX {
        return Err(job.violation().into());
    }

    let mut blobs = Vec::new();
    for location in locations {
        let blob = match location {
            Location::Upload(range) => body.slice_ref(body.get(range).ok_or_else(|| job.violation())?),
            Location::Sent(bytes) => job.receive_content(bytes)?.into(),
        };
        blobs.push((Digest::of(&blob), blob));
    }
    let kind = match kind {
        Kind::Module(index) => {
            let (digest, module) = blobs.get(index).ok_or_else(|| job.violation())?;
            AppKind::Module(*digest, module.clone())
        }
        Kind::Site => AppKind::Site,
        Kind::Spin(summary) => AppKind::Spin(summary),
    };
    Ok((AppImage { kind, manifest: manifest.into(), blobs, names }, share))
}

impl Job for Pack {
    const NAME: &'static str = "packing";

    fn run(self, parent: &Parent) -> Result<(), Failure> {
        set_module_bytes_max(self.module_bytes_max);
        let body = Bytes::from(parent.read(0)?);
        let module = (!Bundle::is_archive(&body)).then(|| body.clone());
        let AppImage { kind, manifest, blobs, names } = match AppImage::from_body(body) {
            Ok(app) => app,
            Err(error @ (PackError::TooLarge { .. } | PackError::TooMany(_))) => {
                return Ok(parent.send(&Err::<Outline, _>(Message::from_error(&error).to_string()))?);
            }
            Err(error) => return Err(error.into()),
        };

        let kind = match kind {
            AppKind::Module(digest, _) => Kind::Module(
                blobs.iter().position(|(own, _)| *own == digest).ok_or("the image has no module")?,
            ),
            AppKind::Site => Kind::Site,
            AppKind::Spin(summary) => Kind::Spin(summary),
        };
        let range_of = |blob: &[u8]| range_within(module.as_ref()?, blob);
        let locate =
            |(_, blob): &(Digest, Bytes)| range_of(blob).map_or(Location::Sent(blob.len()), Location::Upload);
        let manifest = String::from_utf8(manifest.into())?;
        parent.send(&Ok::<_, String>(Outline {
            kind,
            manifest,
            blobs: blobs.iter().map(locate).collect(),
            names,
        }))?;

        for (_, blob) in blobs.iter().filter(|(_, blob)| range_of(blob).is_none()) {
            parent.send_content(blob)?;
        }
        Ok(())
    }
}

/// Where `part` is in `whole`, if it is a slice of the same memory.
fn range_within(whole: &[u8], part: &[u8]) -> Option<Range<usize>> {
    let start = part.as_ptr().addr().checked_sub(whole.as_ptr().addr())?;
    let end = start + part.len();
    (end <= whole.len()).then_some(start..end)
}
