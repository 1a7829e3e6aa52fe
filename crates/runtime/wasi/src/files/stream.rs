//! WASI streams over files. I/O runs on the blocking pool, or inline if it would not block: most reads and
//! writes are small and cheaper than a thread switch.

use bytes::{Bytes, BytesMut};
use wasmtime_wasi::async_trait;
use wasmtime_wasi::p2::bindings::filesystem::types::ErrorCode;
use wasmtime_wasi::p2::{
    DynInputStream, DynOutputStream, InputStream, OutputStream, Pollable, StreamError, StreamResult,
};
use wasmtime_wasi::runtime::{AbortOnDropJoinHandle, spawn, spawn_blocking};

use super::node::{OpenFile, Result};
use super::permit::OpenPermit;
use super::sqlite_locks::SqliteLocks;
use crate::blocking::charged;

/// Maximum bytes per read or write, and so the most that a stream buffers.
pub(super) const CHUNK_BYTES: usize = 64 << 10;

/// Reads at most `size` bytes; empty at EOF.
pub(super) fn read(file: &OpenFile, offset: u64, size: usize) -> Result<Bytes> {
    let mut chunk = BytesMut::zeroed(size.min(CHUNK_BYTES));
    let count = file.read(&mut chunk, offset)?;
    Ok(first_bytes(chunk, count))
}

/// Like `read`, but returns `None` if it might block.
pub(super) fn try_read(file: &OpenFile, offset: u64, size: usize) -> Option<Bytes> {
    let mut chunk = BytesMut::zeroed(size.min(CHUNK_BYTES));
    let count = file.try_read(&mut chunk, offset)?;
    Some(first_bytes(chunk, count))
}

/// Copies a short read, so that the buffer is no larger than what it is charged for.
fn first_bytes(chunk: BytesMut, count: usize) -> Bytes {
    if count == chunk.len() { chunk.freeze() } else { Bytes::copy_from_slice(&chunk[..count]) }
}

/// Charges for a buffer that a guest can leave in a stream.
fn charge(permit: Option<&OpenPermit>, bytes: Bytes) -> Result<Bytes> {
    match permit {
        Some(permit) => permit.charge(bytes),
        None => Ok(bytes),
    }
}

impl OpenFile {
    /// Returns a stream that reads from `offset`.
    pub(crate) fn reader(self, offset: u64) -> DynInputStream {
        Box::new(Reader::new(self, offset, None))
    }

    /// Returns a stream that appends to the file.
    pub(crate) fn appender(self, permit: OpenPermit) -> DynOutputStream {
        Box::new(Writer::new(self, None, permit))
    }
}

pub(super) struct Reader {
    file: OpenFile,
    offset: u64,
    state: ReadState,
    /// `None` for a standard stream of a process.
    permit: Option<OpenPermit>,
}

enum ReadState {
    Idle,
    Waiting(AbortOnDropJoinHandle<Result<Bytes>>),
    Done(Result<Bytes>),
    Closed,
}

impl Reader {
    pub(super) fn new(file: OpenFile, offset: u64, permit: Option<OpenPermit>) -> Self {
        Self { file, offset, state: ReadState::Idle, permit }
    }

    fn start(&mut self, size: usize) {
        let file = self.file.clone();
        let offset = self.offset;
        let permit = self.permit.clone();
        self.state = match (file.host_device(), try_read(&file, offset, size)) {
            (Some(device), _) => ReadState::Waiting(spawn(device.read(size.min(CHUNK_BYTES)))),
            (None, Some(chunk)) => ReadState::Done(charge(permit.as_ref(), chunk)),
            (None, None) => ReadState::Waiting(spawn_blocking(charged(move || {
                charge(permit.as_ref(), read(&file, offset, size)?)
            }))),
        };
    }
}

#[async_trait]
impl Pollable for Reader {
    async fn ready(&mut self) {
        if matches!(self.state, ReadState::Idle) {
            self.start(CHUNK_BYTES);
        }
        if let ReadState::Waiting(reading) = &mut self.state {
            self.state = ReadState::Done(reading.await);
        }
    }
}

