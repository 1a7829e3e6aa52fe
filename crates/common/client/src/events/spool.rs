//! Events that wait for an API server, ordered by time, in memory and in a file of JSON lines.
//!
//! The file is append-only, and deleted once all events are written. After a restart some may be sent again;
//! the API server de-duplicates them by name.

use std::collections::VecDeque;
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use coracle_util::{corruption, durable, sealed};

use super::PendingEvent;

/// Maximum spooled events; the oldest is dropped. The file holds at most twice as many, about 3 MB.
const EVENTS_MAX: usize = 1000;

pub(super) struct Spool {
    path: PathBuf,
    events: VecDeque<PendingEvent>,
    /// Lines in the file.
    lines: usize,
}

impl Spool {
    /// Loads the events left by an earlier run, skipping lines that are truncated or corrupt.
    pub(super) fn open(path: PathBuf) -> Self {
        let bytes = corruption::read(&path).unwrap_or_default();
        let mut spool = Self { path, events: VecDeque::new(), lines: 0 };
        let mut is_corrupt = false;
        for line in bytes.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
            match sealed::verify(line).ok().and_then(|json| serde_json::from_slice(json).ok()) {
                Some(note) => {
                    spool.insert(note);
                    spool.lines += 1;
                }
                None => is_corrupt = true,
            }
        }
        if is_corrupt {
            corruption::report(&spool.path, "dropping the affected events");
        }
        spool
    }

    pub(super) fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    pub(super) fn oldest(&self) -> Option<&PendingEvent> {
        self.events.front()
    }

    pub(super) fn remove_oldest(&mut self) {
        self.events.pop_front();
        if self.events.is_empty() {
            // If this fails, the events are merely sent again.
            let _ = fs::remove_file(&self.path);
            self.lines = 0;
        }
    }

    /// Adds an event. Returns whether the oldest was dropped to make room.
    pub(super) fn push(&mut self, note: PendingEvent) -> bool {
        let mut saved = append(&self.path, &note);
        self.lines += 1;
        let has_dropped = self.insert(note);
        if self.lines >= 2 * EVENTS_MAX {
            saved = self.rewrite();
        }
        if let Err(error) = saved {
            tracing::debug!(path = %self.path.display(), %error, "failed to persist event, buffering it in memory");
        }
        has_dropped
    }

    fn insert(&mut self, note: PendingEvent) -> bool {
        let at = self.events.partition_point(|known| known.at <= note.at);
        self.events.insert(at, note);
        self.events.len() > EVENTS_MAX && self.events.pop_front().is_some()
    }

    fn rewrite(&mut self) -> io::Result<()> {
        self.lines = self.events.len();
        durable::write(&self.path, encode(&self.events)?)
    }
}

/// Serializes timestamps with full precision, since Event names derive from them.
pub(super) mod nanoseconds {
    use jiff::Timestamp;
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(time: &Timestamp, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_i128(time.as_nanosecond())
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Timestamp, D::Error> {
        Timestamp::from_nanosecond(i128::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

fn append(path: &Path, event: &PendingEvent) -> io::Result<()> {
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)?.write_all(&encode([event])?)?;
    durable::sync_later(path.ancestors().take(2).map(Path::to_owned));
    Ok(())
}

fn encode<'a>(events: impl IntoIterator<Item = &'a PendingEvent>) -> io::Result<Vec<u8>> {
    let mut lines = Vec::new();
    for note in events {
        // The newline goes first, so that a truncated line cannot corrupt the next.
        lines.push(b'\n');
        lines.extend(sealed::seal(&serde_json::to_vec(note)?));
    }
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::Type;

    fn note(second: usize) -> PendingEvent {
        PendingEvent {
            regarding: Default::default(),
            kind: Type::Normal,
            reason: second.to_string(),
            message: String::new(),
            at: jiff::Timestamp::from_second(second.try_into().unwrap()).unwrap(),
            instance: String::new(),
        }
    }

    #[test]
    fn newest_events_survive_restart_in_order() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("events");
        fs::write(&path, "{\"cut").unwrap();
        let mut spool = Spool::open(path.clone());
        // Pairs in the wrong order, as when warnings overtake others.
        (0..3 * EVENTS_MAX + 10).for_each(|second| _ = spool.push(note(second ^ 1)));
        assert!(fs::read_to_string(&path).unwrap().lines().count() <= 2 * EVENTS_MAX);

        let mut spool = Spool::open(path.clone());
        for second in 2 * EVENTS_MAX + 10..3 * EVENTS_MAX + 10 {
            assert_eq!(spool.oldest().unwrap().reason, second.to_string());
            spool.remove_oldest();
        }
        assert!(spool.is_empty() && !path.exists());
    }
}
