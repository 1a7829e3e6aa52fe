//! Image references, as far as defaults depend on them.

/// The longest path of a repository, without its host.
const PATH_BYTES_MAX: usize = 255;
/// The implicit prefix of images without a registry or namespace.
const OFFICIAL: &str = "library/";
/// The longest tag.
const TAG_BYTES_MAX: usize = 128;
/// The shortest hash of a digest, in hexadecimal digits.
const HASH_CHARS_MIN: usize = 32;

/// Whether an image has the tag `latest`, or neither tag nor digest. `false` for an invalid reference.
pub(super) fn is_latest(image: &str) -> bool {
    let (rest, digest) = image.split_once('@').map_or((image, None), |(rest, digest)| (rest, Some(digest)));
    let after_slash = rest.rfind('/').map_or(0, |at| at + 1);
    let (name, tag) = match rest[after_slash..].find(':') {
        Some(at) => (&rest[..after_slash + at], Some(&rest[after_slash + at + 1..])),
        None => (rest, None),
    };
    if !is_name(name) || !tag.is_none_or(is_tag) || !digest.is_none_or(is_digest) {
        return false;
    }
    match tag {
        Some(tag) => tag == "latest",
        None => digest.is_none(),
    }
}

/// A repository, with a host before it if the first part looks like one.
fn is_name(name: &str) -> bool {
    let (host, path) = match name.split_once('/') {
        Some((first, rest)) if is_host(first) => (Some(first), rest),
        _ => (None, name),
    };
    let host_fits = host.is_none_or(|host| {
        let (name, port) = host.split_once(':').map_or((host, None), |(name, port)| (name, Some(port)));
        let is_part = |part: &str| {
            !part.is_empty()
                && part.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
                && !part.starts_with('-')
                && !part.ends_with('-')
        };
        name.split('.').all(is_part)
            && port.is_none_or(|port| !port.is_empty() && port.bytes().all(|b| b.is_ascii_digit()))
    });
    let before = if host.is_none() && !path.contains('/') { OFFICIAL.len() } else { 0 };
    let is_identifier = path.len() == 64 && path.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    host_fits
        && before + path.len() <= PATH_BYTES_MAX
        && !(host.is_none() && is_identifier)
        && path.split('/').all(is_component)
}

fn is_host(part: &str) -> bool {
    part.contains(['.', ':']) || part == "localhost" || part.bytes().any(|b| b.is_ascii_uppercase())
}

/// Lower-case letters and digits, with `.`, `_`, `__` or dashes between them.
fn is_component(part: &str) -> bool {
    let alphanumeric = |b: Option<&u8>| b.is_some_and(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
    let bytes = part.as_bytes();
    if !alphanumeric(bytes.first()) || !alphanumeric(bytes.last()) {
        return false;
    }
    part.split(|c: char| c.is_ascii_lowercase() || c.is_ascii_digit())
        .all(|between| matches!(between, "" | "." | "_" | "__") || between.bytes().all(|b| b == b'-'))
}

fn is_tag(tag: &str) -> bool {
    let word = |b: u8| b.is_ascii_alphanumeric() || b == b'_';
    let bytes = tag.as_bytes();
    bytes.first().is_some_and(|b| word(*b))
        && bytes.len() <= TAG_BYTES_MAX
        && bytes.iter().all(|b| word(*b) || matches!(b, b'.' | b'-'))
}

fn is_digest(digest: &str) -> bool {
    digest.split_once(':').is_some_and(|(algorithm, hash)| {
        algorithm.bytes().next().is_some_and(|b| b.is_ascii_alphabetic())
            && hash.len() >= HASH_CHARS_MIN
            && hash.bytes().all(|b| b.is_ascii_hexdigit())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tag_takes_precedence_over_digest() {
        let digest = format!("sha256:{}", "ab".repeat(32));
        let rows = [
            ("app".to_owned(), true),
            ("registry.example/app".to_owned(), true),
            ("registry.example:5000/app".to_owned(), true),
            ("localhost:5000/team/app".to_owned(), true),
            ("app:latest".to_owned(), true),
            (format!("registry.example/app:latest@{digest}"), true),
            (format!("registry.example/app:v1@{digest}"), false),
            (format!("registry.example/app@{digest}"), false),
            ("registry.example:5000/app:v2".to_owned(), false),
            ("app:1".to_owned(), false),
            ("a__b/c-d.e".to_owned(), true),
            ("UPPER".to_owned(), false),
            ("two words".to_owned(), false),
            ("app:".to_owned(), false),
            ("app@sha256:x".to_owned(), false),
            (String::new(), false),
            ("ab".repeat(32), false),
            ("a".repeat(247), true),
            ("a".repeat(248), false),
        ];
        for (image, latest) in rows {
            assert_eq!(is_latest(&image), latest, "{image}");
        }
    }
}
