//! Snapshot files: a whole keyspace in one stream of bytes that ends with its sha256.
//!
//! | part | bytes |
//! |---|---|
//! | magic | `coracle-snapshot` |
//! | format | `1` |
//! | rows, any number | table (`1` revs, `2` keys, `3` leases, `4` lease keys, `5` meta), key: bytes, value: bytes |
//! | end | `0` |
//! | padding | zeros, up to a multiple of 512 |
//! | checksum | sha256 of everything before |
//!
//! Keys and values are those of the state file's tables; numbers in keys are big-endian. The padding makes
//! the size 32 more than a multiple of 512, which is how etcd's tools detect the checksum.

use std::io::{self, BufReader, Read};

use bytes::Bytes;
use sha2::{Digest, Sha256};

use crate::{
    codec::{DecodeError, put_bytes},
    fault::Fault,
};

pub(crate) const MAGIC: &[u8; 16] = b"coracle-snapshot";
const FORMAT: u8 = 1;
const BLOCK: u64 = 512;
/// Bytes of the checksum.
pub(crate) const CHECKSUM_BYTES: u64 = 32;
/// Maximum size of a row's key or value. A larger one means that the snapshot is invalid.
const FIELD_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The tables of a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Section {
    Revs = 1,
    Keys = 2,
    Leases = 3,
    LeaseKeys = 4,
    Meta = 5,
}

impl Section {
    fn from_byte(byte: u8) -> Option<Self> {
        [Self::Revs, Self::Keys, Self::Leases, Self::LeaseKeys, Self::Meta]
            .into_iter()
            .find(|section| *section as u8 == byte)
    }
}

/// Writes a snapshot in chunks to a sink, which can abort it.
pub(crate) struct Writer<F> {
    sink: F,
    buffer: Vec<u8>,
    chunk_bytes: usize,
    written: u64,
    sha: Sha256,
}

/// The sink accepts no more chunks.
#[derive(Debug)]
pub(crate) struct Stopped;

impl<F: FnMut(Bytes) -> Result<(), Stopped>> Writer<F> {
    pub(crate) fn new(chunk: usize, sink: F) -> Self {
        let mut buffer = Vec::with_capacity(chunk);
        buffer.extend_from_slice(MAGIC);
        buffer.push(FORMAT);
        Self { sink, buffer, chunk_bytes: chunk, written: 0, sha: Sha256::new() }
    }

    pub(crate) fn write_row(&mut self, section: Section, key: &[u8], value: &[u8]) -> Result<(), Stopped> {
        self.buffer.push(section as u8);
        put_bytes(&mut self.buffer, key);
        put_bytes(&mut self.buffer, value);
        while self.buffer.len() >= self.chunk_bytes {
            let rest = self.buffer.split_off(self.chunk_bytes);
            self.flush(rest)?;
        }
        Ok(())
    }

    fn flush(&mut self, rest: Vec<u8>) -> Result<(), Stopped> {
        let chunk = std::mem::replace(&mut self.buffer, rest);
        self.sha.update(&chunk);
        self.written += chunk.len() as u64;
        (self.sink)(Bytes::from(chunk))
    }

    /// Writes the end marker, padding and checksum. Returns the total size.
    pub(crate) fn finish(mut self) -> Result<u64, Stopped> {
        self.buffer.push(0);
        let size = self.written + self.buffer.len() as u64;
        let padded = size.next_multiple_of(BLOCK);
        self.buffer.resize(self.buffer.len() + (padded - size) as usize, 0);
        self.flush(Vec::new())?;
        let checksum = self.sha.finalize();
        (self.sink)(Bytes::copy_from_slice(&checksum))?;
        Ok(padded + CHECKSUM_BYTES)
    }
}

/// The size of [`Writer`]'s output, given the total encoded size of the rows.
pub(crate) fn size(rows: u64) -> u64 {
    (MAGIC.len() as u64 + 1 + rows + 1).next_multiple_of(BLOCK) + CHECKSUM_BYTES
}

/// The encoded size of a row with these key and value lengths.
pub(crate) fn row_size(key: usize, value: usize) -> u64 {
    let varint = |n: usize| u64::from((usize::BITS - (n | 1).leading_zeros()).div_ceil(7));
    1 + varint(key) + key as u64 + varint(value) + value as u64
}

