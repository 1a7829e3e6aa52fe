//! Decodes the text files that users write. Windows editors and PowerShell save them with a byte order mark, and often
//! as UTF-16.
//!
//! Crates that do I/O use this through `coracle_util::text`.

#![cfg_attr(test, allow(clippy::unwrap_used))]

use std::io;

use coracle_hint::Hints;

#[derive(Debug, thiserror::Error)]
#[error("invalid text: expected UTF-8, or UTF-16 with a byte order mark")]
struct InvalidText(#[source] Hints);

/// Decodes UTF-8, or UTF-16 with a byte order mark. The result has no byte order mark.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`], with a hint, if the bytes are invalid in their encoding.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (text, _, is_invalid) = encoding_rs::UTF_8.decode(bytes);
    if is_invalid {
        let error = InvalidText("save the file as UTF-8".into());
        return Err(io::Error::new(io::ErrorKind::InvalidData, error));
    }
    Ok(text.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_mark_selects_the_encoding() {
        let encoded: [&[u8]; 4] =
            [b"a\xc3\xa9", b"\xef\xbb\xbfa\xc3\xa9", b"\xff\xfea\0\xe9\0", b"\xfe\xff\0a\0\xe9"];
        for bytes in encoded {
            assert_eq!(decode(bytes).unwrap(), "aé", "{bytes:?}");
        }
    }

    #[test]
    fn invalid_bytes_are_rejected_with_a_remedy() {
        let encoded: [&[u8]; 3] = [b"caf\xe9", b"\xff\xfea", b"\xff\xfe\0\xd8"];
        for bytes in encoded {
            let error = decode(bytes).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData);
            assert_eq!(coracle_hint::hints(&error), ["save the file as UTF-8"]);
        }
    }
}
