//! An upper bound on an expression's cost for concrete values. It is computed before evaluation, which cannot
//! be interrupted.
//!
//! kube-apiserver tracks cost during evaluation (cel-go's `interpreter/runtimecost.go`). No step costs more
//! here than there, where `has`, `&&`, `||` and `?:` are free. But the bound includes operands that
//! short-circuiting may skip.

use std::rc::Rc;

use cel::common::ast::{CallExpr, ComprehensionExpr, EntryExpr, Expr, IdedExpr, LiteralValue, operators};
use serde_json::Value;

use super::types::unescape;

/// Item copies per cost step: appending to a list copies it.
const COPIES_PER_STEP: u64 = 200;
/// String bytes traversed per cost step.
const BYTES_PER_STEP: u64 = 10;
/// Bytes that a formatted number or timestamp may take.
const SCALAR_BYTES: u64 = 32;

/// An upper bound on the size of a result.
#[derive(Clone)]
enum Bound<'v> {
    /// One of these values; empty if the value is absent.
    Known(Rc<[&'v Value]>),
    /// A list or map with at most this many items, each within the given bound.
    Items(u64, Rc<Bound<'v>>),
    /// A value with at most this many items and bytes.
    Computed(u64),
}

impl<'v> Bound<'v> {
    /// A number or a boolean.
    const SCALAR: Self = Self::Computed(1);

    fn known(values: Vec<&'v Value>) -> Self {
        Self::Known(values.into())
    }

    fn empty() -> Self {
        Self::known(Vec::new())
    }

    fn items(count: u64, item: Self) -> Self {
        Self::Items(count, Rc::new(item))
    }

    fn weight(&self) -> u64 {
        match self {
            Self::Known(values) => values.iter().map(|value| weight(value)).max().unwrap_or_default(),
            Self::Items(count, item) => {
                count.saturating_mul(item.weight().saturating_add(1)).saturating_add(1)
            }
            Self::Computed(weight) => *weight,
        }
    }

    /// The cost of traversing the value.
    fn traversal_cost(&self) -> u64 {
        self.weight() / BYTES_PER_STEP
    }

    /// The maximum number of iterations of a comprehension over the value.
    fn iterations(&self) -> u64 {
        let count = |value: &&Value| match value {
            Value::Array(items) => items.len() as u64,
            Value::Object(fields) => fields.len() as u64,
            _ => 0,
        };
        match self {
            Self::Known(values) => values.iter().map(count).max().unwrap_or_default(),
            Self::Items(count, _) => *count,
            Self::Computed(weight) => *weight,
        }
    }

    /// Whether the value can only be a list or a map.
    fn is_collection(&self) -> bool {
        match self {
            Self::Known(values) => values.iter().all(|value| value.is_array() || value.is_object()),
            Self::Items(..) => true,
            Self::Computed(_) => false,
        }
    }

    /// The bound on the value's items.
    fn item(&self) -> Self {
        let values = match self {
            Self::Known(values) => values,
            Self::Items(_, item) => return (**item).clone(),
            Self::Computed(_) => return self.clone(),
        };
        let inside = values.iter().flat_map(|value| -> Box<dyn Iterator<Item = &'v Value>> {
            match value {
                Value::Array(items) => Box::new(items.iter()),
                Value::Object(fields) => Box::new(fields.values()),
                _ => Box::new(std::iter::empty()),
            }
        });
        Self::known(inside.collect())
    }

    /// The bound on the first variable of a comprehension over the value: a map's keys, or else the items.
    fn key_or_item(&self) -> Self {
        let Self::Known(values) = self else { return self.item() };
        let keys = values.iter().filter_map(|value| value.as_object()).flat_map(|fields| fields.keys());
        let Some(longest) = keys.map(String::len).max() else { return self.item() };
        let key = Self::Computed(longest as u64 + 1);
        if values.iter().any(|value| value.is_array()) { self.item().with_key(key) } else { key }
    }

    /// A bound that also covers a map's key. Only its weight matters, so a light key costs no precision.
    fn with_key(self, key: Self) -> Self {
        if key.weight() <= self.weight() { self } else { self.union(key) }
    }

    /// A bound that covers both alternatives.
    fn union(self, other: Self) -> Self {
        match (&self, &other) {
            (Self::Known(one), Self::Known(more)) => {
                // Deduplicate, or the set could double with every macro variable.
                let mut all: Vec<&'v Value> = one.iter().chain(more.iter()).copied().collect();
                all.sort_unstable_by_key(|value| std::ptr::from_ref(*value));
                all.dedup_by_key(|value| std::ptr::from_ref(*value));
                Self::known(all)
            }
            _ if self.is_collection() && other.is_collection() => {
                Self::items(self.iterations().max(other.iterations()), self.item().union(other.item()))
            }
            _ => Self::Computed(self.weight().max(other.weight())),
        }
    }

    /// The bound on the concatenation of both.
    fn concat(&self, other: &Self) -> Self {
        if self.is_collection() && other.is_collection() {
            let count = self.iterations().saturating_add(other.iterations());
            return Self::items(count, self.item().union(other.item()));
        }
        Self::Computed(self.weight().saturating_add(other.weight()))
    }

    fn field(&self, name: &str) -> Self {
        let Self::Known(values) = self else { return self.item() };
        let name = unescape(name);
        Self::known(values.iter().filter_map(|value| value.get(&name)).collect())
    }
}

fn weight(value: &Value) -> u64 {
    match value {
        Value::Array(items) => items.iter().map(weight).sum::<u64>() + 1,
        Value::Object(fields) => {
            fields.iter().map(|(name, value)| name.len() as u64 + weight(value)).sum::<u64>() + 1
        }
        Value::String(text) => text.len() as u64 + 1,
        _ => 1,
    }
}

/// Returns the worst-case cost of `expression` for these variable values.
pub(super) fn worst_case(expression: &IdedExpr, variables: &[(&str, &Value)]) -> u64 {
    let known = variables.iter().map(|(name, value)| ((*name).to_owned(), Bound::known(vec![value])));
    Scope(known.collect()).visit(expression).0
}

struct Scope<'v>(Vec<(String, Bound<'v>)>);

