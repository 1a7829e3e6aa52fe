//! Type rules for literals: the items of a list or map have one type, and the arguments of `format` fit its clauses.

use std::collections::BTreeMap;

use cel::common::ast::{EntryExpr, Expr, IdedExpr};

use super::super::library::{Clause, clause_error, parse_template};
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
        (Type::Of(a), Type::Of(b)) => is_same(a, b, is_exact),
        (Type::Map(a, b), Type::Map(c, d)) => is_same(a, c, is_exact) && is_same(b, d, is_exact),
        _ => one.is_compatible(other),
    }
}

/// Checks a call of `format` whose `template` and list of `arguments` are literals. `unprintable` has the types of the
/// nodes that do not fit `%s`.
pub(super) fn check_format<'s>(
    template: &str,
    arguments: &[Element<'_, 's>],
    unprintable: &BTreeMap<u64, Type<'s>>,
) -> Result<(), TypeError> {
    let (clauses, _) = parse_template(template, arguments.len())?;
    for (Clause { verb, .. }, Element { expression, ty }) in clauses.iter().zip(arguments) {
        let misfit = match verb {
            's' => find_in_literal(expression, unprintable),
            _ => (!fits(*verb, ty)).then_some((expression.id, ty)),
        };
        if let Some((id, ty)) = misfit {
            return Err(TypeError { id, message: clause_error(*verb, &runtime_name(ty)) });
        }
    }
    if clauses.len() < arguments.len() {
        let counts = format!("expected {}, got {}", clauses.len(), arguments.len());
        return Err(format!("too many arguments supplied to string.format ({counts})").into());
    }
    Ok(())
}

/// Returns the first node that is in `types`: the expression itself, or an element of it at any depth.
fn find_in_literal<'t, 's>(
    expression: &IdedExpr,
    types: &'t BTreeMap<u64, Type<'s>>,
) -> Option<(u64, &'t Type<'s>)> {
    let find = |element: &IdedExpr| find_in_literal(element, types);
    match &expression.expr {
        Expr::List(list) => list.elements.iter().find_map(find),
        Expr::Map(map) => map.entries.iter().find_map(|entry| match &entry.expr {
            EntryExpr::MapEntry(entry) => find(&entry.key).or_else(|| find(&entry.value)),
            EntryExpr::StructField(_) => None,
        }),
        _ => types.get(&expression.id).map(|ty| (expression.id, ty)),
    }
}

fn fits(verb: char, ty: &Type<'_>) -> bool {
    matches!(
        (verb, ty),
        (_, Type::Dyn | Type::Free)
            | ('d' | 'o' | 'b' | 'x' | 'X', Type::Int | Type::Uint)
            | ('f' | 'e', Type::Double | Type::String)
            | ('b', Type::Bool)
            | ('x' | 'X', Type::String | Type::Bytes)
    )
}

fn runtime_name(ty: &Type<'_>) -> String {
    match ty {
        Type::List(_) => "list".to_owned(),
        Type::Map(..) => "map".to_owned(),
        Type::Optional(_) => "optional_type".to_owned(),
        Type::Of(_) => "type".to_owned(),
        Type::Null => "null_type".to_owned(),
        Type::Duration => "google.protobuf.Duration".to_owned(),
        Type::Timestamp => "google.protobuf.Timestamp".to_owned(),
        other => other.to_string(),
    }
}

pub(super) fn is_printable(ty: &Type<'_>) -> bool {
    !matches!(ty, Type::Named(_) | Type::Object(_) | Type::Record(_) | Type::Optional(_))
}
