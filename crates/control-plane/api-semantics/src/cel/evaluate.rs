//! The evaluator: variables, selection, loops, and the operators that do not need all their operands.

use std::sync::Arc;

use super::cost::{self, ITEM, Meter, STEP};
use super::error::EvaluationError;
use super::library;
use super::macros::RESULT;
use super::value::{Key, Map, Outcome, Value};

/// An expression that can be evaluated.
#[derive(Debug)]
pub(super) enum Node {
    Constant(Value),
    Variable(String),
    /// Selects a field, an entry or an item.
    Index {
        operands: Box<[Node; 2]>,
        is_optional: bool,
    },
    /// Tests whether a field is present.
    Has(Box<[Node; 2]>),
    /// `&&` or `||`. An operand that is `decisive` hides an error in the other one.
    Logical {
        operands: Box<[Node; 2]>,
        decisive: bool,
    },
    /// `or` or `orValue` of an optional.
    Fallback {
        operands: Box<[Node; 2]>,
        unwraps: bool,
    },
    Conditional(Box<[Node; 3]>),
    /// A call of a library function. A receiver is the first argument.
    Call(String, Vec<Node>),
    List(Vec<Element>),
    Map(Vec<(Node, Element)>),
    Loop(Box<Loop>),
    /// Adds to the result of the enclosing macro, without copying it.
    Accumulate(Vec<Node>),
}

/// An item of a list literal, or a value of a map literal.
#[derive(Debug)]
pub(super) struct Element {
    pub(super) value: Node,
    /// Whether the value is an optional, and is skipped if absent.
    pub(super) is_optional: bool,
}

/// The expansion of a macro such as `all` or `map`.
#[derive(Debug)]
pub(super) struct Loop {
    pub(super) range: Node,
    pub(super) first_variable: String,
    pub(super) second_variable: Option<String>,
    pub(super) accumulator: String,
    pub(super) initial: Node,
    pub(super) condition: Node,
    pub(super) step: Node,
    pub(super) result: Node,
}

impl Node {
    pub(super) fn is_constant(&self) -> bool {
        matches!(self, Self::Constant(_))
    }
}

