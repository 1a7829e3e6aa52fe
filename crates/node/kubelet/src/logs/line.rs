//! One entry of a log.

use jiff::Timestamp;

use super::Stream;

/// An entry of a log file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LogLine<'a> {
    /// The timestamp, exactly as the runtime wrote it.
    pub(super) time: &'a str,
    pub(super) stream: Stream,
    /// Whether the next entry continues it.
    pub(super) partial: bool,
    /// The container's output, without the entry's trailing newline.
    pub(super) content: &'a [u8],
}

impl<'a> LogLine<'a> {
    /// Parses an entry without its final newline; `None` if it is malformed.
    pub(super) fn parse(entry: &'a [u8]) -> Option<Self> {
        let mut parts = entry.splitn(4, |byte| *byte == b' ');
        let time = std::str::from_utf8(parts.next()?).ok()?;
        let stream = match parts.next()? {
            b"stdout" => Stream::Stdout,
            b"stderr" => Stream::Stderr,
            _ => return None,
        };
        // Tags are separated by colons; the first indicates whether the line is complete.
        let tag = parts.next()?.split(|byte| *byte == b':').next()?;
        let partial = match tag {
            b"P" => true,
            b"F" => false,
            _ => return None,
        };
        Some(Self { time, stream, partial, content: parts.next().unwrap_or_default() })
    }

    /// When it was written.
    pub(super) fn written_at(&self) -> Option<Timestamp> {
        self.time.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_log_entries() {
        let line = LogLine::parse(b"2026-01-02T03:04:05.000000006Z stdout F hello  world").unwrap();
        assert_eq!(line.content, b"hello  world");
        assert!(!line.partial);
        assert_eq!(line.written_at().unwrap().subsec_nanosecond(), 6);
        assert!(LogLine::parse(b"2026-01-02T03:04:05Z stderr P:x part").unwrap().partial);
        assert_eq!(LogLine::parse(b"2026-01-02T03:04:05Z stdout F ").unwrap().content, b"");
        for bad in [&b""[..], b"x", b"2026-01-02T03:04:05Z stdin F x", b"2026-01-02T03:04:05Z stdout Q x"] {
            assert_eq!(LogLine::parse(bad), None);
        }
    }
}
