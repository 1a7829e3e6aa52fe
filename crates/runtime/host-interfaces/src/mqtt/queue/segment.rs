//! One file of a log, and what is known about its content. Everything here blocks.

use std::io;
use std::os::unix::fs::FileExt as _;

use coracle_file_broker::Direction;
use coracle_util::budget::{Budget, Reservation, Resource};
use coracle_util::corruption::is_bad_block;

use super::directory::{Directory, read_around_bad_blocks};
use super::record::{HEADER_BYTES, Record, Scanner};
use crate::mqtt::MESSAGE_BYTES_MAX;

/// The size at which the next segment begins. A larger record has a segment to itself.
pub(super) const SEGMENT_BYTES: usize = 256 << 10;
/// The size of the largest segment. Anything beyond it is corruption, and is not read.
const SEGMENT_BYTES_MAX: usize = HEADER_BYTES + MESSAGE_BYTES_MAX;

#[derive(Default)]
pub(super) struct Segment {
    pub(super) number: u64,
    pub(super) length: usize,
    /// No queued record precedes this offset.
    head: usize,
    /// The number and size of the queued records, and the time of the first.
    pub(super) messages: usize,
    pub(super) bytes: usize,
    pub(super) oldest: Option<u64>,
    /// The bytes that have been lost since the segment was opened.
    pub(super) corrupt_bytes: usize,
    /// Whether nothing may be appended.
    pub(super) is_sealed: bool,
    /// Whether the file must not be replaced or deleted. What failed to be read may be readable after a restart.
    pub(super) is_retained: bool,
    /// Whether [`Self::mark_reported`] has succeeded.
    is_reported: bool,
    /// Whether compaction has been attempted.
    pub(super) is_compacted: bool,
    /// A bitmap of the removed records that could not be marked, as on a read-only disk. See [`bit`].
    unmarked: Vec<u8>,
}

/// The queued records of a segment, with their offsets.
pub(super) struct Content {
    scanner: Scanner,
    unmarked: Vec<u8>,
    pub(super) memory: Reservation,
}

impl Segment {
    pub(super) fn empty(number: u64) -> Self {
        Self { number, ..Self::default() }
    }

    /// Checks an existing file. Corruption does not count if it has been reported, and nothing else is left.
    pub(super) fn open(directory: &Directory, number: u64, budget: &Budget) -> io::Result<Self> {
        let mut segment = Self::check(directory, number, budget)?;
        if segment.corrupt_bytes > 0 && segment.messages == 0 && directory.is_reported(number) {
            segment.corrupt_bytes = 0;
        }
        Ok(segment)
    }

    /// Keeps a drained file that cannot be deleted from being reported after every restart.
    pub(super) fn mark_reported(&mut self, directory: &mut Directory) {
        if self.is_retained && self.messages == 0 && self.corrupt_bytes > 0 && !self.is_reported {
            self.is_reported =
                directory.is_reported(self.number) || directory.mark_reported(self.number).is_ok();
        }
    }

    fn check(directory: &Directory, number: u64, budget: &Budget) -> io::Result<Self> {
        let mut segment = Self::empty(number);
        match directory.open_segment(number, Direction::Read).and_then(|file| file.metadata()) {
            Ok(metadata) => segment.length = metadata.len().min(SEGMENT_BYTES_MAX as u64) as usize,
            Err(error) if is_bad_block(&error) => {
                // The size is unknown.
                return Ok(Self {
                    corrupt_bytes: SEGMENT_BYTES,
                    is_sealed: true,
                    is_retained: true,
                    ..segment
                });
            }
            Err(error) => return Err(error),
        }

        let mut content = segment.load(directory, 0, budget)?;
        segment.count(&mut content);
        segment.corrupt_bytes = content.scanner.corrupt_bytes;
        segment.is_sealed |= segment.corrupt_bytes > 0;
        Ok(segment)
    }

    /// Reads the records that start at or after `offset`.
    pub(super) fn load(
        &mut self,
        directory: &Directory,
        offset: usize,
        budget: &Budget,
    ) -> io::Result<Content> {
        let offset = offset.max(self.head);
        let length = self.length.saturating_sub(offset);
        let memory = budget.reserve(Resource::Memory, length as u64).map_err(io::Error::other)?;
        let mut bytes = vec![0; length];
        if length > 0 {
            match directory.open_segment(self.number, Direction::Read) {
                Ok(file) => {
                    let read_at = |buffer: &mut [u8], offset| file.read_at(buffer, offset);
                    self.is_retained |= read_around_bad_blocks(read_at, &mut bytes, offset)?;
                }
                Err(error) if is_bad_block(&error) => self.is_retained = true,
                // The file has been deleted. Its records are reported like corrupt ones.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        self.is_sealed |= self.is_retained;
        Ok(Content { scanner: Scanner::new(bytes.into(), offset), unmarked: self.unmarked.clone(), memory })
    }

    /// Counts the queued records again. Those that are missing have become corrupt.
    pub(super) fn recount(&mut self, directory: &Directory, budget: &Budget) -> io::Result<()> {
        let expected = self.bytes;
        let mut content = self.load(directory, 0, budget)?;
        self.count(&mut content);
        self.corrupt_bytes += expected.saturating_sub(self.bytes);
        self.is_sealed |= content.is_corrupt();
        Ok(())
    }

    fn count(&mut self, content: &mut Content) {
        self.head = self.length;
        self.messages = 0;
        self.bytes = 0;
        self.oldest = None;
        for (offset, record) in content {
            self.head = self.head.min(offset);
            self.add(&record);
        }
    }

    pub(super) fn add(&mut self, record: &Record) {
        self.messages += 1;
        self.bytes += record.size();
        self.oldest.get_or_insert(record.stored_at);
    }

    /// Removes the records at these offsets, which take `bytes` together.
    pub(super) fn remove(&mut self, directory: &mut Directory, offsets: &[usize], bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes);
        if directory.mark_removed(self.number, offsets).is_ok() {
            return;
        }
        for (index, mask) in offsets.iter().copied().map(bit) {
            self.unmarked.resize(self.unmarked.len().max(index + 1), 0);
            self.unmarked[index] |= mask;
        }
    }

    /// Rewrites the file with only the queued records, which changes their offsets.
    pub(super) fn compact(&mut self, directory: &mut Directory, budget: &Budget) -> io::Result<()> {
        self.is_compacted = true;
        let _memory = budget.reserve(Resource::Memory, self.bytes as u64).map_err(io::Error::other)?;
        let mut bytes = Vec::with_capacity(self.bytes);
        for (_, record) in self.load(directory, 0, budget)? {
            record.encode(0, &mut bytes);
        }
        if bytes.len() != self.bytes {
            return self.recount(directory, budget);
        }

        directory.replace(self.number, &bytes)?;
        self.length = bytes.len();
        self.head = 0;
        self.unmarked = Vec::new();
        Ok(())
    }
}

impl Content {
    /// Whether the part that has been iterated over contains corruption.
    pub(super) fn is_corrupt(&self) -> bool {
        self.scanner.corrupt_bytes > 0
    }
}

impl Iterator for Content {
    type Item = (usize, Record);

    fn next(&mut self) -> Option<Self::Item> {
        self.scanner.find(|(offset, _)| {
            let (index, mask) = bit(*offset);
            self.unmarked.get(index).is_none_or(|byte| byte & mask == 0)
        })
    }
}

/// The byte and the mask of a record's bit. Records are at least a header apart, so each has its own.
fn bit(offset: usize) -> (usize, u8) {
    let slot = offset / HEADER_BYTES;
    (slot / 8, 1 << (slot % 8))
}
