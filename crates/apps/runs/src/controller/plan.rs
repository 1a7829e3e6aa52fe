//! Decides when finished Runs are deleted: after their retention, or earlier if their client has got the result.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use coracle_apps_types::{Delivery, Run};
use coracle_objects::object;
use jiff::Timestamp;

use crate::usage::{Collection, Usage};

/// The delivered runs of a collection that remain, and the fraction of its limits that they may take.
const DELIVERED_MAX: usize = 100;
const DELIVERED_SHARE_DIVISOR: u64 = 2;
/// How long an awaited run remains in any case, so that its client can read it, in seconds.
const AWAITED_MIN_S: i64 = 10;
/// The same for output that is too long for one response, and so has to be fetched.
const LONG_OUTPUT_MIN_S: i64 = 60;
const LONG_OUTPUT_BYTES: u64 = 1 << 20;

/// A time and the UID of a Run.
type Key = (Timestamp, String);

/// The finished Runs that will be deleted.
#[derive(Default)]
pub(super) struct Expiry {
    /// By the end of their retention, or by [`early_key`].
    deadlines: BTreeMap<Key, Arc<Run>>,
    delivered: HashMap<Collection, Delivered>,
}

#[derive(Default)]
struct Delivered {
    /// By the time at which they finished.
    runs: BTreeMap<Key, Arc<Run>>,
    usage: Usage,
}

impl Expiry {
    pub(super) fn add(&mut self, run: &Arc<Run>) {
        let Some(retention) = run.spec.retention_seconds else { return };
        self.deadlines.insert(key(run, retention.into()), Arc::clone(run));
        if run.spec.delivery.is_none() {
            return;
        }

        let delivered = self.delivered.entry(Collection::of(run)).or_default();
        delivered.runs.insert(key(run, 0), Arc::clone(run));
        delivered.usage = delivered.usage.plus(Usage::of(run));
        while (delivered.runs.len() > DELIVERED_MAX || delivered.usage.exceeds_bytes(DELIVERED_SHARE_DIVISOR))
            && let Some((_, oldest)) = delivered.runs.pop_first()
        {
            delivered.usage = delivered.usage.minus(Usage::of(&oldest));
            self.deadlines.insert(early_key(&oldest), oldest);
        }
    }

    pub(super) fn remove(&mut self, run: &Run) {
        let Some(retention) = run.spec.retention_seconds else { return };
        self.deadlines.remove(&key(run, retention.into()));
        self.deadlines.remove(&early_key(run));

        let collection = Collection::of(run);
        let Some(delivered) = self.delivered.get_mut(&collection) else { return };
        if delivered.runs.remove(&key(run, 0)).is_some() {
            delivered.usage = delivered.usage.minus(Usage::of(run));
        }
        if delivered.runs.is_empty() {
            self.delivered.remove(&collection);
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Timestamp> {
        self.deadlines.first_key_value().map(|((deadline, _), _)| *deadline)
    }

    pub(super) fn pop_due(&mut self, now: Timestamp) -> Option<Arc<Run>> {
        let (_, run) = self.deadlines.first_key_value().filter(|((deadline, _), _)| *deadline <= now)?;
        let run = Arc::clone(run);
        self.remove(&run);
        Some(run)
    }
}

fn key(run: &Run, seconds_after_end: i64) -> Key {
    let finished_at = run.status.finished_at.unwrap_or(run.spec.requested_at);
    (object::after(finished_at, seconds_after_end), object::uid(&run.metadata).to_owned())
}

/// The deadline of a run that newer ones have displaced.
fn early_key(run: &Run) -> Key {
    if run.status.output.data.as_ref().is_some_and(|data| data.size > LONG_OUTPUT_BYTES) {
        return key(run, LONG_OUTPUT_MIN_S);
    }
    key(run, if run.spec.delivery == Some(Delivery::Awaited) { AWAITED_MIN_S } else { 0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn finished(second: i64, delivery: Option<Delivery>) -> Arc<Run> {
        let mut run = Run::default();
        run.metadata.uid = Some(format!("{second} {delivery:?}"));
        run.spec.retention_seconds = Some(3600);
        run.spec.delivery = delivery;
        run.status.finished_at = Some(at(second));
        Arc::new(run)
    }

    #[test]
    fn only_delivered_runs_are_deleted_early() {
        let mut expiry = Expiry::default();
        let kept = finished(0, None);
        let delivered = finished(0, Some(Delivery::Delivered));
        let awaited = finished(1, Some(Delivery::Awaited));
        for run in [&kept, &delivered, &awaited] {
            expiry.add(run);
        }
        for second in 2..102 {
            expiry.add(&finished(second, Some(Delivery::Delivered)));
        }

        let mut due = |second| std::iter::from_fn(|| expiry.pop_due(at(second))).collect::<Vec<_>>();
        assert_eq!(due(10), [delivered]);
        assert_eq!(due(3599), [awaited]);
        assert_eq!(due(3600), [kept]);
        assert_eq!(due(4000).len(), 100);
        assert!(expiry.deadlines.is_empty() && expiry.delivered.is_empty());
    }
}
