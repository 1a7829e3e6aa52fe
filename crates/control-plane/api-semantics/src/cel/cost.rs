//! Meters an evaluation, which bounds its time and memory.
//!
//! The limits are in the steps of cel-go's `interpreter/runtimecost.go`, and ordinary expressions cost about the same
//! in both. Operations that cel-go counts as one step regardless of their operands are charged for their size here.
//! Work is charged before it is done.

use cel::common::ast::operators::{ADD, EQUALS, IN, NOT_EQUALS};
use serde_json::Value as Json;

use super::error::EvaluationError;
use super::value::{Key, List, ListKind, MapKind, Opaque, Value};
use crate::decode::CUSTOM_DEPTH_MAX;

/// The cost limit of one evaluation, in steps (kube-apiserver's figure).
const STEPS_MAX: u64 = 1_000_000;
/// The ticks of one step. A tick is the cost of producing or searching one byte of a string.
pub(super) const STEP: u64 = 10;
const TICKS_MAX: u64 = STEPS_MAX * STEP;
/// The bytes that are compared or hashed in one tick.
const COMPARED_BYTES: u64 = 10;
/// The ticks for copying one item of a list.
pub(super) const ITEM: u64 = 2;
/// The bytes that `findAll` may scan again in one tick. Each match can require a scan to the end of the text.
const RESCANNED_BYTES: u64 = 25;
/// How many times longer than its arguments the result of `format` is assumed to be.
const FORMAT_GROWTH: u64 = 32;
/// The steps of an authorization check (kube-apiserver's figure).
const CHECK_STEPS: u64 = 350_000;
/// The depth of a value beyond which it exceeds the limit, so that no traversal overflows the stack.
const DEPTH_MAX: usize = 2 * CUSTOM_DEPTH_MAX;

/// The ticks that an evaluation has used. After it has exceeded the limit, every charge fails.
#[derive(Default)]
pub(super) struct Meter(u64);

impl Meter {
    pub(super) fn steps(&self) -> u64 {
        self.0.min(TICKS_MAX) / STEP
    }

    pub(super) fn charge(&mut self, ticks: u64) -> Result<(), EvaluationError> {
        self.0 = self.0.saturating_add(ticks);
        if self.0 > TICKS_MAX { Err(EvaluationError::CostLimit) } else { Ok(()) }
    }
}

/// The ticks of a call, without those of evaluating its arguments. A receiver is the first argument.
pub(super) fn of_call(name: &str, arguments: &[Value]) -> u64 {
    let ticks = match (name, arguments) {
        ("size", [Value::String(text)]) => length(text) / COMPARED_BYTES,
        (
            "size"
            | "type"
            | "dyn"
            | "first"
            | "last"
            | "value"
            | "hasValue"
            | "optional.of"
            | "optional.ofNonZeroValue"
            | "@optional"
            | "@flatOptional"
            | "@items",
            _,
        ) => 0,
        (IN, [key, Value::Map(_)]) => of_copy(key),
        (IN, [item, Value::List(list)])
        | ("includes" | "indexOf" | "lastIndexOf", [Value::List(list), item]) => {
            of_pairs(std::slice::from_ref(item), &list.items)
        }
        (EQUALS | NOT_EQUALS | "includes", [one, other]) => of_equality(one, other),
        ("check", [Value::Opaque(opaque), ..]) if matches!(**opaque, Opaque::Check(_)) => CHECK_STEPS * STEP,
        ("lists.range", [Value::Int(count)]) => u64::try_from(*count).unwrap_or(0).saturating_mul(STEP),
        (_, [Value::String(text), rest @ ..]) => of_string_call(name, text, rest),
        (_, [Value::List(list), rest @ ..]) => of_list_call(name, list, rest),
        _ => of_reading(arguments),
    };
    ticks.saturating_add(STEP)
}

/// The ticks of a call that are known only from its result.
pub(super) fn of_result(name: &str, arguments: &[Value], result: &Value) -> u64 {
    match (name, arguments, result) {
        ("findAll", [Value::String(text), ..], Value::List(found)) => {
            count(&found.items).saturating_mul(per_match(text))
        }
        _ => 0,
    }
}

/// The number of matches in `text` whose cost exceeds the limit, so that a search for more is pointless.
pub(super) fn too_many_matches(text: &str) -> usize {
    usize::try_from(TICKS_MAX / per_match(text) + 1).unwrap_or(usize::MAX)
}

fn per_match(text: &str) -> u64 {
    (length(text) / RESCANNED_BYTES).max(ITEM)
}

/// The ticks for looking up a key, or for adding the items or entries of a collection to another.
pub(super) fn of_copy(value: &Value) -> u64 {
    match value {
        Value::String(text) => length(text) / COMPARED_BYTES,
        Value::List(list) => count(&list.items) * ITEM,
        Value::Map(map) => map.entries.keys().map(|key| STEP + key_length(key) / COMPARED_BYTES).sum(),
        _ => 0,
    }
}

/// The ticks for copying an error, whose message can quote a value.
pub(super) fn of_error(error: &EvaluationError) -> u64 {
    match error {
        EvaluationError::NoSuchKey(text) | EvaluationError::Other(text) => length(text) / COMPARED_BYTES,
        _ => 0,
    }
}

/// The ticks for visiting all parts of these values, as in a comparison.
pub(super) fn of_traversal(values: &[Value]) -> u64 {
    Weigher::total(values, COMPARED_BYTES)
}

/// The ticks for reading each byte of these values.
fn of_reading(values: &[Value]) -> u64 {
    Weigher::total(values, 1)
}

