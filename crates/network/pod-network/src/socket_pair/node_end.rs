//! The node's end of a worker's connection. It pays for the kernel's buffers in both directions. Input goes to the guest,
//! and output comes from it.

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;

use coracle_util::budget::{Budget, Reservation, Resource};
use rustix::net::{RecvFlags, Shutdown};

use super::FramedSocket;
use crate::error::{Error, NO_DESCRIPTOR};

/// Maximum bytes per read or write, and so the most that the node buffers per direction. A budget that is half free has
/// space for it; if others use that up meanwhile, the connection is reset.
const CHUNK_BYTES: usize = 32 << 10;
/// The same when the budget runs low.
const SMALL_CHUNK_BYTES: usize = 2 << 10;
/// What a connection is charged for its small buffers, in bytes. The stream's charge covers the remaining state.
const CONNECTION_BYTES: u64 = 2 * (SendBuffer::SMALL.charge() + SMALL_CHUNK_BYTES as u64);

/// The size of a socket's send buffer, in bytes. A Unix socket has no separate receive buffer.
#[derive(Clone, Copy)]
pub(crate) struct SendBuffer(usize);

impl SendBuffer {
    /// The minimum on Linux.
    pub(crate) const SMALL: Self = Self(4608);
    const LARGE: Self = Self(32 << 10);

    /// The last write can exceed the size by half.
    pub(crate) const fn charge(self) -> u64 {
        self.0 as u64 * 3 / 2
    }

    pub(crate) fn apply(self, socket: impl AsFd) -> io::Result<()> {
        // Linux doubles the value.
        Ok(rustix::net::sockopt::set_socket_send_buffer_size(socket, self.0 / 2)?)
    }

    /// Sets a large buffer, and returns the additional charge. Idle sockets keep theirs, so this stops at a quarter of
    /// the pod's limit.
    pub(crate) fn enlarge(socket: impl AsFd, budget: &Budget) -> Option<Reservation> {
        let buffers = Resource::NetworkBuffers;
        if !budget.has_spare(buffers)
            || budget.limit(buffers).is_some_and(|limit| budget.used(buffers) > limit / 4)
        {
            return None;
        }
        let charge = budget.reserve(buffers, Self::LARGE.charge() - Self::SMALL.charge()).ok()?;
        Self::LARGE.apply(socket).is_ok().then_some(charge)
    }
}

#[derive(Debug)]
pub(crate) struct NodeEnd {
    pub(crate) socket: FramedSocket,
    budget: Budget,
    input_buffer: Option<Reservation>,
    _output_buffer: Option<Reservation>,
    _charge: [Reservation; 2],
}

impl NodeEnd {
    /// Creates a socket pair on the current runtime. Also returns the worker's end.
    pub(crate) fn pair(budget: Budget) -> Result<(Self, OwnedFd), Error> {
        let descriptor = budget.reserve(Resource::Descriptors, 1)?;
        let buffers = budget.reserve(Resource::NetworkBuffers, CONNECTION_BYTES)?;
        let (near, far) = UnixStream::pair().or(Err(NO_DESCRIPTOR))?;

        // The worker cannot change its buffer later.
        let output_buffer = SendBuffer::enlarge(&far, &budget);
        if output_buffer.is_none() {
            SendBuffer::SMALL.apply(&far).or(Err(NO_DESCRIPTOR))?;
        }
        SendBuffer::SMALL.apply(&near).or(Err(NO_DESCRIPTOR))?;

        let end = Self {
            socket: FramedSocket::new(near.into(), &budget).or(Err(NO_DESCRIPTOR))?,
            budget,
            input_buffer: None,
            _output_buffer: output_buffer,
            _charge: [descriptor, buffers],
        };
        Ok((end, far.into()))
    }

    /// The most that the budget allows for one read or write.
    pub(crate) fn chunk_bytes(&self) -> usize {
        if self.socket.has_spare() { CHUNK_BYTES } else { SMALL_CHUNK_BYTES }
    }

    /// Writes up to `bytes_max` bytes of input. After a failure, the guest's input ends with a reset.
    pub(crate) fn write(&mut self, parts: &[IoSlice<'_>], bytes_max: usize) -> io::Result<usize> {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        if length.min(bytes_max) > SMALL_CHUNK_BYTES && self.input_buffer.is_none() {
            self.input_buffer = SendBuffer::enlarge(&self.socket, &self.budget);
        }

        let written = self.socket.write(parts, bytes_max);
        if written.is_err() {
            // The worker may have closed its end already.
            let _ = rustix::net::shutdown(&self.socket, Shutdown::Write);
        }
        written
    }

    /// Makes the guest's writes fail. Emptying the socket wakes one that is waiting.
    pub(crate) fn reject_output(&self, scratch: &mut [u8]) {
        if rustix::net::shutdown(&self.socket, Shutdown::Read).is_ok() {
            while let Ok((1.., _)) = rustix::net::recv(&self.socket, &mut *scratch, RecvFlags::DONTWAIT) {}
        }
    }
}
