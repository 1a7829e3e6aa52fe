//! Shared simulation state: time, the trace, the history, and the members.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    rc::Rc,
};

use coracle_store::{Event, KeyRange};

use super::{clock::TrueTime, node::Node, trace::Trace};
use crate::support::history::{
    CallId, CallOutcome, ClientOp, Clocks, History, Incarnation, Item, WatchEnd, WatchId,
};

/// The phase of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// The cluster is bootstrapped.
    Assembly,
    /// Clients run while faults are injected.
    Faults,
    /// Faults have ended and the cluster must recover.
    Healing,
    /// All members have caught up, and watches must deliver their remaining events.
    Done,
}

/// A host operation that only the simulation's driver can perform.
#[derive(Debug, Clone, Copy)]
pub(crate) enum HostCommand {
    /// Restarts a node with empty disks, as a new member that waits to be added.
    Replace { node: usize, member: u64 },
}

/// The shared state of a simulation.
pub(crate) struct World {
    pub(crate) seed: u64,
    pub(crate) time: TrueTime,
    pub(crate) trace: Trace,
    pub(crate) nodes: Vec<Rc<Node>>,
    pub(crate) phase: Cell<Phase>,
    pub(crate) host_commands: RefCell<VecDeque<HostCommand>>,
    /// Failures other than violations in the history.
    pub(crate) failures: RefCell<Vec<String>>,
    history: RefCell<History>,
}

impl World {
    pub(crate) fn new(seed: u64, time: TrueTime, nodes: Vec<Rc<Node>>) -> Self {
        Self {
            seed,
            time,
            trace: Trace::new(),
            nodes,
            phase: Cell::new(Phase::Assembly),
            host_commands: RefCell::default(),
            failures: RefCell::default(),
            history: RefCell::default(),
        }
    }

    pub(crate) fn note(&self, event: std::fmt::Arguments<'_>) {
        self.trace.note(self.time.ms(), event);
    }

    pub(crate) fn enter(&self, phase: Phase) {
        self.note(format_args!("phase {phase:?}"));
        self.phase.set(phase);
    }

    /// Records a failure that the history checker does not cover.
    pub(crate) fn fail(&self, reason: String) {
        self.note(format_args!("failure: {reason}"));
        self.failures.borrow_mut().push(reason);
    }

    /// Reads every member's clock.
    fn clocks(&self) -> Clocks {
        self.nodes.iter().map(|node| node.clock.ms()).collect()
    }

    pub(crate) fn begin(&self, site: Incarnation, act: ClientOp) -> CallId {
        let clocks = self.clocks();
        let id = self.history.borrow_mut().begin(site, act.clone(), clocks);
        self.note(format_args!("call {id} at {}.{}: {act:?}", site.member, site.start));
        id
    }

    pub(crate) fn end(&self, call: CallId, outcome: CallOutcome) {
        self.note(format_args!("call {call} done: {outcome:?}"));
        let clocks = self.clocks();
        self.history.borrow_mut().end(call, outcome, clocks);
    }

    pub(crate) fn watch(&self, site: Incarnation, range: KeyRange, start: i64) -> WatchId {
        let id = self.history.borrow_mut().watch(site, range.clone(), start);
        self.note(format_args!("watch {id} at {}.{}: {range:?} from {start}", site.member, site.start));
        id
    }

    pub(crate) fn item(&self, watch: WatchId, item: Item) {
        self.note(format_args!("watch {watch}: {item:?}"));
        self.history.borrow_mut().item(watch, item);
    }

    pub(crate) fn watch_ended(&self, watch: WatchId, ending: WatchEnd) {
        self.note(format_args!("watch {watch} ended: {ending:?}"));
        self.history.borrow_mut().watches[watch].ending = ending;
    }

    /// Records a revision reported by a full-keyspace watch.
    pub(crate) fn observe(&self, revision: i64, events: Vec<Event>) {
        let clocks = self.clocks();
        self.history.borrow_mut().observe(revision, events, clocks);
    }

    /// The latest revision up to which all have been observed.
    pub(crate) fn known(&self) -> i64 {
        self.history.borrow().known()
    }

    pub(crate) fn with_history<T>(&self, access: impl FnOnce(&mut History) -> T) -> T {
        access(&mut self.history.borrow_mut())
    }
}
