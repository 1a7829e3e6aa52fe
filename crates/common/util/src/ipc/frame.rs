//! Sends and receives one message. Both can be resumed after `WouldBlock`.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};

use rustix::io::retry_on_intr;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::violation;

/// Maximum descriptors in one message. More are a violation.
pub const DESCRIPTORS_MAX: usize = 4;

const HEADER_BYTES: usize = 4;

/// A receive buffer grows by this many bytes at a time, so that a length alone allocates little.
const CHUNK_BYTES: usize = 64 << 10;

#[cfg(target_os = "linux")]
const CLOSE_ON_EXEC: RecvFlags = RecvFlags::CMSG_CLOEXEC;
#[cfg(not(target_os = "linux"))]
const CLOSE_ON_EXEC: RecvFlags = RecvFlags::empty();

/// A message that is being sent.
pub(super) struct Outgoing<'a> {
    bytes: Vec<u8>,
    sent: usize,
    descriptors: &'a [BorrowedFd<'a>],
}

impl<'a> Outgoing<'a> {
    pub(super) fn new(message: &impl Serialize, descriptors: &'a [BorrowedFd<'a>]) -> io::Result<Self> {
        let mut bytes = vec![0; HEADER_BYTES];
        postcard::to_extend(message, &mut bytes)
            .map_err(|error| io::Error::other(format!("failed to encode message: {error}")))?;
        let length = u32::try_from(bytes.len() - HEADER_BYTES).map_err(io::Error::other)?;
        bytes[..HEADER_BYTES].copy_from_slice(&length.to_le_bytes());
        Ok(Self { bytes, sent: 0, descriptors })
    }

    pub(super) fn send(&mut self, socket: BorrowedFd<'_>, flags: SendFlags) -> io::Result<()> {
        while self.sent < self.bytes.len() {
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
            let mut control = SendAncillaryBuffer::new(&mut space);
            if !self.descriptors.is_empty()
                && !control.push(SendAncillaryMessage::ScmRights(self.descriptors))
            {
                return Err(io::Error::other("too many descriptors in one message"));
            }
            let rest = [IoSlice::new(&self.bytes[self.sent..])];
            self.sent += retry_on_intr(|| sendmsg(socket, &rest, &mut control, flags))?;
            self.descriptors = &[];
        }
        Ok(())
    }
}

/// A message that is being received. Nothing after its end is read.
pub(super) struct Incoming {
    bytes: Vec<u8>,
    bytes_max: usize,
    descriptors: Vec<OwnedFd>,
    /// Whether the kernel discarded descriptors, as it does when this process has too many open files.
    is_truncated: bool,
}

impl Incoming {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes: Vec::new(), bytes_max, descriptors: Vec::new(), is_truncated: false }
    }

    pub(super) fn receive(&mut self, socket: BorrowedFd<'_>, flags: RecvFlags) -> io::Result<()> {
        loop {
            let length = self.bytes.first_chunk().map_or(0, |header| u32::from_le_bytes(*header) as usize);
            if length > self.bytes_max {
                return Err(violation(format!("message exceeds {} bytes", self.bytes_max)));
            }
            let filled = self.bytes.len();
            let total = HEADER_BYTES + length;
            if filled == total {
                return Ok(());
            }
            self.bytes.resize(total.min(filled + CHUNK_BYTES), 0);
            let count = self.read_at(filled, socket, flags);
            self.bytes.truncate(filled + count.as_ref().map_or(0, |count| *count));
            if count? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    fn read_at(&mut self, offset: usize, socket: BorrowedFd<'_>, flags: RecvFlags) -> io::Result<usize> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX + 1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let mut buffer = [IoSliceMut::new(&mut self.bytes[offset..])];
        let read = retry_on_intr(|| recvmsg(socket, &mut buffer, &mut control, flags | CLOSE_ON_EXEC))?;
        self.is_truncated |= read.flags.contains(ReturnFlags::CTRUNC);
        for message in control.drain() {
            if let RecvAncillaryMessage::ScmRights(descriptors) = message {
                self.descriptors.extend(descriptors);
            }
        }
        if self.descriptors.len() > DESCRIPTORS_MAX {
            return Err(violation("too many descriptors in one message"));
        }
        Ok(read.bytes)
    }

    pub(super) fn decode<T: DeserializeOwned>(self) -> io::Result<(T, Vec<OwnedFd>)> {
        if self.is_truncated {
            return Err(rustix::io::Errno::MFILE.into());
        }
        let message = postcard::from_bytes(&self.bytes[HEADER_BYTES..]);
        Ok((message.map_err(|error| violation(format!("malformed message: {error}")))?, self.descriptors))
    }

    /// The descriptor of a dial; `None` if the kernel discarded it.
    pub(super) fn into_dialed(mut self) -> io::Result<Option<OwnedFd>> {
        match self.descriptors.pop() {
            None if !self.is_truncated => Err(violation("a call has no channel")),
            socket => Ok(socket),
        }
    }
}
