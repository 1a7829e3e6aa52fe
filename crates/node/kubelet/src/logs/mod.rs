//! Container logs in the format that CRI runtimes write: one entry per line,
//! `<RFC 3339 time> <stdout|stderr> <P|F> <content>`, where `P` entries continue in the
//! next one.
//!
//! A compromised worker process controls the content and size of its logs, including sparse files of terabytes.

mod budget;
pub(crate) mod files;
mod follow;
mod line;
pub(crate) mod retained;
pub(crate) mod rotation;
mod tail;

use std::path::PathBuf;

use jiff::Timestamp;

pub(crate) use follow::copy;

/// Maximum size of one entry; longer ones are truncated.
const LINE_BYTES_MAX: u64 = 1 << 20;

/// Options of a log request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LogOptions {
    /// Keep streaming until the container exits.
    pub(crate) follow: bool,
    /// Return only this many lines from the end.
    pub(crate) tail_lines: Option<u64>,
    /// Stop after this many bytes.
    pub(crate) limit_bytes: Option<u64>,
    /// Skip entries older than this.
    pub(crate) since: Option<Timestamp>,
    /// Prefix each line with its timestamp.
    pub(crate) timestamps: bool,
    /// Return exactly what the container wrote to this stream. The copy fails if rotation has removed a part of it.
    pub(crate) stream: Option<Stream>,
}

/// One of a container's output streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stream {
    Stdout,
    Stderr,
}

/// A log to read.
pub(crate) struct LogSource<F> {
    /// The file that the runtime writes now; rotated ones have other names.
    pub(crate) path: PathBuf,
    /// Whether the container still runs.
    pub(crate) running: F,
}
