//! File system calls that differ between Linux and macOS.

pub use self::calls::path_of_open;
pub(crate) use self::calls::{append_once, read_nowait};

#[cfg(target_os = "linux")]
mod calls {
    use std::fs::File;
    use std::io::{self, IoSlice, IoSliceMut};
    use std::os::fd::AsRawFd as _;
    use std::path::PathBuf;

    use rustix::io::{ReadWriteFlags, Result};

    /// A path that leads to `file` while it is open, even if it is moved. In a worker, SQLite's VFS parses it.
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
    use std::fs::File;
    use std::io;
    use std::os::unix::fs::MetadataExt as _;
    use std::path::PathBuf;

    use rustix::io::Result;

    /// A path that leads to `file` while it is open, even if it is moved.
    pub fn path_of_open(file: &File) -> io::Result<PathBuf> {
        let metadata = file.metadata()?;
        Ok(format!("/.vol/{}/{}", metadata.dev(), metadata.ino()).into())
    }

    /// macOS has no equivalent of `RWF_NOWAIT`.
    pub fn read_nowait(_: &File, _: &mut [u8], _: u64) -> Option<usize> {
        None
    }

    /// On macOS, append mode is per descriptor, not per write.
    pub fn append_once(file: &File, bytes: &[u8]) -> Result<usize> {
        super::append_locked(file, bytes)
    }
}

/// Appends with a single, possibly short, write. It is atomic only among the appends of this process.
#[cfg(any(test, target_os = "macos"))]
fn append_locked(file: &std::fs::File, bytes: &[u8]) -> rustix::io::Result<usize> {
    static APPENDING: parking_lot::Mutex<()> = parking_lot::Mutex::new(());

    let _guard = APPENDING.lock();
    let end = rustix::fs::fstat(file)?.st_size.unsigned_abs();
    rustix::io::pwrite(file, bytes, end)
}

#[cfg(test)]
mod tests {
    #[test]
    fn concurrent_locked_appends_are_not_lost() {
        let file = tempfile::tempfile().unwrap();
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..500 {
                        assert_eq!(super::append_locked(&file, b"x"), Ok(1));
                    }
                });
            }
        });
        assert_eq!(file.metadata().unwrap().len(), 2000);
    }
}
