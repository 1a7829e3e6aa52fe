//! Regular expressions, times and durations in literals. As in Kubernetes, they are validated when an expression is
//! compiled.

use cel::common::ast::{CallExpr, Expr, IdedExpr, LiteralValue};

use super::check::TypeError;
use super::library;
use super::macros::subexpressions;
use crate::pattern;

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
        ("matches", _) => pattern::check(text).is_ok(),
        (name @ ("duration" | "timestamp"), false) => library::call(name, &[text.into()]).is_ok(),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Budget, CelValue as Value, Program};

    fn run(source: &str) -> Result<Value, String> {
        let program = Program::compile(source, &[]).map_err(|error| error.to_string())?;
        program.evaluate(&[], &mut Budget::default()).map_err(|error| error.to_string())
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
        let rows =
            [("'a'.matches", "'(?x)a'"), ("timestamp", "'2024-01-01 00:00:00Z'"), ("duration", "'1h ago'")];
        for (function, argument) in rows {
            let error = run(&format!("{function}({argument})")).unwrap_err();
            assert!(error.starts_with("compilation failed") && error.contains(" argument"), "{error}");
            let error = run(&format!("{function}('' + {argument})")).unwrap_err();
            assert!(!error.starts_with("compilation failed"), "{error}");
        }
    }
}
