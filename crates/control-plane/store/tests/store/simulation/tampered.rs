//! Tests of the checker: it accepts a correct history and rejects each kind of tampering.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use coracle_store::{Error, Event, EventKind, KeyRange, KeyValue};

use crate::support::{
    check::{ViolationKind, check},
    history::{CallOutcome, ClientOp, FinalState, History, Incarnation, Item, Tick, WatchEnd},
};

const SITE: Incarnation = Incarnation { member: 1, start: 1 };
const LEASE: i64 = 7;
const LEASE_TTL_S: i64 = 10;

/// A correct store model that records its own history.
#[derive(Default)]
struct ValidHistory {
    history: History,
    held: BTreeMap<Bytes, KeyValue>,
    revision: i64,
    clock_ms: u64,
}

impl ValidHistory {
    fn new() -> Self {
        Self { revision: 1, ..Self::default() }
    }

    /// One revision with these changes: a value and a lease, or a deletion.
    fn write(&mut self, changes: &[(&str, Option<(&str, i64)>)]) -> i64 {
        self.revision += 1;
        let mut events: Vec<Event> = Vec::new();
        for (key, change) in changes {
            let key = Bytes::copy_from_slice(key.as_bytes());
            let old = self.held.remove(&key);
            let mut kv = KeyValue {
                key: key.clone(),
                value: Bytes::new(),
                create_revision: 0,
                mod_revision: self.revision,
                version: 0,
                lease: 0,
            };
            if let Some((value, lease)) = change {
                kv.value = Bytes::copy_from_slice(value.as_bytes());
                kv.lease = *lease;
                kv.create_revision = old.as_ref().map_or(self.revision, |old| old.create_revision);
                kv.version = old.map_or(1, |old| old.version + 1);
                self.held.insert(key, kv.clone());
            }
            let kind = if change.is_some() { EventKind::Put } else { EventKind::Delete };
            events.push(Event { kind, kv, prev: None });
        }
        self.history.observe(self.revision, events, vec![self.clock_ms]);
        self.revision
    }

    fn begin(&mut self, act: ClientOp) -> usize {
        self.history.begin(SITE, act, vec![self.clock_ms])
    }

    fn end(&mut self, call: usize, took: bool, seen: Vec<KeyValue>) {
        let outcome = CallOutcome::Done { revision: self.revision, changed: took, seen };
        self.history.end(call, outcome, vec![self.clock_ms]);
    }

    fn put(&mut self, key: &str, value: &str, lease: i64) -> usize {
        let call = self.begin(ClientOp::Put { key: key.into(), value: value.into(), lease });
        self.write(&[(key, Some((value, lease)))]);
        self.end(call, true, Vec::new());
        call
    }

    fn read(&mut self, key: &str, serializable: bool) -> usize {
        let range = KeyRange::Key(Bytes::copy_from_slice(key.as_bytes()));
        let call = self.begin(ClientOp::Read { range, revision: 0, serializable });
        let seen = self.held.get(key.as_bytes()).cloned().into_iter().collect();
        self.end(call, false, seen);
        call
    }

    fn plain(&mut self, act: ClientOp) -> usize {
        let call = self.begin(act);
        let done = CallOutcome::Done { revision: 0, changed: false, seen: Vec::new() };
        self.history.end(call, done, vec![self.clock_ms]);
        call
    }

    /// Records a watch that delivered every event in `range` from `start`.
    fn watched(&mut self, range: KeyRange, start: i64, created: Tick) {
        let watch = self.history.watch(SITE, range.clone(), start);
        self.history.watches[watch].created = created;
        self.history.watches[watch].ending = WatchEnd::Open;
        for (revision, reported) in self.history.revisions.clone().range(start..) {
            let events: Vec<Event> =
                reported.events.iter().filter(|event| range.contains(&event.kv.key)).cloned().collect();
            if !events.is_empty() {
                self.history.item(watch, Item::Events { revision: *revision, events });
            }
        }
        self.history.item(watch, Item::Progress { revision: self.revision });
    }
}

