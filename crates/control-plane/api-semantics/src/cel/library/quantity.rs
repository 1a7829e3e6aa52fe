//! The functions of quantities.

use coracle_api::quantity::Quantity;

use super::{NO_OVERLOAD, compare_by};
use crate::cel::quantity::QuantityValue;
use crate::cel::value::{Opaque, Outcome, Value};

pub(super) fn call(name: &str, arguments: &[Value]) -> Outcome {
    match (name, arguments) {
        ("isQuantity", [Value::String(text)]) => Ok(text.parse::<Quantity>().is_ok().into()),
        ("quantity", [Value::String(text)]) => Ok(Opaque::Quantity(QuantityValue::parse(text)?).into()),
        (_, [Value::Opaque(receiver), rest @ ..]) => match &**receiver {
            Opaque::Quantity(amount) => method(name, amount, rest),
            _ => NO_OVERLOAD,
        },
        _ => NO_OVERLOAD,
    }
}

fn method(name: &str, amount: &QuantityValue, arguments: &[Value]) -> Outcome {
    let integer = amount.as_integer();
    let add = |other: &QuantityValue| Ok(Opaque::Quantity(amount.add(other, name == "sub")).into());
    match (name, arguments, arguments.first().and_then(Value::as_opaque)) {
        ("sign", [], _) => Ok(Value::Int(amount.exact.cmp(&Quantity::ZERO) as i64)),
        ("isInteger", [], _) => Ok(integer.is_some().into()),
        ("asInteger", [], _) => {
            integer.map(Value::Int).ok_or_else(|| "cannot convert value to integer".to_owned().into())
        }
        ("asApproximateFloat", [], _) => Ok(Value::Double(amount.approximate())),
        ("add" | "sub", [Value::Int(digits)], _) => add(&QuantityValue::from_integer(*digits)),
        ("add" | "sub", [_], Some(Opaque::Quantity(other))) => add(other),
        (_, [_], Some(Opaque::Quantity(other))) => compare_by(name, amount.exact.cmp(&other.exact)),
        _ => NO_OVERLOAD,
    }
}
