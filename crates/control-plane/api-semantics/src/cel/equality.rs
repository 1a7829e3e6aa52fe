//! Equality and order of values.
//!
//! The left operand decides how a comparison works. A value with a schema, or of one of Kubernetes' libraries, fails
//! when it is compared with one of another type. Other values are just not equal.

use std::cmp::Ordering;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use super::error::EvaluationError;
use super::value::{Key, List, ListKind, Map, MapKind, Opaque, Value};

/// Identifies a scalar in a list of the type `set` or `map`. Numbers of different types are distinct.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Identity {
    String(Arc<String>),
    Other(String),
}

impl Identity {
    /// Returns `None` for a list or a map.
    pub(super) fn of(value: &Value) -> Option<Self> {
        match value {
            Value::List(_) | Value::Map(_) | Value::Optional(_) => None,
            Value::String(text) => Some(Self::String(text.clone())),
            other => Some(Self::Other(format!("{other:?}"))),
        }
    }

    /// The identity of an item in a list of the type `map`.
    pub(super) fn of_entry(item: &Value, keys: &[String]) -> Option<Vec<Option<Self>>> {
        let Value::Map(fields) = item else { return None };
        let identity = |key: &String| Self::of(fields.entries.get(&Key::from(key.as_str()))?);
        Some(keys.iter().map(identity).collect())
    }

    /// Rejects the missing identity of an item in a set.
    pub(super) fn require(identity: Option<Self>) -> Result<Self, EvaluationError> {
        identity.ok_or_else(|| {
            "listSet operations are only supported on lists of scalar values".to_owned().into()
        })
    }
}

/// The operator `==`.
pub(super) fn equals(one: &Value, other: &Value) -> Result<bool, EvaluationError> {
    match (one, other) {
        (Value::Null, Value::Null) => Ok(true),
        (Value::Null, _) | (_, Value::Null) => Ok(false),
        _ => matches(one, other),
    }
}

/// Like [`equals`], but `null` is a type like any other.
pub(super) fn matches(one: &Value, other: &Value) -> Result<bool, EvaluationError> {
    let mismatch = || other.valid().and(Err(EvaluationError::NoSuchOverload));
    match (one, other) {
        (Value::Invalid(error), _) => Err((**error).clone()),
        (Value::List(one), Value::List(other)) => lists_match(one, other),
        (Value::Map(one), Value::Map(other)) => maps_match(one, other),
        (Value::Opaque(one), Value::Opaque(other)) => opaques_match(one, other),
        (Value::List(list), _) if !matches!(list.kind, ListKind::Plain) => mismatch(),
        (Value::Map(map), _) if !matches!(map.kind, MapKind::Plain) => mismatch(),
        (Value::Opaque(_), _) => mismatch(),
        (Value::Optional(Some(one)), Value::Optional(Some(other))) => matches(one, other),
        (Value::Optional(None), Value::Optional(None)) | (Value::Null, Value::Null) => Ok(true),
        (Value::Type(one), Value::Type(other)) => Ok(one == other),
        _ => Ok(compare(one, other) == Ok(Ordering::Equal)),
    }
}

/// Orders two values of the same scalar type, or two numbers.
pub(super) fn compare(one: &Value, other: &Value) -> Result<Ordering, EvaluationError> {
    Ok(match (one, other) {
        (Value::Bool(one), Value::Bool(other)) => one.cmp(other),
        (Value::String(one), Value::String(other)) => one.cmp(other),
        (Value::Bytes(one), Value::Bytes(other)) => one.cmp(other),
        (Value::Timestamp(one), Value::Timestamp(other)) => one.utc.cmp(&other.utc),
        (Value::Duration(one), Value::Duration(other)) => one.cmp(other),
        (Value::Int(_) | Value::Uint(_), Value::Int(_) | Value::Uint(_)) => {
            one.as_whole().cmp(&other.as_whole())
        }
        _ => {
            let order = as_double(one)?.partial_cmp(&as_double(other)?);
            order.ok_or_else(|| "NaN values cannot be ordered".to_owned())?
        }
    })
}

pub(super) fn as_double(number: &Value) -> Result<f64, EvaluationError> {
    match number {
        Value::Int(number) => Ok(*number as f64),
        Value::Uint(number) => Ok(*number as f64),
        Value::Double(number) => Ok(*number),
        _ => Err(EvaluationError::NoSuchOverload),
    }
}

