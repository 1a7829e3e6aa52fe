//! The CEL functions that parse regular expressions, times and durations, with Go's syntax for each. As in
//! Kubernetes, literal arguments are validated when an expression is compiled.

use std::sync::Arc;

use cel::common::ast::{CallExpr, Expr, IdedExpr, LiteralValue};
use cel::extractors::Arguments;
use cel::{Context, ExecutionError, FunctionContext, ResolveResult, Value};
use coracle_api::time::{self, UtcTime};

use super::check::TypeError;
use super::macros::subexpressions;
use crate::pattern::{self, Pattern};

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// Replaces the evaluator's regular expression functions, which have the dialect of the `regex` crate.
pub(super) fn register(context: &mut Context<'_>) {
    context.add_function("matches", |call: &FunctionContext, Arguments(args): Arguments| {
        search(call, &args, |pattern, text, _| Value::Bool(pattern.is_match(text)))
    });
    context.add_function("find", |call: &FunctionContext, Arguments(args): Arguments| {
        search(call, &args, |pattern, text, _| pattern.find(text, 1).pop().unwrap_or_default().into())
    });
    context.add_function("findAll", |call: &FunctionContext, Arguments(args): Arguments| {
        search(call, &args, |pattern, text, limit| {
            Value::List(Arc::new(pattern.find(text, limit).into_iter().map(Value::from).collect()))
        })
    });
}

/// Calls `run` with the pattern, text and match limit of a function or method call.
fn search(call: &FunctionContext, args: &[Value], run: fn(&Pattern, &str, usize) -> Value) -> ResolveResult {
    let all: Vec<&Value> = call.this.iter().chain(args).collect();
    let (text, source, limit) = match all[..] {
        [Value::String(text), Value::String(source)] => (text, source, -1),
        [Value::String(text), Value::String(source), Value::Int(limit)] => (text, source, *limit),
        _ => return Err(ExecutionError::NoSuchOverload),
    };
    let pattern = pattern::cached(source).map_err(|error| call.error(error))?;
    Ok(run(&pattern, text, usize::try_from(limit).unwrap_or(usize::MAX)))
}

/// Parses an RFC 3339 time in the years 1 to 9999.
pub(super) fn timestamp(text: &str) -> ResolveResult {
    let time = UtcTime::parse(text).map(UtcTime::format_micros).filter(|utc| !utc.starts_with("0000"));
    let utc = time.ok_or_else(|| {
        ExecutionError::function_error(
            "timestamp",
            "type conversion error from 'string' to 'google.protobuf.Timestamp'",
        )
    })?;
    // The original text keeps its offset, but the evaluator rejects a few rare forms of it.
    cel::functions::timestamp(Arc::new(text.to_owned())).or_else(|_| cel::functions::timestamp(Arc::new(utc)))
}

/// Parses a duration such as `1h30m`.
pub(super) fn duration(text: &str) -> ResolveResult {
    let nanos = time::parse_duration_nanos(text).map_err(|_| {
        ExecutionError::function_error(
            "duration",
            "type conversion error from 'string' to 'google.protobuf.Duration'",
        )
    })?;
    duration_from_nanos(nanos)
}

/// The evaluator has no other constructor than its parser.
pub(super) fn duration_from_nanos(nanos: i64) -> ResolveResult {
    let sign = if nanos < 0 { "-" } else { "" };
    let nanos = nanos.unsigned_abs();
    let plain = format!("{sign}{}s{}ns", nanos / NANOS_PER_SECOND, nanos % NANOS_PER_SECOND);
    cel::functions::duration(Arc::new(plain))
}

/// Rejects an expression with an invalid literal pattern, time or duration.
pub(super) fn check_literals(expression: &mut IdedExpr) -> Result<(), TypeError> {
    if let Expr::Call(call) = &expression.expr
        && let Some(IdedExpr { id, expr: Expr::Literal(literal) }) = call.args.first()
        && !is_valid_argument(call, literal)
    {
        return Err(TypeError { id: *id, message: format!("invalid {} argument", call.func_name) });
    }
    subexpressions(&mut expression.expr).into_iter().try_for_each(check_literals)
}

fn is_valid_argument(call: &CallExpr, literal: &LiteralValue) -> bool {
    let LiteralValue::String(text) = literal else {
        return match call.func_name.as_str() {
            "duration" => false,
            "timestamp" => matches!(literal, LiteralValue::Int(_)),
            _ => true,
        };
    };
    let text = text.inner();
    match (call.func_name.as_str(), call.target.is_some()) {
        ("matches" | "find" | "findAll", true) => pattern::check(text).is_ok(),
        ("timestamp", false) => timestamp(text).is_ok(),
        ("duration", false) => duration(text).is_ok(),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Budget, Program};
    use super::*;

    fn run(source: &str) -> Result<Value, String> {
        let program = Program::compile(source, &[]).map_err(|error| error.to_string())?;
        program.evaluate(&[], &[], &mut Budget::default()).map_err(|error| error.to_string())
    }

    #[test]
    fn functions_accept_the_syntax_of_go() {
        let rows = [
            r"'a-b.c'.matches(r'^[\w-.]+$') && 'ash'.matches(r'^\w{1,253}$')",
            r"!'ash'.matches('{{.*}}') && !'é'.matches(r'^\w$') && matches('a.b', r'\Q.\E')",
            r"'é1 ü22'.find(r'\pL\d{2}') == 'ü22' && 'a'.find('b') == ''",
            r"'1 ٢ 3'.findAll(r'\d') == ['1', '3'] && '1 2'.findAll(r'\d', 1) == ['1']",
            r"'1 2'.findAll(r'\d', 0) == [] && '1 2'.findAll(r'\d', -1) == ['1', '2']",
            "timestamp('2024-01-01T1:00:00,5Z') == timestamp('2024-01-01T01:00:00.5Z')",
            "duration('-.5h') == duration('0') - duration('30m') && duration('+1µs') == duration('1000ns')",
        ];
        for source in rows {
            assert_eq!(run(source), Ok(Value::Bool(true)), "{source}");
        }
    }

    #[test]
    fn invalid_arguments_fail_at_compile_time_if_they_are_literals() {
        let rows = [
            ("'a'.matches", "'(?x)a'"),
            ("'a'.find", "'a**'"),
            ("'a'.findAll", "'a{1001}'"),
            ("timestamp", "'2024-01-01 00:00:00Z'"),
            ("duration", "'1h ago'"),
        ];
        for (function, argument) in rows {
            let error = run(&format!("{function}({argument})")).unwrap_err();
            assert!(error.starts_with("compilation failed") && error.contains(" argument"), "{error}");
            let error = run(&format!("{function}('' + {argument})")).unwrap_err();
            assert!(!error.starts_with("compilation failed"), "{error}");
        }
    }
}
