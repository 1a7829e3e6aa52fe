//! Repairs JSON strings that Go's decoder accepts and serde_json rejects. Go replaces each byte of invalid
//! UTF-8, and each escaped surrogate that is not part of a pair, with U+FFFD.

/// The length of an escape such as `\u0041`.
const ESCAPE_BYTES: usize = 6;

/// Returns the document with the replacements that Go makes. They are syntax errors outside of strings.
pub(super) fn repair_strings(json: &[u8]) -> String {
    let mut text = String::with_capacity(json.len());
    for chunk in json.utf8_chunks() {
        replace_lone_surrogates(chunk.valid(), &mut text);
        text.extend(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER));
    }
    text
}

fn replace_lone_surrogates(mut rest: &str, out: &mut String) {
    while let Some(at) = rest.find('\\') {
        out.push_str(&rest[..at]);
        rest = &rest[at..];
        let length = match (code_unit(rest), rest.get(ESCAPE_BYTES..).and_then(code_unit)) {
            (Some(0xd800..0xdc00), Some(0xdc00..0xe000)) => 2 * ESCAPE_BYTES,
            (Some(0xd800..0xe000), _) => {
                out.push(char::REPLACEMENT_CHARACTER);
                rest = &rest[ESCAPE_BYTES..];
                continue;
            }
            _ if rest.starts_with(r"\\") => 2,
            _ => 1,
        };
        out.push_str(&rest[..length]);
        rest = &rest[length..];
    }
    out.push_str(rest);
}

/// The value of the `\u` escape at the start of `text`.
fn code_unit(text: &str) -> Option<u16> {
    u16::from_str_radix(text.strip_prefix(r"\u")?.get(..4)?, 16).ok()
}