/// Indices of the calls in [`valid_history`].
struct Calls {
    first: usize,
    second: usize,
    swap: usize,
    late_read: usize,
    local_read: usize,
    both: usize,
    happened: usize,
    renewal: usize,
}

/// A correct history with a mix of operations.
fn valid_history() -> (History, Calls) {
    let mut store = ValidHistory::new();
    let first = store.put("r/a", "one", 0);
    let second = store.put("r/b", "two", 0);
    let swap =
        store.begin(ClientOp::Swap { key: "r/a".into(), expect: Some("one".into()), value: "three".into() });
    store.write(&[("r/a", Some(("three", 0)))]);
    store.end(swap, true, Vec::new());
    let late_read = store.read("r/a", false);
    let delete = store.begin(ClientOp::Delete { key: "r/b".into() });
    let gone = store.held.get("r/b".as_bytes()).cloned().into_iter().collect();
    store.write(&[("r/b", None)]);
    store.end(delete, true, gone);
    let both = store.begin(ClientOp::PutBoth { keys: ["r/a".into(), "r/c".into()], value: "four".into() });
    store.write(&[("r/a", Some(("four", 0))), ("r/c", Some(("four", 0)))]);
    store.end(both, true, Vec::new());
    let local_read = store.read("r/c", true);

    store.plain(ClientOp::Grant { id: LEASE, ttl_s: LEASE_TTL_S });
    store.put("l/x", "five", LEASE);
    store.put("l/y", "six", LEASE);
    store.clock_ms += 9_000;
    let renewal = store.plain(ClientOp::KeepAlive { id: LEASE });
    store.clock_ms += 10_000;
    store.write(&[("l/x", None), ("l/y", None)]);

    let happened = store.begin(ClientOp::Put { key: "r/d".into(), value: "seven".into(), lease: 0 });
    store.write(&[("r/d", Some(("seven", 0)))]);
    store.begin(ClientOp::Put { key: "r/d".into(), value: "eight".into(), lease: 0 });
    let refused = store.begin(ClientOp::Put { key: "r/d".into(), value: "nine".into(), lease: 99 });
    store.history.end(refused, CallOutcome::Refused(Error::LeaseNotFound), vec![store.clock_ms]);
    store.read("r/d", false);

    store.watched(KeyRange::prefix("r/"), 3, 0);
    store.watched(KeyRange::prefix(""), 0, 0);
    let kvs: Vec<KeyValue> = store.held.values().cloned().collect();
    for member in [1, 2] {
        store.history.final_states.push(FinalState {
            member,
            revision: store.revision,
            kvs: kvs.clone(),
            hash: 5,
        });
    }
    (store.history, Calls { first, second, swap, late_read, local_read, both, happened, renewal })
}

/// The violations found in the correct history after `tamper` has changed it.
fn verdict(tamper: impl FnOnce(&mut History, &Calls)) -> BTreeSet<ViolationKind> {
    let (mut history, calls) = valid_history();
    tamper(&mut history, &calls);
    check(&history).into_iter().map(|violation| violation.kind).collect()
}

fn answer(history: &mut History, call: usize, revision: i64, took: bool, seen: Vec<KeyValue>) {
    history.calls[call].outcome = CallOutcome::Done { revision, changed: took, seen };
}

/// The key-value of a revision's first event.
fn left(history: &History, revision: i64) -> KeyValue {
    history.revisions[&revision].events[0].kv.clone()
}

#[test]
fn accepts_valid_history() {
    assert_eq!(verdict(|_, _| {}), BTreeSet::new());
}

#[test]
fn rejects_lost_write() {
    let lost = verdict(|history, calls| {
        // The write's revision holds a different change.
        let reported = history.revisions.get_mut(&3).unwrap();
        reported.events[0].kv.value = Bytes::from_static(b"another");
        assert!(history.calls[calls.second].written_revision().is_some());
    });
    assert!(lost.contains(&ViolationKind::LostWrite), "{lost:?}");
    let cut_off = verdict(|history, calls| answer(history, calls.second, 99, true, Vec::new()));
    assert!(cut_off.contains(&ViolationKind::LostWrite), "{cut_off:?}");
}

