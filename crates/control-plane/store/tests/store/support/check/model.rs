//! Reconstructs the state at every revision from the observed events. Revisions must have no gaps, and each
//! key's metadata must follow from its previous version.

use std::collections::BTreeMap;

use bytes::Bytes;
use coracle_store::{Event, EventKind, KeyRange, KeyValue};

use super::{Findings, ViolationKind};
use crate::support::history::History;

/// The store's contents at one revision.
pub(crate) type Keyspace = BTreeMap<Bytes, KeyValue>;

/// The reconstructed state at each revision.
pub(crate) struct StateModel {
    /// At index `n`, the state at revision `n + 1`.
    states: Vec<Keyspace>,
}

impl StateModel {
    /// Replays the revisions.
    pub(crate) fn new(history: &History, findings: &mut Findings) -> Self {
        for (revision, first, second) in &history.conflicts {
            findings
                .add(ViolationKind::Diverged, format!("revision {revision}: {first:?}, but also {second:?}"));
        }
        let mut model = Self { states: vec![Keyspace::new()] };
        for (revision, reported) in &history.revisions {
            if *revision != model.newest() + 1 {
                findings.add(
                    ViolationKind::Incoherent,
                    format!("no revision between {} and {revision}", model.newest()),
                );
                return model;
            }
            if reported.events.is_empty() {
                findings.add(ViolationKind::Incoherent, format!("revision {revision} changes nothing"));
            }
            let mut state = model.at(model.newest()).clone();
            for event in &reported.events {
                if let Err(why) = apply(&mut state, *revision, event) {
                    findings.add(ViolationKind::Incoherent, format!("revision {revision}: {why}: {event:?}"));
                }
            }
            model.states.push(state);
        }
        model
    }

    /// The last revision.
    pub(crate) fn newest(&self) -> i64 {
        self.states.len() as i64
    }

    /// Whether the revision exists.
    pub(crate) fn has(&self, revision: i64) -> bool {
        (1..=self.newest()).contains(&revision)
    }

    /// The state at a revision, clamped to those that exist.
    pub(crate) fn at(&self, revision: i64) -> &Keyspace {
        &self.states[(revision.clamp(1, self.newest()) - 1) as usize]
    }

    /// What a read of `range` at a revision must have seen.
    pub(crate) fn read(&self, revision: i64, range: &KeyRange) -> Vec<KeyValue> {
        self.at(revision).values().filter(|kv| range.contains(&kv.key)).cloned().collect()
    }
}

fn apply(state: &mut Keyspace, revision: i64, event: &Event) -> Result<(), &'static str> {
    let kv = &event.kv;
    if kv.mod_revision != revision {
        return Err("event belongs to another revision");
    }
    let before = state.get(&kv.key);
    let as_told = match event.kind {
        EventKind::Delete if before.is_none() => Err("deletion of a missing key"),
        EventKind::Delete => Ok(()),
        EventKind::Put => {
            let (create, version) = before.map_or((revision, 1), |kv| (kv.create_revision, kv.version + 1));
            if (kv.create_revision, kv.version) == (create, version) {
                Ok(())
            } else {
                Err("key metadata is inconsistent with the previous version")
            }
        }
    };
    match event.kind {
        EventKind::Delete => drop(state.remove(&kv.key)),
        EventKind::Put => drop(state.insert(kv.key.clone(), kv.clone())),
    }
    as_told
}
