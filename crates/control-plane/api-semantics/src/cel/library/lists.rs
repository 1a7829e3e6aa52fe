//! The functions of lists and sets.

use std::cmp::Ordering;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use cel::common::ast::operators::ADD;

use super::NO_OVERLOAD;
use super::operators::arithmetic;
use crate::cel::equality::{Identity, all, compare, contains, matches};
use crate::cel::error::EvaluationError;
use crate::cel::value::{List, ListKind, Outcome, Value};

pub(super) fn call(name: &str, arguments: &[Value]) -> Outcome {
    let (list, rest) = match arguments {
        [Value::Int(count)] if name == "lists.range" => return Ok((0..*count).map(Value::Int).collect()),
        [Value::List(list), rest @ ..] => (list, rest),
        [value, wanted] if name == "includes" => return Ok((matches(value, wanted) == Ok(true)).into()),
        _ => return NO_OVERLOAD,
    };
    let items = &list.items;
    let is_match = |item: &Value, wanted: &Value| matches(item, wanted) == Ok(true);
    let position = |index: Option<usize>| index.map_or(Value::Int(-1), Value::from);
    Ok(match (name, rest) {
        (ADD, [Value::List(other)]) => concatenate(list, other)?,
        ("includes", [wanted]) => items.iter().any(|item| is_match(item, wanted)).into(),
        ("indexOf", [wanted]) => position(items.iter().position(|item| is_match(item, wanted))),
        ("lastIndexOf", [wanted]) => position(items.iter().rposition(|item| is_match(item, wanted))),
        ("isSorted", []) => {
            check_ordered(items)?;
            items.is_sorted_by(|one, other| compare(one, other) != Ok(Ordering::Greater)).into()
        }
        ("min", []) => extreme(name, items, Ordering::Less)?,
        ("max", []) => extreme(name, items, Ordering::Greater)?,
        ("sum", zero) => sum(items, zero.first())?,
        ("join", []) => join(items, "")?,
        ("join", [Value::String(separator)]) => join(items, separator)?,
        ("first" | "@optional", []) => items.first().cloned().into(),
        ("last", []) => items.last().cloned().into(),
        ("@flatOptional", []) => items.first().cloned().unwrap_or(Value::Optional(None)),
        ("optional.unwrap" | "unwrapOpt", []) => unwrap(items)?,
        ("reverse", []) => items.iter().rev().cloned().collect(),
        ("slice", [Value::Int(start), Value::Int(end)]) => slice(items, *start, *end)?,
        ("flatten", []) => flatten(items, 1).into_iter().collect(),
        ("flatten", [Value::Int(..0)]) => return Err("level must be non-negative".to_owned().into()),
        ("flatten", [Value::Int(depth)]) => flatten(items, *depth).into_iter().collect(),
        ("distinct", []) => distinct(items),
        ("sort", []) => sort_by_keys(items, items)?,
        ("@sortByAssociatedKeys", [Value::List(keys)]) => sort_by_keys(items, &keys.items)?,
        ("sets.contains", [Value::List(other)]) => contains_all(list, other)?.into(),
        ("sets.equivalent", [Value::List(other)]) => {
            (contains_all(list, other)? && contains_all(other, list)?).into()
        }
        ("sets.intersects", [Value::List(other)]) => {
            items.iter().any(|item| contains(other, item) == Ok(true)).into()
        }
        _ => return NO_OVERLOAD,
    })
}

/// A set gets only the items that it lacks. In a map list, an item replaces the one with the same keys.
fn concatenate(list: &Arc<List>, other: &Arc<List>) -> Outcome {
    let mut merged = List::clone(list);
    match &mut merged.kind {
        ListKind::Plain if list.items.is_empty() => return Ok(Value::List(other.clone())),
        ListKind::Plain | ListKind::Atomic => merged.items.extend_from_slice(&other.items),
        ListKind::Set { identities, .. } => {
            let known = identities.iter().cloned().map(Identity::require);
            let mut known: HashSet<Identity> = known.collect::<Result<_, _>>()?;
            for item in &other.items {
                let identity = Identity::require(Identity::of(item))?;
                if known.insert(identity.clone()) {
                    identities.push(Some(identity));
                    merged.items.push(item.clone());
                }
            }
        }
        ListKind::Map { keys, .. } => {
            let identities = list.items.iter().map(|item| Identity::of_entry(item, keys));
            let positions: HashMap<_, usize> = identities.zip(0..).collect();
            for item in &other.items {
                let position = positions.get(&Identity::of_entry(item, keys));
                match position.and_then(|position| merged.items.get_mut(*position)) {
                    Some(existing) => *existing = item.clone(),
                    None => merged.items.push(item.clone()),
                }
            }
        }
    }
    Ok(merged.into())
}

