//! The files of one queue, in a volume's private directory. Everything here blocks.
//!
//! Files are opened for each operation, through the node if this is a worker, and count against the volume's quota.
//! Their names include the version of the format.

use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::sync::Arc;

use coracle_file_broker::{self as broker, DatabaseLock, Direction, Location, Open};
use coracle_file_quota::VolumeQuota;
use coracle_util::corruption::is_bad_block;
use coracle_util::durable;
use rustix::fs::Dir;
use rustix::io::Errno;

use super::record::{REMOVED, STATE_OFFSET};
use crate::files::PrivateFile;

/// The unit in which a disk fails to read.
const BLOCK_BYTES: usize = 4096;
const FILE_MODE: u32 = 0o600;
/// How the name of the lock file ends. A corrupt file cannot be removed, so every process uses the first intact one.
const LOCK_SUFFIXES: [&str; 4] = ["lock", "lock2", "lock3", "lock4"];

/// Identifies a queue within a process: the device and inode of its directory, and its name.
pub(super) type Identity = (u64, u64, String);

pub(super) struct Directory {
    directory: File,
    /// What the name of each file starts with.
    prefix: String,
    quota: VolumeQuota,
    /// Excludes other processes.
    lock: Option<DatabaseLock>,
    /// Whether the name of every segment is durable.
    is_synced: bool,
}

impl Directory {
    pub(super) fn new(file: PrivateFile) -> io::Result<(Self, Identity)> {
        let PrivateFile { path, directory, quota } = file;
        let name = path.file_name().and_then(|name| name.to_str()).ok_or(io::ErrorKind::InvalidFilename)?;
        let metadata = directory.metadata()?;
        let identity = (metadata.dev(), metadata.ino(), name.to_owned());
        let prefix = format!("{name}.queue1-");
        Ok((Self { directory, prefix, quota, lock: None, is_synced: false }, identity))
    }

