//! The worker's side: a pool of channels, each used by one thread at a time.

use std::cell::Cell;
use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use coracle_util::ipc::Channel;
use parking_lot::Mutex;
use rustix::io::{Errno, Result};

use crate::protocol::{CHANNELS_MAX, MESSAGE_BYTES_MAX, Operation, Output, Request, Response};
use crate::{Location, system};

static CLIENT: OnceLock<Client> = OnceLock::new();

thread_local! {
    static NODE_CPU_TIME: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Sends all later operations of this process to the node that serves `channel`. Only the first call has an effect.
pub fn connect(channel: Channel) {
    CLIENT.get_or_init(|| Client::new(channel));
}

/// Whether this process has called [`connect`].
#[must_use]
pub fn is_connected() -> bool {
    CLIENT.get().is_some()
}

/// The CPU time that the node has spent on the calling thread's operations.
#[must_use]
pub fn node_cpu_time() -> Duration {
    NODE_CPU_TIME.get()
}

pub(crate) fn run(operation: Operation<'_>, locations: &[Location<'_>]) -> Result<Output> {
    match CLIENT.get() {
        Some(client) => client.call(operation, locations),
        None => system::perform(&operation, locations),
    }
}

pub(crate) struct Client {
    node: Channel,
    /// Dialed on first use, and again after an error.
    channels: [Mutex<Option<Channel>>; CHANNELS_MAX],
    /// Spreads the threads that find all channels busy.
    waits: AtomicUsize,
}

impl Client {
    pub(crate) fn new(node: Channel) -> Self {
        Self { node, channels: Default::default(), waits: AtomicUsize::new(0) }
    }

    pub(crate) fn call(&self, operation: Operation<'_>, locations: &[Location<'_>]) -> Result<Output> {
        let (request, descriptors) = Request::new(operation, locations)?;

        let wait = || self.channels[self.waits.fetch_add(1, Ordering::Relaxed) % CHANNELS_MAX].lock();
        let mut slot = self.channels.iter().find_map(Mutex::try_lock).unwrap_or_else(wait);

        // The channel returns to its slot only after a complete exchange. Otherwise, the next caller could receive
        // this response.
        let failed = |error: io::Error| Errno::from_io_error(&error).unwrap_or(Errno::IO);
        let channel = match slot.take() {
            Some(channel) => channel,
            None => self.node.dial_blocking().map_err(failed)?,
        };
        channel.send_blocking(&request, &descriptors).map_err(failed)?;
        let (response, mut files) =
            channel.receive_blocking::<Response>(MESSAGE_BYTES_MAX).map_err(failed)?;
        *slot = Some(channel);

        NODE_CPU_TIME.set(NODE_CPU_TIME.get() + response.cpu_time);
        let bytes = response.result.map_err(Errno::from_raw_os_error)?;
        Ok(Output { bytes, file: files.pop().map(Into::into) })
    }
}
