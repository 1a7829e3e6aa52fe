//! Reassembles etcd's watch responses into [`WatchStream`](crate::WatchStream) messages: one per revision,
//! exactly once and in order, across reconnects. A pure state machine.

use crate::kv::{Event, KeyValue, WatchMessage};

/// Maximum size of the keys and values in one revision. A larger one ends the watch as lagging.
const REVISION_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A revision exceeded `REVISION_BYTES_MAX`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TooLarge;

/// Tracks a watch's position and buffers its incomplete revision.
#[derive(Debug)]
pub(super) struct Assembler {
    /// The first undelivered revision. For a watch from now on, 0 until etcd has created it.
    next_revision: i64,
    /// The events of a revision that may still be incomplete.
    pending: Vec<Event>,
    pending_bytes: usize,
}

impl Assembler {
    /// A watch from `start_revision` on; 0 or less means from now on.
    pub(super) fn new(start_revision: i64) -> Self {
        Self { next_revision: start_revision.max(0), pending: Vec::new(), pending_bytes: 0 }
    }

    /// Returns the start revision for a new connection. Discards buffered events, which are resent.
    pub(super) fn resume(&mut self) -> i64 {
        self.pending.clear();
        self.pending_bytes = 0;
        self.next_revision
    }

    /// Records that etcd created the watch at `revision`.
    pub(super) fn on_created(&mut self, revision: i64) {
        if self.next_revision == 0 {
            self.next_revision = revision + 1;
        }
    }

    /// Adds events and appends completed revisions to `messages`. etcd sends a revision in one response or in
    /// consecutive fragments; `complete` marks the last fragment.
    pub(super) fn push_events(
        &mut self,
        events: Vec<Event>,
        complete: bool,
        messages: &mut Vec<WatchMessage>,
    ) -> Result<(), TooLarge> {
        for event in events {
            let revision = event.kv.mod_revision;
            if self.revision().is_some_and(|pending| pending != revision) {
                self.flush(messages);
            }
            // Some etcd versions send older events to a watch that starts at a future revision.
            if revision < self.next_revision {
                continue;
            }
            self.pending_bytes += event_bytes(&event);
            if self.pending_bytes > REVISION_BYTES_MAX {
                return Err(TooLarge);
            }
            self.pending.push(event);
        }
        if complete {
            self.flush(messages);
        }
        Ok(())
    }

    /// Handles a progress notification. Returns `false` if it is ignored as stale or premature.
    pub(super) fn on_progress(&mut self, revision: i64) -> bool {
        let is_valid =
            self.pending.is_empty() && self.next_revision > 0 && revision + 1 >= self.next_revision;
        if is_valid {
            self.next_revision = revision + 1;
        }
        is_valid
    }

    fn revision(&self) -> Option<i64> {
        self.pending.first().map(|event| event.kv.mod_revision)
    }

    fn flush(&mut self, messages: &mut Vec<WatchMessage>) {
        let Some(revision) = self.revision() else { return };
        self.next_revision = revision + 1;
        self.pending_bytes = 0;
        messages.push(WatchMessage::Events { revision, events: std::mem::take(&mut self.pending) });
    }
}

fn event_bytes(event: &Event) -> usize {
    let bytes = |kv: &KeyValue| kv.key.len() + kv.value.len();
    bytes(&event.kv) + event.prev.as_ref().map_or(0, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::EventKind;

    fn event(revision: i64, key: &str) -> Event {
        let kv = KeyValue {
            key: key.to_owned().into(),
            value: "v".into(),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: 0,
        };
        Event { kind: EventKind::Put, kv, prev: None }
    }

    fn take(assembler: &mut Assembler, events: &[(i64, &str)], complete: bool) -> Vec<(i64, usize)> {
        let events = events.iter().map(|(revision, key)| event(*revision, key)).collect();
        let mut messages = Vec::new();
        assembler.push_events(events, complete, &mut messages).unwrap();
        messages
            .iter()
            .map(|message| match message {
                WatchMessage::Events { revision, events } => (*revision, events.len()),
                WatchMessage::Progress { .. } => panic!("unexpected progress notification"),
            })
            .collect()
    }

    #[test]
    fn reassembles_fragmented_revisions() {
        let mut assembler = Assembler::new(5);
        assert_eq!(take(&mut assembler, &[(5, "a"), (6, "a"), (6, "b")], false), [(5, 1)]);
        assert_eq!(take(&mut assembler, &[(6, "c"), (7, "a")], false), [(6, 3)]);
        assert!(!assembler.on_progress(9), "a revision is incomplete");
        assert_eq!(take(&mut assembler, &[(7, "b")], true), [(7, 2)]);
        assert_eq!(assembler.resume(), 8);
    }

    #[test]
    fn reconnect_neither_repeats_nor_loses_events() {
        let mut assembler = Assembler::new(0);
        assembler.on_created(10);
        assert_eq!(assembler.resume(), 11, "the start revision is fixed by the first connection");
        assert_eq!(take(&mut assembler, &[(11, "a"), (12, "a")], false), [(11, 1)]);
        assert_eq!(assembler.resume(), 12, "a partial revision is requested again");
        assembler.on_created(20);
        assert_eq!(take(&mut assembler, &[(11, "a"), (12, "a"), (12, "b")], true), [(12, 2)]);
        assert!(assembler.on_progress(20) && assembler.on_progress(20) && !assembler.on_progress(19));
        assert_eq!(assembler.resume(), 21);
    }

    #[test]
    fn waits_for_future_start_revision() {
        let mut assembler = Assembler::new(30);
        assembler.on_created(20);
        assert_eq!(take(&mut assembler, &[(21, "a"), (29, "a")], true), []);
        assert!(!assembler.on_progress(25));
        assert_eq!(take(&mut assembler, &[(30, "a")], true), [(30, 1)]);
    }

    #[test]
    fn limits_revision_size() {
        let mut assembler = Assembler::new(1);
        let mut large = event(1, "a");
        large.kv.value = vec![0; REVISION_BYTES_MAX].into();
        assert_eq!(assembler.push_events(vec![large], true, &mut Vec::new()), Err(TooLarge));
    }
}
