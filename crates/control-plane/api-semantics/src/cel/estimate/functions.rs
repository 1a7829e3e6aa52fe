//! Costs (excluding arguments) and result sizes of operators and functions: cel-go's figures for its own
//! (`checker/cost.go` and its extensions), and kube-apiserver's for those of Kubernetes
//! (`pkg/cel/library/cost.go`).

use cel::common::ast::operators;

use super::super::types::Type;
use super::{LIST_COST, STRUCT_COST, Value};

/// The cost of traversing one character or byte.
const TEXT_FACTOR: f64 = 0.1;
/// Estimated subexpressions per character of a regular expression.
const REGEX_FACTOR: f64 = 0.25;
/// Length of the longest regular expression that a name format is checked with.
const NAME_FORMAT_REGEX: f64 = 128.0;
/// Length of the longest name of a format.
const FORMAT_NAME_MAX: u64 = 64;
/// The cost of an authorization check; it allows two per expression.
const CHECK_COST: u64 = 350_000;
/// Bytes of the longest address.
const ADDRESS_BYTES: u64 = 16;

/// The minimum and maximum number of items or bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) struct Range {
    pub(super) min: u64,
    pub(super) max: u64,
}

impl Range {
    pub(super) const ONE: Self = Self { min: 1, max: 1 };
    pub(super) const UNKNOWN: Self = Self { min: 0, max: u64::MAX };

    pub(super) fn exactly(count: usize) -> Self {
        Self { min: count as u64, max: count as u64 }
    }

    /// The range that covers both.
    pub(super) fn union(self, other: Self) -> Self {
        Self { min: self.min.min(other.min), max: self.max.max(other.max) }
    }

    fn plus(self, other: Self) -> Self {
        Self { min: self.min.saturating_add(other.min), max: self.max.saturating_add(other.max) }
    }

    fn times(self, other: Self) -> Self {
        Self { min: self.min.saturating_mul(other.min), max: self.max.saturating_mul(other.max) }
    }
}

/// The range that covers the sizes of all `values`.
pub(super) fn union(values: &[Value<'_>]) -> Range {
    values.iter().map(Value::size).reduce(Range::union).unwrap_or(Range { min: 0, max: 0 })
}

/// Whether values of the type have a fixed size.
pub(super) fn is_scalar(ty: &Type<'_>) -> bool {
    match ty {
        Type::Bool | Type::Double | Type::Duration | Type::Int | Type::Timestamp | Type::Uint => true,
        Type::Optional(value) => is_scalar(value),
        _ => false,
    }
}

/// The estimate for one call.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cost {
    pub(super) steps: u64,
    /// The size of the result, if known.
    pub(super) size: Option<Range>,
}

impl Cost {
    fn new(steps: u64) -> Self {
        Self { steps, size: None }
    }

    fn with_size(self, size: Range) -> Self {
        Self { size: Some(size), ..self }
    }
}

/// `count * factor`, rounded up.
#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "matches cel-go"
)]
fn scaled(count: u64, factor: f64) -> u64 {
    (count as f64 * factor).ceil() as u64
}

/// The cost of traversing a string.
fn traversal_cost(size: Range) -> u64 {
    scaled(size.max, TEXT_FACTOR)
}

/// The cost of matching a string against a regular expression.
fn regex_cost(text: Range, regex: Range) -> u64 {
    traversal_cost(text.plus(Range::ONE)).saturating_mul(scaled(regex.max, REGEX_FACTOR))
}

fn is_text(ty: &Type<'_>) -> bool {
    matches!(ty, Type::String | Type::Bytes)
}

fn is_dynamic(ty: &Type<'_>) -> bool {
    matches!(ty, Type::Dyn | Type::Free)
}

