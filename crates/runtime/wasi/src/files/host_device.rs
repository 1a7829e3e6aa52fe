//! Host character devices passed to a container (CRI's `devices`).
//!
//! A serial line can be silent for hours, so devices are opened non-blocking and polled. Only those that
//! cannot be polled, such as I²C, use a blocking thread. WASI has no `ioctl`.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use coracle_file_broker::{self as broker, Direction, Location, Open};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde::{Deserialize, Serialize};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use wasmtime_wasi::p2::bindings::filesystem::types::{DescriptorStat, DescriptorType, ErrorCode};

use super::host::error_code;
use super::node::{FileId, Result, stat};
use crate::blocking::spawn_blocking;

/// A device that may be opened. It need not be plugged in.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HostDevice {
    /// The device's path on the host.
    pub path: PathBuf,
    /// Whether the container may open it for reading.
    pub is_readable: bool,
    /// Whether the container may open it for writing.
    pub is_writable: bool,
}

/// An open device. Clones share the file descriptor.
#[derive(Clone)]
pub struct OpenDevice {
    file: Arc<File>,
    /// Absent for a device that cannot be polled.
    async_fd: Option<Arc<AsyncFd<Arc<File>>>>,
}

/// The metadata reported for every device.
pub(super) fn device_stat() -> DescriptorStat {
    stat(DescriptorType::CharacterDevice, 1, 0, None)
}

impl HostDevice {
    pub(super) fn identity(&self) -> Result<FileId> {
        let data = broker::metadata(&self.path)?;
        Ok((data.dev(), data.ino()))
    }

    /// Must be called inside a tokio runtime.
    pub(super) fn open(&self, write: bool) -> Result<OpenDevice> {
        let access = match (self.is_readable, write) {
            (true, false) => Direction::Read,
            (true, true) => Direction::ReadWrite,
            (false, true) => Direction::Write,
            (false, false) => return Err(ErrorCode::Access),
        };
        let file = broker::open(Location::Trusted(&self.path), Open::Device(access)).map_err(error_code)?;
        if !file.metadata()?.file_type().is_char_device() {
            return Err(ErrorCode::NoDevice);
        }
        let file = Arc::new(file);
        #[expect(unsafe_code, reason = "tokio cannot know that the descriptor stays open")]
        // SAFETY: the `AsyncFd` holds a reference to the file, which owns its descriptor and never replaces it.
        let async_fd = unsafe { AsyncFd::register(Arc::clone(&file)) };
        Ok(OpenDevice { async_fd: async_fd.ok().map(Arc::new), file })
    }
}

impl OpenDevice {
    pub(super) fn identity(&self) -> Result<FileId> {
        let data = self.file.metadata()?;
        Ok((data.dev(), data.ino()))
    }

    /// Reads up to `size` bytes; empty at EOF. Cancel safe if the device can be polled.
    pub(crate) async fn read(self, size: usize) -> Result<Bytes> {
        let read = move |mut file: &File| {
            let mut bytes = vec![0; size];
            let count = file.read(&mut bytes)?;
            bytes.truncate(count);
            io::Result::Ok(Bytes::from(bytes))
        };
        Ok(match &self.async_fd {
            Some(async_fd) => async_fd.async_io(Interest::READABLE, |file| read(file)).await?,
            None => spawn_blocking(move || read(&self.file)).await?,
        })
    }

    /// Writes everything, as fast as the device takes it.
    pub(crate) async fn write(self, mut bytes: Bytes) -> Result<()> {
        let Some(async_fd) = &self.async_fd else {
            return Ok(spawn_blocking(move || (&*self.file).write_all(&bytes)).await?);
        };
        while !bytes.is_empty() {
            match async_fd.async_io(Interest::WRITABLE, |file| (&**file).write(&bytes)).await? {
                0 => return Err(ErrorCode::Io),
                count => bytes = bytes.slice(count..),
            }
        }
        Ok(())
    }

    /// Whether a read or write, according to `interest`, would not block.
    pub(crate) fn is_ready(&self, interest: Interest) -> bool {
        let events = if interest.is_readable() { PollFlags::IN } else { PollFlags::OUT };
        poll(&mut [PollFd::new(&self.file, events)], Some(&Timespec::default())) != Ok(0)
    }

    /// Waits until [`OpenDevice::is_ready`].
    pub(crate) async fn ready(self, interest: Interest) {
        let Some(async_fd) = &self.async_fd else { return };
        // tokio's cached readiness may predate the last read.
        let check =
            |_: &_| if self.is_ready(interest) { Ok(()) } else { Err(io::ErrorKind::WouldBlock.into()) };
        // The following read or write reports any error.
        let _ = async_fd.async_io(interest, check).await;
    }
}
