//! The history of a run as its clients saw it: calls with their outcomes, watch events, and every revision
//! reported by full-keyspace watches. [`super::check`] verifies it.

use std::collections::BTreeMap;

use coracle_store::{Error, Event, KeyRange, KeyValue};

/// A logical timestamp that totally orders all client events.
pub(crate) type Tick = u64;

/// Every member's clock reading, in milliseconds.
pub(crate) type Clocks = Vec<u64>;

/// A client operation. Values are unique to their call.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum ClientOp {
    /// Writes a key, attached to a lease unless that is 0.
    Put { key: String, value: String, lease: i64 },
    /// Writes the same value to two keys in one transaction.
    PutBoth { keys: [String; 2], value: String },
    /// Writes `value` if the key's value is `expect` (absent if `None`), else reads the key.
    Swap { key: String, expect: Option<String>, value: String },
    /// Deletes a key and returns its previous value.
    Delete { key: String },
    /// Reads a range at a revision (0 is the newest).
    Read { range: KeyRange, revision: i64, serializable: bool },
    /// Compacts history before a revision.
    Compact { revision: i64 },
    /// Grants a lease of this id.
    Grant { id: i64, ttl_s: i64 },
    /// Renews a lease.
    KeepAlive { id: i64 },
    /// Revokes a lease.
    Revoke { id: i64 },
}

/// The outcome of a call.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum CallOutcome {
    /// No response, or an error that leaves the outcome open.
    Unknown,
    /// The call had no effect.
    Refused(Error),
    /// The call succeeded.
    Done {
        /// The store's revision afterwards.
        revision: i64,
        /// Whether the call changed any data. False for reads, failed comparisons, and deletions of missing keys.
        changed: bool,
        /// What was read or replaced.
        seen: Vec<KeyValue>,
    },
}

/// A member between two of its restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Incarnation {
    pub(crate) member: u64,
    pub(crate) start: u64,
}

/// A call.
#[derive(Debug, Clone)]
pub(crate) struct Call {
    pub(crate) site: Incarnation,
    pub(crate) act: ClientOp,
    pub(crate) begin: Tick,
    pub(crate) clocks_at_begin: Clocks,
    /// When the call completed; the maximum tick for [`CallOutcome::Unknown`].
    pub(crate) end: Tick,
    pub(crate) clocks_at_end: Clocks,
    pub(crate) outcome: CallOutcome,
}

impl Call {
    /// The revision in the response.
    pub(crate) fn revision(&self) -> Option<i64> {
        match self.outcome {
            CallOutcome::Done { revision, .. } if revision > 0 => Some(revision),
            _ => None,
        }
    }

    /// The revision that the call is known to have created.
    pub(crate) fn written_revision(&self) -> Option<i64> {
        match self.outcome {
            CallOutcome::Done { revision, changed: true, .. } => Some(revision),
            _ => None,
        }
    }

    /// The value that it wrote or may have written.
    pub(crate) fn value(&self) -> Option<&str> {
        match &self.act {
            ClientOp::Put { value, .. } | ClientOp::PutBoth { value, .. } | ClientOp::Swap { value, .. } => {
                Some(value)
            }
            _ => None,
        }
    }
}

/// A revision, as first reported by a full-keyspace watch.
#[derive(Debug, Clone)]
pub(crate) struct Revision {
    pub(crate) seen: Tick,
    pub(crate) clocks: Clocks,
    pub(crate) events: Vec<Event>,
}

/// An item of a watch.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Item {
    Events { revision: i64, events: Vec<Event> },
    Progress { revision: i64 },
}

/// How a watch ended.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum WatchEnd {
    /// Still open after all faults healed and all writes completed.
    Open,
    /// The client disconnected or the member stopped.
    Gone,
    /// Closed by the store.
    Error(Error),
}

/// A watch.
#[derive(Debug, Clone)]
pub(crate) struct Watch {
    pub(crate) site: Incarnation,
    pub(crate) range: KeyRange,
    /// The requested start revision; 0 means the current one.
    pub(crate) start: i64,
    /// When the store confirmed the watch.
    pub(crate) created: Tick,
    pub(crate) items: Vec<(Tick, Item)>,
    pub(crate) ending: WatchEnd,
}

/// A member's state after all faults have healed.
#[derive(Debug, Clone)]
pub(crate) struct FinalState {
    pub(crate) member: u64,
    pub(crate) revision: i64,
    /// All of the member's keys.
    pub(crate) kvs: Vec<KeyValue>,
    /// Its hash of all revisions.
    pub(crate) hash: u32,
}

/// The recorded history of a run.
#[derive(Debug, Clone, Default)]
pub(crate) struct History {
    pub(crate) calls: Vec<Call>,
    pub(crate) revisions: BTreeMap<i64, Revision>,
    /// Revisions that two watches reported differently: number, first and second report.
    pub(crate) conflicts: Vec<(i64, Vec<Event>, Vec<Event>)>,
    pub(crate) watches: Vec<Watch>,
    pub(crate) final_states: Vec<FinalState>,
    /// Leases that still exist after recovery, when all should have expired.
    pub(crate) leases_left: Vec<i64>,
    pub(crate) ticks: Tick,
}

/// Identifies a call in progress.
pub(crate) type CallId = usize;
/// Identifies a watch.
pub(crate) type WatchId = usize;

impl History {
    /// Advances and returns the logical time.
    pub(crate) fn tick(&mut self) -> Tick {
        self.ticks += 1;
        self.ticks
    }

    pub(crate) fn begin(&mut self, site: Incarnation, act: ClientOp, clocks: Clocks) -> CallId {
        let begin = self.tick();
        self.calls.push(Call {
            site,
            act,
            begin,
            clocks_at_begin: clocks,
            end: Tick::MAX,
            clocks_at_end: Clocks::new(),
            outcome: CallOutcome::Unknown,
        });
        self.calls.len() - 1
    }

    pub(crate) fn end(&mut self, call: CallId, outcome: CallOutcome, clocks: Clocks) {
        let tick = self.tick();
        let call = &mut self.calls[call];
        call.clocks_at_end = clocks;
        call.end = if outcome == CallOutcome::Unknown { Tick::MAX } else { tick };
        call.outcome = outcome;
    }

    pub(crate) fn watch(&mut self, site: Incarnation, range: KeyRange, start: i64) -> WatchId {
        let created = self.tick();
        let ending = WatchEnd::Gone;
        self.watches.push(Watch { site, range, start, created, items: Vec::new(), ending });
        self.watches.len() - 1
    }

    pub(crate) fn item(&mut self, watch: WatchId, item: Item) {
        let tick = self.tick();
        self.watches[watch].items.push((tick, item));
    }

    /// Records a revision reported by a full-keyspace watch.
    pub(crate) fn observe(&mut self, revision: i64, events: Vec<Event>, clocks: Clocks) {
        let seen = self.tick();
        match self.revisions.get(&revision) {
            None => drop(self.revisions.insert(revision, Revision { seen, clocks, events })),
            Some(known) if known.events != events => {
                self.conflicts.push((revision, known.events.clone(), events));
            }
            Some(_) => {}
        }
    }

    /// The latest revision up to which all have been observed. A new store is at 1.
    pub(crate) fn known(&self) -> i64 {
        let dense = self.revisions.keys().zip(2..).take_while(|(revision, expected)| *revision == expected);
        dense.last().map_or(1, |(revision, _)| *revision)
    }
}
