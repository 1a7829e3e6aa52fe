//! Judges a [`History`]. Every check is one file; together they say what the store promises
//! to its clients.
//!
//! A revision is the store's own order of all writes, so a history is linearizable as a
//! whole if that order explains every answer and agrees with real time; `order` and `calls`
//! check that. `registers` does not believe in revisions: it asks a checker of
//! linearizability (Wing, Gong and Lowe's) for some order per key.

mod calls;
mod leases;
mod order;
mod registers;
mod survivors;
mod truth;
mod watches;

use std::fmt;

use crate::support::history::History;

pub(crate) use truth::Truth;

/// Which promise was broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum ViolationKind {
    /// Two members tell a revision differently.
    Diverged,
    /// A revision is missing, or its marks do not follow from what was before.
    Incoherent,
    /// An acknowledged write is not where the answer said, or not as it was asked for.
    LostWrite,
    /// A revision was given to two writes, or a write has two.
    RepeatedRevision,
    /// Something happened that nobody asked for, or that was refused.
    Unasked,
    /// An answer is not what the store held at the answer's revision.
    WrongRead,
    /// An answer is older than what was known before the question, or from the future.
    StaleRead,
    /// A write's revision is before one that was known before it was asked for.
    OutOfOrder,
    /// No order of the answers of one key explains them.
    NotLinearizable,
    /// A watch left something out.
    WatchMissed,
    /// A watch reported something twice, out of order, or differently.
    WatchDisorder,
    /// A lease ended before its time.
    EarlyLeaseEnd,
    /// A lease ended without all of its keys at once, or did not end.
    HalfLeaseEnd,
    /// A refusal that the state of things does not justify.
    WrongRefusal,
    /// A member does not hold what it should after everything healed.
    NotConverged,
}

/// A broken promise, with the evidence.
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

/// Where checks put what they find.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub(crate) violations: Vec<Violation>,
}

impl Findings {
    fn add(&mut self, kind: ViolationKind, evidence: impl Into<String>) {
        self.violations.push(Violation { kind, evidence: evidence.into() });
    }
}

/// All that is wrong with a history.
pub(crate) fn check(history: &History) -> Vec<Violation> {
    let mut findings = Findings::default();
    let truth = Truth::new(history, &mut findings);
    calls::check(history, &truth, &mut findings);
    order::check(history, &truth, &mut findings);
    registers::check(history, &mut findings);
    watches::check(history, &mut findings);
    leases::check(history, &truth, &mut findings);
    survivors::check(history, &truth, &mut findings);
    findings.violations
}