/// An error reading a snapshot.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{0}")]
    Corrupt(&'static str),
    #[error(transparent)]
    Row(#[from] DecodeError),
    #[error(transparent)]
    Store(#[from] Fault),
}

/// Reads a snapshot of `size` bytes, calls `each` for every row, and returns the checksum. It is verified at
/// the end, so the rows must not be trusted until this returns `Ok`.
pub(crate) fn read(
    source: impl Read,
    size: u64,
    mut each: impl FnMut(Section, &[u8], &[u8]) -> Result<(), ReadError>,
) -> Result<[u8; 32], ReadError> {
    if size % BLOCK != CHECKSUM_BYTES {
        return Err(ReadError::Corrupt("missing checksum: the file is truncated or not a snapshot"));
    }
    let body = BufReader::with_capacity(1 << 20, source);
    let mut body = HashingReader { source: body.take(size), left: size - CHECKSUM_BYTES, sha: Sha256::new() };
    let mut head = [0; 17];
    body.read_exact(&mut head)?;
    if &head[..16] != MAGIC {
        return Err(ReadError::Corrupt("not a Coracle snapshot"));
    }
    if head[16] != FORMAT {
        return Err(ReadError::Corrupt("written by a newer version"));
    }
    let mut key = Vec::new();
    let mut value = Vec::new();
    loop {
        let byte = body.byte()?;
        if byte == 0 {
            break;
        }
        let section = Section::from_byte(byte).ok_or(ReadError::Corrupt("unknown table"))?;
        body.field(&mut key)?;
        body.field(&mut value)?;
        each(section, &key, &value)?;
    }
    if body.left >= BLOCK {
        return Err(ReadError::Corrupt("unexpected trailing data"));
    }
    let mut padding = Vec::new();
    let left = body.left;
    (&mut body).take(left).read_to_end(&mut padding)?;
    let HashingReader { mut source, sha, .. } = body;
    let mut checksum = [0; 32];
    source.read_exact(&mut checksum)?;
    if sha.finalize().as_slice() != checksum {
        return Err(ReadError::Corrupt("checksum mismatch"));
    }
    Ok(checksum)
}

/// A reader that hashes the body and stops before the checksum.
struct HashingReader<R> {
    source: R,
    left: u64,
    sha: Sha256,
}

impl<R: Read> Read for HashingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let limit = usize::try_from(self.left).unwrap_or(usize::MAX).min(buffer.len());
        let n = self.source.read(&mut buffer[..limit])?;
        self.left -= n as u64;
        self.sha.update(&buffer[..n]);
        Ok(n)
    }
}

impl<R: Read> HashingReader<R> {
    fn byte(&mut self) -> Result<u8, ReadError> {
        let mut byte = [0];
        self.read_exact(&mut byte)?;
        Ok(byte[0])
    }

    fn field(&mut self, into: &mut Vec<u8>) -> Result<(), ReadError> {
        let mut n = 0u64;
        for shift in (0..).step_by(7) {
            if shift >= 64 {
                return Err(ReadError::Corrupt("invalid length prefix"));
            }
            let byte = self.byte()?;
            n |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                break;
            }
        }
        if n > FIELD_BYTES_MAX {
            return Err(ReadError::Corrupt("field too long"));
        }
        into.clear();
        let read = self.take(n).read_to_end(into)?;
        if read as u64 != n {
            return Err(ReadError::Corrupt("the file is truncated"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(chunk: usize) -> (Vec<u8>, u64) {
        let mut out = Vec::new();
        let mut writer = Writer::new(chunk, |bytes| {
            out.extend_from_slice(&bytes);
            Ok(())
        });
        let mut rows = 0;
        for (key, value) in [(&b"a"[..], vec![7; 300]), (b"bb", vec![]), (&[0xff; 200], vec![1; 20_000])] {
            writer.write_row(Section::Keys, key, &value).unwrap();
            rows += row_size(key.len(), value.len());
        }
        let size = writer.finish().unwrap();
        assert_eq!(size, super::size(rows));
        (out, size)
    }

    fn read_all(bytes: &[u8]) -> Result<Vec<usize>, ReadError> {
        let mut rows = Vec::new();
        read(bytes, bytes.len() as u64, |_, key, value| {
            rows.push(key.len() + value.len());
            Ok(())
        })?;
        Ok(rows)
    }

    #[test]
    fn rows_round_trip_in_any_chunk_size() {
        for chunk in [32, 512, 1 << 20] {
            let (bytes, size) = written(chunk);
            assert_eq!(bytes.len() as u64, size);
            assert_eq!(size % 512, 32);
            assert_eq!(read_all(&bytes).unwrap(), [301, 2, 20_200]);
        }
    }

    #[test]
    fn detects_corruption() {
        let (bytes, _) = written(512);
        for at in (0..bytes.len()).step_by(97).chain([bytes.len() - 1, 16, 17]) {
            let mut corrupt = bytes.clone();
            corrupt[at] ^= 0x40;
            assert!(read_all(&corrupt).is_err(), "bit flipped at {at}");
        }
        for cut in [0, 10, 32, 512, 544, bytes.len() - 512] {
            assert!(read_all(&bytes[..cut]).is_err(), "truncated at {cut}");
        }
    }
}
