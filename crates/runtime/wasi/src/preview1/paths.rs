//! The `path_*` functions, which operate relative to an open directory.
#![expect(clippy::too_many_arguments, reason = "the signatures are defined by WASI 0.1")]

use std::time::{Duration, SystemTime};

use wasmtime_wasi::p2::bindings::filesystem::types::{DescriptorFlags, OpenFlags};

use super::abi::{Errno, fdflags, filestat, rights};
use super::descriptors::Descriptor;
use super::io::blocking;
use super::{Call, Failure, Result};
use crate::files::{BaseDirectory, FileDescription, NewTimes, PATH_BYTES_MAX, SqliteLocks, guest_file_id};

/// `lookupflags`: a link at the end of a path is followed.
const SYMLINK_FOLLOW: u32 = 1;

/// `oflags`, in the order of their bits.
const OFLAGS: [OpenFlags; 4] =
    [OpenFlags::CREATE, OpenFlags::DIRECTORY, OpenFlags::EXCLUSIVE, OpenFlags::TRUNCATE];

fn base(call: &mut Call<'_>, fd: u32) -> Result<BaseDirectory> {
    match call.descriptors().directory(fd) {
        Ok(directory) => Ok(directory.base.clone()),
        Err(_) => Err(Errno::Badf.into()),
    }
}

/// Returns the directory `fd` and the path read from guest memory.
fn base_and_path(call: &mut Call<'_>, fd: u32, ptr: u32, length: u32) -> Result<(BaseDirectory, String)> {
    Ok((base(call, fd)?, call.memory.read_string(ptr, length, PATH_BYTES_MAX)?))
}

pub(super) fn follows_symlinks(flags: u32) -> Result<bool> {
    if flags > SYMLINK_FOLLOW { Err(Errno::Inval.into()) } else { Ok(flags == SYMLINK_FOLLOW) }
}

/// Decodes timestamps by `fstflags`: each is set to the given value, set to now, or left unchanged.
pub(super) fn new_times(accessed: u64, modified: u64, flags: u32) -> Result<NewTimes> {
    let time = |nanos: u64, set: bool, now: bool| -> Result<Option<SystemTime>> {
        match (set, now) {
            (true, true) => Err(Errno::Inval.into()),
            (true, false) => Ok(Some(SystemTime::UNIX_EPOCH + Duration::from_nanos(nanos))),
            (false, now) => Ok(now.then(SystemTime::now)),
        }
    };
    if flags > 0b1111 {
        return Err(Errno::Inval.into());
    }
    let has = |bit: u32| flags & (1 << bit) != 0;
    Ok((time(accessed, has(0), has(1))?, time(modified, has(2), has(3))?))
}

pub(super) async fn path_create_directory(call: &mut Call<'_>, fd: u32, ptr: u32, length: u32) -> Result<()> {
    let (base, path) = base_and_path(call, fd, ptr, length)?;
    let permit = call.descriptors().directory(fd)?.permit.clone();
    Ok(call.sqlite_locks().create_directory(base, path, permit).await?)
}

pub(super) async fn path_filestat_get(
    call: &mut Call<'_>,
    fd: u32,
    flags: u32,
    ptr: u32,
    length: u32,
    stat: u32,
) -> Result<()> {
    let (base, path) = base_and_path(call, fd, ptr, length)?;
    let follow = follows_symlinks(flags)?;
    let (data, identity) = base.run_at(path, move |base, path| base.stat_at(path, follow)).await?;
    let bytes = filestat(call.version, Some(&data), data.type_.into(), guest_file_id(identity).0);
    call.memory.write(stat, &bytes)
}

pub(super) async fn path_filestat_set_times(
    call: &mut Call<'_>,
    fd: u32,
    flags: u32,
    ptr: u32,
    length: u32,
    accessed: u64,
    modified: u64,
    fstflags: u32,
) -> Result<()> {
    let times = new_times(accessed, modified, fstflags)?;
    let (base, path) = base_and_path(call, fd, ptr, length)?;
    let follow = follows_symlinks(flags)?;
    blocking(move || base.set_times_at(&path, follow, times)).await
}

pub(super) async fn path_link(
    call: &mut Call<'_>,
    old_fd: u32,
    flags: u32,
    old: u32,
    old_length: u32,
    new_fd: u32,
    new: u32,
    new_length: u32,
) -> Result<()> {
    let (from, old) = base_and_path(call, old_fd, old, old_length)?;
    let (to, new) = base_and_path(call, new_fd, new, new_length)?;
    if follows_symlinks(flags)? {
        return Err(Errno::Inval.into());
    }
    blocking(move || from.link(&old, &to, &new)).await
}