    /// Must precede every change. Fails with [`io::ErrorKind::ResourceBusy`] if another process has the queue.
    pub(super) fn lock(&mut self) -> io::Result<()> {
        if self.lock.is_some() {
            return Ok(());
        }
        let file = open_first_intact(|suffix| {
            let name = format!("{}{suffix}", self.prefix);
            Ok(match self.open(&name, Direction::Write) {
                Err(Errno::NOENT) => self.quota.create_file(&self.directory, &name, FILE_MODE)?,
                opened => opened?,
            })
        })?;
        let lock = DatabaseLock::new(Arc::new(file), true);
        if !lock.try_lock_data()? {
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, "another process is using it"));
        }
        self.lock = Some(lock);
        Ok(())
    }

    /// The numbers of the segments, in order.
    pub(super) fn list(&self) -> io::Result<Vec<u64>> {
        let mut numbers = Vec::new();
        for entry in Dir::new(broker::open(Location::entry(&self.directory, "."), Open::List)?)? {
            let entry = entry?;
            let suffix = entry.file_name().to_str().ok().and_then(|name| name.strip_prefix(&self.prefix));
            numbers.extend(suffix.and_then(|suffix| suffix.parse::<u32>().ok()).map(u64::from));
        }
        numbers.sort_unstable();
        Ok(numbers)
    }

    pub(super) fn open_segment(&self, number: u64, direction: Direction) -> io::Result<File> {
        Ok(self.open(&self.name(number), direction)?)
    }

    pub(super) fn create_segment(&mut self, number: u64) -> io::Result<()> {
        self.is_synced = false;
        self.quota.create_file(&self.directory, &self.name(number), FILE_MODE)?;
        Ok(())
    }

    /// Writes `bytes` at the end of a segment, durably.
    pub(super) fn append(&mut self, file: &File, offset: usize, bytes: &[u8]) -> io::Result<()> {
        if !self.is_synced {
            durable::sync_file(&self.directory)?;
            self.is_synced = true;
        }
        self.write(file, offset, bytes)
    }

    pub(super) fn truncate(&self, file: &File, length: usize) -> io::Result<()> {
        Ok(self.quota.set_size(file.as_fd(), length as u64)?)
    }

    /// Marks records as removed. The marks are not synced, so they share a block write with the next append.
    pub(super) fn mark_removed(&mut self, number: u64, offsets: &[usize]) -> io::Result<()> {
        self.lock()?;
        let file = self.open_segment(number, Direction::Write)?;
        offsets.iter().try_for_each(|offset| file.write_all_at(&REMOVED, (offset + STATE_OFFSET) as u64))
    }

    /// Replaces a segment's content atomically.
    pub(super) fn replace(&mut self, number: u64, bytes: &[u8]) -> io::Result<()> {
        self.lock()?;
        let name = format!("{}new", self.prefix);
        self.remove_file(&name)?;
        let file = self.quota.create_file(&self.directory, &name, FILE_MODE)?;
        let replaced = self.write(&file, 0, bytes).and_then(|()| {
            Ok(self.quota.rename(&self.directory, &name, &self.directory, &self.name(number))?)
        });
        if replaced.is_err() {
            // The next attempt removes it otherwise.
            let _ = self.remove_file(&name);
        }
        replaced
    }

    pub(super) fn remove_segment(&mut self, number: u64) -> io::Result<()> {
        self.lock()?;
        // A marker that stays behind can only hide a report.
        let _ = self.remove_file(&self.marker_name(number));
        self.remove_file(&self.name(number))
    }

    /// Records that a segment's corruption has been reported. If a power cut undoes this, it is reported again.
    pub(super) fn mark_reported(&mut self, number: u64) -> io::Result<()> {
        self.lock()?;
        self.quota.create_file(&self.directory, &self.marker_name(number), FILE_MODE)?;
        Ok(())
    }

    pub(super) fn is_reported(&self, number: u64) -> bool {
        self.open(&self.marker_name(number), Direction::Read).is_ok()
    }

    fn write(&self, file: &File, offset: usize, bytes: &[u8]) -> io::Result<()> {
        let offset = offset as u64;
        let mut write = |count: usize| {
            let written = file.write_all_at(&bytes[..count], offset);
            written.map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO))
        };
        self.quota.write(file.as_fd(), Some(offset), bytes.len(), &mut write)?;
        durable::sync_data(file)
    }

    fn remove_file(&self, name: &str) -> io::Result<()> {
        match self.quota.remove_file(&self.directory, name.as_ref()) {
            Ok(()) | Err(Errno::NOENT) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn open(&self, name: &str, direction: Direction) -> Result<File, Errno> {
        broker::open(Location::entry(&self.directory, name), Open::File(direction))
    }

    fn marker_name(&self, number: u64) -> String {
        format!("{}.reported", self.name(number))
    }

    fn name(&self, number: u64) -> String {
        format!("{}{number:010}", self.prefix)
    }
}

/// Calls `open` with each of [`LOCK_SUFFIXES`] until the result is not corruption.
fn open_first_intact<T>(open: impl Fn(&str) -> io::Result<T>) -> io::Result<T> {
    let [others @ .., last] = LOCK_SUFFIXES;
    for suffix in others {
        match open(suffix) {
            Err(error) if is_bad_block(&error) => {}
            result => return result,
        }
    }
    open(last)
}

/// Fills a zeroed `buffer` with `read_at`, except for bad blocks and what lies beyond the end of the file. Returns
/// whether there were bad blocks.
pub(super) fn read_around_bad_blocks(
    read_at: impl Fn(&mut [u8], u64) -> io::Result<usize>,
    buffer: &mut [u8],
    offset: usize,
) -> io::Result<bool> {
    let mut has_bad_blocks = false;
    let mut done = 0;
    while done < buffer.len() {
        let block_end = buffer.len().min(done + BLOCK_BYTES - (offset + done) % BLOCK_BYTES);
        let end = if has_bad_blocks { block_end } else { buffer.len() };
        match read_at(&mut buffer[done..end], (offset + done) as u64) {
            Ok(0) => break,
            Ok(count) => done += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if !is_bad_block(&error) => return Err(error),
            Err(_) if has_bad_blocks => done = block_end,
            // Continue block by block, to find out which have failed.
            Err(_) => has_bad_blocks = true,
        }
    }
    Ok(has_bad_blocks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_corrupt_lock_file_is_replaced() {
        for (errno, expected) in [(Errno::IO, Some("lock2")), (Errno::ROFS, None)] {
            let opened =
                open_first_intact(
                    |suffix| if suffix == "lock" { Err(errno.into()) } else { Ok(suffix.to_owned()) },
                );
            assert_eq!(opened.ok().as_deref(), expected);
        }
    }

    #[test]
    fn reads_everything_except_a_bad_block() {
        let read_at = |buffer: &mut [u8], offset: u64| {
            if offset < 8192 && offset + buffer.len() as u64 > 4096 {
                return Err(Errno::IO.into());
            }
            buffer.fill(1);
            Ok(buffer.len())
        };
        let mut buffer = vec![0; 9000];
        assert!(read_around_bad_blocks(read_at, &mut buffer, 96).unwrap());
        assert_eq!(buffer, [vec![1; 4000], vec![0; 4096], vec![1; 904]].concat());
        assert!(read_around_bad_blocks(|_, _| Err(Errno::NOMEM.into()), &mut buffer, 0).is_err());
    }
}
