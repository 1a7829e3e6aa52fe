//! Graceful shutdown for core modules: the equivalent of a SIGTERM handler.
//!
//! | imported from `coracle_process` | does |
//! |---|---|
//! | `handle_termination(opened) -> errno` | writes a non-blocking descriptor to `opened`. Until it is closed, a stop request does not end the process. Instead, `fd_read` changes from `EAGAIN` to end of file, which `poll_oneoff` reports. Returns `EBUSY` if such a descriptor is open |

use futures::FutureExt as _;
use futures::future::{BoxFuture, MaybeDone};

use super::abi::Errno;
use super::descriptors::Descriptor;
use super::{Call, Result};
use crate::process::Signals;

/// A registered handler; unregistered on drop.
pub(super) struct Termination {
    signals: Signals,
    requested: MaybeDone<BoxFuture<'static, ()>>,
}

impl Termination {
    /// Waits for the stop request.
    pub(super) async fn ready(&mut self) {
        (&mut self.requested).await;
    }

    pub(super) fn read(&mut self) -> Result<usize> {
        self.ready().now_or_never().map(|()| 0).ok_or_else(|| Errno::Again.into())
    }
}

impl Drop for Termination {
    fn drop(&mut self) {
        self.signals.unregister_termination_handler();
    }
}

pub(super) fn handle_termination(call: &mut Call<'_>, opened: u32) -> Result<()> {
    if call.descriptors().iter_mut().any(|(_, open)| matches!(open, Descriptor::Termination(_))) {
        return Err(Errno::Busy.into());
    }
    let process = &call.guest.spawner().ok_or(Errno::Notsup)?.process;
    let requested = process.handle_termination(call.guest.net());
    let termination = Termination { signals: process.signals.clone(), requested };
    let fd = call.descriptors().add(Descriptor::Termination(termination))?;
    call.memory.write_u32(opened, fd)
}
