//! A log of segments. Records are appended to the last one, and can be removed in any order. Everything here blocks.
//!
//! Memory use depends on the number of segments, but not on the number of records.

use std::io::{self, ErrorKind};

use coracle_file_broker::Direction;
use coracle_local_migration::format2::outbox::Span;
use coracle_util::budget::{Budget, Reservation, Resource};

use super::directory::Directory;
use super::record::Record;
use super::segment::{SEGMENT_BYTES, Segment};

/// Maximum segments, which is more than the largest outbox needs. Appending then fails.
const SEGMENTS_MAX: usize = 4096;
/// Maximum size of a batch after its first message.
const BATCH_BYTES_MAX: usize = 64 << 10;

/// A place in a log. The default is the start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Position {
    segment: u64,
    offset: usize,
}

/// Records of one segment, in order.
pub(crate) struct Batch {
    pub(crate) records: Vec<Record>,
    /// Where to continue reading.
    pub(crate) end: Position,
    offsets: Vec<usize>,
    /// Set if the records are from the queue's backlog instead.
    pub(super) backlog: Option<Span>,
    _memory: Option<Reservation>,
}

impl Batch {
    pub(super) fn of_backlog(records: Vec<Record>, end: Position, span: Span, memory: Reservation) -> Self {
        Self { records, end, offsets: Vec::new(), backlog: Some(span), _memory: Some(memory) }
    }
}

/// The state of a queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Stats {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    /// When the first message was stored, in seconds since the Unix epoch.
    pub(crate) oldest: Option<u64>,
    /// The bytes that have been found to be corrupt since the log was opened.
    pub(crate) corrupt_bytes: u64,
}

pub(super) struct Log {
    directory: Directory,
    segments: Vec<Segment>,
    next_number: u64,
    /// The corrupt bytes of segments that have been deleted.
    earlier_corrupt_bytes: u64,
}

impl Log {
    /// Reads and checks every record. This also succeeds on a full or read-only disk.
    pub(super) fn open(mut directory: Directory, budget: &Budget) -> io::Result<Self> {
        if let Err(error) = directory.lock()
            && error.kind() == ErrorKind::ResourceBusy
        {
            return Err(error);
        }
        let numbers = directory.list()?;
        let next_number = numbers.last().map_or(0, |last| last + 1);
        let segments = numbers.into_iter().map(|number| Segment::open(&directory, number, budget));
        let mut segments = segments.collect::<io::Result<Vec<_>>>()?;
        for segment in &mut segments {
            segment.mark_reported(&mut directory);
        }
        Ok(Self { directory, segments, next_number, earlier_corrupt_bytes: 0 })
    }

    pub(super) fn stats(&self) -> Stats {
        let mut stats = Stats { corrupt_bytes: self.earlier_corrupt_bytes, ..Stats::default() };
        for segment in &self.segments {
            stats.messages += segment.messages as u64;
            stats.bytes += segment.bytes as u64;
            stats.oldest = stats.oldest.or(segment.oldest);
            stats.corrupt_bytes += segment.corrupt_bytes as u64;
        }
        stats
    }

    /// Stores records with one write and one sync. Several records must together fit in a segment.
    pub(super) fn append(&mut self, records: &[Record], budget: &Budget) -> io::Result<()> {
        let size = records.iter().map(Record::size).sum();
        let _memory = budget.reserve(Resource::Memory, size as u64).map_err(io::Error::other)?;
        self.directory.lock()?;
        let result = self.try_append(records, size);
        let is_full = result.as_ref().is_err_and(|error| error.kind() == ErrorKind::StorageFull);
        if result.is_err() {
            // A segment whose messages have all been delivered can hold the space that is needed.
            if let Some(last) = self.segments.last_mut() {
                last.is_sealed |= is_full && last.messages == 0 && last.length > 0;
            }
            if self.delete_unused_segments() && is_full {
                return self.try_append(records, size);
            }
        }
        result
    }

