//! The calls on the host's files that Linux and macOS do not have in common.

pub(super) use self::calls::{STEP, append_once, open_without_links, read_now, set_mode};

#[cfg(target_os = "linux")]
mod calls {
    use std::fs::{self, File, Permissions};
    use std::io::{self, IoSlice, IoSliceMut};
    use std::os::fd::{AsRawFd as _, OwnedFd};
    use std::os::unix::fs::PermissionsExt as _;
    use std::path::Path;

    use rustix::fs::{CWD, Mode, OFlags, ResolveFlags};
    use rustix::io::{ReadWriteFlags, Result};

    /// Opens a name to look at it or further from it, not to read it. Of a link, the link itself.
    pub const STEP: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

    /// Opens a path as [`STEP`] does, if it has no link anywhere. `NOSYS` before Linux 5.6.
    pub fn open_without_links(path: &Path, more: OFlags) -> Result<OwnedFd> {
        // With NOFOLLOW, a link at the end would be opened itself.
        let flags = OFlags::PATH | OFlags::CLOEXEC | more;
        rustix::fs::openat2(CWD, path, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS)
    }

    /// Changes the mode of what [`STEP`] has opened.
    pub fn set_mode(file: &File, mode: u32) -> io::Result<()> {
        fs::set_permissions(format!("/proc/self/fd/{}", file.as_raw_fd()), Permissions::from_mode(mode))
    }

    /// Reads what the system has in memory. None where it would have to wait, or cannot tell.
    pub fn read_now(file: &File, buffer: &mut [u8], at: u64) -> Option<usize> {
        rustix::io::preadv2(file, &mut [IoSliceMut::new(buffer)], at, ReadWriteFlags::NOWAIT).ok()
    }

    /// One write at the end of a file, wherever that is then.
    pub fn append_once(file: &File, bytes: &[u8]) -> Result<usize> {
        rustix::io::pwritev2(file, &[IoSlice::new(bytes)], 0, ReadWriteFlags::APPEND)
    }
}

#[cfg(target_os = "macos")]
mod calls {
    use std::fs::{File, Permissions};
    use std::io;
    use std::os::fd::OwnedFd;
    use std::os::unix::fs::PermissionsExt as _;
    use std::path::Path;

    use rustix::fs::{Mode, OFlags};
    use rustix::io::{Errno, Result};

    /// There is no `O_PATH`: what the runtime's user may not read cannot be looked at either.
    const LOOK: OFlags = OFlags::RDONLY.union(OFlags::NONBLOCK).union(OFlags::NOCTTY).union(OFlags::CLOEXEC);
    pub const STEP: OFlags = LOOK.union(OFlags::SYMLINK);

    pub fn open_without_links(path: &Path, more: OFlags) -> Result<OwnedFd> {
        rustix::fs::open(path, LOOK | OFlags::NOFOLLOW_ANY | more, Mode::empty())
    }

    pub fn set_mode(file: &File, mode: u32) -> io::Result<()> {
        file.set_permissions(Permissions::from_mode(mode))
    }

    /// It cannot tell.
    pub fn read_now(_: &File, _: &mut [u8], _: u64) -> Option<usize> {
        None
    }

    /// Only a descriptor can be one that appends, not a write.
    pub fn append_once(_: &File, _: &[u8]) -> Result<usize> {
        Err(Errno::NOSYS)
    }
}
