//! Checks that, once faults have healed, all members hold the state of the latest observed revision.

use super::{Findings, Truth, ViolationKind};
use crate::support::history::History;

pub(crate) fn check(history: &History, truth: &Truth, findings: &mut Findings) {
    let mut hashes = history.survivors.iter().map(|survivor| survivor.hash);
    let first = hashes.next();
    for survivor in &history.survivors {
        let member = survivor.member;
        if survivor.revision != truth.newest() {
            let what = format!("member {member} is at {}, not at {}", survivor.revision, truth.newest());
            findings.add(ViolationKind::NotConverged, what);
        } else if survivor.kvs.iter().ne(truth.at(truth.newest()).values()) {
            let what = format!("member {member} holds {:?}", survivor.kvs);
            findings.add(ViolationKind::NotConverged, what);
        }
        if Some(survivor.hash) != first {
            findings.add(
                ViolationKind::NotConverged,
                format!("member {member}'s history differs from the others'"),
            );
        }
    }
}
