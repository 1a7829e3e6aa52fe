//! Fans out applied changes to the synced watchers.
//!
//! Publishing never blocks. A watcher that falls behind is dropped without affecting the others.

use std::{collections::HashMap, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;

use super::record::Record;
use crate::{
    kv::{Error, Event, KeyRange, KeyValue, WatchMessage},
    watcher::Watcher,
};

/// Minimum number of registrations between sweeps for closed watchers.
const SWEEP_AFTER: usize = 64;

/// All watchers that are up to date.
#[derive(Default)]
pub(crate) struct Hub {
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    /// The latest published revision.
    published: i64,
    /// The single-key watchers.
    by_key: HashMap<Bytes, Vec<Watcher>>,
    ranges: Vec<Watcher>,
    added: usize,
    progress_watchers: usize,
    closed: bool,
}

impl Hub {
    pub(crate) fn new(published: i64) -> Self {
        Self { inner: Mutex::new(Inner { published, ..Inner::default() }) }
    }

    /// Registers a watcher for live events from revision `from`. Returns the watcher if `from` was already
    /// published, so that it can catch up first. A `from` of 0 means after `newest`, the latest revision that
    /// the caller may have seen.
    pub(crate) fn register(&self, mut watcher: Watcher, from: i64, newest: i64) -> Option<Watcher> {
        let mut inner = self.inner.lock();
        let inner = &mut *inner;
        if inner.closed {
            watcher.end(Error::Closed);
            return None;
        }
        watcher.from = if from == 0 { inner.published.max(newest) + 1 } else { from };
        if inner.published >= watcher.from {
            return Some(watcher);
        }
        inner.added += 1;
        if inner.added >= SWEEP_AFTER.max(inner.ranges.len() + inner.by_key.len()) {
            inner.added = 0;
            inner.retain(|watcher| !watcher.sender.is_closed());
        }
        inner.progress_watchers += usize::from(watcher.progress);
        match &watcher.range {
            KeyRange::Key(key) => inner.by_key.entry(key.clone()).or_default().push(watcher),
            KeyRange::Range(..) | KeyRange::From(_) => inner.ranges.push(watcher),
        }
        None
    }

    /// Publishes one revision's changes. `prev` looks up a change's previous value, and is called at most
    /// once per change.
    pub(crate) fn publish(&self, changes: &[Arc<Record>], prev: impl Fn(&Record) -> Option<KeyValue>) {
        let Some(revision) = changes.first().map(|record| record.head.change_id.revision) else { return };
        let mut inner = self.inner.lock();
        inner.published = revision;

        let mut replaced: Vec<Option<Option<KeyValue>>> = vec![None; changes.len()];
        let mut event = |watcher: &Watcher, index: usize| -> Event {
            let record = &changes[index];
            if !watcher.prev_kv {
                return record.event(None);
            }
            record.event(replaced[index].get_or_insert_with(|| prev(record)).clone())
        };

        let mut ended = false;
        for watcher in inner.ranges.iter_mut().filter(|watcher| watcher.from <= revision) {
            let events: Vec<Event> = changes
                .iter()
                .enumerate()
                .filter(|(_, record)| watcher.range.contains(&record.key) && watcher.allows(record.kind()))
                .map(|(index, _)| event(watcher, index))
                .collect();
            if !events.is_empty() {
                ended |= !send_or_end(watcher, WatchMessage::Events { revision, events });
            }
        }

        if !inner.by_key.is_empty() {
            for (index, record) in changes.iter().enumerate() {
                for watcher in inner.by_key.get_mut(&record.key).into_iter().flatten() {
                    if watcher.from <= revision && watcher.allows(record.kind()) {
                        let events = vec![event(watcher, index)];
                        ended |= !send_or_end(watcher, WatchMessage::Events { revision, events });
                    }
                }
            }
        }

        if ended {
            inner.retain(|watcher| watcher.from != ENDED);
        }
    }

    /// Sends a progress notification to the watchers of `group`.
    pub(crate) fn send_group_progress(&self, group: u64) {
        let mut inner = self.inner.lock();
        let revision = inner.published;
        inner.retain(|watcher| {
            watcher.group != group
                || watcher.from > revision + 1
                || watcher.send(WatchMessage::Progress { revision })
        });
    }

    /// Sends a progress notification to watchers that requested them and were idle since the last call.
    pub(crate) fn send_progress(&self) {
        let mut inner = self.inner.lock();
        let revision = inner.published;
        inner.retain(|watcher| {
            let due = watcher.progress && !watcher.busy && watcher.from <= revision + 1;
            let is_alive =
                !watcher.sender.is_closed() && (!due || watcher.send(WatchMessage::Progress { revision }));
            watcher.busy = false;
            is_alive
        });
    }

    /// Whether any watcher requested progress notifications.
    pub(crate) fn wants_progress(&self) -> bool {
        self.inner.lock().progress_watchers > 0
    }

    /// Ends all watches with `error`. `Some(revision)` resumes publishing from there, after a snapshot was
    /// installed; `None` closes the hub.
    pub(crate) fn end_all(&self, error: &Error, revision: Option<i64>) {
        let mut inner = self.inner.lock();
        inner.retain(|watcher| {
            watcher.end(error.clone());
            false
        });
        match revision {
            Some(revision) => inner.published = revision,
            None => inner.closed = true,
        }
    }
}

/// The value of `from` that marks a watcher as ended.
const ENDED: i64 = i64::MAX;

fn send_or_end(watcher: &mut Watcher, message: WatchMessage) -> bool {
    let is_alive = watcher.send(message);
    if !is_alive {
        watcher.from = ENDED;
    }
    is_alive
}

impl Inner {
    fn retain(&mut self, mut is_alive: impl FnMut(&mut Watcher) -> bool) {
        let progress = &mut self.progress_watchers;
        let mut keep = |watcher: &mut Watcher| {
            let keep = is_alive(watcher);
            *progress -= usize::from(!keep && watcher.progress);
            keep
        };
        self.ranges.retain_mut(&mut keep);
        self.by_key.retain(|_, watchers| {
            watchers.retain_mut(&mut keep);
            !watchers.is_empty()
        });
    }
}
