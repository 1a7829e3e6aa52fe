//! Checks a [`History`] against the store's guarantees, with one module per check.
//!
//! Revisions are the store's own total order of writes. A history is linearizable if that order explains
//! every response and agrees with real time, which `order` and `calls` check. `registers` ignores revisions
//! and runs the Wing-Gong-Lowe linearizability checker per key.

mod calls;
mod final_states;
mod leases;
mod model;
mod order;
mod registers;
mod watches;

use std::fmt;

use crate::support::history::History;

pub(crate) use model::StateModel;

/// Which guarantee was violated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum ViolationKind {
    /// Two members report different events for a revision.
    Diverged,
    /// A revision is missing, or its key metadata does not follow from the previous state.
    Incoherent,
    /// An acknowledged write is not at its reported revision, or differs from the request.
    LostWrite,
    /// A revision was given to two writes, or a write has two.
    RepeatedRevision,
    /// A change was applied that was not requested, or was rejected.
    Unrequested,
    /// A response does not match the state at its revision.
    WrongRead,
    /// A response is older than a revision observed before the request, or from the future.
    StaleRead,
    /// A write's revision precedes one that was observed before the write was invoked.
    OutOfOrder,
    /// The calls on one key have no valid linearization.
    NotLinearizable,
    /// A watch missed an event.
    WatchMissed,
    /// A watch reported something twice, out of order, or differently.
    WatchOutOfOrder,
    /// A lease expired early.
    EarlyLeaseExpiry,
    /// A lease ended without all of its keys at once, or did not end.
    PartialLeaseExpiry,
    /// A rejection that the state does not justify.
    UnjustifiedRejection,
    /// A member has the wrong state after all faults have healed.
    NotConverged,
}

/// A violated guarantee, with the evidence.
#[derive(Debug, Clone)]
pub(crate) struct Violation {
    pub(crate) kind: ViolationKind,
    pub(crate) evidence: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.kind, self.evidence)
    }
}

/// Collects the violations of all checks.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(crate) violations: Vec<Violation>,
}

impl Findings {
    fn add(&mut self, kind: ViolationKind, evidence: impl Into<String>) {
        self.violations.push(Violation { kind, evidence: evidence.into() });
    }
}

/// Runs all checks and returns the violations.
pub(crate) fn check(history: &History) -> Vec<Violation> {
    let mut findings = Findings::default();
    let model = StateModel::new(history, &mut findings);
    calls::check(history, &model, &mut findings);
    order::check(history, &model, &mut findings);
    registers::check(history, &mut findings);
    watches::check(history, &mut findings);
    leases::check(history, &model, &mut findings);
    final_states::check(history, &model, &mut findings);
    findings.violations
}
