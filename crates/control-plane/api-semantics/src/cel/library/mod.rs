//! The functions of CEL's standard library, and of the libraries that Kubernetes adds. [`super::functions`] declares them.
//!
//! Each library has a function `call`, which fails with `NoSuchOverload` for a function that it does not define.

mod conversions;
mod format;
mod lists;
mod named_formats;
mod network;
mod operators;
mod quantity;
mod semver;
mod strings;
mod time;
mod urls;

use super::authorizer;
use super::error::EvaluationError;
use super::value::{Outcome, Value};

pub(super) use conversions::to_text;
pub(super) use format::{Clause, clause_error, parse_template};

const NO_OVERLOAD: Outcome = Err(EvaluationError::NoSuchOverload);

type Library = fn(&str, &[Value]) -> Outcome;

/// The most used libraries come first.
const LIBRARIES: [Library; 11] = [
    operators::call,
    strings::call,
    lists::call,
    conversions::call,
    time::call,
    quantity::call,
    network::call,
    urls::call,
    semver::call,
    named_formats::call,
    authorizer::call,
];

/// Calls a function. A receiver is the first argument.
pub(super) fn call(name: &str, arguments: &[Value]) -> Outcome {
    let mut outcomes = LIBRARIES.iter().map(|library| library(name, arguments));
    outcomes.find(|outcome| !matches!(outcome, Err(EvaluationError::NoSuchOverload))).unwrap_or(NO_OVERLOAD)
}

/// The methods of the ordered types of Kubernetes' libraries.
fn compare_by(name: &str, order: std::cmp::Ordering) -> Outcome {
    match name {
        "compareTo" => Ok(Value::Int(order as i64)),
        "isGreaterThan" => Ok(order.is_gt().into()),
        "isLessThan" => Ok(order.is_lt().into()),
        _ => NO_OVERLOAD,
    }
}

#[cfg(test)]
mod tests;