impl<'v> Scope<'v> {
    /// Returns the cost of an expression and the bound on its result.
    fn visit(&mut self, expression: &IdedExpr) -> (u64, Bound<'v>) {
        match &expression.expr {
            Expr::Literal(LiteralValue::String(text)) => (0, Bound::Computed(text.inner().len() as u64)),
            Expr::Literal(LiteralValue::Bytes(bytes)) => (0, Bound::Computed(bytes.inner().len() as u64)),
            Expr::Literal(_) | Expr::Unspecified => (0, Bound::SCALAR),
            Expr::Ident(name) => {
                let found = self.0.iter().rev().find(|(known, _)| known == name);
                (1, found.map_or(Bound::SCALAR, |(_, bound)| bound.clone()))
            }
            Expr::Select(select) => {
                let (cost, operand) = self.visit(&select.operand);
                if select.test {
                    return (cost, Bound::SCALAR);
                }
                (cost.saturating_add(1), operand.field(&select.field))
            }
            Expr::Call(call) => self.call(call),
            Expr::List(list) => self.literal(list.elements.iter()),
            Expr::Map(map) => {
                let entries = map.entries.iter().filter_map(|entry| match &entry.expr {
                    EntryExpr::MapEntry(entry) => Some([&entry.key, &entry.value]),
                    EntryExpr::StructField(_) => None,
                });
                self.literal(entries.flatten())
            }
            Expr::Struct(literal) => {
                let fields = literal.entries.iter().filter_map(|entry| match &entry.expr {
                    EntryExpr::StructField(field) => Some(&field.value),
                    EntryExpr::MapEntry(_) => None,
                });
                self.literal(fields)
            }
            Expr::Comprehension(comprehension) => self.comprehension(comprehension),
        }
    }

