//! Parses logs into lines, removes those that another source has delivered, and selects the last ones. Pure.

use std::collections::{HashMap, HashSet, VecDeque};

use bytes::{Buf as _, Bytes};
use coracle_api::names::dns1123_subdomain;
use futures::stream::BoxStream;
use jiff::Timestamp;

/// Longer lines are split after this many bytes.
const LINE_BYTES_MAX: usize = 16 << 10;
/// The longest pod name and timestamp before a line's text. Lines with longer ones are dropped.
const HEADER_BYTES_MAX: usize = 300;
/// The size of the lines that `tailLines` can select. Older ones are omitted, with a note.
const TAIL_BYTES_MAX: usize = 2 << 20;
/// Pods whose position is known. Beyond it, the pod that has been silent the longest is forgotten.
const CURSORS_MAX: usize = 1024;

/// The lines of one source.
pub(super) type Log = BoxStream<'static, Line>;

pub(super) struct Line {
    pod: String,
    /// `None` for a note from this server.
    pub(super) time: Option<Timestamp>,
    text: Vec<u8>,
}

impl Line {
    pub(super) fn note(subject: &str, text: &str) -> Self {
        Self { pod: subject.to_owned(), time: None, text: text.trim_end().into() }
    }

    pub(super) fn format(&self, with_time: bool) -> Vec<u8> {
        let time = self.time.filter(|_| with_time).map(|time| format!("{time:.9} ")).unwrap_or_default();
        [format!("[{}] {time}", self.pod).as_bytes(), self.text.as_slice(), b"\n"].concat()
    }
}

/// Parses lines of the form `<pod> <time> <text>`, or `<time> <text>` if the pod is known.
pub(super) struct Parser {
    pod: Option<String>,
    header: Vec<u8>,
    /// The spaces in the header so far.
    spaces: usize,
    text: Vec<u8>,
}

impl Parser {
    pub(super) fn new(pod: Option<String>) -> Self {
        Self { pod, header: Vec::new(), spaces: 0, text: Vec::new() }
    }

    /// Consumes `chunk` up to the end of the next line.
    pub(super) fn next_line(&mut self, chunk: &mut Bytes) -> Option<Line> {
        let words = if self.pod.is_some() { 1 } else { 2 };
        while let Ok(byte) = chunk.try_get_u8() {
            let line =
                if byte == b'\n' || self.text.len() == LINE_BYTES_MAX { self.take_line() } else { None };
            if byte == b'\n' {
                self.header.clear();
                self.spaces = 0;
            } else if self.spaces == words {
                self.text.push(byte);
            } else if self.header.len() < HEADER_BYTES_MAX {
                self.header.push(byte);
                self.spaces += usize::from(byte == b' ');
            }
            if line.is_some() {
                return line;
            }
        }
        None
    }

    /// Returns the text so far, such as a last line without a line break.
    pub(super) fn take_line(&mut self) -> Option<Line> {
        let text = std::mem::take(&mut self.text);
        let mut words = std::str::from_utf8(&self.header).ok()?.split(' ');
        let pod = self.pod.as_deref().or_else(|| words.next())?.to_owned();
        Some(Line { pod, time: Some(words.next()?.parse().ok()?), text })
    }
}

/// How far each pod's log has been delivered.
#[derive(Default)]
pub(super) struct Cursors {
    /// The time and the source of the newest line.
    newest: HashMap<String, (Timestamp, usize)>,
    skipped: HashSet<String>,
    skipped_at: Timestamp,
}

impl Cursors {
    /// Returns whether the line is new. Lines of one source may share a time, or go back with the node's clock.
    pub(super) fn advance(&mut self, source: usize, line: &Line) -> bool {
        let Some(time) = line.time else { return true };
        if let Some(cursor) = self.newest.get_mut(&line.pod) {
            if time > cursor.0 {
                *cursor = (time, source);
            }
            return cursor.1 == source;
        }
        if self.newest.len() == CURSORS_MAX {
            let oldest = self.newest.values().min().copied();
            self.newest.retain(|_, cursor| Some(*cursor) != oldest);
        }
        self.newest.insert(line.pod.clone(), (time, source));
        true
    }

    /// Makes the logs of these pods continue at `now`.
    pub(super) fn skip_history(&mut self, pods: HashSet<String>, now: Timestamp) {
        self.skipped = pods;
        self.skipped_at = now;
    }

    /// Where a pod's log continues; `None` for its start.
    pub(super) fn position(&self, pod: &str) -> Option<Timestamp> {
        self.newest.get(pod).map(|cursor| cursor.0).or(self.skipped.contains(pod).then_some(self.skipped_at))
    }
}

/// The last lines of the merged log.
#[derive(Default)]
pub(super) struct Tail {
    count: usize,
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    is_truncated: bool,
}

impl Tail {
    pub(super) fn new(count: usize) -> Self {
        Self { count, ..Self::default() }
    }

    pub(super) fn push(&mut self, line: Vec<u8>) {
        self.bytes += line.len();
        self.lines.push_back(line);
        while self.lines.len() > self.count || self.bytes > TAIL_BYTES_MAX {
            self.is_truncated = self.lines.len() <= self.count;
            self.bytes -= self.lines.pop_front().map_or(0, |line| line.len());
        }
    }

    pub(super) fn finish(mut self, application: &str) -> VecDeque<Vec<u8>> {
        if self.is_truncated {
            let text = format!("omitted older lines: tailLines returns up to {TAIL_BYTES_MAX} bytes");
            self.lines.push_front(Line::note(application, &text).format(false));
        }
        self.lines
    }
}

/// Whether `text` can name a pod or a node, and is therefore valid in a URL.
pub(super) fn is_name(text: &str) -> bool {
    dns1123_subdomain(text).is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_whole_lines_and_splits_long_ones() {
        let time = "2026-01-02T03:04:05Z";
        let long = "x".repeat(LINE_BYTES_MAX);
        let mut parser = Parser::new(None);
        let mut lines = Vec::new();
        for chunk in format!("p {time} a b\nnot a line\np {time} \nq {time} {long}y").as_bytes().chunks(7) {
            let mut chunk = Bytes::copy_from_slice(chunk);
            lines.extend(std::iter::from_fn(|| parser.next_line(&mut chunk)));
        }
        lines.extend(parser.take_line());
        let text: Vec<u8> = lines.iter().flat_map(|line| line.format(false)).collect();
        assert_eq!(text, format!("[p] a b\n[p] \n[q] {long}\n[q] y\n").as_bytes());
    }

    #[test]
    fn overlapping_sources_deliver_each_line_once() {
        let mut cursors = Cursors::default();
        for (source, second, is_new) in
            [(1, 1, true), (0, 2, true), (0, 2, true), (1, 2, false), (1, 3, true)]
        {
            let line = Line { time: Timestamp::from_second(second).ok(), ..Line::note("p", "") };
            assert_eq!(cursors.advance(source, &line), is_new, "{source} at {second}");
        }
    }
}