/// Returns the result, and the steps that the evaluation took.
pub(super) fn evaluate<'a>(node: &'a Node, variables: &[(&'a str, Value)]) -> (Outcome, u64) {
    let mut scope = Scope { variables: variables.to_vec(), meter: Meter::default() };
    let outcome = scope.value(node);

    // Callers convert the result. This charge also fails if an operator has hidden an earlier one that failed.
    let conversion = outcome.as_ref().map_or(0, |result| cost::of_traversal(std::slice::from_ref(result)));
    (scope.meter.charge(conversion).and(outcome), scope.meter.steps())
}

/// Rejects a value that cannot be a key or an index of anything.
pub(super) fn check_index(key: &Value) -> Result<(), EvaluationError> {
    match key {
        Value::Bool(_) | Value::Int(_) | Value::Uint(_) | Value::Double(_) | Value::String(_) => Ok(()),
        other => Err(format!("invalid qualifier type: {}", other.type_name()).into()),
    }
}

struct Scope<'a> {
    /// Later ones shadow earlier ones.
    variables: Vec<(&'a str, Value)>,
    meter: Meter,
}

impl<'a> Scope<'a> {
    /// Never returns an invalid value, although the result may contain some.
    fn value(&mut self, node: &'a Node) -> Outcome {
        let is_step = matches!(node, Node::Variable(_) | Node::Index { .. } | Node::Accumulate(_));
        self.meter.charge(if is_step { STEP } else { 1 })?;
        let outcome = match node {
            Node::Constant(value) => value.valid(),
            Node::Variable(name) => self.variable(name)?.valid(),
            Node::Index { operands, is_optional } => self.index(operands, *is_optional),
            Node::Has(operands) => self.has(operands),
            Node::Logical { operands, decisive } => self.logical(operands, *decisive),
            Node::Fallback { operands, unwraps } => self.fallback(operands, *unwraps),
            Node::Conditional(operands) => self.conditional(operands),
            Node::Call(name, arguments) => self.call(name, arguments),
            Node::List(items) => self.list(items),
            Node::Map(entries) => self.map(entries),
            Node::Loop(one) => self.run_loop(one),
            Node::Accumulate(arguments) => self.accumulate(arguments),
        };
        if let Err(error) = &outcome {
            self.meter.charge(cost::of_error(error))?;
        }
        outcome
    }

    fn values(&mut self, nodes: &'a [Node]) -> Result<Vec<Value>, EvaluationError> {
        let mut values = Vec::with_capacity(nodes.len());
        for node in nodes {
            values.push(self.value(node)?);
        }
        Ok(values)
    }

    fn variable(&mut self, name: &str) -> Result<&mut Value, EvaluationError> {
        let found = self.variables.iter_mut().rev().find(|(known, _)| *known == name);
        found.map(|(_, value)| value).ok_or_else(|| EvaluationError::UndeclaredReference(name.to_owned()))
    }

    fn call(&mut self, name: &str, arguments: &'a [Node]) -> Outcome {
        let arguments = self.values(arguments)?;
        self.meter.charge(cost::of_call(name, &arguments))?;
        let result = library::call(name, &arguments)?;
        self.meter.charge(cost::of_result(name, &arguments, &result))?;
        result.valid()
    }

    fn index(&mut self, [operand, key]: &'a [Node; 2], is_optional: bool) -> Outcome {
        // Selecting from an optional yields an optional.
        let (operand, is_optional) = match self.value(operand)? {
            Value::Optional(None) => return Ok(Value::Optional(None)),
            Value::Optional(Some(value)) => (value.valid()?, true),
            other => (other, is_optional),
        };
        select(&operand, &self.key(key)?, is_optional)
    }

    fn key(&mut self, node: &'a Node) -> Outcome {
        let key = self.value(node)?;
        self.meter.charge(cost::of_copy(&key))?;
        Ok(key)
    }

    fn has(&mut self, operands: &'a [Node; 2]) -> Outcome {
        Ok(matches!(self.index(operands, true)?, Value::Optional(Some(_))).into())
    }

    fn boolean(&mut self, node: &'a Node) -> Result<bool, EvaluationError> {
        match self.value(node)? {
            Value::Bool(flag) => Ok(flag),
            _ => Err(EvaluationError::NoSuchOverload),
        }
    }

    fn logical(&mut self, [left, right]: &'a [Node; 2], decisive: bool) -> Outcome {
        let left = self.boolean(left);
        if left == Ok(decisive) {
            return Ok(decisive.into());
        }
        let right = self.boolean(right);
        if right == Ok(decisive) {
            return Ok(decisive.into());
        }
        left.and(right).map(Value::Bool)
    }

    fn fallback(&mut self, [optional, fallback]: &'a [Node; 2], unwraps: bool) -> Outcome {
        match self.value(optional)? {
            Value::Optional(None) => self.value(fallback),
            Value::Optional(Some(value)) if unwraps => value.valid(),
            other => Ok(other),
        }
    }

    fn conditional(&mut self, [condition, yes, no]: &'a [Node; 3]) -> Outcome {
        let branch = if self.boolean(condition)? { yes } else { no };
        self.value(branch)
    }

    fn element(&mut self, element: &'a Element) -> Result<Option<Value>, EvaluationError> {
        self.meter.charge(ITEM)?;
        match self.value(&element.value)? {
            value if !element.is_optional => Ok(Some(value)),
            Value::Optional(value) => Ok(value.map(Arc::unwrap_or_clone)),
            _ => Err("cannot initialize optional element from non-optional value".to_owned().into()),
        }
    }

    fn list(&mut self, items: &'a [Element]) -> Outcome {
        items.iter().filter_map(|item| self.element(item).transpose()).collect()
    }

    fn map(&mut self, entries: &'a [(Node, Element)]) -> Outcome {
        let mut map = Map::default();
        for (key, element) in entries {
            let key = Key::try_from(&self.key(key)?)?;
            match self.element(element)? {
                Some(value) => map.entries.insert(key, value),
                None => map.entries.remove(&key),
            };
        }
        Ok(map.into())
    }

    fn run_loop(&mut self, one: &'a Loop) -> Outcome {
        let range = self.value(&one.range)?;
        let entries = loop_entries(&range, one.second_variable.is_some())?;

        // The accumulator holds an error as a value, because a later item can still decide `all` or `exists`.
        let mut accumulated = self.value(&one.initial).unwrap_or_else(Value::from);
        let outer = self.variables.len();
        for (first, second) in entries {
            self.meter.charge(1)?;
            self.variables.push((&one.accumulator, std::mem::take(&mut accumulated)));
            self.variables.push((&one.first_variable, first));
            self.variables.extend(one.second_variable.as_deref().map(|name| (name, second)));
            let is_done = self.boolean(&one.condition) == Ok(false);
            let next = if is_done { self.variable(&one.accumulator)?.valid() } else { self.value(&one.step) };
            accumulated = next.unwrap_or_else(Value::from);
            self.variables.truncate(outer);
            if is_done {
                break;
            }
        }

        self.variables.push((&one.accumulator, accumulated));
        let result = self.value(&one.result);
        self.variables.truncate(outer);
        result
    }

    fn accumulate(&mut self, arguments: &'a [Node]) -> Outcome {
        self.variable(RESULT)?.valid()?;
        let arguments = self.values(arguments)?;
        // The value of a single entry is shared, and not copied.
        self.meter.charge(arguments.first().map_or(0, cost::of_copy))?;
        let mut result = std::mem::take(self.variable(RESULT)?);
        match (&mut result, &arguments[..]) {
            (Value::Int(count), [Value::Int(more)]) => *count = count.saturating_add(*more),
            (Value::List(list), [Value::List(more)]) => {
                Arc::make_mut(list).items.extend_from_slice(&more.items)
            }
            (Value::Map(map), [key, value]) => insert_new(Arc::make_mut(map), key.try_into()?, value)?,
            (Value::Map(map), [Value::Map(more)]) => {
                for (key, value) in &more.entries {
                    insert_new(Arc::make_mut(map), key.clone(), value)?;
                }
            }
            _ => return Err(EvaluationError::NoSuchOverload),
        }
        Ok(result)
    }
}

fn select(operand: &Value, key: &Value, is_optional: bool) -> Outcome {
    check_index(key)?;
    let found = match (operand, key.as_whole()) {
        (Value::Map(map), _) => map.find(key)?,
        (Value::List(list), Some(index)) => {
            usize::try_from(index).ok().and_then(|index| list.items.get(index))
        }
        (Value::List(_), None) => {
            return Err(format!("unsupported index type '{}' in list", key.type_name()).into());
        }
        _ => None,
    };
    match (found.map(Value::valid).transpose()?, operand) {
        (found, _) if is_optional => Ok(found.into()),
        (Some(found), _) => Ok(found),
        (None, Value::List(_)) => Err(format!("index out of bounds: {}", library::to_text(key)?).into()),
        (None, _) => Err(EvaluationError::NoSuchKey(library::to_text(key)?)),
    }
}

/// The values of a loop's first and second variable.
type Entries<'v> = Box<dyn Iterator<Item = (Value, Value)> + 'v>;

fn loop_entries(range: &Value, has_two_variables: bool) -> Result<Entries<'_>, EvaluationError> {
    Ok(match range {
        Value::List(list) if has_two_variables => {
            Box::new(list.items.iter().enumerate().map(|(index, item)| (index.into(), item.clone())))
        }
        Value::List(list) => Box::new(list.items.iter().map(|item| (item.clone(), Value::Null))),
        Value::Map(map) => Box::new(map.entries.iter().map(|(key, value)| (key.into(), value.clone()))),
        other => return Err(format!("got '{}', expected iterable type", other.type_name()).into()),
    })
}

fn insert_new(map: &mut Map, key: Key, value: &Value) -> Result<(), EvaluationError> {
    if map.entries.contains_key(&key) {
        return Err(format!("insert failed: key {key} already exists").into());
    }
    map.entries.insert(key, value.clone());
    Ok(())
}
