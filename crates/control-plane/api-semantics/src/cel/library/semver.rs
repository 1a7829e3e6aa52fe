//! The functions of semantic versions.

use super::{NO_OVERLOAD, compare_by};
use crate::cel::semver::{normalize, parse};
use crate::cel::value::{Opaque, Outcome, Value};

pub(super) fn call(name: &str, arguments: &[Value]) -> Outcome {
    let parsed = match (name, arguments) {
        ("semver" | "isSemver", [Value::String(text)] | [Value::String(text), Value::Bool(false)]) => {
            parse(text)
        }
        ("semver" | "isSemver", [Value::String(text), Value::Bool(true)]) => {
            normalize(text).and_then(|text| parse(&text))
        }
        (_, [receiver, rest @ ..]) => return method(name, receiver, rest),
        _ => return NO_OVERLOAD,
    };
    Ok(if name == "semver" { Opaque::Semver(parsed?).into() } else { parsed.is_ok().into() })
}

fn method(name: &str, receiver: &Value, arguments: &[Value]) -> Outcome {
    let Some(Opaque::Semver(version)) = receiver.as_opaque() else { return NO_OVERLOAD };
    let [major, minor, patch] = version.numbers.map(|number| Value::Int(number.cast_signed()));
    match (name, arguments.first().and_then(Value::as_opaque)) {
        ("major", _) => Ok(major),
        ("minor", _) => Ok(minor),
        ("patch", _) => Ok(patch),
        (_, Some(Opaque::Semver(other))) => compare_by(name, version.cmp(other)),
        _ => NO_OVERLOAD,
    }
}
