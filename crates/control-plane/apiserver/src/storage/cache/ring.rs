//! One kind's event history, bounded in bytes and in age.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::storage::cache::event::Event;

/// The history may exceed its configured size, up to the size of the kind's current objects divided by this.
/// Listing a large kind takes longer, and the watch that follows needs every event since the list began.
const OBJECT_BYTES_DIVISOR: usize = 8;
/// Older events are evicted, as the store compacts them. Otherwise, a server's memory would grow for hours, until
/// the history of every kind reached its size limit.
pub(super) const AGE_MAX: Duration = Duration::from_secs(300);
/// The newest events that never expire, so that watches of a quiet kind can resume after a long outage.
pub(super) const UNEXPIRING_EVENTS: usize = 100;

/// The point from which a watch resumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resume {
    /// After this revision.
    AfterRevision(i64),
    /// After this event of the kind.
    AfterSequence(u64),
}

/// Events in order; the oldest are evicted when the byte budget is exceeded or they expire.
#[derive(Debug)]
pub(crate) struct Ring {
    /// Each event with the time at which it was added.
    events: VecDeque<(Arc<Event>, Instant)>,
    bytes: usize,
    bytes_max: usize,
    floor_revision: i64,
    floor_sequence: u64,
}

impl Ring {
    /// Creates an empty history that starts after revision `floor`. It holds at most `bytes_max`, or more for
    /// a large kind (see [`OBJECT_BYTES_DIVISOR`]). One event is kept whatever its size.
    pub(crate) fn new(floor: i64, bytes_max: usize) -> Self {
        Self { events: VecDeque::new(), bytes: 0, bytes_max, floor_revision: floor, floor_sequence: 0 }
    }

    /// Every event after this revision is here; a watch may not resume before it.
    pub(crate) fn oldest_resumable_revision(&self) -> i64 {
        self.floor_revision
    }

    /// Appends the newest event. `object_bytes` is the total size of the kind's current objects.
    pub(crate) fn push(&mut self, event: Arc<Event>, object_bytes: usize, now: Instant) {
        let bytes_max = self.bytes_max.max(object_bytes / OBJECT_BYTES_DIVISOR);
        self.bytes += event.size_bytes();
        self.events.push_back((event, now));
        while (self.bytes > bytes_max && self.events.len() > 1) || self.has_expired_event(now) {
            if let Some((oldest, _)) = self.events.pop_front() {
                self.bytes = self.bytes.saturating_sub(oldest.size_bytes());
                self.floor_revision = oldest.revision;
                self.floor_sequence = oldest.sequence;
            }
        }
    }

    fn has_expired_event(&self, now: Instant) -> bool {
        self.events.len() > UNEXPIRING_EVENTS
            && self.events.front().is_some_and(|(_, added_at)| now.duration_since(*added_at) > AGE_MAX)
    }

    /// Discards the history, so that no watch can resume from before this change.
    pub(crate) fn restart_after(&mut self, revision: i64, sequence: u64) {
        *self = Self { floor_sequence: sequence, ..Self::new(revision, self.bytes_max) };
    }

    /// The events after `resume`, oldest first; `None` if some were evicted.
    pub(crate) fn events_after(&self, resume: Resume) -> Option<impl Iterator<Item = &Arc<Event>>> {
        let at = match resume {
            Resume::AfterRevision(revision) if revision < self.floor_revision => return None,
            Resume::AfterSequence(sequence) if sequence < self.floor_sequence => return None,
            Resume::AfterRevision(revision) => {
                self.events.partition_point(|(event, _)| event.revision <= revision)
            }
            Resume::AfterSequence(sequence) => {
                self.events.partition_point(|(event, _)| event.sequence <= sequence)
            }
        };
        Some(self.events.range(at..).map(|(event, _)| event))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Threat model: Watch history
    #[test]
    fn history_is_bounded_and_tracks_oldest_revision() {
        let mut ring = Ring::new(10, 1);
        for sequence in 1..=3_u64 {
            ring.push(Arc::new(Event::new(sequence, 10 + sequence as i64, None, None)), 0, Instant::now());
        }
        // Events without objects cost nothing, so all of them fit.
        assert_eq!(ring.oldest_resumable_revision(), 10);
        assert_eq!(ring.events_after(Resume::AfterRevision(11)).unwrap().count(), 2);
        assert_eq!(ring.events_after(Resume::AfterSequence(3)).unwrap().count(), 0);
        assert!(ring.events_after(Resume::AfterRevision(9)).is_none());
    }
}
