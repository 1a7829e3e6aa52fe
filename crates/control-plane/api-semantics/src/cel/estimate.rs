//! Static cost estimation: an expression's cost for the largest value that a schema allows.
//!
//! kube-apiserver rejects CRD validation rules by this estimate, so the figures follow CEL's cost model
//! (cel-go's `checker/cost.go`) and that of Kubernetes' functions ([`functions`]), quirks included. It is
//! coarser than [`super::cost`], which has the actual value: here an unbounded string is as long as the
//! largest request.

mod functions;
#[cfg(test)]
mod tests;

use std::rc::Rc;

use cel::common::ast::{CallExpr, ComprehensionExpr, EntryExpr, Expr, IdedExpr, LiteralValue, operators};
use coracle_api::schema::{Schema, Subschema, Type as Json};

use super::check::{common_type, field_type, resolve_overload};
use super::functions::overloads;
use super::types::{RESERVED, Type, format, is_typed, unescape};
use functions::{Range, non_negative};

/// The maximum request size that the estimate assumes.
const REQUEST_BYTES: u64 = 3 * 1024 * 1024;
/// The base cost of creating a list, a map and a struct.
const LIST_COST: u64 = 10;
const MAP_COST: u64 = 30;
const STRUCT_COST: u64 = 40;

/// The declared maximum size of a value and its contents.
#[derive(Clone, Debug)]
pub enum Size<'s> {
    /// As large as the schema allows.
    Schema(&'s Schema),
    /// An optional value, as large as the schema allows.
    Optional(&'s Schema),
    /// A number, a boolean or a key: a value of fixed size.
    Scalar,
    /// A string of this many bytes.
    Text(u64),
    /// This many items, each of the given size.
    List(u64, Rc<Size<'s>>),
    /// This many entries, with the given key and value sizes.
    Map(u64, Rc<Size<'s>>, Rc<Size<'s>>),
    /// An object with these fields.
    Record(Rc<[(&'static str, Size<'s>)]>),
    /// No size is declared.
    Undeclared,
}

impl<'s> Size<'s> {
    /// The maximum number of items, or of bytes for a string.
    fn count(&self) -> u64 {
        match self {
            Self::Schema(schema) | Self::Optional(schema) => max_elements(schema),
            Self::Scalar => 1,
            Self::Text(count) | Self::List(count, _) | Self::Map(count, ..) => *count,
            Self::Record(_) => 0,
            Self::Undeclared => u64::MAX,
        }
    }

    fn ty(&self) -> Type<'s> {
        match self {
            Self::Schema(schema) => Type::from_schema(schema),
            Self::Optional(schema) => Type::Optional(Box::new(Type::from_schema(schema))),
            Self::Scalar | Self::Undeclared => Type::Dyn,
            Self::Text(_) => Type::String,
            Self::List(_, item) => Type::List(Box::new(item.ty())),
            Self::Map(_, key, value) => Type::Map(Box::new(key.ty()), Box::new(value.ty())),
            Self::Record(fields) => {
                Type::Record(fields.iter().map(|(name, size)| ((*name).to_owned(), size.ty())).collect())
            }
        }
    }

    /// The size of a list's items or a map's values.
    fn item(&self) -> Option<Self> {
        match self {
            Self::Schema(schema) | Self::Optional(schema) => match (schema.item(), &schema.additional) {
                (Some(item), _) => Some(Self::Schema(item)),
                (None, Some(value)) => Some(Self::Schema(value.schema())),
                (None, None) => None,
            },
            Self::List(_, item) | Self::Map(_, _, item) => Some((**item).clone()),
            _ => None,
        }
    }

    fn key(&self) -> Option<Self> {
        match self {
            // A schema declares no length for map keys.
            Self::Schema(schema) | Self::Optional(schema) if schema.is_map() => Some(Self::Text(0)),
            Self::Map(_, key, _) => Some((**key).clone()),
            _ => None,
        }
    }

    fn field(&self, name: &str) -> Option<Self> {
        match self {
            // Map entries have a declared size only as `map[key]`, not as fields.
            Self::Schema(schema) | Self::Optional(schema) if schema.is_map() => None,
            // kube-apiserver finds the size only under the escaped name.
            Self::Schema(_) | Self::Optional(_) if RESERVED.contains(&name) => None,
            Self::Schema(schema) | Self::Optional(schema) => match schema.child(&unescape(name)) {
                Some(child) => Some(Self::Schema(child)),
                // The few metadata fields that rules can access.
                None => schema.embedded.then_some(Self::Text(REQUEST_BYTES - 2)),
            },
            Self::Record(fields) => {
                fields.iter().find(|(known, _)| *known == name).map(|(_, size)| size.clone())
            }
            Self::Map(_, _, value) => Some((**value).clone()),
            _ => None,
        }
    }
}

/// The maximum number of items of a list or map, or bytes of a string; 0 for fixed-size types.
fn max_elements(schema: &Schema) -> u64 {
    let rules = schema.rules.as_deref();
    let limit = |of: fn(&coracle_api::schema::Rules) -> Option<i64>| rules.and_then(of).map(non_negative);
    let fitting = |bytes_each: u64| (REQUEST_BYTES - 2) / bytes_each;
    match schema.ty {
        Json::Array => limit(|rules| rules.max_items)
            .unwrap_or_else(|| fitting(schema.item().map_or(1, min_json_bytes).saturating_add(1))),
        Json::Object if !is_map(schema) => 0,
        Json::Object => match schema.additional.as_ref().map(Subschema::schema) {
            // Two quotes, a key of two characters, a colon and a comma.
            Some(value) => limit(|rules| rules.max_properties)
                .unwrap_or_else(|| fitting(min_json_bytes(value).saturating_add(6))),
            None => 0,
        },
        Json::String => match format(schema) {
            "duration" => 32,
            "date" => 12,
            "date-time" => 32,
            "byte" => limit(|rules| rules.max_length).unwrap_or(REQUEST_BYTES - 2),
            _ => match (limit(|rules| rules.max_length), rules.map(|rules| rules.enums.as_slice())) {
                // A character may have four bytes.
                (Some(characters), _) => characters.saturating_mul(4),
                (None, Some(values @ [_, ..])) => {
                    let lengths = values.iter().filter_map(|value| value.as_str()).map(str::len);
                    lengths.max().unwrap_or_default() as u64
                }
                _ => REQUEST_BYTES - 2,
            },
        },
        Json::IntOrString => match limit(|rules| rules.max_length) {
            Some(characters) => characters.saturating_mul(4),
            None => REQUEST_BYTES - 2,
        },
        Json::Any | Json::Quantity => REQUEST_BYTES - 2,
        Json::Boolean | Json::Integer | Json::Number => 0,
    }
}

/// Whether rules see a map. With `additionalProperties: true`, they see an object.
fn is_map(schema: &Schema) -> bool {
    schema.is_map() && !(schema.from_crd && schema.additional.iter().any(|node| !node.schema().from_crd))
}

/// The minimum size of a value as JSON.
fn min_json_bytes(schema: &Schema) -> u64 {
    match schema.ty {
        Json::String => match format(schema) {
            "duration" => 3,
            "date" => 12,
            "date-time" => 21,
            _ => 2,
        },
        Json::Boolean => 4,
        Json::Object if !is_map(schema) => {
            let required =
                schema.fields.iter().filter(|field| field.required && field.node.default.is_none());
            let typed = required.filter(|field| is_typed(field.schema()));
            let each = typed.map(|field| field.name.len() as u64 + min_json_bytes(field.schema()) + 4);
            each.fold(2, u64::saturating_add)
        }
        Json::Object | Json::Array => 2,
        _ => 1,
    }
}

/// How many values of this schema fit into a request.
pub(super) fn max_cardinality(schema: &Schema) -> u64 {
    REQUEST_BYTES / (min_json_bytes(schema) + 1)
}

/// Returns the worst-case cost of `expression` with `variables` at their maximum sizes.
pub(super) fn worst_case(expression: &IdedExpr, variables: &[(&str, Size<'_>)]) -> u64 {
    let schema = variables.iter().find_map(|(_, size)| match size {
        Size::Schema(schema) => Some(Size::Schema(schema)),
        _ => None,
    });
    let known = variables.iter().map(|(name, size)| {
        let value = Value::declared(size.ty(), size.clone());
        ((*name).to_owned(), value)
    });
    Scope { variables: known.collect(), schema }.visit(expression).0
}

/// The static type and size of a value.
#[derive(Clone, Debug)]
pub(super) struct Value<'s> {
    ty: Type<'s>,
    /// The size computed from the expression.
    computed: Option<Range>,
    /// The declared size of the variable or field that it comes from.
    declared: Option<Size<'s>>,
    /// The size of the value that its variable was bound to; used as a last resort.
    bound: Option<Range>,
    /// Sizes of keys and of items or values.
    entry_sizes: Option<(Range, Range)>,
}

impl<'s> Value<'s> {
    fn new(ty: Type<'s>) -> Self {
        Self { ty, computed: None, declared: None, bound: None, entry_sizes: None }
    }

    fn sized(ty: Type<'s>, size: Range) -> Self {
        Self { computed: Some(size), ..Self::new(ty) }
    }

    fn declared(ty: Type<'s>, size: Size<'s>) -> Self {
        Self { declared: Some(size), ..Self::new(ty) }
    }

    fn known_size(&self) -> Option<Range> {
        let declared = || match &self.declared {
            None | Some(Size::Undeclared) => None,
            Some(size) => Some(Range { min: 0, max: size.count() }),
        };
        let scalar = || functions::is_scalar(&self.ty).then_some(Range::ONE);
        self.computed.or_else(declared).or_else(scalar).or(self.bound)
    }

    fn size(&self) -> Range {
        self.known_size().unwrap_or(Range::UNKNOWN)
    }

    /// This value as the result of an enclosing expression.
    fn into_result(self) -> Self {
        Self { computed: self.known_size(), declared: None, bound: None, ..self }
    }

    /// This value as bound to a variable.
    fn into_binding(self) -> Self {
        Self { bound: self.known_size(), computed: None, ..self }
    }
}

/// The variables in scope; later ones shadow earlier ones.
struct Scope<'s> {
    variables: Vec<(String, Value<'s>)>,
    /// The rule's schema. kube-apiserver uses its size for anything selected from a value that is not rooted
    /// in a variable, such as an item of the result of `map`.
    schema: Option<Size<'s>>,
}

impl<'s> Scope<'s> {
    /// Returns the cost of an expression and the estimate of its result.
    fn visit(&mut self, expression: &IdedExpr) -> (u64, Value<'s>) {
        match &expression.expr {
            Expr::Literal(literal) => (0, literal_value(literal)),
            Expr::Unspecified => (0, Value::new(Type::Dyn)),
            Expr::Ident(name) => {
                let found = self.variables.iter().rev().find(|(known, _)| known == name);
                let value = found.map(|(_, value)| value.clone());
                let of_type =
                    || Value { declared: self.schema.clone(), ..Value::new(Type::Of(Box::default())) };
                (1, value.unwrap_or_else(of_type))
            }
            Expr::Select(select) => {
                let (cost, operand) = self.visit(&select.operand);
                if select.test {
                    // A presence test is free.
                    return (cost, Value::new(Type::Bool));
                }
                let own = matches!(
                    operand.ty,
                    Type::Map(..) | Type::Object(_) | Type::Record(_) | Type::Named(_) | Type::Free
                );
                let ty = field_type(&operand.ty, &select.field).unwrap_or_default();
                let declared = self.child_size(&operand, |size| size.field(&select.field));
                (cost.saturating_add(u64::from(own)), Value { declared, ..Value::new(ty) })
            }
            Expr::Call(call) => self.call(call),
            Expr::List(list) => {
                let (cost, items) = self.visit_all(list.elements.iter());
                let size = Range::exactly(items.len());
                let entry_sizes = Some((Range::ONE, functions::union(&items)));
                let ty = Type::List(Box::new(common_type(items.into_iter().map(|item| item.ty).collect())));
                (cost.saturating_add(LIST_COST), Value { entry_sizes, ..Value::sized(ty, size) })
            }
            Expr::Map(map) => self.map(map.entries.iter().filter_map(|entry| match &entry.expr {
                EntryExpr::MapEntry(entry) => Some((&entry.key, &entry.value)),
                EntryExpr::StructField(_) => None,
            })),
            Expr::Struct(literal) => {
                let fields = literal.entries.iter().filter_map(|entry| match &entry.expr {
                    EntryExpr::StructField(field) => Some(&field.value),
                    EntryExpr::MapEntry(_) => None,
                });
                (self.visit_all(fields).0.saturating_add(STRUCT_COST), Value::new(Type::Dyn))
            }
            Expr::Comprehension(one) if is_binding(one) => {
                let (init_cost, init) = self.visit(&one.accu_init);
                let (cost, result) = self.visit_with([(&one.accu_var, init.into_binding())], &one.result);
                (cost.saturating_add(init_cost).saturating_add(LIST_COST), result.into_result())
            }
            Expr::Comprehension(comprehension) => self.comprehension(comprehension),
        }
    }

    /// Returns the total cost of `parts` and the estimate of each result.
    fn visit_all<'e>(&mut self, parts: impl Iterator<Item = &'e IdedExpr>) -> (u64, Vec<Value<'s>>) {
        let (costs, values): (Vec<u64>, Vec<_>) = parts.map(|part| self.visit(part)).unzip();
        (costs.into_iter().fold(0, u64::saturating_add), values)
    }

    fn map<'e>(&mut self, entries: impl Iterator<Item = (&'e IdedExpr, &'e IdedExpr)>) -> (u64, Value<'s>) {
        let (keys, values): (Vec<_>, Vec<_>) = entries.unzip();
        let (key_cost, keys) = self.visit_all(keys.into_iter());
        let (value_cost, values) = self.visit_all(values.into_iter());
        let size = Range::exactly(keys.len());
        let entry_sizes = Some((functions::union(&keys), functions::union(&values)));
        let of = |values: Vec<Value<'s>>| {
            Box::new(common_type(values.into_iter().map(|value| value.ty).collect()))
        };
        let value = Value { entry_sizes, ..Value::sized(Type::Map(of(keys), of(values)), size) };
        (key_cost.saturating_add(value_cost).saturating_add(MAP_COST), value)
    }

    /// Visits `expression` with additional variables in scope.
    fn visit_with<'e, const N: usize>(
        &mut self,
        more: [(&'e String, Value<'s>); N],
        expression: &IdedExpr,
    ) -> (u64, Value<'s>) {
        let before = self.variables.len();
        self.variables.extend(more.into_iter().map(|(name, value)| (name.clone(), value)));
        let result = self.visit(expression);
        self.variables.truncate(before);
        result
    }

    /// The declared size of a field, item or key of `value`.
    fn child_size(
        &self,
        value: &Value<'s>,
        part: impl Fn(&Size<'s>) -> Option<Size<'s>>,
    ) -> Option<Size<'s>> {
        match &value.declared {
            None => self.schema.clone(),
            Some(size) => Some(part(size).unwrap_or(Size::Undeclared)),
        }
    }

    fn call(&mut self, call: &CallExpr) -> (u64, Value<'s>) {
        let name = call.func_name.as_str();
        if let "@optional" | "@flatOptional" = name
            && let [IdedExpr { expr: Expr::Comprehension(one), .. }] = &call.args[..]
        {
            return self.opt_map(one, name == "@optional");
        }
        // `sets.contains(…)` is a function of that name, not of a variable.
        let namespace = call.target.as_deref().and_then(|target| match &target.expr {
            Expr::Ident(name) if !self.variables.iter().any(|(known, _)| known == name) => {
                Some(name.as_str())
            }
            _ => None,
        });
        let target = call.target.as_deref().filter(|_| namespace.is_none());
        if name == operators::CONDITIONAL
            && let [condition, yes, no] = &call.args[..]
        {
            return self.conditional(condition, yes, no);
        }
        let (cost, mut values) = self.visit_all(target.into_iter().chain(&call.args));
        if name == "dyn" && values.len() == 1 {
            let value = values.remove(0).into_result();
            return (cost.saturating_add(1), Value { ty: Type::Dyn, ..value });
        }
        let types = values.iter().map(|value| value.ty.clone()).collect();
        let known = match namespace {
            Some(namespace) => overloads(&format!("{namespace}.{name}"), false),
            None => overloads(name, target.is_some()),
        };
        let ty = match (name, &call.args[..]) {
            (
                operators::OPT_SELECT,
                [_, IdedExpr { expr: Expr::Literal(LiteralValue::String(field)), .. }],
            ) => match field_type(&values[0].ty, field.inner()).unwrap_or_default() {
                found @ Type::Optional(_) => found,
                found => Type::Optional(Box::new(found)),
            },
            _ => resolve_overload(name, known, types, target.is_some()).unwrap_or_default(),
        };
        let arguments = if target.is_some() { values.split_first() } else { None };
        let (receiver, arguments) =
            arguments.map_or((None, &values[..]), |(first, rest)| (Some(first), rest));
        let literal = |index: usize| match call.args.get(index).map(|argument| &argument.expr) {
            Some(Expr::Literal(LiteralValue::Int(number))) => Some(*number.inner()),
            _ => None,
        };
        let own = functions::cost(name, namespace, receiver, arguments, &literal);
        let mut value = Value { computed: own.size, ..Value::new(ty) };
        self.propagate_sizes(call, &values, &mut value);
        (cost.saturating_add(own.steps), value)
    }

    /// Estimates `condition ? yes : no`.
    fn conditional(&mut self, condition: &IdedExpr, yes: &IdedExpr, no: &IdedExpr) -> (u64, Value<'s>) {
        // Only one of the two is evaluated.
        let (first, _) = self.visit(condition);
        let (one, yes) = self.visit(yes);
        let (other, no) = self.visit(no);
        let entry_sizes = yes
            .entry_sizes
            .zip(no.entry_sizes)
            .map(|(one, other)| (one.0.union(other.0), one.1.union(other.1)));
        let size = yes.size().union(no.size());
        let ty = common_type(vec![yes.ty, no.ty]);
        (first.saturating_add(one.max(other)), Value { entry_sizes, ..Value::sized(ty, size) })
    }

    /// Derives the sizes of a call's result from its operands, for the functions that select or combine them.
    fn propagate_sizes(&self, call: &CallExpr, operands: &[Value<'s>], value: &mut Value<'s>) {
        match (call.func_name.as_str(), operands) {
            (operators::INDEX, [of, ..]) => {
                value.computed = of.entry_sizes.map(|(_, item)| item);
                value.declared = self.child_size(of, Size::item);
            }
            (operators::ADD, [one, other]) => {
                value.entry_sizes =
                    one.entry_sizes.zip(other.entry_sizes).map(|(a, b)| (a.0.union(b.0), a.1.union(b.1)));
            }
            _ => {}
        }
    }

    /// `target.optMap(name, body)`, or `optFlatMap`. cel-go expands them to `target.hasValue() ?
    /// optional.of(cel.bind(name, target.value(), body)) : optional.none()`; here they are a loop over a list
    /// of zero or one items.
    fn opt_map(&mut self, one: &ComprehensionExpr, wraps: bool) -> (u64, Value<'s>) {
        let target = match &one.iter_range.expr {
            Expr::Call(items) => items.args.first(),
            _ => None,
        };
        let body = match &one.loop_step.expr {
            Expr::Call(step) => step.args.last().and_then(|added| match &added.expr {
                Expr::List(list) => list.elements.first(),
                _ => None,
            }),
            _ => None,
        };
        let (Some(target), Some(body)) = (target, body) else { return (u64::MAX, Value::new(Type::Dyn)) };
        let (target_cost, target) = self.visit(target);
        let target_cost = target_cost.saturating_add(1);
        let ty = if let Type::Optional(value) = target.ty { *value } else { Type::Dyn };
        let value = Value { bound: target.computed, ..Value::new(ty) };
        let (cost, body) = self.visit_with([(&one.iter_var, value)], body);
        let present_cost = cost.saturating_add(target_cost).saturating_add(LIST_COST + u64::from(wraps));
        let ty = if wraps { Type::Optional(Box::new(body.ty)) } else { body.ty };
        (target_cost.saturating_add(present_cost), Value::new(ty))
    }

    fn comprehension(&mut self, one: &ComprehensionExpr) -> (u64, Value<'s>) {
        let (range_cost, range) = self.visit(&one.iter_range);
        let (init_cost, init) = self.visit(&one.accu_init);
        let (key, item) = self.iteration_variables(&range);
        let result_so_far = init.clone().into_binding();
        let before = self.variables.len();
        self.variables.push((one.accu_var.clone(), result_so_far));
        match &one.iter_var2 {
            Some(second) => self.variables.extend([(one.iter_var.clone(), key), (second.clone(), item)]),
            None if matches!(range.ty, Type::List(_)) => self.variables.push((one.iter_var.clone(), item)),
            None => self.variables.push((one.iter_var.clone(), key)),
        }
        let (condition_cost, _) = self.visit(&one.loop_cond);
        let (step_cost, step) = self.visit(&one.loop_step);
        self.variables.truncate(before + 1);
        self.variables[before].1.ty = step.ty.clone();
        let (result_cost, result) = self.visit(&one.result);
        self.variables.truncate(before);
        let loop_cost = range.size().max.saturating_mul(condition_cost.saturating_add(step_cost));
        let cost = [range_cost, init_cost, loop_cost, result_cost].into_iter().fold(0, u64::saturating_add);
        let value = match &one.accu_init.expr {
            Expr::List(_) | Expr::Map(_) => {
                Value { entry_sizes: step.entry_sizes, ..Value::sized(result.ty, range.size()) }
            }
            _ => Value { computed: init.known_size(), ..Value::new(result.ty) },
        };
        (cost, value)
    }

    /// The iteration variables over `range`: key or index, and value or item.
    fn iteration_variables(&self, range: &Value<'s>) -> (Value<'s>, Value<'s>) {
        let (key_type, item_type) = match &range.ty {
            Type::List(item) => (Type::Int, (**item).clone()),
            Type::Map(key, value) => ((**key).clone(), (**value).clone()),
            _ => (Type::Dyn, Type::Dyn),
        };
        let (key_size, item_size) = range.entry_sizes.unzip();
        let key =
            Value { declared: self.child_size(range, Size::key), bound: key_size, ..Value::new(key_type) };
        let item =
            Value { declared: self.child_size(range, Size::item), bound: item_size, ..Value::new(item_type) };
        (key, item)
    }
}

/// Whether a comprehension never iterates and only binds a variable, as `cel.bind` does.
fn is_binding(one: &ComprehensionExpr) -> bool {
    let is_empty = matches!(&one.iter_range.expr, Expr::List(list) if list.elements.is_empty());
    is_empty
        && matches!(&one.loop_cond.expr, Expr::Literal(LiteralValue::Boolean(condition)) if !*condition.inner())
}

fn literal_value<'s>(literal: &LiteralValue) -> Value<'s> {
    let (ty, size) = match literal {
        LiteralValue::String(text) => (Type::String, Range::exactly(text.inner().chars().count())),
        LiteralValue::Bytes(bytes) => (Type::Bytes, Range::exactly(bytes.inner().len())),
        LiteralValue::Boolean(_) => (Type::Bool, Range::ONE),
        LiteralValue::Double(_) => (Type::Double, Range::ONE),
        LiteralValue::Int(_) => (Type::Int, Range::ONE),
        LiteralValue::UInt(_) => (Type::Uint, Range::ONE),
        LiteralValue::Null => (Type::Null, Range::ONE),
    };
    Value::sized(ty, size)
}
