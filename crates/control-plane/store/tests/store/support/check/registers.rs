//! Per-key linearizability, independent of revisions: some order of a key's calls must explain every response
//! and agree with real time. Keys under [`PREFIX`] are changed only by calls, never by leases.

use std::collections::BTreeMap;

use coracle_store::KeyRange;
use todc_utils::{
    linearizability::{
        WGLChecker,
        history::{Action, History as Actions},
    },
    specifications::Specification,
};

use super::{Findings, ViolationKind};
use crate::support::history::{Call, CallOutcome, ClientOp, History, Tick};

/// The prefix of the checked keys.
pub(crate) const PREFIX: &str = "r/";

/// A call on one key, with its result.
#[derive(Debug, Clone)]
enum Operation {
    Write(String),
    /// The result is `Ok` if swapped, `Err` with the actual value if not, and `None` if unknown.
    Swap {
        expect: Option<String>,
        value: String,
        result: Option<Result<(), Option<String>>>,
    },
    /// The result is the previous value, or `None` if unknown.
    Delete {
        result: Option<Option<String>>,
    },
    Read(Option<String>),
}

/// A key: holds a value or is absent.
struct Register;

impl Specification for Register {
    type State = Option<String>;
    type Operation = Operation;

    fn init() -> Self::State {
        None
    }

    fn apply(operation: &Operation, state: &Self::State) -> (bool, Self::State) {
        match operation {
            Operation::Write(value) => (true, Some(value.clone())),
            Operation::Read(value) => (value == state, state.clone()),
            Operation::Delete { result } => match result {
                Some(found) if found != state => (false, state.clone()),
                _ => (true, None),
            },
            Operation::Swap { expect, value, result } => {
                let holds = expect == state;
                let valid = match result {
                    None => true,
                    Some(Ok(())) => holds,
                    Some(Err(found)) => !holds && found == state,
                };
                (valid, if valid && holds { Some(value.clone()) } else { state.clone() })
            }
        }
    }
}

pub(crate) fn check(history: &History, findings: &mut Findings) {
    let seen = values_seen(history);
    let mut keys: BTreeMap<&str, Vec<Timed>> = BTreeMap::new();
    for call in &history.calls {
        let mut end = call.end;
        if let (CallOutcome::Unknown, Some(value)) = (&call.outcome, call.value()) {
            match seen.get(value.as_bytes()) {
                // The value was observed, so the write took effect by then.
                Some(tick) => end = *tick,
                // Never observed. If it took effect anyway, a read will fail the check.
                None => continue,
            }
        }
        for (key, operation) in operations(call) {
            keys.entry(key).or_default().push(Timed { begin: call.begin, end, operation });
        }
    }
    for (key, operations) in keys {
        if !WGLChecker::<Register>::is_linearizable(actions(&operations)) {
            findings.add(ViolationKind::NotLinearizable, format!("{key}: {operations:#?}"));
        }
    }
}

/// An operation with its invocation and completion times.
#[derive(Debug)]
struct Timed {
    begin: Tick,
    end: Tick,
    operation: Operation,
}

/// Maps written values to when they were observed. This keeps the search short: each call that never
/// completes doubles it.
fn values_seen(history: &History) -> BTreeMap<&[u8], Tick> {
    let reported = history
        .revisions
        .values()
        .flat_map(|reported| reported.events.iter().map(|event| (reported.seen, event)));
    reported.map(|(tick, event)| (event.kv.value.as_ref(), tick)).collect()
}

/// A call's operations on the checked keys. Skips rejected calls, which have no effect, and historical and
/// serializable reads, which are not linearizable.
fn operations(call: &Call) -> Vec<(&str, Operation)> {
    if matches!(call.outcome, CallOutcome::Refused(_)) {
        return Vec::new();
    }
    let known = call.outcome != CallOutcome::Unknown;
    let operations = match &call.act {
        ClientOp::Put { key, value, .. } => vec![(key.as_str(), Operation::Write(value.clone()))],
        ClientOp::PutBoth { keys, value } => {
            keys.iter().map(|key| (key.as_str(), Operation::Write(value.clone()))).collect()
        }
        ClientOp::Swap { key, expect, value } => {
            let result =
                known.then(|| if call.written_revision().is_some() { Ok(()) } else { Err(seen(call)) });
            vec![(key.as_str(), Operation::Swap { expect: expect.clone(), value: value.clone(), result })]
        }
        ClientOp::Delete { key } => {
            vec![(key.as_str(), Operation::Delete { result: known.then(|| seen(call)) })]
        }
        ClientOp::Read { range: KeyRange::Key(key), revision: 0, serializable: false } if known => {
            std::str::from_utf8(key).map(|key| (key, Operation::Read(seen(call)))).into_iter().collect()
        }
        _ => Vec::new(),
    };
    operations.into_iter().filter(|(key, _)| key.starts_with(PREFIX)).collect()
}

fn seen(call: &Call) -> Option<String> {
    let CallOutcome::Done { seen, .. } = &call.outcome else { return None };
    seen.first().map(|kv| String::from_utf8_lossy(&kv.value).into_owned())
}

/// Models each call as its own process. A call that never completed may be ordered last, where it does not
/// matter whether it took effect.
fn actions(operations: &[Timed]) -> Actions<Operation> {
    let mut actions: Vec<(Tick, bool, usize)> = Vec::new();
    for (process, timed) in operations.iter().enumerate() {
        actions.push((timed.begin, false, process));
        actions.push((timed.end, true, process));
    }
    actions.sort_unstable();
    let action = |(_, is_response, process): (Tick, bool, usize)| {
        let operation = operations[process].operation.clone();
        (process, if is_response { Action::Response(operation) } else { Action::Call(operation) })
    };
    Actions::from_actions(actions.into_iter().map(action).collect())
}