#[test]
fn rejects_partial_transaction() {
    let half = verdict(|history, calls| {
        drop(history.revisions.get_mut(&6).unwrap().events.pop());
        assert_eq!(history.calls[calls.both].written_revision(), Some(6));
    });
    assert!(half.contains(&ViolationKind::LostWrite), "{half:?}");
}

#[test]
fn rejects_stale_read() {
    let stale = verdict(|history, calls| {
        let old = left(history, 2);
        answer(history, calls.late_read, 3, false, vec![old]);
    });
    assert!(stale.contains(&ViolationKind::StaleRead), "{stale:?}");
    assert!(
        stale.contains(&ViolationKind::NotLinearizable),
        "the linearizability check should also fail: {stale:?}"
    );
}

#[test]
fn rejects_member_revision_regression() {
    let back = verdict(|history, calls| {
        assert_eq!(history.calls[calls.local_read].revision(), Some(6));
        answer(history, calls.local_read, 3, false, Vec::new());
    });
    assert_eq!(back, BTreeSet::from([ViolationKind::StaleRead]));
}

#[test]
fn rejects_read_of_unwritten_value() {
    let wrong = verdict(|history, calls| {
        let mut kv = left(history, 4);
        kv.value = Bytes::from_static(b"invented");
        answer(history, calls.late_read, 4, false, vec![kv]);
    });
    assert!(
        wrong.contains(&ViolationKind::WrongRead) && wrong.contains(&ViolationKind::NotLinearizable),
        "{wrong:?}"
    );
}

#[test]
fn rejects_comparison_that_did_not_hold() {
    let wrong = verdict(|history, calls| {
        let ClientOp::Swap { expect, .. } = &mut history.calls[calls.swap].act else { unreachable!() };
        *expect = Some("zero".into());
    });
    assert!(
        wrong.contains(&ViolationKind::WrongRead) && wrong.contains(&ViolationKind::NotLinearizable),
        "{wrong:?}"
    );
}

#[test]
fn rejects_repeated_revision() {
    let twice = verdict(|history, calls| answer(history, calls.second, 2, true, Vec::new()));
    assert!(twice.contains(&ViolationKind::RepeatedRevision), "{twice:?}");
    let two = verdict(|history, calls| {
        // The write with an unknown outcome was applied twice.
        let seen = history.tick();
        let clocks = vec![19_000];
        let mut events = history.revisions[&10].events.clone();
        events[0].kv.mod_revision = 11;
        events[0].kv.version += 1;
        history.revisions.insert(11, crate::support::history::Revision { seen, clocks, events });
        assert_eq!(history.calls[calls.happened].outcome, CallOutcome::Unknown);
    });
    assert!(two.contains(&ViolationKind::RepeatedRevision), "{two:?}");
}

#[test]
fn rejects_premature_write() {
    let early = verdict(|history, calls| {
        // The write was invoked after the next revision had been observed.
        let late = history.ticks;
        history.calls[calls.first].begin = late - 1;
        history.calls[calls.first].end = late;
    });
    assert!(early.contains(&ViolationKind::OutOfOrder), "{early:?}");
}

#[test]
fn rejects_effects_of_failed_or_unrequested_writes() {
    let refused = verdict(|history, calls| {
        history.calls[calls.happened].outcome = CallOutcome::Refused(Error::NoLeader);
    });
    assert!(refused.contains(&ViolationKind::Unrequested), "{refused:?}");
    let invented = verdict(|history, calls| {
        let ClientOp::Put { value, .. } = &mut history.calls[calls.happened].act else { unreachable!() };
        *value = "other".into();
    });
    assert!(invented.contains(&ViolationKind::Unrequested), "{invented:?}");
}

#[test]
fn rejects_watch_out_of_order() {
    let swapped = verdict(|history, _| history.watches[0].items.swap(0, 1));
    assert!(
        swapped.contains(&ViolationKind::WatchMissed) || swapped.contains(&ViolationKind::WatchOutOfOrder),
        "{swapped:?}"
    );
    let repeated = verdict(|history, _| {
        let item = history.watches[0].items[1].clone();
        history.watches[0].items.insert(1, item);
    });
    assert_eq!(repeated, BTreeSet::from([ViolationKind::WatchOutOfOrder]));
    let altered = verdict(|history, _| {
        let Item::Events { events, .. } = &mut history.watches[0].items[0].1 else { unreachable!() };
        events[0].kv.value = Bytes::from_static(b"altered");
    });
    assert_eq!(altered, BTreeSet::from([ViolationKind::WatchOutOfOrder]));
}

