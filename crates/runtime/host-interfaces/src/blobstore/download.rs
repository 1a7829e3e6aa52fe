//! Reading an object, at once or as a `wasi:io` stream.

use std::io;
use std::ops::Range;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use coracle_util::budget::{Budget, Reservation, Resource};
use futures::{StreamExt, TryStreamExt, stream};
use tokio_util::io::StreamReader;
use wasmtime_wasi::p2::pipe::AsyncReadStream;
use wasmtime_wasi::p2::{DynInputStream, InputStream, Pollable, StreamResult};

use super::store::{Chunks, ObjectId, Result, Store};

/// The memory of a download, in bytes: one chunk of the back end, and three that the stream reads ahead.
const DOWNLOAD_BYTES: u64 = 4 * (64 << 10);
/// How long the back end may take to deliver the next chunk. After that, the download fails.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(120);

/// An open range of an object.
pub struct Download {
    pub(super) size: u64,
    chunks: Chunks,
    memory: Reservation,
}

impl Download {
    pub(super) async fn start(
        store: &dyn Store,
        id: &ObjectId,
        range: Range<u64>,
        budget: &Budget,
    ) -> Result<Self> {
        let memory = budget.reserve(Resource::Memory, DOWNLOAD_BYTES)?;
        let (size, chunks) = store.read(id, range).await?;
        Ok(Self { size, chunks: stream::try_unfold((chunks, size), next_chunk).boxed(), memory })
    }

    pub(super) async fn read_all(mut self) -> Result<Vec<u8>> {
        self.memory.grow(self.size)?;
        let mut content = Vec::new();
        content
            .try_reserve_exact(usize::try_from(self.size).unwrap_or(usize::MAX))
            .map_err(io::Error::other)?;
        while let Some(chunk) = self.chunks.try_next().await? {
            content.extend_from_slice(&chunk);
        }
        Ok(content)
    }

    pub(super) fn into_stream(self) -> DynInputStream {
        Box::new(DownloadStream {
            inner: AsyncReadStream::new(StreamReader::new(self.chunks)),
            _memory: self.memory,
        })
    }
}

/// Returns the next chunk, and fails unless the content has exactly `left` more bytes.
async fn next_chunk((mut chunks, left): (Chunks, u64)) -> io::Result<Option<(Bytes, (Chunks, u64))>> {
    match tokio::time::timeout(CHUNK_TIMEOUT, chunks.try_next()).await?? {
        None if left == 0 => Ok(None),
        Some(chunk) if chunk.len() as u64 <= left => {
            let left = left - chunk.len() as u64;
            Ok(Some((chunk, (chunks, left))))
        }
        _ => Err(io::Error::other("the object does not have the announced size")),
    }
}

/// Holds the reservation for as long as the stream has buffers.
struct DownloadStream {
    inner: AsyncReadStream,
    _memory: Reservation,
}

#[async_trait]
impl InputStream for DownloadStream {
    fn read(&mut self, size: usize) -> StreamResult<Bytes> {
        self.inner.read(size)
    }

    async fn cancel(&mut self) {
        self.inner.cancel().await;
    }
}

#[async_trait]
impl Pollable for DownloadStream {
    async fn ready(&mut self) {
        self.inner.ready().await;
    }
}
