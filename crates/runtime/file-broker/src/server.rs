//! The node's side: one thread per dialed channel, so that a slow disk delays only the worker that uses it.

use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use coracle_util::ipc::{Channel, violation};
use futures::future::BoxFuture;
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::oneshot;

use crate::protocol::{CHANNELS_MAX, MESSAGE_BYTES_MAX, Request, Response};
use crate::{Grants, policy};

/// Serves a worker until it closes `channel`. Dropping the future ends each thread after its current operation.
/// Needs Linux's `/proc`.
///
/// # Errors
/// A [violation] for a malformed request. A denied request is not one.
pub fn serve(channel: Channel, grants: Grants) -> BoxFuture<'static, io::Result<()>> {
    Box::pin(async move {
        channel.serve(CHANNELS_MAX, &|dialed| Box::pin(run_thread(dialed, grants.clone()))).await
    })
}

async fn run_thread(channel: Channel, grants: Grants) -> io::Result<()> {
    let channel = Arc::new(channel);

    // A thread cannot be canceled, but closing its channel ends its wait for the next request.
    let _close = CloseOnDrop(Arc::clone(&channel));
    let (sender, result) = oneshot::channel();
    thread::Builder::new()
        .name("file-broker".to_owned())
        .spawn(move || sender.send(respond(&channel, &grants)))?;
    result.await.map_err(io::Error::other)?
}

fn respond(channel: &Channel, grants: &Grants) -> io::Result<()> {
    let mut reported = Duration::ZERO;
    loop {
        let (request, descriptors) = channel.receive_blocking::<Request<'_>>(MESSAGE_BYTES_MAX)?;
        let locations =
            request.locations(&descriptors).ok_or_else(|| violation("a file request lacks a descriptor"))?;
        let (result, file) = match policy::perform(grants, &request.operation, &locations) {
            Ok(output) => (Ok(output.bytes), output.file),
            Err(error) => (Err(error.raw_os_error()), None),
        };
        let used = Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or(reported);
        let response = Response { result, cpu_time: used.saturating_sub(reported) };
        reported = used;
        channel.send_blocking(&response, file.as_ref().map(AsFd::as_fd).as_slice())?;
    }
}

struct CloseOnDrop(Arc<Channel>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}
