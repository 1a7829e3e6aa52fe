//! The `fd_*` functions: I/O and metadata on any kind of descriptor.

use std::io;

use bytes::Bytes;
use tokio::io::Interest;
use wasmtime_wasi::p2::{InputStream, OutputStream, StreamError};

use super::abi::{Errno, Fdstat, Filetype, Version, fdflags, filestat, rights};
use super::descriptors::{Descriptor, File};
use super::paths::new_times;
use super::{Call, Failure, Result};
use crate::blocking::spawn_blocking;
use crate::files::{self, FileDescription, OpenDevice, SqliteLocks, guest_file_id};

/// Maximum bytes per read or write, which bounds buffering. Guests continue after a short count.
const CHUNK_BYTES: usize = 64 << 10;

/// Runs disk I/O on the blocking thread pool.
pub(super) async fn blocking<T: Send + 'static>(
    operation: impl FnOnce() -> files::FileResult<T> + Send + 'static,
) -> Result<T> {
    Ok(spawn_blocking(operation).await?)
}

impl From<StreamError> for Failure {
    fn from(error: StreamError) -> Self {
        match error {
            StreamError::Closed => Self::Errno(Errno::Pipe),
            StreamError::LastOperationFailed(error) => {
                let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
                let is_reset = kind == Some(io::ErrorKind::ConnectionReset);
                Self::Errno(if is_reset { Errno::Connreset } else { Errno::Io })
            }
            StreamError::Trap(error) => Self::Trap(error),
        }
    }
}

