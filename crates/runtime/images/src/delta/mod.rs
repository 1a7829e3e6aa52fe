//! The format in which servers send blobs and compiled code to agents.
//!
//! Content is divided into segments. A request has a `Range` header that reaches to the end of one segment, and a
//! [`HEADER`] that lists the bases that the agent has. The response repeats that header with the base that the server
//! chose, if any. Its body is one zstd frame, whose reference prefix is the base's window around the segment.
//!
//! Ranges count decoded bytes. A download therefore resumes from any server and with any base, and memory use does not
//! depend on the content's size.

mod encoder;

use std::fs::File;
use std::io::{self, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use http::HeaderMap;
use zstd::stream::raw::{CParameter, DParameter, Decoder};

use crate::Digest;
pub use encoder::Encoder;

/// Lists the digests of bases, separated by commas, best first. It is empty for compression without a base.
pub const HEADER: &str = "coracle-delta";
/// Maximum bases in a request. Further ones are ignored.
pub(crate) const BASES_MAX: usize = 3;
const SEGMENT_BYTES: u64 = 4 << 20;
/// How far a window extends on each side of its segment. Data that has moved further is sent again.
const MARGIN_BYTES: u64 = 6 << 20;
/// Covers a window and a segment.
const WINDOW_LOG: u32 = 25;
const LEVEL: i32 = 6;
/// Large enough to find short matches in the whole window.
const HASH_LOG: u32 = 22;

/// A blob or compiled code. It stays readable if its file is deleted.
#[derive(Clone, Debug)]
pub struct Content {
    /// The digest of the blob, or of the module that the code was compiled from.
    pub name: Digest,
    /// The size in bytes.
    pub size: u64,
    file: Arc<File>,
    start: u64,
}

impl Content {
    /// Opens the content that begins at byte `start` of a file, without verifying it.
    ///
    /// # Errors
    /// If the file cannot be opened.
    pub fn open(name: Digest, path: &Path, start: u64) -> io::Result<Self> {
        let file = Arc::new(File::open(path)?);
        Ok(Self { name, size: file.metadata()?.len().saturating_sub(start), file, start })
    }

    /// Reads the part of a base that the segment at `offset` may refer to.
    pub(crate) fn window(&self, offset: u64) -> io::Result<Vec<u8>> {
        let start = offset - offset % SEGMENT_BYTES;
        self.read(start.saturating_sub(MARGIN_BYTES)..start.saturating_add(SEGMENT_BYTES + MARGIN_BYTES))
    }

    fn read(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let from = range.start.min(self.size);
        let to = range.end.min(self.size);
        let mut bytes = vec![0; (to - from) as usize];
        self.file.read_exact_at(&mut bytes, self.start + from)?;
        Ok(bytes)
    }
}

/// Returns the offset and the bases that a request names, or `None` if it does not request this format.
#[must_use]
pub fn parse_request(headers: &HeaderMap) -> Option<(u64, Vec<Digest>)> {
    let bases = headers.get(HEADER)?.to_str().ok()?.split(',').take(BASES_MAX);
    let range = headers.get(http::header::RANGE)?.to_str().ok()?;
    let offset = range.strip_prefix("bytes=")?.split_once('-')?.0.parse().ok()?;
    Some((offset, bases.filter_map(|base| base.parse().ok()).collect()))
}

/// The value of [`HEADER`] for `bases`.
#[must_use]
pub fn header_value(bases: &[Content]) -> String {
    bases.iter().map(|base| base.name.to_string()).collect::<Vec<_>>().join(",")
}

/// Where the segment that contains `offset` ends, in content of `size` bytes.
pub(crate) fn segment_end(offset: u64, size: u64) -> u64 {
    (offset - offset % SEGMENT_BYTES).saturating_add(SEGMENT_BYTES).min(size)
}

/// Returns a decoder for one response.
pub(crate) fn decoder(window: &[u8]) -> io::Result<Decoder<'_>> {
    let mut decoder = Decoder::with_ref_prefix(window)?;
    decoder.set_parameter(DParameter::WindowLogMax(WINDOW_LOG))?;
    Ok(decoder)
}

/// Encodes `content` from `offset` to the end of that segment. Blocking.
fn encode(content: &Content, offset: u64, base: Option<&Content>) -> io::Result<Vec<u8>> {
    let segment = content.read(offset..segment_end(offset, content.size))?;
    let window = base.map(|base| base.window(offset)).transpose()?.unwrap_or_default();
    let mut encoder = zstd::Encoder::with_ref_prefix(Vec::new(), LEVEL, &window)?;
    encoder.window_log(WINDOW_LOG)?;
    encoder.set_parameter(CParameter::HashLog(HASH_LOG))?;
    encoder.long_distance_matching(true)?;
    // Detects a corrupt base after one segment, and not only after the whole download.
    encoder.include_checksum(true)?;
    // Limits the decoder's buffer to the segment's size.
    encoder.set_pledged_src_size(Some(segment.len() as u64))?;
    encoder.write_all(&segment)?;
    encoder.finish()
}
