//! Linearizability per key, without believing in revisions: some order of the calls of a
//! key must explain every answer and agree with real time. Keys under [`PREFIX`] are only
//! changed by calls, never by leases.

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
use crate::support::history::{Act, Call, History, Outcome, Tick};

/// Where the keys are that are checked.
pub(crate) const PREFIX: &str = "r/";

/// A call of one key, with its answer.
#[derive(Debug, Clone)]
enum Operation {
    Write(String),
    /// What was found and whether it was replaced; `None` when the outcome is not known.
    Swap {
        expect: Option<String>,
        value: String,
        result: Option<Result<(), Option<String>>>,
    },
    /// What was there; `None` when the outcome is not known.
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
        if let (Outcome::Unknown, Some(value)) = (&call.outcome, call.value()) {
            match seen.get(value.as_bytes()) {
                // Somebody saw it, so it happened before that.
                Some(tick) => end = *tick,
                // Nobody ever did. If it happened all the same, a read will not fit.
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

/// A call of one key, and when.
#[derive(Debug)]
struct Timed {
    begin: Tick,
    end: Tick,
    operation: Operation,
}

/// Which values were written for certain, and by when. This keeps the search short: calls
/// of unknown outcome that go on for ever double it each.
fn values_seen(history: &History) -> BTreeMap<&[u8], Tick> {
    let reported = history
        .revisions
        .values()
        .flat_map(|reported| reported.events.iter().map(|event| (reported.seen, event)));
    reported.map(|(tick, event)| (event.kv.value.as_ref(), tick)).collect()
}

/// What a call did to the keys that are checked. Refused calls did nothing; reads of the
/// past and serializable ones promise less.
fn operations(call: &Call) -> Vec<(&str, Operation)> {
    if matches!(call.outcome, Outcome::Refused(_)) {
        return Vec::new();
    }
    let known = call.outcome != Outcome::Unknown;
    let operations = match &call.act {
        Act::Put { key, value, .. } => vec![(key.as_str(), Operation::Write(value.clone()))],
        Act::PutBoth { keys, value } => {
            keys.iter().map(|key| (key.as_str(), Operation::Write(value.clone()))).collect()
        }
        Act::Swap { key, expect, value } => {
            let result =
                known.then(|| if call.written_revision().is_some() { Ok(()) } else { Err(seen(call)) });
            vec![(key.as_str(), Operation::Swap { expect: expect.clone(), value: value.clone(), result })]
        }
        Act::Delete { key } => {
            vec![(key.as_str(), Operation::Delete { result: known.then(|| seen(call)) })]
        }
        Act::Read { range: KeyRange::Key(key), revision: 0, serializable: false } if known => {
            std::str::from_utf8(key).map(|key| (key, Operation::Read(seen(call)))).into_iter().collect()
        }
        _ => Vec::new(),
    };
    operations.into_iter().filter(|(key, _)| key.starts_with(PREFIX)).collect()
}

fn seen(call: &Call) -> Option<String> {
    let Outcome::Done { seen, .. } = &call.outcome else { return None };
    seen.first().map(|kv| String::from_utf8_lossy(&kv.value).into_owned())
}

/// Each call is a process of its own. One that nobody saw end goes on for ever, and so may
/// come last, where it does not matter whether it happened.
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
