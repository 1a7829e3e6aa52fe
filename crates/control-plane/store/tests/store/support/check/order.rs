//! Checks revisions against real time: a call sees every revision observed before it began, and reads on one
//! member are monotonic.

use std::collections::BTreeMap;

use super::{Findings, StateModel, ViolationKind};
use crate::support::history::{Call, CallOutcome, ClientOp, History, Incarnation, Item, Tick};

pub(crate) fn check(history: &History, model: &StateModel, findings: &mut Findings) {
    let observed = ObservedRevisions::new(history);
    let wrote = write_start_ticks(history);
    for call in &history.calls {
        let floor = observed.before(call.begin);
        check_rejection(call, floor, model, findings);
        let Some(revision) = call.revision() else { continue };
        let serializable = matches!(call.act, ClientOp::Read { serializable: true, .. });
        if let Some(revision) = call.written_revision() {
            if revision <= floor {
                let what = format!("{call:?}, but revision {floor} was already observed");
                findings.add(ViolationKind::OutOfOrder, what);
            }
        } else if !serializable && revision < floor {
            findings.add(
                ViolationKind::StaleRead,
                format!("{call:?}, but revision {floor} was already observed"),
            );
        }
        if wrote.get(&revision).is_some_and(|begin| *begin > call.end) {
            findings.add(ViolationKind::StaleRead, format!("read from the future: {call:?}"));
        }
    }
    unknown_writes(history, &observed, findings);
    monotonic(history, findings);
}

/// The latest revision observed by any client, over time.
struct ObservedRevisions {
    /// Tick and the newest revision known then.
    steps: Vec<(Tick, i64)>,
}

impl ObservedRevisions {
    fn new(history: &History) -> Self {
        let answers = history.calls.iter().filter_map(|call| Some((call.end, call.revision()?)));
        let revisions = history.revisions.iter().map(|(revision, reported)| (reported.seen, *revision));
        let watched = history.watches.iter().flat_map(|watch| &watch.items).map(|(tick, item)| match item {
            Item::Events { revision, .. } | Item::Progress { revision } => (*tick, *revision),
        });
        let mut steps: Vec<(Tick, i64)> = answers.chain(revisions).chain(watched).collect();
        steps.sort_unstable();
        let mut newest = 1;
        for (_, revision) in &mut steps {
            newest = newest.max(*revision);
            *revision = newest;
        }
        Self { steps }
    }

    fn before(&self, tick: Tick) -> i64 {
        let at = self.steps.partition_point(|(seen, _)| *seen < tick);
        at.checked_sub(1).map_or(1, |last| self.steps[last].1)
    }
}

/// Maps revisions to the invocation times of their acknowledged writes.
fn write_start_ticks(history: &History) -> BTreeMap<i64, Tick> {
    history.calls.iter().filter_map(|call| Some((call.written_revision()?, call.begin))).collect()
}

/// Checks that applied writes with an unknown outcome follow the revisions observed before them.
fn unknown_writes(history: &History, observed: &ObservedRevisions, findings: &mut Findings) {
    let unknown: BTreeMap<&[u8], &Call> = history
        .calls
        .iter()
        .filter(|call| call.outcome == CallOutcome::Unknown)
        .filter_map(|call| Some((call.value()?.as_bytes(), call)))
        .collect();
    for (revision, reported) in &history.revisions {
        let call = reported.events.iter().find_map(|event| unknown.get(event.kv.value.as_ref()));
        if let Some(call) = call
            && *revision <= observed.before(call.begin)
        {
            findings.add(ViolationKind::OutOfOrder, format!("{call:?} has revision {revision}"));
        }
    }
}

/// Checks rejections that depend on revisions.
fn check_rejection(call: &Call, floor: i64, model: &StateModel, findings: &mut Findings) {
    let CallOutcome::Refused(error) = &call.outcome else { return };
    let (ClientOp::Read { revision, .. } | ClientOp::Compact { revision }) = call.act else { return };
    let linearizable = !matches!(call.act, ClientOp::Read { serializable: true, .. });
    match error {
        coracle_store::Error::FutureRevision if linearizable && revision <= floor => {
            findings.add(
                ViolationKind::UnjustifiedRejection,
                format!("revision {floor} was already observed: {call:?}"),
            );
        }
        coracle_store::Error::Compacted { compact_revision }
            if revision > *compact_revision || *compact_revision > model.newest() =>
        {
            findings.add(ViolationKind::UnjustifiedRejection, format!("{call:?}"));
        }
        _ => {}
    }
}

/// Checks that a member's reads are monotonic between restarts.
fn monotonic(history: &History, findings: &mut Findings) {
    let mut by_site: BTreeMap<Incarnation, Vec<&Call>> = BTreeMap::new();
    for call in &history.calls {
        let local = matches!(call.act, ClientOp::Read { .. });
        if local && call.revision().is_some() {
            by_site.entry(call.site).or_default().push(call);
        }
    }
    for calls in by_site.values_mut() {
        calls.sort_by_key(|call| call.end);
        let mut newest: Vec<(Tick, i64)> = Vec::new();
        for call in calls {
            let at = newest.partition_point(|(end, _)| *end < call.begin);
            let floor = at.checked_sub(1).map_or(0, |last| newest[last].1);
            let revision = call.revision().unwrap_or_default();
            if revision < floor {
                findings.add(
                    ViolationKind::StaleRead,
                    format!("the member had already served revision {floor}: {call:?}"),
                );
            }
            newest.push((call.end, revision.max(newest.last().map_or(0, |(_, newest)| *newest))));
        }
    }
}
