//! Runs the parser of the `cel` crate within the limits of cel-go.

use std::panic::catch_unwind;

use cel::common::ast::{CallExpr, Expr, IdedExpr, SourceInfo};
use cel::parser::Parser;

use super::{macros, position, tokens};

/// The length of an expression that cel-go's parser allows.
const CODE_POINTS_MAX: usize = 100_000;
/// The depth of an expression that cel-go's parser allows.
const DEPTH_MAX: u16 = 250;
/// The parser's own stack. In a debug build, each level of nesting takes about 150 KiB.
const STACK_BYTES: usize = 64 << 20;

/// Returns the syntax tree, and the offset of each of its nodes in `source`.
///
/// # Errors
/// A report in the format of cel-go.
pub(super) fn parse(source: &str) -> Result<(IdedExpr, SourceInfo), String> {
    let size = source.chars().count();
    if size > CODE_POINTS_MAX {
        let message =
            format!("expression code point size exceeds limit: size: {size}, limit {CODE_POINTS_MAX}");
        return Err(position::format_error(source, None, &message));
    }

    tokens::check(source).map_err(|(offset, message)| {
        let location = offset.and_then(|offset| position::from_offset(source, offset));
        position::format_error(source, location, &message)
    })?;

    let parse = || {
        let parser = Parser::new().enable_optional_syntax(true).max_recursion_depth(DEPTH_MAX);
        parser.parse_with_source_info(source)
    };
    let parsed = catch_unwind(|| stacker::grow(STACK_BYTES, parse));
    let parsed = parsed.map_err(|_| "unable to parse the expression".to_owned())?;

    let too_deep = || position::format_error(source, None, "max recursion depth exceeded");
    let (mut expression, offsets) = parsed.map_err(|errors| {
        let is_too_deep = errors.errors.iter().any(|error| error.msg.contains("Recursion limit of"));
        if is_too_deep { too_deep() } else { position::format_parse_errors(source, &errors) }
    })?;
    // The parser limits nesting and chains separately, but the later passes recurse through both.
    if is_too_deep(&mut expression, 0) {
        return Err(too_deep());
    }

    remove_leading_dots(&mut expression);
    Ok((expression, offsets))
}

fn is_too_deep(expression: &mut IdedExpr, depth: u16) -> bool {
    depth > DEPTH_MAX
        || macros::subexpressions(&mut expression.expr).into_iter().any(|part| is_too_deep(part, depth + 1))
}

/// A leading dot selects the root namespace, which is the only one in Kubernetes.
fn remove_leading_dots(expression: &mut IdedExpr) {
    if let Expr::Ident(name) | Expr::Call(CallExpr { func_name: name, .. }) = &mut expression.expr
        && name.starts_with('.')
    {
        name.remove(0);
    }
    macros::subexpressions(&mut expression.expr).into_iter().for_each(remove_leading_dots);
}
