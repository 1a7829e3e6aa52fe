//! The wire format: varints, tags, lengths. Knows nothing of messages but their names.

use super::DecodeError;

/// Maximum nesting of skipped groups, a legacy feature that none of our messages uses.
const GROUPS_MAX: usize = 64;

const VARINT: u8 = 0;
const FIXED64: u8 = 1;
const BYTES: u8 = 2;
const GROUP_START: u8 = 3;
const GROUP_END: u8 = 4;
const FIXED32: u8 = 5;

/// A field's value on the wire.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Wire<'a> {
    /// A varint.
    Varint(u64),
    /// Eight bytes, little endian.
    Fixed64(u64),
    /// Length-delimited bytes.
    Bytes(&'a [u8]),
    /// Four bytes; none of our fields is one.
    Fixed32,
    /// A skipped group; none of our fields is one.
    Group,
}

impl Wire<'_> {
    /// The number of the wire type.
    pub(super) fn wire_type(self) -> u8 {
        match self {
            Self::Varint(_) => VARINT,
            Self::Fixed64(_) => FIXED64,
            Self::Bytes(_) => BYTES,
            Self::Fixed32 => FIXED32,
            Self::Group => GROUP_START,
        }
    }
}

/// Reads the fields of one message.
pub(super) struct Reader<'a> {
    bytes: &'a [u8],
    message: &'static str,
}

impl<'a> Reader<'a> {
    /// A reader of a message; the name is for errors.
    pub(super) fn new(bytes: &'a [u8], message: &'static str) -> Self {
        Self { bytes, message: message.rsplit('.').next().unwrap_or(message) }
    }

    /// The next field: its number and what it holds. `None` at the end.
    ///
    /// # Errors
    /// If the bytes are malformed.
    pub(super) fn next(&mut self) -> Result<Option<(u32, Wire<'a>)>, DecodeError> {
        if self.bytes.is_empty() {
            return Ok(None);
        }
        let (number, wire_type) = self.tag()?;
        let wire = match wire_type {
            GROUP_END => return Err(DecodeError::EndGroup(self.message)),
            GROUP_START => {
                self.skip_group()?;
                Wire::Group
            }
            _ => self.value(wire_type)?,
        };
        Ok(Some((number, wire)))
    }

    /// Reads an untagged varint, as found in packed lists. `None` at the end.
    ///
    /// # Errors
    /// If the varint is truncated or too long.
    pub(super) fn next_varint(&mut self) -> Result<Option<u64>, DecodeError> {
        if self.bytes.is_empty() { Ok(None) } else { self.varint().map(Some) }
    }

    fn tag(&mut self) -> Result<(u32, u8), DecodeError> {
        let tag = self.varint()?;
        let number = (tag >> 3) as i32;
        let wire_type = (tag & 7) as u8;
        match u32::try_from(number) {
            Ok(positive) if positive > 0 => Ok((positive, wire_type)),
            _ if wire_type == GROUP_END => Err(DecodeError::EndGroup(self.message)),
            _ => Err(DecodeError::IllegalTag { message: self.message, number, wire_type }),
        }
    }

    fn value(&mut self, wire_type: u8) -> Result<Wire<'a>, DecodeError> {
        match wire_type {
            VARINT => self.varint().map(Wire::Varint),
            FIXED64 => {
                let bytes = self.take(8)?;
                Ok(Wire::Fixed64(u64::from_le_bytes(bytes.try_into().map_err(|_| DecodeError::Truncated)?)))
            }
            BYTES => {
                let length = i64::try_from(self.varint()?).map_err(|_| DecodeError::NegativeLength)?;
                self.take(usize::try_from(length).map_err(|_| DecodeError::Truncated)?).map(Wire::Bytes)
            }
            FIXED32 => self.take(4).map(|_| Wire::Fixed32),
            other => Err(DecodeError::IllegalWireType(other)),
        }
    }

    fn skip_group(&mut self) -> Result<(), DecodeError> {
        let mut open = 1;
        while open > 0 {
            match self.tag()?.1 {
                GROUP_START if open == GROUPS_MAX => return Err(DecodeError::Depth),
                GROUP_START => open += 1,
                GROUP_END => open -= 1,
                other => {
                    self.value(other)?;
                }
            }
        }
        Ok(())
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], DecodeError> {
        let (taken, rest) = self.bytes.split_at_checked(length).ok_or(DecodeError::Truncated)?;
        self.bytes = rest;
        Ok(taken)
    }

    fn varint(&mut self) -> Result<u64, DecodeError> {
        let mut value = 0_u64;
        for shift in (0..u64::BITS).step_by(7) {
            let (byte, rest) = self.bytes.split_first().ok_or(DecodeError::Truncated)?;
            self.bytes = rest;
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(DecodeError::Overflow)
    }
}