fn of_equality(one: &Value, other: &Value) -> u64 {
    let has_parts = |value: &Value| match value {
        Value::List(list) => !list.items.is_empty(),
        Value::Map(map) => map.size() > 0,
        Value::Optional(value) => value.is_some(),
        _ => false,
    };
    let traversal = |value| of_traversal(std::slice::from_ref(value));
    match (has_parts(one), has_parts(other)) {
        (true, true) => traversal(one) + traversal(other),
        (true, false) | (false, true) => 0,
        (false, false) => traversal(one).min(traversal(other)),
    }
}

/// The ticks for comparing each item of one list with each of another.
fn of_pairs(one: &[Value], other: &[Value]) -> u64 {
    let forward = of_traversal(one).saturating_mul(count(other).max(1));
    forward.saturating_add(of_traversal(other).saturating_mul(count(one).max(1)))
}

fn of_string_call(name: &str, text: &str, rest: &[Value]) -> u64 {
    let input = length(text) + of_reading(rest);
    let occurrences = |part: &str| text.matches(part).count() as u64;
    match (name, rest) {
        ("matches" | "find" | "findAll", [Value::String(pattern), ..]) => {
            (length(text) + STEP).saturating_mul(length(pattern).div_ceil(4).max(1))
        }
        ("replace", [Value::String(old), Value::String(new), ..]) => {
            input.saturating_add(occurrences(old).saturating_mul(length(new)))
        }
        ("split", [Value::String(separator), ..]) => input + occurrences(separator) * STEP,
        ("format", _) => length(text) + of_reading(rest) * FORMAT_GROWTH,
        _ => input,
    }
}

fn of_list_call(name: &str, list: &List, rest: &[Value]) -> u64 {
    let items = &list.items;
    let copies = count(items) * ITEM;
    match (name, rest) {
        (ADD, [other]) if matches!(list.kind, ListKind::Plain | ListKind::Atomic) => copies + of_copy(other),
        ("reverse" | "slice", _) => copies,
        ("distinct", []) => of_pairs(items, items),
        ("sets.contains" | "sets.equivalent" | "sets.intersects", [Value::List(other)]) => {
            of_pairs(items, &other.items)
        }
        ("sort", []) => of_traversal(items) * rounds(items),
        ("@sortByAssociatedKeys", keys) => copies + of_traversal(keys) * rounds(items),
        ("join", _) => of_reading(items).saturating_add(of_reading(rest).saturating_mul(count(items))),
        _ => (of_traversal(items) + of_traversal(rest)) * ITEM,
    }
}

/// How often sorting compares each item.
fn rounds(items: &[Value]) -> u64 {
    u64::from((items.len() + 1).ilog2())
}

fn count(items: &[Value]) -> u64 {
    items.len() as u64
}

fn length(text: &str) -> u64 {
    text.len() as u64
}

fn key_length(key: &Key) -> u64 {
    match key {
        Key::String(text) => length(text),
        _ => 0,
    }
}

/// Adds up the parts of values. It stops at the limit, because shared parts can make a small value exponentially large.
struct Weigher {
    meter: Meter,
    bytes_per_tick: u64,
}

impl Weigher {
    fn total(values: &[Value], bytes_per_tick: u64) -> u64 {
        let mut weigher = Self { meter: Meter::default(), bytes_per_tick };
        match values.iter().try_for_each(|value| weigher.value(value, 0)) {
            Ok(()) => weigher.meter.0,
            Err(_) => TICKS_MAX + 1,
        }
    }

    fn part(&mut self, bytes: u64) -> Result<(), EvaluationError> {
        self.meter.charge(1 + bytes / self.bytes_per_tick)
    }

    fn value(&mut self, value: &Value, depth: usize) -> Result<(), EvaluationError> {
        if depth > DEPTH_MAX {
            return Err(EvaluationError::CostLimit);
        }
        match value {
            Value::String(text) => self.part(length(text)),
            Value::Bytes(bytes) => self.part(bytes.len() as u64),
            Value::Invalid(error) => self.meter.charge(1 + of_error(error)),
            Value::Optional(Some(value)) => self.part(0).and_then(|()| self.value(value, depth + 1)),
            Value::List(list) => {
                self.part(0)?;
                list.items.iter().try_for_each(|item| self.value(item, depth + 1))
            }
            Value::Map(map) => {
                self.part(0)?;
                for (key, value) in &map.entries {
                    self.part(key_length(key))?;
                    self.value(value, depth + 1)?;
                }
                match &map.kind {
                    MapKind::Object { unknown } => self.members(unknown),
                    _ => Ok(()),
                }
            }
            // These hold parts of the texts that they were made from.
            Value::Opaque(opaque)
                if matches!(
                    **opaque,
                    Opaque::Check(_) | Opaque::Decision(_) | Opaque::Semver(_) | Opaque::Url(_)
                ) =>
            {
                self.part(length(&format!("{opaque:?}")))
            }
            _ => self.part(0),
        }
    }

    fn members(&mut self, members: &serde_json::Map<String, Json>) -> Result<(), EvaluationError> {
        for (name, member) in members {
            self.part(length(name))?;
            self.json(member)?;
        }
        Ok(())
    }

    fn json(&mut self, value: &Json) -> Result<(), EvaluationError> {
        self.part(value.as_str().map_or(0, length))?;
        match value {
            Json::Array(items) => items.iter().try_for_each(|item| self.json(item)),
            Json::Object(members) => self.members(members),
            _ => Ok(()),
        }
    }
}