#[async_trait]
impl InputStream for Reader {
    fn read(&mut self, size: usize) -> StreamResult<Bytes> {
        if matches!(self.state, ReadState::Idle) && size > 0 {
            self.start(size);
        }
        match &mut self.state {
            ReadState::Idle | ReadState::Waiting(_) => {}
            ReadState::Closed => return Err(StreamError::Closed),
            ReadState::Done(Ok(chunk)) if !chunk.is_empty() => {
                let taken = chunk.split_to(size.min(chunk.len()));
                self.offset = self.offset.saturating_add(taken.len() as u64);
                if chunk.is_empty() {
                    self.state = ReadState::Idle;
                }
                return Ok(taken);
            }
            ReadState::Done(ended) => {
                let ended = ended.as_ref().err().copied();
                self.state = ReadState::Closed;
                return Err(
                    ended.map_or(StreamError::Closed, |code| StreamError::LastOperationFailed(code.into()))
                );
            }
        }
        Ok(Bytes::new())
    }

    async fn blocking_read(&mut self, size: usize) -> StreamResult<Bytes> {
        // Read only the requested size; `ready` would read a whole chunk.
        if matches!(self.state, ReadState::Idle) && size > 0 {
            self.start(size);
        }
        self.ready().await;
        self.read(size)
    }

    async fn cancel(&mut self) {
        if let ReadState::Waiting(reading) = std::mem::replace(&mut self.state, ReadState::Closed)
            // A device read may never complete.
            && self.file.host_device().is_none()
        {
            let _ = reading.await;
        }
    }
}

pub(super) struct Writer {
    file: OpenFile,
    /// `None` in append mode.
    offset: Option<u64>,
    state: WriteState,
    permit: OpenPermit,
    locks: SqliteLocks,
}

enum WriteState {
    Idle,
    Waiting(AbortOnDropJoinHandle<Result<()>>),
    Failed(ErrorCode),
    Closed,
}

impl Writer {
    pub(super) fn new(file: OpenFile, offset: Option<u64>, permit: OpenPermit) -> Self {
        Self { file, offset, state: WriteState::Idle, permit, locks: SqliteLocks::default() }
    }

    /// Makes each write hold the instance's locks until it finishes.
    pub(super) fn holding(self, locks: SqliteLocks) -> Self {
        Self { locks, ..self }
    }

    /// Reports a failed write once; the stream is closed afterward.
    fn check(&mut self) -> StreamResult<()> {
        match self.state {
            WriteState::Idle | WriteState::Waiting(_) => Ok(()),
            WriteState::Closed => Err(StreamError::Closed),
            WriteState::Failed(code) => {
                self.state = WriteState::Closed;
                Err(StreamError::LastOperationFailed(code.into()))
            }
        }
    }
}

#[async_trait]
impl Pollable for Writer {
    async fn ready(&mut self) {
        if let WriteState::Waiting(writing) = &mut self.state {
            self.state = match writing.await {
                Ok(()) => WriteState::Idle,
                Err(code) => WriteState::Failed(code),
            };
        }
    }
}

#[async_trait]
impl OutputStream for Writer {
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        self.check()?;
        if matches!(self.state, WriteState::Waiting(_)) || bytes.len() > CHUNK_BYTES {
            return Err(StreamError::trap(
                "the module wrote more bytes than the stream's check-write call permitted",
            ));
        }
        let file = self.file.clone();
        let offset = self.offset;
        if let Some(offset) = &mut self.offset {
            *offset = offset.saturating_add(bytes.len() as u64);
        }
        self.state = match file.try_write(&bytes, offset) {
            Some(Ok(())) => WriteState::Idle,
            Some(Err(code)) => WriteState::Failed(code),
            None => match (self.permit.charge(bytes), file.host_device()) {
                (Err(code), _) => WriteState::Failed(code),
                (Ok(bytes), Some(device)) => WriteState::Waiting(spawn(device.write(bytes))),
                (Ok(bytes), None) => {
                    let locks = self.locks.clone();
                    let write = move || locks.hold_during(|| file.write(&bytes, offset));
                    WriteState::Waiting(spawn_blocking(charged(write)))
                }
            },
        };
        Ok(())
    }

    fn flush(&mut self) -> StreamResult<()> {
        self.check()
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        self.check()?;
        Ok(if matches!(self.state, WriteState::Waiting(_)) { 0 } else { CHUNK_BYTES })
    }

    async fn cancel(&mut self) {
        // Finish the pending write, even though the guest did not wait for it.
        if let WriteState::Waiting(writing) = std::mem::replace(&mut self.state, WriteState::Closed) {
            let _ = writing.await;
        }
    }
}