    /// Returns the total cost of `parts` and the bound on each result.
    fn visit_all<'e>(&mut self, parts: impl Iterator<Item = &'e IdedExpr>) -> (u64, Vec<Bound<'v>>) {
        let mut cost = 1_u64;
        let mut results = Vec::new();
        for part in parts {
            let (more, result) = self.visit(part);
            cost = cost.saturating_add(more);
            results.push(result);
        }
        (cost, results)
    }

    /// A list, map or struct literal.
    fn literal<'e>(&mut self, parts: impl Iterator<Item = &'e IdedExpr>) -> (u64, Bound<'v>) {
        let (cost, parts) = self.visit_all(parts);
        let count = parts.len() as u64;
        let item = parts.into_iter().reduce(Bound::union);
        // An empty literal, such as the fallback for an absent value, counts as known.
        (cost, item.map_or_else(Bound::empty, |item| Bound::items(count, item)))
    }

    fn call(&mut self, call: &CallExpr) -> (u64, Bound<'v>) {
        if call.func_name == operators::CONDITIONAL
            && let [condition, one, other] = &call.args[..]
        {
            let (a, _) = self.visit(condition);
            let (b, one) = self.visit(one);
            let (c, other) = self.visit(other);
            return (a.saturating_add(b.max(c)), one.union(other));
        }
        let (cost, parts) = self.visit_all(call.target.as_deref().into_iter().chain(&call.args));
        if matches!(call.func_name.as_str(), operators::LOGICAL_AND | operators::LOGICAL_OR) {
            return (cost.saturating_sub(1), Bound::SCALAR);
        }
        let (own, result) = pairwise_cost(&call.func_name, &parts).unwrap_or_else(|| call_cost(call, &parts));
        (cost.saturating_add(own), result)
    }

    fn comprehension(&mut self, one: &ComprehensionExpr) -> (u64, Bound<'v>) {
        let (range_cost, range) = self.visit(&one.iter_range);
        let (init_cost, init) = self.visit(&one.accu_init);
        let before = self.0.len();
        let (iterations, first) = match &one.iter_range.expr {
            Expr::Call(call) if call.func_name == "@items" => (1, range.clone()),
            _ => (range.iterations(), range.key_or_item()),
        };
        self.0.push((one.iter_var.clone(), first));
        if let Some(second) = &one.iter_var2 {
            self.0.push((second.clone(), range.item()));
        }
        // Start from an empty accumulator to measure what one iteration adds.
        let nothing = if init.is_collection() { Bound::empty() } else { Bound::Computed(0) };
        self.0.push((one.accu_var.clone(), nothing));
        let (condition_cost, _) = self.visit(&one.loop_cond);
        let (step_cost, step) = self.visit(&one.loop_step);
        self.0.truncate(before);
        let accumulated = if iterations == 0 {
            // A loop without iterations only binds a variable.
            init
        } else if step.is_collection() {
            init.concat(&Bound::items(iterations.saturating_mul(step.iterations()), step.item()))
        } else {
            init.concat(&Bound::Computed(iterations.saturating_mul(step.weight())))
        };
        self.0.push((one.accu_var.clone(), accumulated));
        let (result_cost, result) = self.visit(&one.result);
        self.0.truncate(before);
        let grows = matches!(one.accu_init.expr, Expr::List(_) | Expr::Map(_));
        let copies = if grows { iterations.saturating_mul(iterations) / COPIES_PER_STEP } else { 0 };
        let round = condition_cost.saturating_add(step_cost);
        let cost = [range_cost, init_cost, iterations.saturating_mul(round), copies, result_cost];
        (cost.into_iter().fold(0, u64::saturating_add), result)
    }
}

/// Like [`call_cost`], for the functions that compare each item with all others.
fn pairwise_cost<'v>(name: &str, parts: &[Bound<'v>]) -> Option<(u64, Bound<'v>)> {
    let (one, other, result) = match (name, parts) {
        // The first part is the namespace `sets`.
        ("contains" | "equivalent" | "intersects", [_, one, other]) => (one, other, Bound::SCALAR),
        ("distinct", [list]) => (list, list, list.clone()),
        _ => return None,
    };
    let pairs = one.iterations().saturating_mul(other.iterations());
    Some((pairs.max(one.traversal_cost()).max(other.traversal_cost()), result))
}