#[test]
fn rejects_watch_with_a_gap() {
    for at in 0..4 {
        let gap = verdict(|history, _| drop(history.watches[0].items.remove(at)));
        assert_eq!(gap, BTreeSet::from([ViolationKind::WatchMissed]), "item {at}");
    }
    let ends_early = verdict(|history, _| history.watches[0].items.truncate(2));
    assert_eq!(ends_early, BTreeSet::from([ViolationKind::WatchMissed]));
    let begins_late = verdict(|history, _| drop(history.watches[1].items.remove(0)));
    assert_eq!(begins_late, BTreeSet::from([ViolationKind::WatchMissed]));
}

#[test]
fn rejects_early_lease_expiry() {
    let early = verdict(|history, _| history.revisions.get_mut(&9).unwrap().clocks = vec![18_999]);
    assert_eq!(early, BTreeSet::from([ViolationKind::EarlyLeaseExpiry]));
    let not_renewed = verdict(|history, calls| {
        history.calls[calls.renewal].clocks_at_begin = vec![9_500];
    });
    assert_eq!(not_renewed, BTreeSet::from([ViolationKind::EarlyLeaseExpiry]));
    let denied = verdict(|history, calls| {
        history.calls[calls.renewal].outcome = CallOutcome::Refused(Error::LeaseNotFound);
    });
    assert_eq!(denied, BTreeSet::from([ViolationKind::EarlyLeaseExpiry]));
}

#[test]
fn rejects_partial_lease_expiry() {
    let half = verdict(|history, _| drop(history.revisions.get_mut(&9).unwrap().events.pop()));
    assert!(
        half.contains(&ViolationKind::Unrequested) && half.contains(&ViolationKind::PartialLeaseExpiry),
        "{half:?}"
    );
    let never = verdict(|history, _| history.leases_left.push(LEASE));
    assert_eq!(never, BTreeSet::from([ViolationKind::PartialLeaseExpiry]));
}

#[test]
fn rejects_members_that_differ() {
    let diverged = verdict(|history, _| {
        let mut events = history.revisions[&3].events.clone();
        events[0].kv.value = Bytes::from_static(b"elsewhere");
        history.observe(3, events, vec![0]);
    });
    assert_eq!(diverged, BTreeSet::from([ViolationKind::Diverged]));
    let behind = verdict(|history, _| history.final_states[1].revision -= 1);
    assert_eq!(behind, BTreeSet::from([ViolationKind::NotConverged]));
    let poorer = verdict(|history, _| drop(history.final_states[1].kvs.pop()));
    assert_eq!(poorer, BTreeSet::from([ViolationKind::NotConverged]));
    let other_past = verdict(|history, _| history.final_states[1].hash += 1);
    assert_eq!(other_past, BTreeSet::from([ViolationKind::NotConverged]));
}

#[test]
fn rejects_gap_in_the_revisions() {
    let gap = verdict(|history, _| drop(history.revisions.remove(&5)));
    assert!(gap.contains(&ViolationKind::Incoherent), "{gap:?}");
    let marks = verdict(|history, _| history.revisions.get_mut(&6).unwrap().events[0].kv.version = 9);
    assert!(marks.contains(&ViolationKind::Incoherent), "{marks:?}");
}

#[test]
fn rejects_unjustified_error() {
    let rejection = verdict(|history, calls| {
        let ClientOp::Read { revision, .. } = &mut history.calls[calls.late_read].act else { unreachable!() };
        *revision = 4;
        history.calls[calls.late_read].outcome = CallOutcome::Refused(Error::FutureRevision);
    });
    assert_eq!(rejection, BTreeSet::from([ViolationKind::UnjustifiedRejection]));
}
