//! The format of a record in a segment file. Numbers are little-endian.
//!
//! | Offset | Bytes | Content |
//! |--:|--:|---|
//! | 0 | 2 | [`MAGIC`] |
//! | 2 | 2 | Length of the topic |
//! | 4 | 4 | Length of the payload |
//! | 8 | 8 | When the message was stored, in seconds since the Unix epoch |
//! | 16 | 4 | CRC-32 of the topic and the payload |
//! | 20 | 4 | CRC-32 of the record's offset in the file, and of the fields above |
//! | 24 | 4 | [`REMOVED`], or any other value while the message is queued |
//! | 28 | | The topic, and then the payload |
//!
//! The header has its own checksum, so the next record can be found after any corruption. That checksum covers the
//! offset, so a payload that contains a copy of a record is not mistaken for one.

use bytes::{Buf as _, BufMut as _, Bytes};

pub(super) const HEADER_BYTES: usize = 28;
/// The offset of the only field that is overwritten.
pub(super) const STATE_OFFSET: usize = 24;
/// The state of a message that has left the queue. Corruption of this value only repeats a message.
pub(super) const REMOVED: [u8; 4] = *b"done";
const MAGIC: [u8; 2] = [0xc0, 0x9a];
const CHECKSUM_OFFSET: usize = 20;

/// A stored message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Record {
    /// At most 65535 bytes.
    pub(crate) topic: String,
    pub(crate) payload: Bytes,
    /// In seconds since the Unix epoch.
    pub(crate) stored_at: u64,
}

impl Record {
    /// The bytes that it takes in a file.
    pub(crate) fn size(&self) -> usize {
        HEADER_BYTES + self.topic.len() + self.payload.len()
    }

    /// Appends the record to `buffer`, which will be written at the offset `base`.
    pub(super) fn encode(&self, base: usize, buffer: &mut Vec<u8>) {
        let start = buffer.len();
        buffer.put_slice(&MAGIC);
        buffer.put_u16_le(self.topic.len() as u16);
        buffer.put_u32_le(self.payload.len() as u32);
        buffer.put_u64_le(self.stored_at);
        buffer.put_u32_le(checksum(self.topic.as_bytes(), &self.payload));
        buffer.put_u32_le(header_checksum(base + start, &buffer[start..]));
        buffer.put_u32_le(0);
        buffer.put_slice(self.topic.as_bytes());
        buffer.put_slice(&self.payload);
    }
}

/// Iterates over the intact, queued records in the rest of a file, with their offsets.
pub(super) struct Scanner {
    rest: Bytes,
    offset: usize,
    /// The bytes so far that belong to no intact record and to no removed one.
    pub(super) corrupt_bytes: usize,
}

enum Parsed {
    Queued(Record),
    Removed { size: usize },
    Corrupt { size: usize },
}

impl Scanner {
    pub(super) fn new(rest: Bytes, offset: usize) -> Self {
        Self { rest, offset, corrupt_bytes: 0 }
    }

    fn parse(&self) -> Parsed {
        let Some(header) = self.rest.get(..HEADER_BYTES).filter(|header| header.starts_with(&MAGIC)) else {
            return Parsed::Corrupt { size: 1 };
        };
        let mut fields = &header[MAGIC.len()..];
        let topic_end = HEADER_BYTES + usize::from(fields.get_u16_le());
        let size = topic_end.saturating_add(fields.get_u32_le() as usize);
        let stored_at = fields.get_u64_le();
        let body_checksum = fields.get_u32_le();
        if fields.get_u32_le() != header_checksum(self.offset, &header[..CHECKSUM_OFFSET]) {
            return Parsed::Corrupt { size: 1 };
        }
        if size > self.rest.len() {
            return Parsed::Corrupt { size: self.rest.len() };
        }
        if fields == REMOVED {
            return Parsed::Removed { size };
        }

        let payload = self.rest.slice(topic_end..size);
        match str::from_utf8(&self.rest[HEADER_BYTES..topic_end]) {
            Ok(topic) if checksum(topic.as_bytes(), &payload) == body_checksum => {
                Parsed::Queued(Record { topic: topic.to_owned(), payload, stored_at })
            }
            _ => Parsed::Corrupt { size },
        }
    }

    fn skip_bytes(&mut self, count: usize) {
        self.rest.advance(count);
        self.offset += count;
    }
}

impl Iterator for Scanner {
    type Item = (usize, Record);

    fn next(&mut self) -> Option<Self::Item> {
        while !self.rest.is_empty() {
            match self.parse() {
                Parsed::Queued(record) => {
                    let offset = self.offset;
                    self.skip_bytes(record.size());
                    return Some((offset, record));
                }
                Parsed::Removed { size } => self.skip_bytes(size),
                Parsed::Corrupt { size } => {
                    self.corrupt_bytes += size;
                    self.skip_bytes(size);
                }
            }
        }
        None
    }
}

fn header_checksum(offset: usize, fields: &[u8]) -> u32 {
    checksum(&(offset as u64).to_le_bytes(), fields)
}

fn checksum(first: &[u8], second: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(first);
    hasher.update(second);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrupt_byte_loses_only_its_record() {
        let record = |payload: Vec<u8>| Record { topic: "t".into(), payload: payload.into(), stored_at: 7 };
        let mut first = Vec::new();
        record(vec![1]).encode(0, &mut first);
        // The second payload is itself a record.
        let records = [record(vec![1]), record(first), record(vec![3])];
        let mut file = Vec::new();
        records.iter().for_each(|record| record.encode(0, &mut file));

        let mut start = 0;
        for (index, victim) in records.iter().enumerate() {
            for offset in 0..victim.size() {
                let mut damaged = file.clone();
                damaged[start + offset] ^= 0x10;
                let mut scanner = Scanner::new(damaged.into(), 0);
                let found: Vec<_> = scanner.by_ref().map(|(_, record)| record).collect();

                let mut expected = records.to_vec();
                let is_state = (STATE_OFFSET..HEADER_BYTES).contains(&offset);
                let lost = if is_state { 0 } else { expected.remove(index).size() };
                assert_eq!((found, scanner.corrupt_bytes), (expected, lost), "{index} {offset}");
            }
            start += victim.size();
        }
    }
}