pub(super) async fn path_open(
    call: &mut Call<'_>,
    fd: u32,
    lookup: u32,
    ptr: u32,
    length: u32,
    oflags: u32,
    rights: u64,
    _inheriting: u64,
    flags: u32,
    opened: u32,
) -> Result<()> {
    let path = call.memory.read_string(ptr, length, PATH_BYTES_MAX)?;
    let follow = follows_symlinks(lookup)?;
    let flags = u16::try_from(flags).ok().filter(|flags| flags & !fdflags::ALL == 0).ok_or(Errno::Inval)?;
    if oflags >= 1 << OFLAGS.len() {
        return Err(Errno::Inval.into());
    }
    let set = (0..).zip(OFLAGS).filter(|(bit, _)| oflags & (1 << bit) != 0);
    let oflags = set.fold(OpenFlags::empty(), |all, (_, flag)| all | flag);
    let mut access = DescriptorFlags::empty();
    for (is_requested, flag) in [
        (rights & rights::FD_READ != 0, DescriptorFlags::READ),
        (rights & rights::FD_WRITE != 0, DescriptorFlags::WRITE),
        (flags & fdflags::SYNC != 0, DescriptorFlags::FILE_INTEGRITY_SYNC),
        (flags & fdflags::DSYNC != 0, DescriptorFlags::DATA_INTEGRITY_SYNC),
        (flags & fdflags::RSYNC != 0, DescriptorFlags::REQUESTED_WRITE_SYNC),
    ] {
        access |= if is_requested { flag } else { DescriptorFlags::empty() };
    }
    let base = call.descriptors().directory(fd)?.base.clone();
    let permit = call.guest.root().and_then(|root| root.open_file_permit()).ok_or(Errno::Nomem)?;
    let database_path = SqliteLocks::database_path(&base, &path, follow);
    let found = base.run_at(path, move |base, path| base.open(path, follow, oflags, access)).await?;
    let standard =
        if let FileDescription::File { file, .. } = &found { file.standard_stream() } else { None };
    let new_fd = match standard {
        Some(stream) => {
            let descriptor = Descriptor::standard(call.guest, stream).map_err(Failure::Trap)?;
            call.descriptors().add(descriptor)?
        }
        None => {
            let new_fd = call.descriptors().add_opened(found.clone(), flags, permit.clone())?;
            if let Some(path) = database_path {
                call.sqlite_locks().register(new_fd, path, found, permit);
            }
            new_fd
        }
    };
    call.memory.write_u32(opened, new_fd)
}

pub(super) async fn path_readlink(
    call: &mut Call<'_>,
    fd: u32,
    ptr: u32,
    length: u32,
    buffer: u32,
    buffer_length: u32,
    used: u32,
) -> Result<()> {
    let (base, path) = base_and_path(call, fd, ptr, length)?;
    let target = blocking(move || base.read_link(&path)).await?;
    let bytes = &target.as_bytes()[..target.len().min(buffer_length as usize)];
    call.memory.write(buffer, bytes)?;
    call.memory.write_u32(used, bytes.len() as u32)
}

pub(super) async fn path_remove_directory(call: &mut Call<'_>, fd: u32, ptr: u32, length: u32) -> Result<()> {
    let (base, path) = base_and_path(call, fd, ptr, length)?;
    if call.sqlite_locks().unlock(&base, &path) {
        return Ok(());
    }
    blocking(move || base.remove_directory(&path)).await
}

pub(super) async fn path_rename(
    call: &mut Call<'_>,
    old_fd: u32,
    old: u32,
    old_length: u32,
    new_fd: u32,
    new: u32,
    new_length: u32,
) -> Result<()> {
    let (from, old) = base_and_path(call, old_fd, old, old_length)?;
    let (to, new) = base_and_path(call, new_fd, new, new_length)?;
    blocking(move || from.rename(&old, &to, &new)).await
}

pub(super) async fn path_symlink(
    call: &mut Call<'_>,
    old: u32,
    old_length: u32,
    fd: u32,
    new: u32,
    new_length: u32,
) -> Result<()> {
    let target = call.memory.read_string(old, old_length, PATH_BYTES_MAX)?;
    let (base, path) = base_and_path(call, fd, new, new_length)?;
    blocking(move || base.create_link(&target, &path)).await
}

pub(super) async fn path_unlink_file(call: &mut Call<'_>, fd: u32, ptr: u32, length: u32) -> Result<()> {
    let (base, path) = base_and_path(call, fd, ptr, length)?;
    let locks = call.sqlite_locks().clone();
    Ok(base.run_at(path, move |base, path| locks.remove_file(base, path)).await?)
}
