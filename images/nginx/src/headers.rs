//! Evaluates the request headers for content codings, preconditions and ranges (RFC 9110).

use std::ops::Range;

/// A request's headers.
pub struct Headers<'a>(pub &'a [httparse::Header<'a>]);

impl Headers<'_> {
    pub fn get(&self, name: &str) -> Option<&str> {
        let found = self.0.iter().find(|header| header.name.eq_ignore_ascii_case(name))?;
        std::str::from_utf8(found.value).ok()
    }

    pub fn accepts_coding(&self, coding: &str) -> bool {
        let accepts = |wanted: &str| {
            self.get("accept-encoding")?.split(',').find_map(|item| {
                let (name, weight) = item.split_once(';').unwrap_or((item, ""));
                let weight = weight.split_once('=').map(|(_, value)| value.trim());
                let is_zero = weight.is_some_and(|weight| weight.trim_matches(['0', '.']).is_empty());
                name.trim().eq_ignore_ascii_case(wanted).then_some(!is_zero)
            })
        };
        accepts(coding).or_else(|| accepts("*")).unwrap_or(false)
    }

    /// The status for a precondition that is false.
    pub fn failed_precondition(&self, etag: &str) -> Option<u16> {
        let lists = |name, ignored_prefix| {
            let mut tags = self.get(name)?.split(',').map(str::trim);
            Some(tags.any(|tag| tag == "*" || tag.strip_prefix(ignored_prefix).unwrap_or(tag) == etag))
        };
        if lists("if-match", "") == Some(false) {
            return Some(412);
        }
        (lists("if-none-match", "W/") == Some(true)).then_some(304)
    }

    /// The requested bytes, which are empty if the range is unsatisfiable. Invalid and multiple ranges are ignored.
    pub fn range(&self, etag: &str, length: u64) -> Option<Range<u64>> {
        if self.get("if-range").is_some_and(|tag| tag != etag) {
            return None;
        }
        match self.get("range")?.strip_prefix("bytes=")?.split_once('-')? {
            ("", count) => Some(length.saturating_sub(count.parse().ok()?)..length),
            (first, "") => Some(first.parse().ok()?..length),
            (first, last) => {
                let first: u64 = first.parse().ok()?;
                let last: u64 = last.parse().ok()?;
                (first <= last).then(|| first..last.saturating_add(1).min(length))
            }
        }
    }
}
