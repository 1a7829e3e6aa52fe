//! File locks and free space, which WASI lacks.
//!
//! | imported from `coracle_files` | does |
//! |---|---|
//! | `fd_lock(fd, operation) -> errno` | takes a shared (1) or exclusive (2) lock on a regular file, or releases it (8) |
//! | `path_space_get(path, length, space) -> errno` | writes the total, free and available bytes of the file system at an absolute path to `space`, as 64-bit numbers |
//!
//! `fd_lock` is like `flock` with `LOCK_NB`. It fails with `AGAIN` if another descriptor has a conflicting lock, and
//! with `BUSY` while a backup copies the file. The holder of a lock lets a waiting backup proceed by requesting the same
//! lock again, and must then not write until a request succeeds.
//!
//! A request queues for up to 100 ms, so that processes take turns at a database. Adding 4 to `operation` disables that.

use wasmtime_wasi::p2::bindings::filesystem::types::{DescriptorType, ErrorCode};

use super::abi::Errno;
use super::descriptors::Descriptor;
use super::{Call, Result};
use crate::files::{FileDescription, LockMode, PATH_BYTES_MAX};
use crate::permissions::with_path;

const LOCK_SHARED: u32 = 1;
const LOCK_EXCLUSIVE: u32 = 2;
const NO_QUEUE: u32 = 4;
const UNLOCK: u32 = 8;

pub(super) async fn fd_lock(call: &mut Call<'_>, fd: u32, operation: u32) -> Result<()> {
    let file = match call.descriptors().get(fd)? {
        Descriptor::File(file) if file.open.kind() == DescriptorType::RegularFile => file,
        _ => return Err(Errno::Notsup.into()),
    };
    let opened = FileDescription::File { file: file.open.clone(), read: file.read, write: file.write };
    let permit = file.permit.clone();

    let may_queue = operation & NO_QUEUE == 0;
    let mode = match operation & !NO_QUEUE {
        LOCK_SHARED => LockMode::Shared,
        LOCK_EXCLUSIVE => LockMode::Exclusive,
        UNLOCK => {
            call.sqlite_locks().unlock_descriptor(fd);
            return Ok(());
        }
        _ => return Err(Errno::Inval.into()),
    };
    match call.sqlite_locks().lock_descriptor(fd, opened, mode, may_queue, permit).await {
        Err(ErrorCode::Exist) => Err(Errno::Again.into()),
        result => Ok(result?),
    }
}

pub(super) async fn path_space_get(call: &mut Call<'_>, path: u32, length: u32, space: u32) -> Result<()> {
    let path = call.memory.read_string(path, length, PATH_BYTES_MAX)?;
    let found = with_path(call.guest.root(), path, |base, path, _| base.space(path)).await?;

    let numbers = [found.total, found.free, found.available].map(u64::to_le_bytes);
    call.memory.write(space, numbers.as_flattened())
}
