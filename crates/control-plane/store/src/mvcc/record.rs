//! One change of one key, in memory and on disk.

use bytes::Bytes;

use crate::{
    codec::{DecodeError, Reader, put_bytes, put_i64, put_varint},
    kv::{Event, EventKind, KeyValue},
};

/// Format byte of records and of heads.
const FORMAT: u8 = 1;

/// Identifies a change by its revision and its position within it (etcd's main and sub revision).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ChangeId {
    pub(crate) revision: i64,
    pub(crate) sub: u32,
}

impl ChangeId {
    /// The key of the `revs` table.
    pub(crate) fn row_key(self) -> (u64, u32) {
        (self.revision as u64, self.sub)
    }
}

/// A key's metadata after a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) change_id: ChangeId,
    pub(crate) create_revision: i64,
    /// Writes since creation; 0 marks a tombstone.
    pub(crate) version: i64,
    pub(crate) lease: i64,
}

impl Head {
    pub(crate) fn is_live(&self) -> bool {
        self.version > 0
    }

    /// The value of the `keys` table.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.push(FORMAT);
        self.put(out);
    }

    pub(crate) fn decode(row: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new("key row", Bytes::copy_from_slice(row));
        reader.expect_format(FORMAT)?;
        let head = Self::read(&mut reader)?;
        reader.expect_end()?;
        Ok(head)
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_i64(out, self.change_id.revision);
        put_varint(out, u64::from(self.change_id.sub));
        put_i64(out, self.create_revision);
        put_i64(out, self.version);
        put_i64(out, self.lease);
    }

    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        let change_id = ChangeId { revision: reader.i64()?, sub: reader.u32()? };
        Ok(Self { change_id, create_revision: reader.i64()?, version: reader.i64()?, lease: reader.i64()? })
    }
}

/// A complete change: metadata, key, value, and a link to the previous version.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) head: Head,
    pub(crate) key: Bytes,
    /// Empty in a deletion.
    pub(crate) value: Bytes,
    /// The key's change before this one, deletions included; `None` when there was none or
    /// when it is compacted away.
    pub(crate) prev: Option<ChangeId>,
}

impl Record {
    /// Approximate size in memory.
    pub(crate) fn bytes(&self) -> usize {
        std::mem::size_of::<Self>() + self.key.len() + self.value.len()
    }

    pub(crate) fn kv(&self, keys_only: bool) -> KeyValue {
        KeyValue {
            key: self.key.clone(),
            value: if keys_only { Bytes::new() } else { self.value.clone() },
            create_revision: self.head.create_revision,
            mod_revision: self.head.change_id.revision,
            version: self.head.version,
            lease: self.head.lease,
        }
    }

    /// What happened to the key.
    pub(crate) fn kind(&self) -> EventKind {
        if self.head.is_live() { EventKind::Put } else { EventKind::Delete }
    }

    pub(crate) fn event(&self, prev: Option<KeyValue>) -> Event {
        let kind = self.kind();
        let mut kv = self.kv(false);
        if kind == EventKind::Delete {
            kv.create_revision = 0;
        }
        Event { kind, kv, prev }
    }

    /// The value of the `revs` table.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.push(FORMAT);
        self.head.put(out);
        let prev = self.prev.unwrap_or(ChangeId { revision: 0, sub: 0 });
        put_i64(out, prev.revision);
        put_varint(out, u64::from(prev.sub));
        put_bytes(out, &self.key);
        out.extend_from_slice(&self.value);
    }

    pub(crate) fn decode(row: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new("record", Bytes::copy_from_slice(row));
        reader.expect_format(FORMAT)?;
        let head = Head::read(&mut reader)?;
        let prev = ChangeId { revision: reader.i64()?, sub: reader.u32()? };
        let key = reader.bytes()?;
        let prev = (prev.revision > 0).then_some(prev);
        Ok(Self { head, key, value: reader.rest(), prev })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_round_trip() {
        let change_id = ChangeId { revision: 1 << 40, sub: 3 };
        let head = Head { change_id, create_revision: 5, version: 9, lease: -1 };
        for prev in [None, Some(ChangeId { revision: 7, sub: 0 })] {
            let record = Record { head, key: "/k".into(), value: "value".into(), prev };
            let mut out = Vec::new();
            record.encode(&mut out);
            assert_eq!(Record::decode(&out).unwrap(), record);
            assert!(Record::decode(&out[..4]).is_err());
        }
        let mut out = Vec::new();
        head.encode(&mut out);
        assert_eq!(Head::decode(&out).unwrap(), head);
        out[0] = 2;
        assert!(Head::decode(&out).is_err(), "a newer format is rejected");
    }
}