    fn try_append(&mut self, records: &[Record], size: usize) -> io::Result<()> {
        let fits =
            |last: &Segment| !last.is_sealed && (last.length == 0 || last.length + size <= SEGMENT_BYTES);
        if !self.segments.last().is_some_and(fits) {
            if self.segments.len() >= SEGMENTS_MAX {
                return Err(io::Error::other(format!("the limit of {SEGMENTS_MAX} files has been reached")));
            }
            // A failure can leave the file behind, so its number is not tried again.
            let number = self.next_number;
            self.next_number += 1;
            self.directory.create_segment(number)?;
            self.segments.push(Segment::empty(number));
        }
        let segment = self.segments.last_mut().ok_or(ErrorKind::NotFound)?;

        let mut bytes = Vec::with_capacity(size);
        records.iter().for_each(|record| record.encode(segment.length, &mut bytes));
        let file = self.directory.open_segment(segment.number, Direction::Write).inspect_err(|error| {
            segment.is_sealed = error.kind() != ErrorKind::ReadOnlyFilesystem;
        })?;
        if let Err(error) = self.directory.append(&file, segment.length, &bytes) {
            // After other errors, the end of the file may be on a bad block.
            let is_undone = self.directory.truncate(&file, segment.length).is_ok();
            segment.is_sealed = !is_undone || error.kind() != ErrorKind::StorageFull;
            return Err(error);
        }

        segment.length += size;
        records.iter().for_each(|record| segment.add(record));
        Ok(())
    }

    /// Returns up to `count` records from `start` on that `select` accepts. The batch is empty only at the end.
    pub(super) fn read(
        &mut self,
        start: Position,
        count: usize,
        select: &dyn Fn(&Record) -> bool,
        budget: &Budget,
    ) -> io::Result<Batch> {
        let mut batch =
            Batch { records: Vec::new(), end: start, offsets: Vec::new(), backlog: None, _memory: None };
        for segment in self.segments.iter_mut().filter(|segment| segment.number >= start.segment) {
            let offset = if segment.number == start.segment { start.offset } else { 0 };
            let mut content = segment.load(&self.directory, offset, budget)?;
            batch.end = Position { segment: segment.number, offset: segment.length };

            let mut bytes = 0;
            for (offset, record) in content.by_ref().filter(|(_, record)| select(record)) {
                bytes += record.size();
                if batch.records.len() == count || (bytes > BATCH_BYTES_MAX && !batch.records.is_empty()) {
                    batch.end.offset = offset;
                    break;
                }
                batch.offsets.push(offset);
                batch.records.push(record);
            }
            if content.is_corrupt() {
                segment.recount(&self.directory, budget)?;
            }
            if !batch.records.is_empty() {
                batch._memory = Some(content.memory);
                break;
            }
        }
        Ok(batch)
    }

    /// Removes a batch from the queue, even if the disk cannot be written. It then returns after a restart.
    pub(super) fn remove(&mut self, batch: Batch, budget: &Budget) -> io::Result<()> {
        let Batch { records, end, offsets, _memory, .. } = batch;
        let bytes = records.iter().map(Record::size).sum();
        drop((records, _memory));
        match self.segments.iter_mut().find(|segment| segment.number == end.segment) {
            Some(segment) if !offsets.is_empty() => {
                segment.remove(&mut self.directory, &offsets, bytes);
                segment.recount(&self.directory, budget)
            }
            _ => Ok(()),
        }
    }

    /// Frees disk space where that is possible. Positions in segments before that of `reader` become invalid.
    pub(super) fn reclaim(&mut self, reader: Position, budget: &Budget) {
        self.delete_unused_segments();
        // Otherwise, a few messages that the reader has skipped would occupy far more than the queue's capacity.
        for segment in self.segments.iter_mut().take_while(|segment| segment.number < reader.segment) {
            if !segment.is_compacted && !segment.is_retained && segment.bytes < segment.length / 2 {
                segment.is_sealed = true;
                // After a failure, the segment is still intact.
                let _ = segment.compact(&mut self.directory, budget);
            }
        }
    }

    /// Returns whether any was deleted.
    fn delete_unused_segments(&mut self) -> bool {
        let count = self.segments.len();
        let last = self.segments.last().map(|segment| segment.number);
        let mut is_read_only = false;
        self.segments.retain_mut(|segment| {
            segment.mark_reported(&mut self.directory);
            let is_active = Some(segment.number) == last && !segment.is_sealed;
            if segment.messages > 0 || is_active || segment.is_retained || is_read_only {
                return true;
            }
            if let Err(error) = self.directory.remove_segment(segment.number) {
                is_read_only = error.kind() == ErrorKind::ReadOnlyFilesystem;
                return true;
            }
            self.earlier_corrupt_bytes += segment.corrupt_bytes as u64;
            false
        });
        if self.segments.len() == count {
            return false;
        }

        // Readers may have passed an earlier segment, so it must not become the active one again.
        if let Some(segment) = self.segments.last_mut() {
            segment.is_sealed |= Some(segment.number) != last;
        }
        true
    }
}