/// Appends a varint.
pub(super) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push((value as u8) | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Bytes that a varint takes.
pub(super) fn varint_len(value: u64) -> usize {
    (u64::BITS - (value | 1).leading_zeros()).div_ceil(7) as usize
}

/// Appends a field that is a varint.
pub(super) fn put_varint_field(out: &mut Vec<u8>, number: u32, value: u64) {
    put_varint(out, u64::from(number) << 3 | u64::from(VARINT));
    put_varint(out, value);
}

/// Appends a field of eight bytes.
pub(super) fn put_fixed64(out: &mut Vec<u8>, number: u32, value: u64) {
    put_varint(out, u64::from(number) << 3 | u64::from(FIXED64));
    out.extend_from_slice(&value.to_le_bytes());
}

/// Appends a field of bytes.
pub(super) fn put_bytes(out: &mut Vec<u8>, number: u32, bytes: &[u8]) {
    put_tag_and_length(out, number, bytes.len());
    out.extend_from_slice(bytes);
}

/// Appends the tag and length of a length-delimited field.
pub(super) fn put_tag_and_length(out: &mut Vec<u8>, number: u32, length: usize) {
    put_varint(out, u64::from(number) << 3 | u64::from(BYTES));
    put_varint(out, length as u64);
}

/// Appends a length-delimited field whose content `write` produces. One byte is reserved for the length; the
/// content is shifted if it needs more.
///
/// # Errors
/// The error of `write`.
pub(super) fn put_nested<E>(
    out: &mut Vec<u8>,
    number: u32,
    write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
) -> Result<(), E> {
    put_varint(out, u64::from(number) << 3 | u64::from(BYTES));
    let at = out.len();
    out.push(0);
    write(out)?;
    let length = out.len() - at - 1;
    let more = varint_len(length as u64) - 1;
    if more > 0 {
        let end = out.len();
        out.resize(end + more, 0);
        out.copy_within(at + 1..end, at + 1 + more);
    }
    let mut left = length as u64;
    for byte in &mut out[at..at + more] {
        *byte = (left as u8) | 0x80;
        left >>= 7;
    }
    out[at + more] = left as u8;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_use_minimal_length() {
        for value in [0, 1, 127, 128, 16_383, 16_384, u64::from(u32::MAX), u64::MAX] {
            let mut out = Vec::new();
            put_varint(&mut out, value);
            assert_eq!(out.len(), varint_len(value), "{value}");
            assert_eq!(Reader::new(&out, "X").next_varint(), Ok(Some(value)));
        }
    }

    #[test]
    fn nested_lengths_of_any_size_fit() {
        for length in [0, 1, 127, 128, 20_000, 3_000_000] {
            let mut out = vec![7];
            put_nested(&mut out, 2, |out| {
                out.extend(std::iter::repeat_n(b'x', length));
                Ok::<_, ()>(())
            })
            .unwrap();
            let mut reader = Reader::new(&out[1..], "X");
            let Ok(Some((2, Wire::Bytes(bytes)))) = reader.next() else { panic!("{length}") };
            assert!(bytes.len() == length && bytes.iter().all(|b| *b == b'x'));
            assert_eq!(reader.next(), Ok(None));
        }
    }

    #[test]
    fn invalid_field_errors_match_go() {
        let rows: [(&[u8], &str); 9] = [
            (&[0x0a], "unexpected EOF"),
            (&[0x0a, 5, 1], "unexpected EOF"),
            (&[0x08], "unexpected EOF"),
            (&[0x80; 11], "proto: integer overflow"),
            (
                &[0x0a, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1],
                "proto: negative length found during unmarshaling",
            ),
            (&[0x0f], "proto: illegal wireType 7"),
            (&[0x00], "proto: Pod: illegal tag 0 (wire type 0)"),
            (&[0x0c], "proto: Pod: wiretype end group for non-group"),
            (&[0x0b, 0x08], "unexpected EOF"),
        ];
        for (bytes, why) in rows {
            let mut reader = Reader::new(bytes, "core.v1.Pod");
            assert_eq!(reader.next().unwrap_err().to_string(), why, "{bytes:?}");
        }
    }

    #[test]
    fn skips_groups() {
        let bytes = [0x0b, 0x13, 0x08, 1, 0x12, 2, 9, 9, 0x14, 0x0c, 0x10, 5];
        let mut reader = Reader::new(&bytes, "X");
        assert_eq!(reader.next(), Ok(Some((1, Wire::Group))));
        assert_eq!(reader.next(), Ok(Some((2, Wire::Varint(5)))));
        let deep = [0x0b_u8; GROUPS_MAX + 2];
        assert_eq!(Reader::new(&deep, "X").next(), Err(DecodeError::Depth));
    }
}
