//! [`Rendered`]: a reply as bytes, before it is converted to HTTP.

use bytes::{Bytes, BytesMut};

use crate::registry::Frames;
use crate::request::Encoding;

/// The chunk size of lists: large enough to make framing negligible, small enough that a list of gigabytes is
/// never one allocation.
const CHUNK_BYTES: usize = 256 * 1024;

/// A reply in the negotiated shape (object, Table or partial metadata), as the audit log records it. It is
/// transcoded and compressed afterward.
pub enum Rendered {
    /// An object, list, Table or Status.
    Object {
        /// The HTTP status code: 200, 201 or 202.
        code: u16,
        /// The body's encoding: JSON, or protobuf if negotiated.
        encoding: Encoding,
        /// The document.
        body: ChunkedDocument,
        /// Texts for `Warning: 299` headers.
        warnings: Vec<String>,
    },
    /// A watch: 200, `Transfer-Encoding: chunked`.
    Watch {
        /// The events.
        frames: Frames,
        /// Texts for `Warning: 299` headers.
        warnings: Vec<String>,
    },
}

/// A document held in chunks, so that long lists need no contiguous allocation.
#[derive(Debug, Clone, Default)]
pub struct ChunkedDocument {
    chunks: Vec<Bytes>,
    current: BytesMut,
}

impl ChunkedDocument {
    /// Creates a document with capacity for `bytes`, up to one chunk.
    #[must_use]
    pub fn with_capacity(bytes: usize) -> Self {
        Self { chunks: Vec::new(), current: BytesMut::with_capacity(bytes.min(CHUNK_BYTES)) }
    }

    /// Appends text.
    pub fn push(&mut self, text: &[u8]) {
        self.current.extend_from_slice(text);
        if self.current.len() >= CHUNK_BYTES {
            let chunk = std::mem::replace(&mut self.current, BytesMut::with_capacity(CHUNK_BYTES));
            self.chunks.push(chunk.freeze());
        }
    }

    /// Appends a newline. A small document stays in one chunk, which is cheaper to send than two.
    pub fn end_line(&mut self) {
        if self.current.is_empty()
            && let Some(last) = self.chunks.pop_if(|last| last.len() < CHUNK_BYTES)
        {
            self.current.reserve(last.len() + 1);
            self.current.extend_from_slice(&last);
        }
        self.current.extend_from_slice(b"\n");
    }

    /// Puts bytes before everything that was pushed.
    pub fn prepend(&mut self, head: Bytes) {
        self.chunks.insert(0, head);
    }

    /// Length of the document in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.chunks.iter().map(Bytes::len).sum::<usize>() + self.current.len()
    }

    /// The chunks, in order.
    #[must_use]
    pub fn into_vec(mut self) -> Vec<Bytes> {
        if !self.current.is_empty() {
            self.chunks.push(self.current.freeze());
        }
        self.chunks
    }

    /// Returns the document as one buffer, copying only if there are several chunks.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        let mut chunks = self.into_vec();
        if chunks.len() == 1 {
            return chunks.pop().unwrap_or_default();
        }
        let mut joined = BytesMut::with_capacity(chunks.iter().map(Bytes::len).sum());
        for chunk in &chunks {
            joined.extend_from_slice(chunk);
        }
        joined.freeze()
    }
}

impl From<Bytes> for ChunkedDocument {
    fn from(bytes: Bytes) -> Self {
        Self { chunks: vec![bytes], current: BytesMut::new() }
    }
}
