//! Files as streams of bytes, read and written on threads that may wait for the disk; at once where that
//! takes no waiting, since most reads and writes are small and changing threads takes longer.

use bytes::{Bytes, BytesMut};
use wasmtime_wasi::async_trait;
use wasmtime_wasi::p2::bindings::filesystem::types::ErrorCode;
use wasmtime_wasi::p2::{
    DynInputStream, DynOutputStream, InputStream, OutputStream, Pollable, StreamError, StreamResult,
};
use wasmtime_wasi::runtime::{AbortOnDropJoinHandle, spawn, spawn_blocking};

use super::node::{Open, Result};

/// Bytes that are read or written at a time, which the runtime holds for a stream.
pub(super) const CHUNK_BYTES: usize = 64 << 10;

/// Reads at most `size` bytes; none at the end.
pub(super) fn read(file: &Open, at: u64, size: usize) -> Result<Bytes> {
    let mut chunk = BytesMut::zeroed(size.min(CHUNK_BYTES));
    let count = file.read(&mut chunk, at)?;
    chunk.truncate(count);
    Ok(chunk.freeze())
}

/// The same where the bytes are at hand.
pub(super) fn read_now(file: &Open, at: u64, size: usize) -> Option<Bytes> {
    let mut chunk = BytesMut::zeroed(size.min(CHUNK_BYTES));
    let count = file.read_now(&mut chunk, at)?;
    chunk.truncate(count);
    Some(chunk.freeze())
}

impl Open {
    /// What is in the file from this byte on.
    pub(crate) fn reader(self, at: u64) -> DynInputStream {
        Box::new(Reader::new(self, at))
    }

    /// Writes to the end of the file, wherever that is.
    pub(crate) fn appender(self) -> DynOutputStream {
        Box::new(Writer::new(self, None))
    }
}

pub(super) struct Reader {
    file: Open,
    at: u64,
    state: Reading,
}

enum Reading {
    Idle,
    Waiting(AbortOnDropJoinHandle<Result<Bytes>>),
    Done(Result<Bytes>),
    Closed,
}

impl Reader {
    pub(super) fn new(file: Open, at: u64) -> Self {
        Self { file, at, state: Reading::Idle }
    }

    fn start(&mut self, size: usize) {
        let (file, at) = (self.file.clone(), self.at);
        self.state = match (file.host_device(), read_now(&file, at, size)) {
            (Some(device), _) => Reading::Waiting(spawn(device.read(size.min(CHUNK_BYTES)))),
            (None, Some(chunk)) => Reading::Done(Ok(chunk)),
            (None, None) => Reading::Waiting(spawn_blocking(move || read(&file, at, size))),
        };
    }
}

#[async_trait]
impl Pollable for Reader {
    async fn ready(&mut self) {
        if matches!(self.state, Reading::Idle) {
            self.start(CHUNK_BYTES);
        }
        if let Reading::Waiting(reading) = &mut self.state {
            self.state = Reading::Done(reading.await);
        }
    }
}

#[async_trait]
impl InputStream for Reader {
    fn read(&mut self, size: usize) -> StreamResult<Bytes> {
        if matches!(self.state, Reading::Idle) && size > 0 {
            self.start(size);
        }
        match &mut self.state {
            Reading::Idle | Reading::Waiting(_) => {}
            Reading::Closed => return Err(StreamError::Closed),
            Reading::Done(Ok(chunk)) if !chunk.is_empty() => {
                let taken = chunk.split_to(size.min(chunk.len()));
                self.at += taken.len() as u64;
                if chunk.is_empty() {
                    self.state = Reading::Idle;
                }
                return Ok(taken);
            }
            Reading::Done(ended) => {
                let ended = ended.as_ref().err().copied();
                self.state = Reading::Closed;
                return Err(
                    ended.map_or(StreamError::Closed, |code| StreamError::LastOperationFailed(code.into()))
                );
            }
        }
        Ok(Bytes::new())
    }

    async fn blocking_read(&mut self, size: usize) -> StreamResult<Bytes> {
        // What is asked for is read at once, instead of a whole chunk before.
        if matches!(self.state, Reading::Idle) && size > 0 {
            self.start(size);
        }
        self.ready().await;
        self.read(size)
    }

    async fn cancel(&mut self) {
        if let Reading::Waiting(reading) = std::mem::replace(&mut self.state, Reading::Closed)
            // A device may never answer.
            && self.file.host_device().is_none()
        {
            let _ = reading.await;
        }
    }
}

pub(super) struct Writer {
    file: Open,
    /// None at the end of the file, wherever that is.
    at: Option<u64>,
    state: Writing,
}

enum Writing {
    Idle,
    Waiting(AbortOnDropJoinHandle<Result<()>>),
    Failed(ErrorCode),
    Closed,
}

impl Writer {
    pub(super) fn new(file: Open, at: Option<u64>) -> Self {
        Self { file, at, state: Writing::Idle }
    }

    /// Tells an error once.
    fn check(&mut self) -> StreamResult<()> {
        match self.state {
            Writing::Idle | Writing::Waiting(_) => Ok(()),
            Writing::Closed => Err(StreamError::Closed),
            Writing::Failed(code) => {
                self.state = Writing::Closed;
                Err(StreamError::LastOperationFailed(code.into()))
            }
        }
    }
}

#[async_trait]
impl Pollable for Writer {
    async fn ready(&mut self) {
        if let Writing::Waiting(writing) = &mut self.state {
            self.state = match writing.await {
                Ok(()) => Writing::Idle,
                Err(code) => Writing::Failed(code),
            };
        }
    }
}

#[async_trait]
impl OutputStream for Writer {
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        self.check()?;
        if matches!(self.state, Writing::Waiting(_)) || bytes.len() > CHUNK_BYTES {
            return Err(StreamError::trap("write without a permit"));
        }
        let (file, at) = (self.file.clone(), self.at);
        if let Some(at) = &mut self.at {
            *at += bytes.len() as u64;
        }
        self.state = match file.write_now(&bytes, at) {
            Some(Ok(())) => Writing::Idle,
            Some(Err(code)) => Writing::Failed(code),
            None => Writing::Waiting(match file.host_device() {
                Some(device) => spawn(device.write(bytes)),
                None => spawn_blocking(move || file.write(&bytes, at)),
            }),
        };
        Ok(())
    }

    fn flush(&mut self) -> StreamResult<()> {
        self.check()
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        self.check()?;
        Ok(if matches!(self.state, Writing::Waiting(_)) { 0 } else { CHUNK_BYTES })
    }

    async fn cancel(&mut self) {
        // What was written is in the file, although nobody waited for it.
        if let Writing::Waiting(writing) = std::mem::replace(&mut self.state, Writing::Closed) {
            let _ = writing.await;
        }
    }
}
