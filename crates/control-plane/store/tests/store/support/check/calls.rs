//! Checks responses against the observed revisions, and revisions against requests: acknowledged writes are
//! at their reported revision, and no change is unrequested or applied twice.

use std::collections::{BTreeMap, BTreeSet};

use coracle_store::{Event, EventKind, KeyValue};

use super::{Findings, StateModel, ViolationKind};
use crate::support::history::{Call, CallOutcome, ClientOp, History};

pub(crate) fn check(history: &History, model: &StateModel, findings: &mut Findings) {
    let owners = owners(history, model, findings);
    for call in &history.calls {
        if let CallOutcome::Done { revision, changed, seen } = &call.outcome {
            check_response(call, *revision, *changed, seen, model, findings);
        }
        if let Some(revision) = call.written_revision()
            && model.has(revision)
            && !matches_call(call, &events(history, revision))
        {
            let found = events(history, revision);
            findings.add(
                ViolationKind::LostWrite,
                format!("{call:?} does not match revision {revision}: {found:?}"),
            );
        }
    }
    explain(history, model, &owners, findings);
}

fn events(history: &History, revision: i64) -> Vec<Event> {
    history.revisions.get(&revision).map(|reported| reported.events.clone()).unwrap_or_default()
}

/// Maps revisions to the acknowledged calls that created them.
fn owners<'a>(history: &'a History, model: &StateModel, findings: &mut Findings) -> BTreeMap<i64, &'a Call> {
    let mut owners: BTreeMap<i64, &Call> = BTreeMap::new();
    for call in &history.calls {
        let Some(revision) = call.written_revision() else { continue };
        if !model.has(revision) {
            findings.add(ViolationKind::LostWrite, format!("no revision {revision}: {call:?}"));
        }
        if let Some(other) = owners.insert(revision, call) {
            findings
                .add(ViolationKind::RepeatedRevision, format!("revision {revision}: {other:?} and {call:?}"));
        }
    }
    owners
}

/// Checks a response against the state at its revision.
fn check_response(
    call: &Call,
    revision: i64,
    changed: bool,
    seen: &[KeyValue],
    model: &StateModel,
    findings: &mut Findings,
) {
    let mut wrong = |reason: &str| findings.add(ViolationKind::WrongRead, format!("{reason}: {call:?}"));
    if !changed && revision > 0 && !model.has(revision) {
        return wrong("no such revision");
    }
    match &call.act {
        ClientOp::Read { range, revision: at, .. } => {
            let at = if *at > 0 { *at } else { revision };
            if !model.has(at) || model.read(at, range) != seen {
                wrong(&format!("the state at revision {at} was {:?}", model.read(at, range)));
            }
        }
        ClientOp::Swap { key, expect, .. } => {
            // A successful comparison saw the state just before its own write.
            let held = model.at(if changed { revision - 1 } else { revision }).get(key.as_bytes());
            let holds = held.map(|kv| kv.value.as_ref()) == expect.as_ref().map(|value| value.as_bytes());
            if holds != changed || (!changed && held != seen.first()) {
                wrong(&format!("the stored value was {held:?}"));
            }
        }
        ClientOp::Delete { key } => {
            let held = model.at(if changed { revision - 1 } else { revision }).get(key.as_bytes());
            if held != seen.first() || held.is_some() != changed {
                wrong(&format!("the stored value was {held:?}"));
            }
        }
        _ => {}
    }
}

/// Whether a revision's events match the call.
fn matches_call(call: &Call, events: &[Event]) -> bool {
    let put = |event: &Event, key: &str, value: &str, lease: i64| {
        event.kind == EventKind::Put
            && event.kv.key == key.as_bytes()
            && event.kv.value == value.as_bytes()
            && event.kv.lease == lease
    };
    match (&call.act, events) {
        (ClientOp::Put { key, value, lease }, [event]) => put(event, key, value, *lease),
        (ClientOp::Swap { key, value, .. }, [event]) => put(event, key, value, 0),
        (ClientOp::PutBoth { keys, value }, [first, second]) => {
            put(first, &keys[0], value, 0) && put(second, &keys[1], value, 0)
        }
        (ClientOp::Delete { key }, [event]) => {
            event.kind == EventKind::Delete && event.kv.key == key.as_bytes()
        }
        _ => false,
    }
}

/// Returns a lease's id if the revision deletes exactly that lease's keys.
pub(super) fn ends_lease(events: &[Event], model: &StateModel, revision: i64) -> Option<i64> {
    let before = model.at(revision - 1);
    let lease = before.get(&events.first()?.kv.key)?.lease;
    let attached: BTreeSet<_> = before.values().filter(|kv| kv.lease == lease).map(|kv| &kv.key).collect();
    let deleted: BTreeSet<_> =
        events.iter().filter(|event| event.kind == EventKind::Delete).map(|event| &event.kv.key).collect();
    (lease != 0 && attached == deleted && deleted.len() == events.len()).then_some(lease)
}

/// A revision without an acknowledged call must come from a lease's end, or from a call with an unknown
/// outcome that explains no other revision.
fn explain(history: &History, model: &StateModel, owners: &BTreeMap<i64, &Call>, findings: &mut Findings) {
    let by_value: BTreeMap<&str, &Call> =
        history.calls.iter().filter_map(|call| Some((call.value()?, call))).collect();
    let mut used: BTreeSet<u64> = BTreeSet::new();
    for (revision, reported) in
        history.revisions.iter().filter(|(revision, _)| !owners.contains_key(revision))
    {
        if !model.has(*revision) || ends_lease(&reported.events, model, *revision).is_some() {
            continue;
        }
        let value =
            reported.events.iter().find(|event| event.kind == EventKind::Put).map(|event| &event.kv.value);
        let call = match value {
            Some(value) => std::str::from_utf8(value).ok().and_then(|value| by_value.get(value).copied()),
            None => history.calls.iter().find(|call| {
                call.outcome == CallOutcome::Unknown
                    && call.begin < reported.seen
                    && !used.contains(&call.begin)
                    && matches_call(call, &reported.events)
            }),
        };
        let Some(call) = call else {
            findings.add(ViolationKind::Unrequested, format!("revision {revision}: {:?}", reported.events));
            continue;
        };
        if let Some(other) = call.written_revision() {
            let what = format!("revision {revision} repeats {other}: {call:?}");
            findings.add(ViolationKind::RepeatedRevision, what);
        } else if call.outcome != CallOutcome::Unknown || call.begin > reported.seen {
            findings.add(
                ViolationKind::Unrequested,
                format!("revision {revision} applied a call that was rejected or not yet invoked: {call:?}"),
            );
        } else if !matches_call(call, &reported.events) {
            findings.add(
                ViolationKind::Unrequested,
                format!("revision {revision} applied a call partially: {call:?}, {:?}", reported.events),
            );
        } else if !used.insert(call.begin) {
            findings.add(
                ViolationKind::RepeatedRevision,
                format!("revision {revision} applied a call twice: {call:?}"),
            );
        }
    }
}
