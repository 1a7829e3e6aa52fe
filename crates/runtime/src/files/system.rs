//! File system calls that differ between Linux and macOS.

pub(super) use self::calls::{STEP, append_once, open_without_links, path_of_open, read_nowait, set_mode};

#[cfg(target_os = "linux")]
mod calls {
    use std::fs::{self, File, Permissions};
    use std::io::{self, IoSlice, IoSliceMut};
    use std::os::fd::{AsRawFd as _, OwnedFd};
    use std::os::unix::fs::PermissionsExt as _;
    use std::path::{Path, PathBuf};

    use rustix::fs::{CWD, Mode, OFlags, ResolveFlags};
    use rustix::io::{ReadWriteFlags, Result};

    /// Flags to open an entry for `stat` or further lookups, not for reading. Symlinks are not followed.
    pub const STEP: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

    /// Opens a path as with [`STEP`], failing if any component is a symlink. `NOSYS` before Linux 5.6.
    pub fn open_without_links(path: &Path, more: OFlags) -> Result<OwnedFd> {
        // With NOFOLLOW, a link at the end would be opened itself.
        let flags = OFlags::PATH | OFlags::CLOEXEC | more;
        rustix::fs::openat2(CWD, path, flags, Mode::empty(), ResolveFlags::NO_SYMLINKS)
    }

    /// Changes the mode of a file opened with [`STEP`].
    pub fn set_mode(file: &File, mode: u32) -> io::Result<()> {
        fs::set_permissions(format!("/proc/self/fd/{}", file.as_raw_fd()), Permissions::from_mode(mode))
    }

    /// A path that leads to `file` while it is open, even if it is moved.
    pub fn path_of_open(file: &File) -> io::Result<PathBuf> {
        Ok(format!("/proc/self/fd/{}", file.as_raw_fd()).into())
    }

    /// Reads from the page cache. Returns `None` if the read would block or `RWF_NOWAIT` is unsupported.
    pub fn read_nowait(file: &File, buffer: &mut [u8], at: u64) -> Option<usize> {
        // To `preadv2`, an offset of -1 means the file's current position.
        i64::try_from(at).ok()?;
        rustix::io::preadv2(file, &mut [IoSliceMut::new(buffer)], at, ReadWriteFlags::NOWAIT).ok()
    }

    /// Appends with a single, possibly short, write.
    pub fn append_once(file: &File, bytes: &[u8]) -> Result<usize> {
        rustix::io::pwritev2(file, &[IoSlice::new(bytes)], 0, ReadWriteFlags::APPEND)
    }
}

#[cfg(target_os = "macos")]
mod calls {
    use std::fs::{File, Permissions};
    use std::io;
    use std::os::fd::OwnedFd;
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
    use std::path::{Path, PathBuf};

    use rustix::fs::{Mode, OFlags};
    use rustix::io::{Errno, Result};

    /// macOS has no `O_PATH`, so even a lookup needs read permission.
    const LOOK: OFlags = OFlags::RDONLY.union(OFlags::NONBLOCK).union(OFlags::NOCTTY).union(OFlags::CLOEXEC);
    pub const STEP: OFlags = LOOK.union(OFlags::SYMLINK);

    pub fn open_without_links(path: &Path, more: OFlags) -> Result<OwnedFd> {
        rustix::fs::open(path, LOOK | OFlags::NOFOLLOW_ANY | more, Mode::empty())
    }

    pub fn set_mode(file: &File, mode: u32) -> io::Result<()> {
        file.set_permissions(Permissions::from_mode(mode))
    }

    pub fn path_of_open(file: &File) -> io::Result<PathBuf> {
        let metadata = file.metadata()?;
        Ok(format!("/.vol/{}/{}", metadata.dev(), metadata.ino()).into())
    }

    /// macOS has no equivalent of `RWF_NOWAIT`.
    pub fn read_nowait(_: &File, _: &mut [u8], _: u64) -> Option<usize> {
        None
    }

    /// On macOS, append mode is per descriptor, not per write.
    pub fn append_once(_: &File, _: &[u8]) -> Result<usize> {
        Err(Errno::NOSYS)
    }
}
