//! Checks that each watch delivers every matching event exactly once and in order, from its start.

use std::collections::BTreeMap;

use coracle_store::{Error, Event};

use super::{Findings, ViolationKind};
use crate::support::history::{ClientOp, History, Item, Tick, Watch, WatchEnd};

pub(crate) fn check(history: &History, findings: &mut Findings) {
    let begins: BTreeMap<i64, Tick> =
        history.calls.iter().filter_map(|call| Some((call.written_revision()?, call.begin))).collect();
    for watch in &history.watches {
        if let Err((kind, reason)) = check_watch(watch, &expected(history, watch), &begins) {
            findings.add(kind, format!("{reason}: {} from {}, {:?}", shown(watch), watch.start, watch.site));
        }
        if let WatchEnd::Error(Error::Compacted { compact_revision }) = &watch.ending {
            let requested = |act: &ClientOp| matches!(act, ClientOp::Compact { revision } if revision == compact_revision);
            if !history.calls.iter().any(|call| requested(&call.act)) {
                findings.add(
                    ViolationKind::UnjustifiedRejection,
                    format!("no compaction was requested at revision {compact_revision}"),
                );
            }
        }
    }
}

fn shown(watch: &Watch) -> String {
    let revisions: Vec<String> = watch
        .items
        .iter()
        .map(|(_, item)| match item {
            Item::Events { revision, .. } => revision.to_string(),
            Item::Progress { revision } => format!("p{revision}"),
        })
        .collect();
    format!("{:?} [{}]", watch.range, revisions.join(" "))
}

/// The events that match the watch, by revision.
fn expected(history: &History, watch: &Watch) -> BTreeMap<i64, Vec<Event>> {
    let matching = history.revisions.iter().map(|(revision, reported)| {
        let events = reported.events.iter().filter(|event| watch.range.contains(&event.kv.key));
        (*revision, events.cloned().collect::<Vec<_>>())
    });
    matching.filter(|(revision, events)| *revision >= watch.start && !events.is_empty()).collect()
}

fn check_watch(
    watch: &Watch,
    expected: &BTreeMap<i64, Vec<Event>>,
    begins: &BTreeMap<i64, Tick>,
) -> Result<(), (ViolationKind, String)> {
    // The next revision to deliver, once the watch's start is known.
    let mut next = (watch.start > 0).then_some(watch.start);
    for (_, item) in &watch.items {
        let (Item::Events { revision, .. } | Item::Progress { revision }) = item;
        let due = match next {
            Some(from) => expected.range(from..).next().map(|(due, _)| *due),
            None => first_due(watch, expected, begins),
        };
        let is_events = matches!(item, Item::Events { .. });
        if next.is_some_and(|next| *revision < next && (is_events || *revision + 1 < next)) {
            return Err((
                ViolationKind::WatchOutOfOrder,
                format!("{revision} after {}", next.unwrap_or_default() - 1),
            ));
        }
        let missed = due.is_some_and(|due| if is_events { due < *revision } else { due <= *revision });
        if missed {
            return Err((ViolationKind::WatchMissed, format!("{due:?} before {revision}")));
        }
        if let Item::Events { events, .. } = item
            && expected.get(revision) != Some(events)
        {
            return Err((
                ViolationKind::WatchOutOfOrder,
                format!("{revision} should be {:?}", expected.get(revision)),
            ));
        }
        next = Some(revision + 1);
    }
    let due = match next {
        Some(from) => expected.range(from..).next().map(|(due, _)| *due),
        None => first_due(watch, expected, begins),
    };
    match (&watch.ending, due) {
        (WatchEnd::Open, Some(due)) => Err((ViolationKind::WatchMissed, format!("{due} at the end"))),
        _ => Ok(()),
    }
}

/// A watch from now on may start anywhere before the first write invoked after it was created.
fn first_due(
    watch: &Watch,
    expected: &BTreeMap<i64, Vec<Event>>,
    begins: &BTreeMap<i64, Tick>,
) -> Option<i64> {
    expected.keys().find(|revision| begins.get(revision).is_some_and(|begin| *begin > watch.created)).copied()
}
