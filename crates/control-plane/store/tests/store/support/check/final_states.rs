//! Checks that, once faults have healed, all members hold the state of the latest observed revision.

use super::{Findings, StateModel, ViolationKind};
use crate::support::history::History;

pub(crate) fn check(history: &History, model: &StateModel, findings: &mut Findings) {
    let mut hashes = history.final_states.iter().map(|final_state| final_state.hash);
    let first = hashes.next();
    for final_state in &history.final_states {
        let member = final_state.member;
        if final_state.revision != model.newest() {
            let what = format!("member {member} is at {}, not at {}", final_state.revision, model.newest());
            findings.add(ViolationKind::NotConverged, what);
        } else if final_state.kvs.iter().ne(model.at(model.newest()).values()) {
            let what = format!("member {member} holds {:?}", final_state.kvs);
            findings.add(ViolationKind::NotConverged, what);
        }
        if Some(final_state.hash) != first {
            findings.add(
                ViolationKind::NotConverged,
                format!("member {member}'s history differs from the others'"),
            );
        }
    }
}
