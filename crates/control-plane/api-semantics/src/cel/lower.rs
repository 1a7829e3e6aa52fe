//! Lowers constructs that the evaluator lacks to ones that it supports.

use std::collections::HashMap;
use std::sync::Arc;

use cel::Value as CelValue;
use cel::common::ast::{
    CallExpr, ComprehensionExpr, EntryExpr, Expr, IdedEntryExpr, IdedExpr, LiteralValue, MapEntryExpr,
    MapExpr, SelectExpr, StructExpr, operators,
};

use super::check::{Findings, is_time_type};
use super::collections::Layout;
use super::macros::{bind, call, ident, literal, method_call, subexpressions};
use super::quantifiers;
use super::types::escape;

/// The loop variable that holds a key and its value, or an index and its item.
const ENTRY: &str = "@entry";
/// The other functions that take their only argument as a receiver.
const UNARY: [&str; 4] = ["sign", "size", "type", "@items"];
/// The functions that convert types, after lowering.
const CONVERSIONS: [&str; 9] =
    ["bool", "bytes", "double", "duration", "dyn", "int", "@string", "timestamp", "uint"];

/// Rewrites an expression so that it can be evaluated. Returns the variables that it then needs.
pub(super) fn lower(expression: &mut IdedExpr, findings: &Findings<'_>) -> Vec<(String, CelValue)> {
    let mut layouts = HashMap::new();
    lower_operators(expression, findings, &mut layouts);
    lower_syntax(expression);
    layouts
        .into_iter()
        .filter_map(|(name, layout)| Some((name, CelValue::Opaque(Arc::new(layout?)))))
        .collect()
}

/// Replaces the fields and operators that the evaluator would get wrong for the types of their operands. `layouts` gets the name of
/// a variable for each schema.
fn lower_operators(
    expression: &mut IdedExpr,
    findings: &Findings<'_>,
    layouts: &mut HashMap<String, Option<Layout>>,
) {
    for child in subexpressions(&mut expression.expr) {
        lower_operators(child, findings, layouts);
    }
    let is_reserved = findings.reserved_fields.contains(&expression.id);
    match &mut expression.expr {
        Expr::Select(select) if is_reserved => select.field = escape(&select.field),
        // The field of an optional selection, such as `self.?namespace`.
        Expr::Literal(LiteralValue::String(name)) if is_reserved => {
            *name = escape(name.inner()).as_str().into()
        }
        _ => {}
    }
    let Expr::Call(called) = &mut expression.expr else { return };
    if findings.never_zero.contains(&expression.id) {
        called.func_name = "of".to_owned();
    }
    let variable = findings.operands.get(&expression.id).and_then(|schema| {
        let name = format!("@layout{:p}", *schema);
        layouts.entry(name.clone()).or_insert_with(|| Layout::of(schema)).is_some().then_some(name)
    });
    let function = match &variable {
        Some(_) if called.func_name == operators::ADD => "@addAs",
        Some(_) => "@equalsAs",
        None if findings.loose_comparisons.contains(&expression.id) => "@equals",
        None => return,
    };
    called.args.extend(variable.as_deref().map(ident));
    let replacement = call(function, std::mem::take(&mut called.args));
    let is_negated = called.func_name == operators::NOT_EQUALS;
    *expression = if is_negated { call(operators::LOGICAL_NOT, vec![replacement]) } else { replacement };
}

fn lower_syntax(expression: &mut IdedExpr) {
    if let Expr::Select(select) = &expression.expr
        && is_time_type(select)
    {
        expression.expr = Expr::Ident(format!("google.protobuf.{}", select.field));
        return;
    }
    // `authorizer.requestResource` is a separate variable.
    if let Expr::Select(select) = &expression.expr
        && matches!(&select.operand.expr, Expr::Ident(name) if name == "authorizer")
    {
        expression.expr = Expr::Ident(format!("authorizer.{}", select.field));
        return;
    }
    subexpressions(&mut expression.expr).into_iter().for_each(lower_syntax);
    expression.expr = match std::mem::take(&mut expression.expr) {
        Expr::Struct(literal) => lower_struct(literal),
        Expr::Select(select) => lower_select(select),
        Expr::Call(call) => lower_call(call),
        Expr::Comprehension(one) => Expr::Comprehension(Box::new(lower_comprehension(*one))),
        other => other,
    };
}

/// Moves the outermost type conversions of constants out of a lowered expression.
pub(super) fn take_constant_conversions(expression: &mut IdedExpr, found: &mut Vec<IdedExpr>) {
    if matches!(expression.expr, Expr::Call(_)) && is_constant(expression) {
        found.push(std::mem::take(expression));
    }
    for child in subexpressions(&mut expression.expr) {
        take_constant_conversions(child, found);
    }
}

fn is_constant(expression: &IdedExpr) -> bool {
    match &expression.expr {
        Expr::Literal(_) => true,
        Expr::List(list) => list.elements.iter().all(is_constant),
        Expr::Call(call) => {
            CONVERSIONS.contains(&call.func_name.as_str()) && call.target.as_deref().is_some_and(is_constant)
        }
        _ => false,
    }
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
    // The evaluator reports the error of a receiver, but replaces that of an argument to these functions.
    let name = called.func_name.as_str();
    if called.target.is_none()
        && called.args.len() == 1
        && (CONVERSIONS.contains(&name) || UNARY.contains(&name))
    {
        called.target = called.args.pop().map(Box::new);
    }
    Expr::Call(called)
}

/// Lowers a two-variable comprehension to a loop over pairs.
fn lower_comprehension(mut one: ComprehensionExpr) -> ComprehensionExpr {
    quantifiers::lower(&mut one);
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