/// Returns a call's cost, excluding its arguments, and the bound on its result. `parts` holds the receiver,
/// if any, and the arguments.
fn call_cost<'v>(call: &CallExpr, parts: &[Bound<'v>]) -> (u64, Bound<'v>) {
    let literal = |index: usize| match call.args.get(index).map(|argument| &argument.expr) {
        Some(Expr::Literal(literal)) => Some(literal),
        _ => None,
    };
    let whole = || parts.iter().map(Bound::weight).fold(1, u64::saturating_add);
    let result = match (call.func_name.as_str(), parts) {
        // These return a part of their input.
        (
            operators::INDEX | operators::OPT_INDEX | "first" | "last" | "@optional" | "@flatOptional",
            [operand, ..],
        ) => {
            return (0, operand.item());
        }
        (operators::OPT_SELECT, [operand, _]) => {
            let found = match literal(1) {
                Some(LiteralValue::String(name)) => operand.field(name.inner()),
                _ => operand.item(),
            };
            return (0, found);
        }
        ("value" | "dyn" | "@items", [operand]) | ("of" | "ofNonZeroValue", [_, operand]) => {
            return (0, operand.clone());
        }
        ("or" | "orValue", [one, other]) => return (0, one.clone().union(other.clone())),
        ("sort" | "reverse" | "slice" | "@sortByAssociatedKeys", [operand, ..])
            if operand.is_collection() =>
        {
            operand.clone()
        }
        ("flatten", [operand, ..]) if operand.is_collection() => {
            let each = operand.item();
            Bound::items(
                operand.iterations().saturating_mul(each.iterations().max(1)),
                each.item().union(each),
            )
        }
        (operators::ADD, [one, other]) if one.is_collection() && other.is_collection() => {
            let both = one.concat(other);
            return (both.iterations() / COPIES_PER_STEP, both);
        }
        ("@mapInsert", [operand, key @ .., value]) => {
            let added = key.iter().cloned().fold(value.clone(), Bound::with_key);
            return (0, operand.concat(&Bound::items(1, added)));
        }
        (name, _) if returns_scalar(name) => return (whole() / BYTES_PER_STEP, Bound::SCALAR),
        ("join", [operand, separator @ ..]) => {
            let separator = separator.iter().map(Bound::weight).fold(0, u64::saturating_add);
            Bound::Computed(operand.weight().saturating_add(operand.iterations().saturating_mul(separator)))
        }
        // Each match may expand to the whole replacement.
        ("replace", [operand, _, by, ..]) => {
            Bound::Computed(operand.weight().saturating_mul(by.weight().saturating_add(1)))
        }
        ("format", _) => Bound::Computed(whole().saturating_mul(SCALAR_BYTES)),
        // The length is the argument, which is unbounded unless it is a literal.
        ("range", _) => match literal(0) {
            Some(LiteralValue::Int(count)) => {
                Bound::items(u64::try_from(*count.inner()).unwrap_or_default(), Bound::SCALAR)
            }
            _ => Bound::Computed(u64::MAX),
        },
        _ => Bound::Computed(whole()),
    };
    // Traversing a string costs less than one step per byte.
    (result.traversal_cost(), result)
}

/// Whether a function returns a boolean or a count.
fn returns_scalar(name: &str) -> bool {
    matches!(
        name,
        operators::LOGICAL_AND
            | operators::LOGICAL_OR
            | operators::LOGICAL_NOT
            | operators::NOT_STRICTLY_FALSE
            | operators::EQUALS
            | operators::NOT_EQUALS
            | operators::LESS
            | operators::LESS_EQUALS
            | operators::GREATER
            | operators::GREATER_EQUALS
            | operators::IN
            | "size"
            | "startsWith"
            | "endsWith"
            | "contains"
            | "matches"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_references_count_once() {
        let value = Value::Null;
        let all = (0..64).fold(Bound::known(vec![&value]), |all, _| all.clone().union(all));
        assert!(matches!(all, Bound::Known(values) if values.len() == 1));
    }
}