/// Waits for data and returns the byte count; 0 at EOF.
pub(super) async fn read_stream(stream: &mut dyn InputStream, out: &mut [u8]) -> Result<usize> {
    loop {
        match stream.blocking_read(out.len().min(CHUNK_BYTES)).await {
            Ok(bytes) if bytes.is_empty() => {}
            Ok(bytes) => {
                out[..bytes.len()].copy_from_slice(&bytes);
                return Ok(bytes.len());
            }
            Err(StreamError::Closed) => return Ok(0),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Writes all of `bytes`, respecting backpressure.
pub(super) async fn write_stream(stream: &mut dyn OutputStream, bytes: Vec<u8>) -> Result<usize> {
    let count = bytes.len();
    let mut rest = Bytes::from(bytes);
    while !rest.is_empty() {
        let capacity = stream.write_ready().await?;
        stream.write(rest.split_to(capacity.min(rest.len())))?;
    }
    stream.flush()?;
    Ok(count)
}

async fn read_file(file: &File, out: &mut [u8], offset: u64) -> Result<usize> {
    if !file.read {
        return Err(Errno::Badf.into());
    }
    // Cap the read: a device could fill the guest's whole memory while others wait for the thread.
    let size = out.len().min(CHUNK_BYTES);
    let out = &mut out[..size];
    if let Some(count) = file.open.try_read(out, offset) {
        return Ok(count);
    }
    let open = file.open.clone();
    let read = move || {
        let mut bytes = vec![0; size];
        let count = open.read(&mut bytes, offset)?;
        bytes.truncate(count);
        Ok(Bytes::from(bytes))
    };
    let bytes = match host_device(file, Interest::READABLE)? {
        Some(device) => device.read(size).await?,
        None => blocking(read).await?,
    };
    out[..bytes.len()].copy_from_slice(&bytes);
    Ok(bytes.len())
}

/// Writes all of `bytes` at `offset`, or appends if that is `None`.
async fn write_file(file: &File, locks: SqliteLocks, bytes: Vec<u8>, offset: Option<u64>) -> Result<usize> {
    if !file.write {
        return Err(Errno::Badf.into());
    }
    let count = bytes.len();
    if let Some(device) = host_device(file, Interest::WRITABLE)? {
        return Ok(device.write(bytes.into()).await.map(|()| count)?);
    }
    match file.open.try_write(&bytes, offset) {
        Some(written) => written?,
        None => {
            let open = file.open.clone();
            blocking(move || locks.hold_during(|| open.write(&bytes, offset))).await?;
        }
    }
    Ok(count)
}

/// The host device behind `file`, if any. `EAGAIN` if it is non-blocking and not ready.
fn host_device(file: &File, interest: Interest) -> Result<Option<OpenDevice>> {
    match file.open.host_device() {
        Some(device) if file.flags & fdflags::NONBLOCK != 0 && !device.is_ready(interest) => {
            Err(Errno::Again.into())
        }
        device => Ok(device),
    }
}

pub(super) async fn fd_read(call: &mut Call<'_>, fd: u32, buffers: u32, count: u32, read: u32) -> Result<()> {
    let buffer = call.memory.first_buffer(buffers, count)?;
    let descriptor = call.guest.state().descriptors.get_mut(fd)?;
    let out = call.memory.get_mut(buffer.ptr, buffer.length)?;
    let count = match descriptor {
        _ if out.is_empty() => 0,
        Descriptor::Input { stream, .. } => read_stream(&mut **stream, out).await?,
        Descriptor::File(file) => {
            let count = read_file(file, out, file.position).await?;
            file.position += count as u64;
            count
        }
        Descriptor::Connection(connection) => connection.read(out).await?,
        Descriptor::Termination(termination) => termination.read()?,
        _ => return Err(Errno::Badf.into()),
    };
    call.memory.write_u32(read, count as u32)
}

pub(super) async fn fd_pread(
    call: &mut Call<'_>,
    fd: u32,
    buffers: u32,
    count: u32,
    offset: u64,
    read: u32,
) -> Result<()> {
    let buffer = call.memory.first_buffer(buffers, count)?;
    let file = &*call.guest.state().descriptors.seekable(fd)?;
    let out = call.memory.get_mut(buffer.ptr, buffer.length)?;
    let count = if out.is_empty() { 0 } else { read_file(file, out, offset).await? };
    call.memory.write_u32(read, count as u32)
}

pub(super) async fn fd_write(
    call: &mut Call<'_>,
    fd: u32,
    buffers: u32,
    count: u32,
    written: u32,
) -> Result<()> {
    let bytes = call.memory.gather(&call.memory.buffers(buffers, count)?, CHUNK_BYTES)?;
    let locks = call.sqlite_locks().clone();
    let count = match call.descriptors().get_mut(fd)? {
        Descriptor::Output { stream, .. } => write_stream(&mut **stream, bytes).await?,
        Descriptor::File(file) => {
            let appends = file.flags & fdflags::APPEND != 0;
            let count = write_file(file, locks, bytes, (!appends).then_some(file.position)).await?;
            if appends {
                let open = file.open.clone();
                file.position = blocking(move || open.stat()).await?.size;
            } else {
                file.position += count as u64;
            }
            count
        }
        Descriptor::Connection(connection) => connection.write(bytes).await?,
        _ => return Err(Errno::Badf.into()),
    };
    call.memory.write_u32(written, count as u32)
}

/// As on Linux, ignores `offset` and appends if the file is in append mode.
pub(super) async fn fd_pwrite(
    call: &mut Call<'_>,
    fd: u32,
    buffers: u32,
    count: u32,
    offset: u64,
    written: u32,
) -> Result<()> {
    let bytes = call.memory.gather(&call.memory.buffers(buffers, count)?, CHUNK_BYTES)?;
    let locks = call.sqlite_locks().clone();
    let file = &*call.descriptors().seekable(fd)?;
    let appends = file.flags & fdflags::APPEND != 0;
    let count = write_file(file, locks, bytes, (!appends).then_some(offset)).await?;
    call.memory.write_u32(written, count as u32)
}

/// Moves the file offset. Preview 0 numbers `whence` differently.
pub(super) async fn fd_seek(
    call: &mut Call<'_>,
    fd: u32,
    offset: i64,
    whence: u32,
    position: u32,
) -> Result<()> {
    let version = call.version;
    let file = call.descriptors().seekable(fd)?;
    let base = match (version, whence) {
        (Version::Preview1, 0) | (Version::Preview0, 2) => 0,
        (Version::Preview1, 1) | (Version::Preview0, 0) => file.position,
        (Version::Preview1, 2) | (Version::Preview0, 1) => {
            let open = file.open.clone();
            blocking(move || open.stat()).await?.size
        }
        _ => return Err(Errno::Inval.into()),
    };
    file.position = base.checked_add_signed(offset).ok_or(Errno::Inval)?;
    let current = file.position;
    call.memory.write_u64(position, current)
}

pub(super) fn fd_tell(call: &mut Call<'_>, fd: u32, position: u32) -> Result<()> {
    let current = call.descriptors().seekable(fd)?.position;
    call.memory.write_u64(position, current)
}

pub(super) fn fd_close(call: &mut Call<'_>, fd: u32) -> Result<()> {
    call.sqlite_locks().unregister(fd);
    call.descriptors().remove(fd).map(drop)
}

/// Moves descriptor `from` to `to`, closing the old `to`.
pub(super) fn fd_renumber(call: &mut Call<'_>, from: u32, to: u32) -> Result<()> {
    let descriptors = call.descriptors();
    descriptors.get(from)?;
    descriptors.get(to)?;
    if from != to {
        let moved = descriptors.remove(from)?;
        descriptors.replace(to, moved);
        call.sqlite_locks().unregister(from);
        call.sqlite_locks().unregister(to);
    }
    Ok(())
}

/// Ignored: advice changes no result, and caching is left to the host.
pub(super) fn fd_advise(call: &mut Call<'_>, fd: u32, _: u64, _: u64, advice: u32) -> Result<()> {
    call.descriptors().file_mut(fd)?;
    if advice > 5 { Err(Errno::Inval.into()) } else { Ok(()) }
}

pub(super) fn fd_allocate(call: &mut Call<'_>, fd: u32, _: u64, _: u64) -> Result<()> {
    call.descriptors().file_mut(fd)?;
    Err(Errno::Notsup.into())
}

/// Unlike the wasmtime CLI, this accepts a directory. Databases sync one to make a new file durable.
pub(super) async fn fd_sync(call: &mut Call<'_>, fd: u32) -> Result<()> {
    let opened = match call.descriptors().get(fd)? {
        Descriptor::Directory(directory) => FileDescription::Directory(directory.base.clone()),
        Descriptor::File(file) => {
            FileDescription::File { file: file.open.clone(), read: file.read, write: file.write }
        }
        _ => return Err(Errno::Badf.into()),
    };
    blocking(move || opened.sync()).await
}

pub(super) fn fd_fdstat_get(call: &mut Call<'_>, fd: u32, stat: u32) -> Result<()> {
    let stream = |is_terminal, rights| (Filetype::of_stream(is_terminal), 0, rights, rights);
    let socket = |is_blocking, rights| {
        let flags = if is_blocking { 0 } else { fdflags::NONBLOCK };
        (Filetype::SocketStream, flags, rights, rights)
    };
    let (filetype, flags, rights, inheriting) = match call.descriptors().get(fd)? {
        Descriptor::Input { is_terminal, .. } => stream(*is_terminal, rights::FD_READ),
        Descriptor::Output { is_terminal, .. } => stream(*is_terminal, rights::FD_WRITE),
        Descriptor::Directory(directory) => {
            let base = if directory.preopened_as.is_some() {
                PREOPEN_RIGHTS
            } else {
                directory_rights(directory.base.is_writable())
            };
            (Filetype::Directory, 0, base, base | FILE_RIGHTS)
        }
        Descriptor::File(file) => {
            let unread = if file.read { 0 } else { rights::FD_READ | rights::FD_READDIR };
            let unwritten = if file.write { 0 } else { rights::FD_WRITE };
            let base = rights::ALL & !unread & !unwritten;
            (file.open.kind().into(), file.flags, base, base)
        }
        Descriptor::Process(_) => (Filetype::Unknown, 0, rights::POLL_FD_READWRITE, 0),
        Descriptor::Termination(_) => {
            (Filetype::Unknown, fdflags::NONBLOCK, rights::FD_READ | rights::POLL_FD_READWRITE, 0)
        }
        Descriptor::Datagrams(_) => (Filetype::SocketDgram, fdflags::NONBLOCK, rights::POLL_FD_READWRITE, 0),
        Descriptor::Connecting(_) => socket(false, 0),
        Descriptor::Listening(listening) => {
            socket(listening.is_blocking(), rights::SOCK_ACCEPT | rights::POLL_FD_READWRITE)
        }
        Descriptor::Connection(connection) => {
            let both = rights::FD_READ | rights::FD_WRITE;
            socket(connection.is_blocking(), both | rights::POLL_FD_READWRITE | rights::SOCK_SHUTDOWN)
        }
    };
    call.memory.write(stat, &Fdstat { filetype, flags, rights, inheriting }.to_bytes())
}

/// The rights that libraries expect of a preopened directory.
const PREOPEN_RIGHTS: u64 = rights::PATH_CREATE_DIRECTORY
    | rights::PATH_CREATE_FILE
    | rights::PATH_LINK_SOURCE
    | rights::PATH_LINK_TARGET
    | rights::PATH_OPEN
    | rights::FD_READDIR
    | rights::PATH_READLINK
    | rights::PATH_RENAME_SOURCE
    | rights::PATH_RENAME_TARGET
    | rights::PATH_SYMLINK
    | rights::PATH_REMOVE_DIRECTORY
    | rights::PATH_UNLINK_FILE
    | rights::PATH_FILESTAT_GET
    | rights::PATH_FILESTAT_SET_TIMES
    | rights::FD_FILESTAT_GET
    | rights::FD_FILESTAT_SET_TIMES;

/// The rights that they expect files in it to inherit.
const FILE_RIGHTS: u64 = rights::FD_DATASYNC
    | rights::FD_READ
    | rights::FD_SEEK
    | rights::FD_FDSTAT_SET_FLAGS
    | rights::FD_SYNC
    | rights::FD_TELL
    | rights::FD_WRITE
    | rights::FD_ADVISE
    | rights::FD_ALLOCATE
    | rights::FD_FILESTAT_GET
    | rights::FD_FILESTAT_SET_SIZE
    | rights::FD_FILESTAT_SET_TIMES
    | rights::POLL_FD_READWRITE;

/// The rights of a directory that is not a preopen.
fn directory_rights(is_writable: bool) -> u64 {
    let never = rights::FD_SEEK | rights::FD_FILESTAT_SET_SIZE | rights::PATH_FILESTAT_SET_SIZE;
    let unwritten = if is_writable { 0 } else { rights::FD_WRITE };
    rights::ALL & !never & !unwritten
}

/// Sets append mode on files, and non-blocking mode on files and sockets.
pub(super) fn fd_fdstat_set_flags(call: &mut Call<'_>, fd: u32, flags: u32) -> Result<()> {
    let flags = u16::try_from(flags).ok().filter(|flags| flags & !fdflags::ALL == 0).ok_or(Errno::Inval)?;
    if flags & (fdflags::SYNC | fdflags::DSYNC | fdflags::RSYNC) != 0 {
        return Err(Errno::Inval.into());
    }
    match call.descriptors().get_mut(fd)? {
        Descriptor::File(file) => file.flags = flags,
        Descriptor::Connection(connection) => connection.set_blocking(flags & fdflags::NONBLOCK == 0),
        Descriptor::Listening(socket) => socket.set_blocking(flags & fdflags::NONBLOCK == 0),
        _ => return Err(Errno::Badf.into()),
    }
    Ok(())
}

pub(super) fn fd_fdstat_set_rights(call: &mut Call<'_>, fd: u32, _: u64, _: u64) -> Result<()> {
    call.descriptors().get(fd)?;
    Err(Errno::Notsup.into())
}

pub(super) async fn fd_filestat_get(call: &mut Call<'_>, fd: u32, stat: u32) -> Result<()> {
    let version = call.version;
    let kind = match call.descriptors().get_mut(fd)? {
        Descriptor::Input { is_terminal, .. } | Descriptor::Output { is_terminal, .. } => {
            Filetype::of_stream(*is_terminal)
        }
        Descriptor::Listening(_) | Descriptor::Connecting(_) | Descriptor::Connection(_) => {
            Filetype::SocketStream
        }
        Descriptor::Datagrams(_) => Filetype::SocketDgram,
        Descriptor::Process(_) | Descriptor::Termination(_) => Filetype::Unknown,
        Descriptor::Directory(_) | Descriptor::File(_) => {
            let opened = call.descriptors().description(fd)?;
            let (data, identity) = blocking(move || Ok((opened.stat()?, opened.identity()?))).await?;
            let bytes = filestat(version, Some(&data), data.type_.into(), guest_file_id(identity).0);
            return call.memory.write(stat, &bytes);
        }
    };
    call.memory.write(stat, &filestat(version, None, kind, 0))
}

pub(super) async fn fd_filestat_set_size(call: &mut Call<'_>, fd: u32, size: u64) -> Result<()> {
    let file = call.descriptors().file_mut(fd)?;
    if !file.write {
        return Err(Errno::Badf.into());
    }
    let open = file.open.clone();
    let locks = call.sqlite_locks().clone();
    blocking(move || locks.hold_during(|| open.set_size(size))).await
}

pub(super) async fn fd_filestat_set_times(
    call: &mut Call<'_>,
    fd: u32,
    accessed: u64,
    modified: u64,
    flags: u32,
) -> Result<()> {
    let times = new_times(accessed, modified, flags)?;
    let opened: FileDescription = call.descriptors().description(fd)?;
    blocking(move || opened.set_times(times)).await
}
