//! The macros that the parser lacks: two-variable comprehensions, `sortBy`, `optMap` and `optFlatMap`. They
//! expand like the built-in ones, so type checking and cost estimation apply.

use cel::common::ast::{
    CallExpr, ComprehensionExpr, EntryExpr, Expr, IdedEntryExpr, IdedExpr, ListExpr, LiteralValue, MapExpr,
    operators,
};

/// The accumulator variable.
pub(super) const RESULT: &str = "@result";
/// The variable of a loop without iterations.
const UNUSED: &str = "#unused";
/// The list that `sortBy` sorts.
const UNSORTED: &str = "@unsorted";

/// Expands the macros in an expression.
///
/// # Errors
/// If an argument that names a variable is not an identifier.
pub(super) fn expand(expression: &mut IdedExpr) -> Result<(), String> {
    subexpressions(&mut expression.expr).into_iter().try_for_each(expand)?;
    if let Expr::Call(call) = &mut expression.expr
        && call.target.is_some()
        && is_macro(&call.func_name, call.args.len())
    {
        let call = std::mem::take(call);
        let target = call.target.map(|target| *target).unwrap_or_default();
        let expanded = expand_macro(&call.func_name, target, call.args)?;
        *expression = IdedExpr { id: expression.id, ..expanded };
    }
    Ok(())
}

/// Like `expand`, but also expands `cel.bind`, which only some expressions may use.
///
/// # Errors
/// See [`expand`].
pub(super) fn expand_with_bindings(expression: &mut IdedExpr) -> Result<(), String> {
    expand(expression).and_then(|()| expand_bindings(expression))
}

fn expand_bindings(expression: &mut IdedExpr) -> Result<(), String> {
    subexpressions(&mut expression.expr).into_iter().try_for_each(expand_bindings)?;
    if let Expr::Call(call) = &mut expression.expr
        && call.func_name == "bind"
        && matches!(call.target.as_deref(), Some(IdedExpr { expr: Expr::Ident(namespace), .. }) if namespace == "cel")
        && call.args.len() == 3
    {
        let mut arguments = std::mem::take(&mut call.args).into_iter();
        let mut next = || arguments.next().unwrap_or_default();
        let Expr::Ident(name) = next().expr else {
            return Err("cel.bind() variable names must be simple identifiers".to_owned());
        };
        *expression = IdedExpr { id: expression.id, ..bind(&name, next(), next()) };
    }
    Ok(())
}

/// The expressions directly within another.
pub(super) fn subexpressions(expression: &mut Expr) -> Vec<&mut IdedExpr> {
    match expression {
        Expr::Call(call) => call.target.as_deref_mut().into_iter().chain(&mut call.args).collect(),
        Expr::Comprehension(one) => {
            let one = &mut **one;
            vec![
                &mut one.iter_range,
                &mut one.accu_init,
                &mut one.loop_cond,
                &mut one.loop_step,
                &mut one.result,
            ]
        }
        Expr::List(list) => list.elements.iter_mut().collect(),
        Expr::Map(map) => map.entries.iter_mut().flat_map(entry_subexpressions).collect(),
        Expr::Struct(literal) => literal.entries.iter_mut().flat_map(entry_subexpressions).collect(),
        Expr::Select(select) => vec![&mut *select.operand],
        Expr::Ident(_) | Expr::Literal(_) | Expr::Unspecified => Vec::new(),
    }
}

fn entry_subexpressions(entry: &mut IdedEntryExpr) -> Vec<&mut IdedExpr> {
    match &mut entry.expr {
        EntryExpr::MapEntry(entry) => vec![&mut entry.key, &mut entry.value],
        EntryExpr::StructField(field) => vec![&mut field.value],
    }
}

fn is_macro(name: &str, arguments: usize) -> bool {
    match name {
        "all" | "exists" | "exists_one" | "existsOne" => arguments == 3,
        "transformList" | "transformMap" | "transformMapEntry" => matches!(arguments, 3 | 4),
        "sortBy" | "optMap" | "optFlatMap" => arguments == 2,
        _ => false,
    }
}

