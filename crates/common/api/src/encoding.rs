//! Base64 as Go's `base64.StdEncoding` reads it: line breaks are skipped, padding is required, and the unused
//! bits of the last character are ignored.

use base64::Engine as _;
use base64::alphabet;
use base64::engine::general_purpose::{GeneralPurpose, PAD, STANDARD};

const LENIENT: GeneralPurpose =
    GeneralPurpose::new(&alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));

/// Invalid base64. The message is Go's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("illegal base64 data at input byte {0}")]
pub struct Base64Error(usize);

/// Decodes base64 that a user or another program wrote.
///
/// # Errors
/// If Go would reject it.
pub fn decode_base64(text: &str) -> Result<Vec<u8>, Base64Error> {
    let decoded = LENIENT.decode(text).or_else(|_| LENIENT.decode(text.replace(['\r', '\n'], "")));
    decoded.map_err(|_| Base64Error(error_offset(text)))
}

/// Rewrites base64 as Go encodes it, which is the only form that strict decoders accept.
///
/// # Errors
/// See [`decode_base64`].
pub fn canonicalize_base64(text: &mut String) -> Result<(), Base64Error> {
    if STANDARD.decode(&*text).is_err() {
        *text = STANDARD.encode(decode_base64(text)?);
    }
    Ok(())
}

/// The offset that Go reports for invalid base64.
fn error_offset(text: &str) -> usize {
    let mut symbols = text.bytes().enumerate().filter(|(_, byte)| !matches!(byte, b'\r' | b'\n'));
    let mut in_group = 0;
    while let Some((at, byte)) = symbols.next() {
        match (byte, in_group) {
            (b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'+' | b'/', _) => in_group = (in_group + 1) % 4,
            (b'=', 2) => {
                return match symbols.next() {
                    None => text.len(),
                    Some((_, b'=')) => symbols.next().map_or(text.len(), |(at, _)| at),
                    Some((at, _)) => at - 1,
                };
            }
            (b'=', 3) => return symbols.next().map_or(text.len(), |(at, _)| at),
            _ => return at,
        }
    }
    text.len() - in_group
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn canonical_base64_has_no_line_breaks_or_stray_bits() {
        let rows = [("QQ==", "QQ=="), ("AAEC\r\nAwQF\n", "AAECAwQF"), ("QR=\n=", "QQ=="), ("\n", "")];
        for (given, expected) in rows {
            let mut text = given.to_owned();
            canonicalize_base64(&mut text).unwrap();
            assert_eq!(text, expected);
        }
        assert_eq!(canonicalize_base64(&mut "QQ== ".to_owned()), Err(Base64Error(4)));
    }
}
