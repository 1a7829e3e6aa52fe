//! Comparison, arithmetic, sizes and optionals.

use std::sync::Arc;

use cel::common::ast::operators::{
    ADD, DIVIDE, EQUALS, GREATER, GREATER_EQUALS, IN, LESS, LESS_EQUALS, LOGICAL_NOT, MODULO, MULTIPLY,
    NEGATE, NOT_EQUALS, SUBSTRACT,
};

use super::NO_OVERLOAD;
use crate::cel::equality::{compare, contains, equals};
use crate::cel::error::EvaluationError;
use crate::cel::value::{ListKind, MapKind, Outcome, Value};

pub(super) fn call(name: &str, arguments: &[Value]) -> Outcome {
    Ok(match (name, arguments) {
        (EQUALS, [one, other]) => equals(one, other)?.into(),
        // Values that cannot be compared are not equal.
        (NOT_EQUALS, [one, other]) => (equals(one, other) != Ok(true)).into(),
        (LESS, [one, other]) => compare(one, other)?.is_lt().into(),
        (LESS_EQUALS, [one, other]) => compare(one, other)?.is_le().into(),
        (GREATER, [one, other]) => compare(one, other)?.is_gt().into(),
        (GREATER_EQUALS, [one, other]) => compare(one, other)?.is_ge().into(),
        (LOGICAL_NOT, [Value::Bool(flag)]) => (!flag).into(),
        (IN, [item, Value::List(list)]) => contains(list, item)?.into(),
        (IN, [key, Value::Map(map)]) => map.find(key)?.map(Value::valid).transpose()?.is_some().into(),

        (NEGATE, [Value::Int(number)]) => signed(number.checked_neg().map(i128::from))?,
        (NEGATE, [Value::Double(number)]) => Value::Double(-number),
        (ADD, [Value::String(one), Value::String(other)]) => [one.as_str(), other].concat().into(),
        (ADD, [Value::Bytes(one), Value::Bytes(other)]) => {
            Value::Bytes(Arc::new([one.as_slice(), other].concat()))
        }
        (ADD | SUBSTRACT | MULTIPLY | DIVIDE | MODULO, [one, other]) => arithmetic(name, one, other)?,

        ("size", [Value::String(text)]) => text.chars().count().into(),
        ("size", [Value::Bytes(bytes)]) => bytes.len().into(),
        ("size", [Value::List(list)]) => list.items.len().into(),
        ("size", [Value::Map(map)]) => map.size().into(),

        ("optional.none", []) => Value::Optional(None),
        ("optional.of", [value]) => Some(value.clone()).into(),
        ("optional.ofNonZeroValue", [value]) => (!is_zero(value)).then(|| value.clone()).into(),
        ("hasValue", [Value::Optional(value)]) => value.is_some().into(),
        ("value", [Value::Optional(Some(value))]) => (**value).clone(),
        ("value", [Value::Optional(None)]) => return Err("optional.none() dereference".to_owned().into()),
        ("@items", [Value::Optional(value)]) => value.as_deref().cloned().into_iter().collect(),
        _ => return NO_OVERLOAD,
    })
}

pub(super) fn arithmetic(operator: &str, one: &Value, other: &Value) -> Outcome {
    match (operator, one, other) {
        (_, Value::Int(one), Value::Int(other)) => signed(exact(operator, (*one).into(), (*other).into())?),
        (_, Value::Uint(one), Value::Uint(other)) => {
            unsigned(exact(operator, (*one).into(), (*other).into())?)
        }
        (ADD, Value::Double(one), Value::Double(other)) => Ok(Value::Double(one + other)),
        (SUBSTRACT, Value::Double(one), Value::Double(other)) => Ok(Value::Double(one - other)),
        (MULTIPLY, Value::Double(one), Value::Double(other)) => Ok(Value::Double(one * other)),
        (DIVIDE, Value::Double(one), Value::Double(other)) => Ok(Value::Double(one / other)),
        (ADD | SUBSTRACT, Value::Duration(one), Value::Duration(other)) => {
            to_i64(exact(operator, (*one).into(), (*other).into())?).map(Value::Duration)
        }
        _ => NO_OVERLOAD,
    }
}

/// Returns `None` on overflow.
fn exact(operator: &str, one: i128, other: i128) -> Result<Option<i128>, EvaluationError> {
    Ok(match (operator, other) {
        (DIVIDE, 0) => return Err("division by zero".to_owned().into()),
        (MODULO, 0) => return Err("modulus by zero".to_owned().into()),
        // The quotient overflows.
        (MODULO, -1) if one == i64::MIN.into() => None,
        (ADD, _) => one.checked_add(other),
        (SUBSTRACT, _) => one.checked_sub(other),
        (MULTIPLY, _) => one.checked_mul(other),
        (DIVIDE, _) => one.checked_div(other),
        _ => one.checked_rem(other),
    })
}

pub(super) fn to_i64(number: Option<i128>) -> Result<i64, EvaluationError> {
    number.and_then(|number| number.try_into().ok()).ok_or_else(|| "integer overflow".to_owned().into())
}

pub(super) fn signed(number: Option<i128>) -> Outcome {
    to_i64(number).map(Value::Int)
}

pub(super) fn unsigned(number: Option<i128>) -> Outcome {
    let number = number.and_then(|number| number.try_into().ok());
    number.map(Value::Uint).ok_or_else(|| "unsigned integer overflow".to_owned().into())
}

/// A list or a map with a schema is never a zero value.
fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) | Value::Duration(0) => true,
        Value::String(text) => text.is_empty(),
        Value::Bytes(bytes) => bytes.is_empty(),
        Value::Timestamp(moment) => moment.utc.is_zero(),
        Value::List(list) => list.items.is_empty() && matches!(list.kind, ListKind::Plain),
        Value::Map(map) => map.entries.is_empty() && matches!(map.kind, MapKind::Plain),
        other => other.as_whole() == Some(0),
    }
}
