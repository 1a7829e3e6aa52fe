//! Type rules for literals: the items of a list or map have one type, and the arguments of `format` fit its clauses.

use cel::common::ast::IdedExpr;

use super::super::types::Type;
use super::TypeError;

/// A part of a literal.
pub(super) struct Element<'e, 's> {
    pub(super) expression: &'e IdedExpr,
    pub(super) ty: Type<'s>,
}

impl<'e, 's> Element<'e, 's> {
    /// An element that `is_optional`, as in `[?item]`, has the type of the optional's value.
    pub(super) fn new(expression: &'e IdedExpr, ty: Type<'s>, is_optional: bool) -> Result<Self, TypeError> {
        let ty = match ty {
            Type::Optional(value) if is_optional => *value,
            Type::Dyn => Type::Dyn,
            other if is_optional => {
                let message = format!("expected type 'optional_type({other})' but found '{other}'");
                return Err(TypeError { id: expression.id, message });
            }
            other => other,
        };
        Ok(Self { expression, ty })
    }
}

/// Rejects elements of different types. Unless `is_exact`, `dyn` is like any type.
pub(super) fn check_homogeneous(elements: &[Element<'_, '_>], is_exact: bool) -> Result<(), TypeError> {
    let Some(first) = elements.first() else { return Ok(()) };
    match elements.iter().find(|element| !is_same(&first.ty, &element.ty, is_exact)) {
        Some(Element { expression, ty }) => Err(TypeError {
            id: expression.id,
            message: format!("expected type '{}' but found '{ty}'", first.ty),
        }),
        None => Ok(()),
    }
}

fn is_same<'s>(one: &Type<'s>, other: &Type<'s>, is_exact: bool) -> bool {
    match (one, other) {
        (Type::Free, _) | (_, Type::Free) | (Type::Dyn, Type::Dyn) | (Type::Null, Type::Null) => true,
        (Type::Dyn, _) | (_, Type::Dyn) => !is_exact,
        (Type::Null, _) | (_, Type::Null) => false,
        (Type::List(a), Type::List(b)) | (Type::Optional(a), Type::Optional(b)) => is_same(a, b, is_exact),
        (Type::Map(a, b), Type::Map(c, d)) => is_same(a, c, is_exact) && is_same(b, d, is_exact),
        _ => one.is_compatible(other),
    }
}

/// Checks a call of `format` whose `template` and list of `arguments` are literals.
pub(super) fn check_format(template: &str, arguments: &[Element<'_, '_>]) -> Result<(), TypeError> {
    let mut used = 0;
    let mut rest = template;
    while let Some((_, clause)) = rest.split_once('%') {
        if let Some(after) = clause.strip_prefix('%') {
            rest = after;
            continue;
        }
        let without_precision = match clause.strip_prefix('.') {
            Some(digits) => digits.trim_start_matches(|digit: char| digit.is_ascii_digit()),
            None => clause,
        };
        let mut letters = without_precision.chars();
        let verb = letters.next().ok_or_else(|| "unexpected end of string".to_owned())?;
        let argument = arguments.get(used).ok_or_else(|| format!("index {used} out of range"))?;
        check_clause(verb, argument)?;
        used += 1;
        rest = letters.as_str();
    }
    if used < arguments.len() {
        let given = arguments.len();
        return Err(
            format!("too many arguments supplied to string.format (expected {used}, got {given})").into()
        );
    }
    Ok(())
}

fn check_clause(verb: char, argument: &Element<'_, '_>) -> Result<(), TypeError> {
    let ty = &argument.ty;
    let is_integer = matches!(ty, Type::Int | Type::Uint);
    let is_double = matches!(ty, Type::Double | Type::String);
    let (fits, rule) = match verb {
        's' => (
            is_printable(ty),
            "string clause can only be used on strings, bools, bytes, ints, doubles, maps, lists, types, durations, and \
             timestamps",
        ),
        'd' => (is_integer, "decimal clause can only be used on integers"),
        'o' => (is_integer, "octal clause can only be used on integers"),
        'f' => (is_double, "fixed-point clause can only be used on doubles"),
        'e' => (is_double, "scientific clause can only be used on doubles"),
        'b' => (is_integer || matches!(ty, Type::Bool), "only integers and bools can be formatted as binary"),
        'x' | 'X' => (
            is_integer || matches!(ty, Type::String | Type::Bytes),
            "only integers, byte buffers, and strings can be formatted as hex",
        ),
        _ => {
            return Err(format!(
                "could not parse formatting clause: unrecognized formatting clause \"{verb}\""
            )
            .into());
        }
    };
    if fits || matches!(ty, Type::Dyn | Type::Free) {
        return Ok(());
    }
    let name = match ty {
        Type::List(_) => "list".to_owned(),
        Type::Map(..) => "map".to_owned(),
        Type::Optional(_) => "optional_type".to_owned(),
        Type::Null => "null_type".to_owned(),
        Type::Duration => "google.protobuf.Duration".to_owned(),
        Type::Timestamp => "google.protobuf.Timestamp".to_owned(),
        other => other.to_string(),
    };
    Err(TypeError {
        id: argument.expression.id,
        message: format!("error during formatting: {rule}, was given {name}"),
    })
}

fn is_printable(ty: &Type<'_>) -> bool {
    match ty {
        Type::Named(name) => *name == "type",
        Type::Object(_) | Type::Record(_) | Type::Optional(_) => false,
        _ => true,
    }
}
