//! The most that an expression can cost for given values, in steps: found before it runs, since
//! nothing can stop it then.
//!
//! kube-apiserver counts while an expression runs (cel-go's `interpreter/runtimecost.go`). A step here never costs
//! more than there, where `has`, `&&`, `||` and `?:` are free; but both sides of those are counted here, of which
//! one may never run.

use std::rc::Rc;

use cel::common::ast::{CallExpr, ComprehensionExpr, EntryExpr, Expr, IdedExpr, LiteralValue, operators};
use serde_json::Value;

use super::types::unescape;

/// Items that are copied at the cost of a step: a list grows by being made anew.
const COPIES_PER_STEP: u64 = 200;
/// Bytes of text that are looked through at the cost of a step.
const BYTES_PER_STEP: u64 = 10;
/// Bytes that a number or a moment may take as text.
const SCALAR_BYTES: u64 = 32;

/// What is known of a result.
#[derive(Clone)]
enum Bound<'v> {
    /// It is one of these; there are none where nothing is.
    Known(Rc<[&'v Value]>),
    /// A list or a map of at most so many items, each of them so.
    Items(u64, Rc<Bound<'v>>),
    /// Something of at most so many items and bytes.
    Computed(u64),
}

impl<'v> Bound<'v> {
    /// A number or a truth value.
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

    /// Steps that it takes to look through.
    fn traversal_cost(&self) -> u64 {
        self.weight() / BYTES_PER_STEP
    }

    /// How often a macro goes round on it.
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

    /// Whether it can be nothing but a list or a map.
    fn is_collection(&self) -> bool {
        match self {
            Self::Known(values) => values.iter().all(|value| value.is_array() || value.is_object()),
            Self::Items(..) => true,
            Self::Computed(_) => false,
        }
    }

    /// What is in it.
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

    /// One of the two.
    fn union(self, other: Self) -> Self {
        match (&self, &other) {
            (Self::Known(one), Self::Known(more)) => {
                // Each once: else there could be twice as many with every variable of a macro.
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

    /// One after the other.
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

/// The most steps that `expression` can take where variables have these values.
pub(super) fn worst_case(expression: &IdedExpr, variables: &[(&str, &Value)]) -> u64 {
    let known = variables.iter().map(|(name, value)| ((*name).to_owned(), Bound::known(vec![value])));
    Scope(known.collect()).visit(expression).0
}

struct Scope<'v>(Vec<(String, Bound<'v>)>);

impl<'v> Scope<'v> {
    /// Cost and result.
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

    /// What several cost together, and what each comes to.
    fn visit_all<'e>(&mut self, parts: impl Iterator<Item = &'e IdedExpr>) -> (u64, Vec<Bound<'v>>) {
        let (mut cost, mut results) = (1_u64, Vec::new());
        for part in parts {
            let (more, result) = self.visit(part);
            cost = cost.saturating_add(more);
            results.push(result);
        }
        (cost, results)
    }

    /// A list or a map that is written out.
    fn literal<'e>(&mut self, parts: impl Iterator<Item = &'e IdedExpr>) -> (u64, Bound<'v>) {
        let (cost, parts) = self.visit_all(parts);
        let count = parts.len() as u64;
        let item = parts.into_iter().reduce(Bound::union);
        // What stands in for something absent is known, too.
        (cost, item.map_or_else(Bound::empty, |item| Bound::items(count, item)))
    }

    fn call(&mut self, call: &CallExpr) -> (u64, Bound<'v>) {
        if call.func_name == operators::CONDITIONAL
            && let [condition, one, other] = &call.args[..]
        {
            let ((a, _), (b, one), (c, other)) = (self.visit(condition), self.visit(one), self.visit(other));
            return (a.saturating_add(b.max(c)), one.union(other));
        }
        let (cost, parts) = self.visit_all(call.target.as_deref().into_iter().chain(&call.args));
        if matches!(call.func_name.as_str(), operators::LOGICAL_AND | operators::LOGICAL_OR) {
            return (cost.saturating_sub(1), Bound::SCALAR);
        }
        let (own, result) = call_cost(call, &parts);
        (cost.saturating_add(own), result)
    }

    fn comprehension(&mut self, one: &ComprehensionExpr) -> (u64, Bound<'v>) {
        let (range_cost, range) = self.visit(&one.iter_range);
        let (init_cost, init) = self.visit(&one.accu_init);
        let before = self.0.len();
        let (iterations, item) = match &one.iter_range.expr {
            Expr::Call(call) if call.func_name == "@items" => (1, range),
            _ => (range.iterations(), range.item()),
        };
        self.0.push((one.iter_var.clone(), item.clone()));
        if let Some(second) = &one.iter_var2 {
            self.0.push((second.clone(), item));
        }
        // What a round adds is what it makes of nothing.
        let nothing = if init.is_collection() { Bound::empty() } else { Bound::Computed(0) };
        self.0.push((one.accu_var.clone(), nothing));
        let (condition_cost, _) = self.visit(&one.loop_cond);
        let (step_cost, step) = self.visit(&one.loop_step);
        self.0.truncate(before);
        let accumulated = if iterations == 0 {
            // A loop that does not go round gives a value a name.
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

/// What a function costs beside its arguments, and what it comes to. `parts` are what it is called on, if
/// it is, and its arguments.
fn call_cost<'v>(call: &CallExpr, parts: &[Bound<'v>]) -> (u64, Bound<'v>) {
    let literal = |index: usize| match call.args.get(index).map(|argument| &argument.expr) {
        Some(Expr::Literal(literal)) => Some(literal),
        _ => None,
    };
    let whole = || parts.iter().map(Bound::weight).fold(1, u64::saturating_add);
    let result = match (call.func_name.as_str(), parts) {
        // These answer something of what they are given.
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
        ("sort" | "reverse" | "distinct" | "slice" | "@sortByAssociatedKeys", [operand, ..])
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
        ("@mapInsert", [operand, added @ ..]) => {
            let added = added.iter().cloned().reduce(Bound::union).unwrap_or_else(Bound::empty);
            return (0, operand.concat(&Bound::items(1, added)));
        }
        (name, _) if returns_scalar(name) => return (whole() / BYTES_PER_STEP, Bound::SCALAR),
        ("join", [operand, separator @ ..]) => {
            let separator = separator.iter().map(Bound::weight).fold(0, u64::saturating_add);
            Bound::Computed(operand.weight().saturating_add(operand.iterations().saturating_mul(separator)))
        }
        // Each occurrence may become the whole of another text.
        ("replace", [operand, _, by, ..]) => {
            Bound::Computed(operand.weight().saturating_mul(by.weight().saturating_add(1)))
        }
        ("format", _) => Bound::Computed(whole().saturating_mul(SCALAR_BYTES)),
        // As long as a number says, which may be any.
        ("range", _) => match literal(0) {
            Some(LiteralValue::Int(count)) => {
                Bound::items(u64::try_from(*count.inner()).unwrap_or_default(), Bound::SCALAR)
            }
            _ => Bound::Computed(u64::MAX),
        },
        _ => Bound::Computed(whole()),
    };
    // Texts are looked through faster than steps are made.
    (result.traversal_cost(), result)
}

/// Whether a function says yes or no, or how many.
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
    fn what_is_named_again_and_again_counts_once() {
        let value = Value::Null;
        let all = (0..64).fold(Bound::known(vec![&value]), |all, _| all.clone().union(all));
        assert!(matches!(all, Bound::Known(values) if values.len() == 1));
    }
}