/// Rejects items whose type has no order.
fn check_ordered(items: &[Value]) -> Result<(), EvaluationError> {
    for item in items {
        if compare(&item.valid()?, item) == Err(EvaluationError::NoSuchOverload) {
            return Err(EvaluationError::NoSuchOverload);
        }
    }
    Ok(())
}

fn extreme(name: &str, items: &[Value], wanted: Ordering) -> Outcome {
    check_ordered(items)?;
    let found = items.iter().reduce(|best, item| if compare(item, best) == Ok(wanted) { item } else { best });
    found.cloned().ok_or_else(|| format!("{name} called on empty list").into())
}

/// The type checker provides the `zero`, if it knows the type of the items.
fn sum(items: &[Value], zero: Option<&Value>) -> Outcome {
    let zero = match (zero, items.first()) {
        (Some(zero), _) => zero.clone(),
        (None, Some(Value::Uint(_))) => Value::Uint(0),
        (None, Some(Value::Double(_))) => Value::Double(0.0),
        (None, Some(Value::Duration(_))) => Value::Duration(0),
        (None, _) => Value::Int(0),
    };
    items.iter().try_fold(zero, |total, item| arithmetic(ADD, &total, &item.valid()?))
}

fn join(items: &[Value], separator: &str) -> Outcome {
    let parts = items.iter().map(|item| match item {
        Value::String(text) => Ok(text.as_str()),
        _ => Err(EvaluationError::NoSuchOverload),
    });
    Ok(parts.collect::<Result<Vec<_>, _>>()?.join(separator).into())
}

fn unwrap(items: &[Value]) -> Outcome {
    let present = items.iter().filter_map(|item| match item {
        Value::Optional(value) => value.as_deref().cloned().map(Ok),
        _ => Some(NO_OVERLOAD),
    });
    present.collect()
}

fn slice(items: &[Value], start: i64, end: i64) -> Outcome {
    let cause = match (usize::try_from(start), usize::try_from(end)) {
        (Ok(start), Ok(end)) => match items.get(start..end) {
            Some(part) => return Ok(part.iter().cloned().collect()),
            None if start > end => "start index must be less than or equal to end index".to_owned(),
            None => format!("list is length {}", items.len()),
        },
        _ => "negative indexes not supported".to_owned(),
    };
    Err(format!("cannot slice({start}, {end}), {cause}").into())
}

fn flatten(items: &[Value], depth: i64) -> Vec<Value> {
    let mut flat = Vec::new();
    for item in items {
        match item {
            Value::List(inner) if depth > 0 => flat.extend(flatten(&inner.items, depth - 1)),
            _ => flat.push(item.clone()),
        }
    }
    flat
}

fn distinct(items: &[Value]) -> Value {
    let mut unique: Vec<Value> = Vec::new();
    for item in items {
        if !unique.iter().any(|known| matches(item, known) == Ok(true)) {
            unique.push(item.clone());
        }
    }
    unique.into_iter().collect()
}

fn sort_by_keys(items: &[Value], keys: &[Value]) -> Outcome {
    check_ordered(keys)?;
    let mut types = keys.iter().map(Value::type_name);
    if types.next().is_some_and(|first| types.any(|other| other != first)) {
        return Err("list elements must have the same type".to_owned().into());
    }

    // Sorting needs a total order, so NaN comes last.
    let is_nan = |key: &Value| matches!(key, Value::Double(number) if number.is_nan());
    let mut pairs: Vec<(&Value, &Value)> = keys.iter().zip(items).collect();
    pairs.sort_by(|(one, _), (other, _)| {
        compare(one, other).unwrap_or_else(|_| is_nan(one).cmp(&is_nan(other)))
    });
    Ok(pairs.into_iter().map(|(_, item)| item.clone()).collect())
}

fn contains_all(list: &List, wanted: &List) -> Result<bool, EvaluationError> {
    all(wanted.items.iter().map(|item| contains(list, item)))
}