/// The operator `in`. In a list with a schema, an item that cannot be compared fails it, unless another one matches.
pub(super) fn contains(list: &List, wanted: &Value) -> Result<bool, EvaluationError> {
    if matches!(list.kind, ListKind::Plain) {
        return Ok(list.items.iter().any(|item| matches(wanted, item) == Ok(true)));
    }
    let mut result = Ok(false);
    for item in &list.items {
        match matches(item, wanted) {
            Ok(true) => return Ok(true),
            Err(error) if result.is_ok() => result = Err(error),
            _ => {}
        }
    }
    result
}

fn lists_match(one: &List, other: &List) -> Result<bool, EvaluationError> {
    if one.items.len() != other.items.len() {
        return Ok(false);
    }
    let mut pairs = one.items.iter().zip(&other.items);
    match &one.kind {
        ListKind::Plain => Ok(pairs.all(|(one, other)| equals(one, other) != Ok(false))),
        ListKind::Atomic => all(pairs.map(|(one, other)| matches(one, other))),
        ListKind::Set { identities, allows_repeats } => {
            let known: HashSet<Identity> =
                identities.iter().cloned().map(Identity::require).collect::<Result<_, _>>()?;
            let given = other.items.iter().map(Identity::of).map(Identity::require);
            let given: HashSet<Identity> = given.collect::<Result<_, _>>()?;
            Ok(if *allows_repeats { given.is_subset(&known) } else { given == known })
        }
        ListKind::Map { keys, allows_repeats } => {
            let known: HashMap<_, &Value> =
                one.items.iter().filter_map(|item| Some((Identity::of_entry(item, keys)?, item))).collect();
            let mut seen = HashSet::new();
            let is_subset = all(other.items.iter().map(|item| {
                let found =
                    Identity::of_entry(item, keys).and_then(|identity| known.get_key_value(&identity));
                let Some((identity, counterpart)) = found else { return Ok(false) };
                seen.insert(identity);
                matches(counterpart, item)
            }))?;
            Ok(is_subset && (*allows_repeats || seen.len() == known.len()))
        }
    }
}

fn maps_match(one: &Map, other: &Map) -> Result<bool, EvaluationError> {
    if one.size() != other.size() {
        return Ok(false);
    }
    let is_plain = matches!(one.kind, MapKind::Plain);
    let entries_match = all(one.entries.keys().map(|key| {
        let key = Value::from(key);
        match (one.find(&key)?, other.find(&key).unwrap_or_default()) {
            (Some(one), Some(other)) if is_plain => Ok(equals(one, other) != Ok(false)),
            (Some(one), Some(other)) => matches(one, other),
            (one, other) => Ok(one.is_none() && other.is_none()),
        }
    }))?;

    match (&one.kind, &other.kind) {
        _ if !entries_match => Ok(false),
        // Kubernetes compares only the unknown fields that both objects have.
        (MapKind::Object { unknown }, MapKind::Object { unknown: others }) => {
            Ok(unknown.iter().all(|(name, value)| others.get(name).is_none_or(|other| other == value)))
        }
        (MapKind::Object { unknown }, _) if !unknown.is_empty() => Err(EvaluationError::NoSuchOverload),
        _ => Ok(true),
    }
}

fn opaques_match(one: &Opaque, other: &Opaque) -> Result<bool, EvaluationError> {
    Ok(match (one, other) {
        (Opaque::Cidr(one), Opaque::Cidr(other)) => one == other,
        (Opaque::Decision(one), Opaque::Decision(other)) => one == other,
        (Opaque::Format(one), Opaque::Format(other)) => one == other,
        (Opaque::Ip(one), Opaque::Ip(other)) => one == other,
        // In Kubernetes, the result of `add` or `sub` has another Go type, which the right operand cannot have.
        (Opaque::Quantity(one), Opaque::Quantity(other)) if !other.is_computed => one.exact == other.exact,
        (Opaque::Semver(one), Opaque::Semver(other)) => one == other,
        (Opaque::Url(one), Opaque::Url(other)) => one == other,
        _ => return Err(EvaluationError::NoSuchOverload),
    })
}

/// Returns the first result that is not true.
pub(super) fn all(
    mut results: impl Iterator<Item = Result<bool, EvaluationError>>,
) -> Result<bool, EvaluationError> {
    results.find(|result| *result != Ok(true)).unwrap_or(Ok(true))
}
