//! Encoding primitives shared by all binary formats of this crate.
//!
//! Integers are unsigned LEB128 ("varint"), an `i64` is encoded as the `u64` with the same bits, and byte
//! strings are length-prefixed. Each record starts with its own format byte. Lengths are checked against the
//! remaining input before anything is allocated.

use bytes::Bytes;

/// A record that cannot be decoded: corrupt, or written by a newer version.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("failed to decode {what}: {reason}")]
pub(crate) struct DecodeError {
    /// Kind of record or field.
    pub(crate) what: &'static str,
    /// Why decoding failed.
    pub(crate) reason: &'static str,
}

/// Appends an unsigned integer.
pub(crate) fn put_varint(out: &mut Vec<u8>, mut n: u64) {
    while n >= 0x80 {
        out.push((n as u8) | 0x80);
        n >>= 7;
    }
    out.push(n as u8);
}

/// Appends a signed integer as the varint of its bit pattern.
pub(crate) fn put_i64(out: &mut Vec<u8>, n: i64) {
    put_varint(out, n as u64);
}

/// Appends a length-prefixed byte string.
pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Reads what the `put_*` functions wrote. Byte strings share the buffer.
pub(crate) struct Reader {
    buffer: Bytes,
    offset: usize,
    what: &'static str,
}

impl Reader {
    /// Creates a reader over `buffer`. `what` names the record type in errors.
    pub(crate) fn new(what: &'static str, buffer: Bytes) -> Self {
        Self { buffer, offset: 0, what }
    }

    /// Builds a decode error for this record.
    pub(crate) fn error(&self, reason: &'static str) -> DecodeError {
        DecodeError { what: self.what, reason }
    }

    pub(crate) fn u8(&mut self) -> Result<u8, DecodeError> {
        let byte = *self.buffer.get(self.offset).ok_or_else(|| self.error("unexpected end of input"))?;
        self.offset += 1;
        Ok(byte)
    }

    pub(crate) fn varint(&mut self) -> Result<u64, DecodeError> {
        let mut n = 0u64;
        for shift in (0..64).step_by(7) {
            let byte = self.u8()?;
            n |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(n);
            }
        }
        Err(self.error("integer too long"))
    }

    pub(crate) fn i64(&mut self) -> Result<i64, DecodeError> {
        Ok(self.varint()? as i64)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, DecodeError> {
        u32::try_from(self.varint()?).map_err(|_| self.error("number too large"))
    }

    pub(crate) fn bool(&mut self) -> Result<bool, DecodeError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(self.error("invalid boolean")),
        }
    }

    pub(crate) fn bytes(&mut self) -> Result<Bytes, DecodeError> {
        let length = usize::try_from(self.varint()?).map_err(|_| self.error("length too large"))?;
        let end = self.offset.checked_add(length).filter(|end| *end <= self.buffer.len());
        let end = end.ok_or_else(|| self.error("unexpected end of input"))?;
        let bytes = self.buffer.slice(self.offset..end);
        self.offset = end;
        Ok(bytes)
    }

    /// Reads a count of items that take at least one byte each. It is checked against the remaining input, so
    /// a corrupt count cannot make the caller allocate more than the record's size.
    pub(crate) fn count(&mut self) -> Result<usize, DecodeError> {
        let n = usize::try_from(self.varint()?).map_err(|_| self.error("count too large"))?;
        if n > self.buffer.len() - self.offset {
            return Err(self.error("count exceeds remaining input"));
        }
        Ok(n)
    }

    /// Reads a format byte and fails unless it is `expected`.
    pub(crate) fn expect_format(&mut self, expected: u8) -> Result<(), DecodeError> {
        if self.u8()? == expected { Ok(()) } else { Err(self.error("unknown format byte")) }
    }

    /// Consumes and returns the remaining bytes.
    pub(crate) fn rest(&mut self) -> Bytes {
        let rest = self.buffer.slice(self.offset..);
        self.offset = self.buffer.len();
        rest
    }

    /// Fails if there are trailing bytes.
    pub(crate) fn expect_end(&self) -> Result<(), DecodeError> {
        if self.offset == self.buffer.len() { Ok(()) } else { Err(self.error("trailing bytes")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_and_bytes_round_trip() {
        let mut out = Vec::new();
        for n in [0, 1, 127, 128, 300, u64::from(u32::MAX), u64::MAX] {
            put_varint(&mut out, n);
        }
        put_i64(&mut out, -5);
        put_bytes(&mut out, b"abc");
        let mut reader = Reader::new("test", out.into());
        for n in [0, 1, 127, 128, 300, u64::from(u32::MAX), u64::MAX] {
            assert_eq!(reader.varint().unwrap(), n);
        }
        assert_eq!(reader.i64().unwrap(), -5);
        assert_eq!(reader.bytes().unwrap(), "abc");
        reader.expect_end().unwrap();
    }

    #[test]
    fn rejects_corrupt_input() {
        type Fails = fn(&mut Reader) -> bool;
        let cases: [(&[u8], Fails); 5] = [
            (b"", |r| r.u8().is_err()),
            (b"\x80", |r| r.varint().is_err()),
            (b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff", |r| r.varint().is_err()),
            (b"\x05ab", |r| r.bytes().is_err()),
            (b"\xff\xff\x03a", |r| r.count().is_err()),
        ];
        for (bytes, fails) in cases {
            assert!(fails(&mut Reader::new("test", Bytes::from_static(bytes))), "{bytes:?}");
        }
    }
}
