//! Reads request headers and cookies the way nginx variables do.

use http::header::COOKIE;
use http::{HeaderMap, HeaderName};

/// Whether a backend might read a header as this lower-case name. CGI-style servers replace `-` with `_`, and some,
/// such as PHP and lighttpd, also replace other punctuation.
pub(crate) fn is_named(header: &HeaderName, name: &str) -> bool {
    header.as_str().len() == name.len() && name_starts_with(header, name)
}

/// Like [`is_named`], for the start of the name.
pub(crate) fn name_starts_with(header: &HeaderName, start: &str) -> bool {
    let dashed = |byte: u8| if byte.is_ascii_alphanumeric() { byte } else { b'-' };
    header.as_str().bytes().take(start.len()).map(dashed).eq(start.bytes().map(dashed))
}

/// Whether a name has punctuation other than `-`, so that a backend might read it as another name.
pub(crate) fn is_alias(header: &HeaderName) -> bool {
    header.as_str().bytes().any(|byte| !byte.is_ascii_alphanumeric() && byte != b'-')
}

/// The values of the cookies with this name, in any case.
pub(crate) fn cookies<'a>(headers: &'a HeaderMap, name: &'a str) -> impl Iterator<Item = &'a str> {
    let pairs =
        headers.get_all(COOKIE).into_iter().flat_map(|header| header.as_bytes().split(|byte| *byte == b';'));
    let pairs = pairs.filter_map(|pair| str::from_utf8(pair).ok()?.trim().split_once('='));
    pairs.filter(move |(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
}