/// Estimates a call, excluding its receiver and arguments. `namespace` is the `sets` of `sets.contains`;
/// `literal` returns the argument at an index if it is an integer literal.
pub(super) fn cost(
    name: &str,
    namespace: Option<&str>,
    receiver: Option<&Value<'_>>,
    arguments: &[Value<'_>],
    literal: &dyn Fn(usize) -> Option<i64>,
) -> Cost {
    let own = match namespace {
        Some("sets") => sets_cost(name, arguments),
        Some("lists") => Some(allocation_cost(1, literal(0).map_or(u64::MAX, non_negative))),
        Some("strings") => arguments.first().map(|text| {
            let size = text.size();
            let quoted =
                Range { min: size.min.saturating_add(2), max: size.max.saturating_mul(2).saturating_add(2) };
            Cost::new(traversal_cost(size)).with_size(quoted)
        }),
        Some("ip") => arguments.first().map(|text| Cost::new(scaled(text.size().max, 2.0 * TEXT_FACTOR))),
        _ => match receiver {
            Some(receiver) => method_cost(name, receiver, arguments, literal),
            None => function_cost(name, arguments),
        },
    };
    own.unwrap_or(Cost::new(1))
}

pub(super) fn non_negative(number: i64) -> u64 {
    number.max(0).unsigned_abs()
}

fn sets_cost(name: &str, arguments: &[Value<'_>]) -> Option<Cost> {
    let [one, other] = arguments else { return None };
    let factor = if name == "equivalent" { 2 } else { 1 };
    Some(Cost::new(one.size().times(other.size()).max.saturating_mul(factor).saturating_add(1)))
}

/// A call that allocates a list of `count` items at `steps` each.
fn allocation_cost(steps: u64, count: u64) -> Cost {
    Cost::new(count.saturating_mul(steps).saturating_add(LIST_COST + 1))
        .with_size(Range { min: count, max: count })
}

/// Operators and global functions.
fn function_cost(name: &str, arguments: &[Value<'_>]) -> Option<Cost> {
    let size = arguments.first()?.size();
    let cost = match (name, arguments) {
        (operators::LOGICAL_AND | operators::LOGICAL_OR, _) => Cost::new(0),
        (operators::ADD, [one, other]) => return add_cost(one, other),
        (operators::EQUALS, [one, other]) if opaque_equality_cost(one, other).is_some() => {
            return opaque_equality_cost(one, other);
        }
        (operators::EQUALS | operators::NOT_EQUALS, [one, other]) => comparison_cost(one, other),
        (
            operators::LESS | operators::LESS_EQUALS | operators::GREATER | operators::GREATER_EQUALS,
            [one, other],
        ) => match [&one.ty, &other.ty] {
            types if types.iter().any(|ty| is_text(ty)) => comparison_cost(one, other),
            types if types.iter().all(|ty| is_dynamic(ty)) => {
                Cost::new(comparison_cost(one, other).steps.max(1))
            }
            _ => return None,
        },
        (operators::IN, [_, list]) => match &list.ty {
            Type::List(_) => Cost::new(list.size().max),
            ty if is_dynamic(ty) => Cost::new(list.size().max.max(1)),
            _ => return None,
        },
        ("matches", [text, regex]) => Cost::new(regex_cost(text.size(), regex.size())),
        ("string", [operand]) if matches!(operand.ty, Type::Bytes) => {
            Cost::new(traversal_cost(size)).with_size(Range { min: size.min / 4, max: size.max })
        }
        ("bytes", [operand]) if matches!(operand.ty, Type::String) => Cost::new(traversal_cost(size))
            .with_size(Range { min: size.min, max: size.max.saturating_mul(4) }),
        // Of the overloads that can apply, only the conversion between strings and bytes has a size.
        ("string", [operand]) if is_dynamic(&operand.ty) => {
            Cost::new(traversal_cost(size).max(1)).with_size(Range { min: size.min / 4, max: size.max })
        }
        ("bytes", [operand]) if is_dynamic(&operand.ty) => Cost::new(traversal_cost(size).max(1))
            .with_size(Range { min: size.min, max: size.max.saturating_mul(4) }),
        ("url" | "escapeKey", _) => Cost::new(traversal_cost(size)).with_size(size),
        ("ip" | "cidr" | "isIP" | "isCIDR" | "quantity" | "isQuantity" | "semver" | "isSemver", _) => {
            Cost::new(traversal_cost(size))
        }
        ("@sortByAssociatedKeys", [_, keys]) => sort_cost(keys),
        _ => return None,
    };
    Some(cost)
}

/// `+` on strings, lists or numbers.
fn add_cost(one: &Value<'_>, other: &Value<'_>) -> Option<Cost> {
    let size = one.size().plus(other.size());
    let types = [&one.ty, &other.ty];
    let steps = match () {
        () if types.iter().any(|ty| is_text(ty)) => traversal_cost(size),
        () if types.iter().any(|ty| matches!(ty, Type::List(_))) => 1,
        () if types.iter().all(|ty| is_dynamic(ty)) => traversal_cost(size).max(1),
        () => return None,
    };
    Some(Cost::new(steps).with_size(size))
}

/// A comparison traverses at most the shorter operand.
fn comparison_cost(one: &Value<'_>, other: &Value<'_>) -> Cost {
    Cost::new(scaled(one.size().max.min(other.size().max), TEXT_FACTOR))
}

/// `==` on two values of a Kubernetes library type.
fn opaque_equality_cost(one: &Value<'_>, other: &Value<'_>) -> Option<Cost> {
    match (&one.ty, &other.ty) {
        (Type::Of(_) | Type::Named("JSONPatch" | "Object"), _) => None,
        (Type::Named("format"), Type::Named("format")) => {
            Some(Cost::new(scaled(FORMAT_NAME_MAX, TEXT_FACTOR)))
        }
        // kube-apiserver considers only the size of the right operand.
        (Type::Named("url"), Type::Named("url")) => {
            Some(Cost::new(traversal_cost(other.known_size().unwrap_or(Range::ONE))))
        }
        (Type::Named(one), Type::Named(other)) if one == other => Some(Cost::new(1)),
        _ => None,
    }
}

fn sort_cost(by: &Value<'_>) -> Cost {
    let by_text = matches!(&by.ty, Type::List(item) if is_text(item));
    let squared = by.size().times(by.size());
    let factor = if by_text { 2.0 + TEXT_FACTOR } else { 2.0 };
    Cost::new(scaled(squared.max, factor).saturating_add(LIST_COST + 1)).with_size(squared)
}

/// Member functions.
fn method_cost(
    name: &str,
    receiver: &Value<'_>,
    arguments: &[Value<'_>],
    literal: &dyn Fn(usize) -> Option<i64>,
) -> Option<Cost> {
    let size = receiver.size();
    let first = arguments.first().map(Value::size);
    let cost = match (name, first) {
        ("check", _) => Cost::new(CHECK_COST),
        ("fieldSelector" | "labelSelector", Some(selector)) => {
            // Two characters make the shortest requirement, which is a struct with a list.
            let requirements = scaled(selector.max, 0.5).saturating_mul(LIST_COST + STRUCT_COST);
            Cost::new(requirements.saturating_add(traversal_cost(selector)).saturating_add(LIST_COST))
        }
        ("startsWith" | "endsWith", Some(part)) => Cost::new(traversal_cost(part)),
        ("contains", Some(part)) => Cost::new(traversal_cost(size).saturating_mul(traversal_cost(part))),
        ("matches", Some(regex)) => Cost::new(regex_cost(size, regex)),
        ("find" | "findAll", Some(regex)) => {
            Cost::new(regex_cost(size, regex)).with_size(Range { min: 0, ..size })
        }
        ("format", _) => Cost::new(traversal_cost(size)),
        ("lowerAscii" | "upperAscii" | "substring" | "trim", _) => {
            Cost::new(traversal_cost(size)).with_size(size)
        }
        ("replace", Some(old)) => {
            let new = arguments.get(1)?.size();
            Cost::new(scaled(size.max, 2.0 * TEXT_FACTOR)).with_size(replaced_size(size, old, new))
        }
        ("split", _) => {
            // A negative limit wraps around, so that the number of parts is unbounded.
            let parts = Range { min: 0, max: literal(1).map_or(size.max, i64::cast_unsigned) };
            Cost::new(scaled(size.max, 2.0 * TEXT_FACTOR)).with_size(parts)
        }
        ("join", separator) => join_cost(receiver, separator),
        ("isSorted" | "sum" | "max" | "min" | "indexOf" | "lastIndexOf", _) => scan_cost(receiver),
        ("includes", _) if matches!(receiver.ty, Type::List(_)) => scan_cost(receiver),
        // Any other receiver may turn out to be a list.
        ("includes", _) => Cost::new(receiver.size().max),
        ("containsIP", Some(other)) | ("containsCIDR", Some(other)) => {
            // Compares both addresses, and for a CIDR the mask as well.
            let mask = if name == "containsCIDR" { scaled(ADDRESS_BYTES, TEXT_FACTOR) + 1 } else { 0 };
            let parsed = if matches!(arguments[0].ty, Type::Named(_)) { 0 } else { traversal_cost(other) };
            Cost::new((scaled(2 * ADDRESS_BYTES, TEXT_FACTOR) + mask).saturating_add(parsed))
        }
        ("validate", Some(text)) => Cost::new(scaled(traversal_cost(text), NAME_FORMAT_REGEX * REGEX_FACTOR)),
        ("slice", _) => allocation_cost(
            1,
            literal(1).map_or(size.max, non_negative).saturating_sub(literal(0).map_or(0, non_negative)),
        ),
        ("reverse", _) => allocation_cost(1, size.max),
        ("flatten", None) => allocation_cost(1, size.max),
        ("flatten", Some(_)) => {
            allocation_cost(literal(0).map_or(u64::MAX, non_negative), size.max).with_size(size)
        }
        ("distinct", _) => Cost::new(size.times(size).max.saturating_mul(2).saturating_add(LIST_COST + 1))
            .with_size(size.times(size)),
        ("sort", _) => sort_cost(receiver),
        _ => return None,
    };
    Some(cost)
}

/// The declared size of a list's items.
fn item_size(list: &Value<'_>) -> Range {
    let declared = list.declared.as_ref().and_then(super::Size::item);
    declared.map_or(Range::UNKNOWN, |item| Range { min: 0, max: item.count() })
}

/// Scans every item of a list, strings in full, or else the receiver string.
fn scan_cost(receiver: &Value<'_>) -> Cost {
    let each = match &receiver.ty {
        Type::List(item) if is_text(item) => traversal_cost(item_size(receiver)).saturating_add(1),
        Type::List(_) => 1,
        _ => return Cost::new(traversal_cost(receiver.size())),
    };
    Cost::new(receiver.size().max.saturating_mul(each))
}

fn join_cost(list: &Value<'_>, separator: Option<Range>) -> Cost {
    let count = list.size();
    let mut size = match list.ty {
        Type::List(_) => count.times(item_size(list)),
        _ => Range { min: 0, max: 0 },
    };
    if let Some(separator) = separator {
        let gaps = Range { min: count.min.saturating_sub(1), max: count.max.saturating_sub(1) };
        size = size.plus(separator.times(gaps));
    }
    Cost::new(traversal_cost(size)).with_size(size)
}

/// The size of a string after replacing `old` with `new`.
fn replaced_size(text: Range, old: Range, new: Range) -> Range {
    let (times, rest) = match old.min {
        // The empty string matches between all characters.
        0 => (text.max.saturating_add(1), text.max),
        _ if new.max <= old.min => (0, text.max),
        shortest => (text.max.div_ceil(shortest), 0),
    };
    let max = times.saturating_mul(new.max).saturating_add(rest);
    let (times, rest) = match old.max {
        0 => (text.min.saturating_add(1), text.min),
        longest if longest <= new.min => (0, text.min),
        longest => (text.min.div_ceil(longest), 0),
    };
    Range { min: times.saturating_mul(new.min).saturating_add(rest), max }
}
