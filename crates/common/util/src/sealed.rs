//! JSON objects and text that carry their own checksum, so that a flipped bit is never mistaken for data.
//!
//! The object starts with `{"crc32":"<8 hex digits>",`, the CRC-32 of all bytes after that comma. Text has those
//! digits on its first line.

use std::path::Path;

use crate::corruption;

const PREFIX: &[u8] = br#"{"crc32":""#;
/// Length of the prefix, the digits, and the closing quote and comma.
const HEADER_BYTES: usize = PREFIX.len() + 10;

/// A file's content does not match its checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("checksum mismatch")]
pub struct ChecksumMismatch;

/// Adds a checksum to a JSON object that has at least one field.
#[must_use]
pub fn seal(json: &[u8]) -> Vec<u8> {
    let fields = json.strip_prefix(b"{").unwrap_or(json);
    [&header(fields), fields].concat()
}

/// Verifies the checksum of a JSON object. Returns the object, ready to parse.
///
/// # Errors
/// If the checksum is missing or does not match.
pub fn verify(json: &[u8]) -> Result<&[u8], ChecksumMismatch> {
    match json.split_at_checked(HEADER_BYTES) {
        Some((found, fields)) if found == header(fields) => Ok(json),
        _ => Err(ChecksumMismatch),
    }
}

/// Adds a checksum to text.
#[must_use]
pub fn seal_text(text: &str) -> String {
    format!("{:08x}\n{text}", crc32fast::hash(text.as_bytes()))
}

/// Reads a file of [sealed text](seal_text) that the caller can do without. Returns `None` if it is missing or
/// unusable. A corrupt file is [reported](corruption::report) with `recovery`.
#[must_use]
pub fn read_text(path: &Path, recovery: &'static str) -> Option<String> {
    corruption::load(path, recovery, |bytes| {
        let content = str::from_utf8(bytes).ok()?;
        let (_, text) = content.split_once('\n')?;
        (seal_text(text) == content).then(|| text.to_owned())
    })
}

fn header(fields: &[u8]) -> Vec<u8> {
    [PREFIX, format!("{:08x}\",", crc32fast::hash(fields)).as_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_sealed_objects() {
        let sealed = seal(br#"{"a":1}"#);
        assert!(sealed.ends_with(br#"","a":1}"#));
        assert!(verify(&sealed).is_ok() && verify(br#"{"a":1}"#).is_err());
    }

    #[test]
    fn detects_every_flipped_bit_and_truncation() {
        let sealed = seal(br#"{"a":1}"#);
        for index in 0..sealed.len() {
            assert_eq!(verify(&sealed[..index]), Err(ChecksumMismatch));
            for bit in 0..8 {
                let mut flipped = sealed.clone();
                flipped[index] ^= 1 << bit;
                assert_eq!(verify(&flipped), Err(ChecksumMismatch));
            }
        }
    }
}
