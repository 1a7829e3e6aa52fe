//! Lowers constructs that the evaluator lacks to ones that it supports.

use cel::common::ast::{
    CallExpr, ComprehensionExpr, EntryExpr, Expr, IdedEntryExpr, IdedExpr, LiteralValue, MapEntryExpr,
    MapExpr, SelectExpr, StructExpr, operators,
};

use super::macros::{bind, call, ident, literal, method_call, subexpressions};

/// The loop variable that holds a key and its value, or an index and its item.
const ENTRY: &str = "@entry";

/// Rewrites an expression so that it can be evaluated.
pub(super) fn lower(expression: &mut IdedExpr) {
    // `authorizer.requestResource` is a separate variable.
    if let Expr::Select(select) = &expression.expr
        && matches!(&select.operand.expr, Expr::Ident(name) if name == "authorizer")
    {
        expression.expr = Expr::Ident(format!("authorizer.{}", select.field));
        return;
    }
    subexpressions(&mut expression.expr).into_iter().for_each(lower);
    expression.expr = match std::mem::take(&mut expression.expr) {
        Expr::Struct(literal) => lower_struct(literal),
        Expr::Select(select) => lower_select(select),
        Expr::Call(call) => lower_call(call),
        Expr::Comprehension(one) => Expr::Comprehension(Box::new(lower_comprehension(*one))),
        other => other,
    };
}

/// Struct literals such as `JSONPatch{op: 'add'}` are maps.
fn lower_struct(literal: StructExpr) -> Expr {
    let entries = literal.entries.into_iter().map(|entry| match entry.expr {
        EntryExpr::StructField(field) => {
            let value = MapEntryExpr {
                key: string_literal(&field.field),
                value: field.value,
                optional: field.optional,
            };
            IdedEntryExpr { id: entry.id, expr: EntryExpr::MapEntry(value) }
        }
        EntryExpr::MapEntry(_) => entry,
    });
    Expr::Map(MapExpr { entries: entries.collect() })
}

fn string_literal(text: &str) -> IdedExpr {
    literal(LiteralValue::String(text.into()))
}

/// Lowers field selection to indexing, which passes through optionals and does not copy.
fn lower_select(select: SelectExpr) -> Expr {
    match select.test {
        false => call(operators::INDEX, vec![*select.operand, string_literal(&select.field)]).expr,
        true if is_optional(&select.operand) => {
            let found = call(operators::OPT_INDEX, vec![*select.operand, string_literal(&select.field)]);
            method_call(found, "hasValue").expr
        }
        true => Expr::Select(select),
    }
}

fn is_optional(expression: &IdedExpr) -> bool {
    match &expression.expr {
        Expr::Call(call) if call.func_name == operators::OPT_INDEX => true,
        Expr::Call(call) if call.func_name == operators::INDEX => call.args.first().is_some_and(is_optional),
        _ => false,
    }
}

fn lower_call(mut called: CallExpr) -> Expr {
    // Numbers of different types can be equal when their types are not known statically.
    let is_any_number = |expression: &IdedExpr| match &expression.expr {
        Expr::Literal(LiteralValue::Double(_)) => true,
        Expr::Call(call) => call.func_name == "dyn",
        _ => false,
    };
    match called.func_name.as_str() {
        operators::OPT_SELECT => called.func_name = operators::OPT_INDEX.to_owned(),
        "string" if called.target.is_none() => called.func_name = "@string".to_owned(),
        operators::EQUALS if called.args.iter().any(is_any_number) => {
            called.func_name = "@equals".to_owned();
        }
        operators::NOT_EQUALS if called.args.iter().any(is_any_number) => {
            return call(operators::LOGICAL_NOT, vec![call("@equals", called.args)]).expr;
        }
        _ => {}
    }
    Expr::Call(called)
}

/// Lowers a two-variable comprehension to a loop over pairs.
fn lower_comprehension(mut one: ComprehensionExpr) -> ComprehensionExpr {
    let Some(second) = one.iter_var2.take() else { return one };
    let part = |at: i64| call(operators::INDEX, vec![ident(ENTRY), literal(LiteralValue::Int(at.into()))]);
    let step = bind(&one.iter_var, part(0), bind(&second, part(1), one.loop_step));
    ComprehensionExpr {
        iter_range: call("@entries", vec![one.iter_range]),
        iter_var: ENTRY.to_owned(),
        loop_step: step,
        ..one
    }
}
