//! One change of one object, as watches see it.

use std::sync::Arc;
use std::sync::OnceLock;

use bytes::Bytes;

use crate::storage::cache::object::{Object, frame_of, protobuf_frame_of};

/// The type of a watch event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EventType {
    /// The object is new, or new to this watch.
    Added,
    /// It changed.
    Modified,
    /// The object was deleted or no longer matches this watch.
    Deleted,
}

impl EventType {
    /// The type's name on the wire.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Added => "ADDED",
            Self::Modified => "MODIFIED",
            Self::Deleted => "DELETED",
        }
    }

    /// The event type for a watch, given whether it selects the object before and after the change.
    pub(crate) const fn of_change(before: bool, now: bool) -> Option<Self> {
        match (before, now) {
            (false, true) => Some(Self::Added),
            (true, true) => Some(Self::Modified),
            (true, false) => Some(Self::Deleted),
            (false, false) => None,
        }
    }

    /// The beginning of the frame.
    pub(crate) const fn frame_prefix(self) -> &'static [u8] {
        match self {
            Self::Added => b"{\"type\":\"ADDED\",\"object\":",
            Self::Modified => b"{\"type\":\"MODIFIED\",\"object\":",
            Self::Deleted => b"{\"type\":\"DELETED\",\"object\":",
        }
    }
}

/// A change, shared by the ring and all watchers that receive it.
#[derive(Debug)]
pub(crate) struct Event {
    /// Its number among the kind's events: one revision may change several objects.
    pub(crate) sequence: u64,
    /// The revision that made the change.
    pub(crate) revision: i64,
    /// The object after the change; `None` when it was deleted.
    pub(crate) new: Option<Arc<Object>>,
    /// The object before the change; `None` when it is new.
    pub(crate) old: Option<Arc<Object>>,
    deleted: OnceLock<(Bytes, Bytes)>,
    protobuf: OnceLock<(EventType, Option<Bytes>)>,
}

impl Event {
    /// A change from `old` to `new`, of which at least one is there.
    pub(crate) fn new(
        sequence: u64,
        revision: i64,
        new: Option<Arc<Object>>,
        old: Option<Arc<Object>>,
    ) -> Self {
        Self { sequence, revision, new, old, deleted: OnceLock::new(), protobuf: OnceLock::new() }
    }

    /// The bytes charged to the ring: the new version, or the old one for a deletion.
    pub(crate) fn size_bytes(&self) -> usize {
        self.new.as_ref().or(self.old.as_ref()).map_or(0, |object| object.size_bytes())
    }

    /// The event type for a watch that selects by `matches`; `None` if neither version matches.
    pub(crate) fn type_for(&self, matches: impl Fn(&Object) -> bool) -> Option<EventType> {
        let before = self.old.as_deref().is_some_and(&matches);
        EventType::of_change(before, self.new.as_deref().is_some_and(&matches))
    }

    /// The event's object: the new version or, for `DELETED`, the old one with this event's revision.
    pub(crate) fn body(&self, event_type: EventType) -> Bytes {
        match (event_type, &self.new) {
            (EventType::Added | EventType::Modified, Some(new)) => new.body(),
            _ => self.deleted().0.clone(),
        }
    }

    /// The JSON frame for `event_type`.
    pub(crate) fn frame(&self, event_type: EventType) -> Bytes {
        match (event_type, &self.new) {
            (EventType::Added | EventType::Modified, Some(new)) => new.frame(event_type),
            _ => self.deleted().1.clone(),
        }
    }

    /// The protobuf frame for `event_type`; `None` if the object has no protobuf encoding. The first type
    /// requested is cached, since nearly all watches see the same one. It is smaller than the JSON charged to
    /// the ring.
    pub(crate) fn protobuf_frame(&self, event_type: EventType) -> Option<Bytes> {
        let make = || protobuf_frame_of(event_type, &self.body(event_type));
        let (cached_type, frame) = self.protobuf.get_or_init(|| (event_type, make()));
        if *cached_type == event_type { frame.clone() } else { make() }
    }

    fn deleted(&self) -> &(Bytes, Bytes) {
        self.deleted.get_or_init(|| {
            let body = self.old.as_ref().map(|old| old.body_with_revision(self.revision)).unwrap_or_default();
            let frame = frame_of(EventType::Deleted, &body);
            // The history retains both, so they share one allocation.
            let start = EventType::Deleted.frame_prefix().len();
            (frame.slice(start..start + body.len()), frame)
        })
    }
}
