//! Writing an object through a `wasi:io` stream.
//!
//! Components name the destination before or after they write the content, and some finish while the stream is still
//! open. A task therefore drains the stream into the back end from the start, and only `finish` needs the destination.

use std::mem;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use coracle_util::budget::{Exhausted, Reservation, Resource};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;
use wasmtime_wasi::p2::{DynOutputStream, OutputStream, Pollable, StreamError, StreamResult};

use super::open_store;
use super::store::{Error, ObjectId, Result};
use crate::Context;
use crate::container::spawn;

/// The bytes that are passed to the back end in one step. The stream is not writable while that many are waiting.
const CHUNK_BYTES: usize = 128 << 10;
/// The memory of an upload without its content, in bytes.
const UPLOAD_BYTES: usize = 16 << 10;

/// An object that a guest is writing. Dropping it discards the content.
pub struct Upload {
    shared: Arc<Shared>,
    task: AbortOnDropHandle<Result<()>>,
    has_stream: bool,
}

struct Shared {
    state: Mutex<State>,
    changed: Notify,
    _memory: Reservation,
}

struct State {
    buffer: Buffer,
    destination: Option<ObjectId>,
    /// Whether no more content can be written.
    is_closed: bool,
    /// Whether the guest has asked to store the object.
    is_finished: bool,
    /// Once content is lost, the object must not be stored.
    failure: Option<String>,
}

/// Content that is charged until the back end drops it.
struct Buffer {
    bytes: Vec<u8>,
    memory: Reservation,
}

impl Upload {
    pub(super) fn new(context: &Arc<Context>) -> std::result::Result<Self, Exhausted> {
        let _memory = context.reserve(UPLOAD_BYTES)?;
        let buffer = Buffer { bytes: Vec::new(), memory: context.reserve(0)? };
        let state = Mutex::new(State {
            buffer,
            destination: None,
            is_closed: false,
            is_finished: false,
            failure: None,
        });
        let shared = Arc::new(Shared { state, changed: Notify::new(), _memory });
        let task = spawn(&*context.container, Box::pin(run(Arc::clone(context), Arc::clone(&shared))));
        Ok(Self { shared, task, has_stream: false })
    }

    /// Returns the stream for the content, or `None` if it was already taken.
    pub(super) fn take_stream(&mut self) -> Option<DynOutputStream> {
        if mem::replace(&mut self.has_stream, true) {
            return None;
        }
        Some(Box::new(UploadStream { shared: Arc::clone(&self.shared), has_failed: false }))
    }

    pub(super) fn set_destination(&self, destination: ObjectId) -> Result<()> {
        let mut state = self.shared.state.lock();
        state.check()?;
        if state.destination.is_some() {
            return Err(Error::Invalid("write-data was already called with this value"));
        }
        state.destination = Some(destination);
        Ok(())
    }

    /// Whether the upload has a destination, and its stream has been dropped or was never taken.
    pub(super) fn looks_complete(&self) -> bool {
        let state = self.shared.state.lock();
        state.destination.is_some() && (state.is_closed || !self.has_stream)
    }

    /// Stores the object.
    pub(super) async fn finish(mut self) -> Result<()> {
        self.shared.update(|state| (state.is_closed, state.is_finished) = (true, true));
        (&mut self.task).await.map_err(|error| Error::Other(error.to_string()))?
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        self.shared.update(|state| state.is_closed = true);
    }
}

async fn run(context: Arc<Context>, shared: Arc<Shared>) -> Result<()> {
    let result = drain(&context, &shared).await;
    result.inspect_err(|error| shared.update(|state| state.failure = Some(error.to_string())))
}

async fn drain(context: &Context, shared: &Shared) -> Result<()> {
    let mut writer = open_store(context).await?.writer();
    loop {
        shared.wait(|state| state.is_finished || state.failure.is_some() || state.space() == 0).await;
        let (chunk, destination, is_finished) = shared.update(|state| {
            state.check().map(|()| (state.buffer.take(), state.destination.clone(), state.is_finished))
        })?;
        writer.write(chunk, destination.as_ref()).await?;
        if is_finished {
            let destination = destination.ok_or(Error::Invalid("write-data must be called before finish"))?;
            return writer.commit(&destination).await;
        }
    }
}

impl Shared {
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let output = change(&mut self.state.lock());
        self.changed.notify_waiters();
        output
    }

    async fn wait(&self, is_ready: fn(&State) -> bool) {
        loop {
            let changed = self.changed.notified();
            if is_ready(&self.state.lock()) {
                return;
            }
            changed.await;
        }
    }
}

impl State {
    fn space(&self) -> usize {
        CHUNK_BYTES.saturating_sub(self.buffer.bytes.len())
    }

    fn check(&self) -> Result<()> {
        self.failure.clone().map_or(Ok(()), |failure| Err(Error::Other(failure)))
    }
}

impl Buffer {
    fn append(&mut self, bytes: &[u8]) -> std::result::Result<(), Exhausted> {
        let length = self.bytes.len() + bytes.len();
        let capacity = length.next_power_of_two().min(CHUNK_BYTES).max(length);
        self.memory.resize(capacity as u64)?;
        self.bytes.reserve_exact(capacity - self.bytes.len());
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn take(&mut self) -> Bytes {
        let empty = Self { bytes: Vec::new(), memory: self.memory.budget().empty(Resource::Memory) };
        Bytes::from_owner(mem::replace(self, empty))
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

struct UploadStream {
    shared: Arc<Shared>,
    /// Whether the guest has seen the failure. The stream is closed afterward.
    has_failed: bool,
}

#[async_trait]
impl OutputStream for UploadStream {
    /// Accepts more than `check_write` permits, since some components do not call it. The memory limit still applies.
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        self.check_write()?;
        self.shared.update(|state| {
            if let Err(error) = state.buffer.append(&bytes) {
                state.failure = Some(error.to_string());
            }
        });
        self.flush()
    }

    /// Only reports failures, since nothing is visible before the upload is finished.
    fn flush(&mut self) -> StreamResult<()> {
        self.check_write().map(drop)
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        let state = self.shared.state.lock();
        match state.check() {
            _ if state.is_closed || self.has_failed => Err(StreamError::Closed),
            Ok(()) => Ok(state.space()),
            Err(error) => {
                self.has_failed = true;
                Err(StreamError::LastOperationFailed(error.into()))
            }
        }
    }
}

#[async_trait]
impl Pollable for UploadStream {
    async fn ready(&mut self) {
        self.shared.wait(|state| state.is_closed || state.failure.is_some() || state.space() > 0).await;
    }
}

impl Drop for UploadStream {
    fn drop(&mut self) {
        self.shared.update(|state| state.is_closed = true);
    }
}