fn expand_macro(name: &str, target: IdedExpr, arguments: Vec<IdedExpr>) -> Result<IdedExpr, String> {
    let mut arguments = arguments.into_iter();
    let mut next = || arguments.next().unwrap_or_default();
    let variable = ident_name(next())?;
    match name {
        "sortBy" => {
            let keys = map_list(ident(UNSORTED), variable, next());
            let sorted = call("@sortByAssociatedKeys", vec![ident(UNSORTED), keys]);
            return Ok(bind(UNSORTED, target, sorted));
        }
        // Treat the optional as a list of zero or one items, so it is evaluated only once.
        "optMap" | "optFlatMap" => {
            let body = map_list(call("@items", vec![target]), variable, next());
            let of = if name == "optMap" { "@optional" } else { "@flatOptional" };
            return Ok(call(of, vec![body]));
        }
        _ => {}
    }
    let second = ident_name(next())?;
    let first = next();
    let last = arguments.next();
    // If two expressions follow the variables, the first is a filter.
    let (condition, body) = match last {
        Some(body) => (Some(first), body),
        None => (None, first),
    };
    let always = || literal(LiteralValue::Boolean(true.into()));
    let filtered = |step: IdedExpr| match condition {
        Some(condition) => conditional(condition, step, ident(RESULT)),
        None => step,
    };
    let is_open = |so_far: IdedExpr| call(operators::NOT_STRICTLY_FALSE, vec![so_far]);
    let (init, loop_condition, step, result) = match name {
        "all" => {
            let step = call(operators::LOGICAL_AND, vec![ident(RESULT), body]);
            (always(), is_open(ident(RESULT)), step, ident(RESULT))
        }
        "exists" => {
            let step = call(operators::LOGICAL_OR, vec![ident(RESULT), body]);
            let is_false = call(operators::LOGICAL_NOT, vec![ident(RESULT)]);
            (literal(LiteralValue::Boolean(false.into())), is_open(is_false), step, ident(RESULT))
        }
        "transformList" => {
            let step = call(operators::ADD, vec![ident(RESULT), list(vec![body])]);
            (list(Vec::new()), always(), filtered(step), ident(RESULT))
        }
        "transformMap" | "transformMapEntry" => {
            let mut args = vec![ident(RESULT)];
            args.extend((name == "transformMap").then(|| ident(&variable)));
            args.push(body);
            (node(Expr::Map(MapExpr::default())), always(), filtered(call("@mapInsert", args)), ident(RESULT))
        }
        _ => {
            let one = || literal(LiteralValue::Int(1.into()));
            let step = conditional(body, call(operators::ADD, vec![ident(RESULT), one()]), ident(RESULT));
            let is_one = call(operators::EQUALS, vec![ident(RESULT), one()]);
            (literal(LiteralValue::Int(0.into())), always(), step, is_one)
        }
    };
    Ok(node(Expr::Comprehension(Box::new(ComprehensionExpr {
        iter_range: target,
        iter_var: variable,
        iter_var2: Some(second),
        accu_var: RESULT.to_owned(),
        accu_init: init,
        loop_cond: loop_condition,
        loop_step: step,
        result,
    }))))
}

fn ident_name(expression: IdedExpr) -> Result<String, String> {
    match expression.expr {
        Expr::Ident(name) => Ok(name),
        _ => Err("argument is not an identifier".to_owned()),
    }
}

/// Binds `value` to `name` in `body`, using a loop without iterations.
fn bind(name: &str, value: IdedExpr, body: IdedExpr) -> IdedExpr {
    node(Expr::Comprehension(Box::new(ComprehensionExpr {
        iter_range: list(Vec::new()),
        iter_var: UNUSED.to_owned(),
        iter_var2: None,
        accu_var: name.to_owned(),
        accu_init: value,
        loop_cond: literal(LiteralValue::Boolean(false.into())),
        loop_step: ident(name),
        result: body,
    })))
}

/// Builds `items.map(variable, body)`.
fn map_list(items: IdedExpr, variable: String, body: IdedExpr) -> IdedExpr {
    node(Expr::Comprehension(Box::new(ComprehensionExpr {
        iter_range: items,
        iter_var: variable,
        iter_var2: None,
        accu_var: RESULT.to_owned(),
        accu_init: list(Vec::new()),
        loop_cond: literal(LiteralValue::Boolean(true.into())),
        loop_step: call(operators::ADD, vec![ident(RESULT), list(vec![body])]),
        result: ident(RESULT),
    })))
}

fn node(expr: Expr) -> IdedExpr {
    IdedExpr { id: 0, expr }
}

/// A variable.
fn ident(name: &str) -> IdedExpr {
    node(Expr::Ident(name.to_owned()))
}

/// A literal.
fn literal(value: LiteralValue) -> IdedExpr {
    node(Expr::Literal(value))
}

fn list(elements: Vec<IdedExpr>) -> IdedExpr {
    node(Expr::List(ListExpr::new(elements)))
}

/// A call of a function.
fn call(name: &str, args: Vec<IdedExpr>) -> IdedExpr {
    node(Expr::Call(CallExpr { func_name: name.to_owned(), target: None, args }))
}

fn conditional(condition: IdedExpr, yes: IdedExpr, no: IdedExpr) -> IdedExpr {
    call(operators::CONDITIONAL, vec![condition, yes, no])
}
