//! Lowers a type-checked expression to the tree that is evaluated.
//!
//! As in kube-apiserver, literals and their conversions are evaluated in advance, and an error in them makes the
//! expression invalid.

use std::sync::Arc;

use cel::common::ast::{
    CallExpr, ComprehensionExpr, EntryExpr, Expr, IdedEntryExpr, IdedExpr, LiteralValue, operators,
};

use super::check::{Findings, type_named};
use super::error::EvaluationError;
use super::evaluate::{Element, Loop, Node, check_index, evaluate};
use super::macros::RESULT;
use super::value::Value;
use crate::pattern;

/// The functions that convert types.
const CONVERSIONS: [&str; 10] =
    ["bool", "bytes", "double", "duration", "dyn", "int", "string", "timestamp", "type", "uint"];

/// Returns the tree, and the first error of its constant parts.
pub(super) fn lower(expression: &IdedExpr, findings: &Findings<'_>) -> (Node, Option<EvaluationError>) {
    let mut lowering = Lowering { findings, error: None };
    let node = lowering.node(expression);
    (node, lowering.error)
}

struct Lowering<'f, 's> {
    findings: &'f Findings<'s>,
    error: Option<EvaluationError>,
}

impl Lowering<'_, '_> {
    fn node(&mut self, expression: &IdedExpr) -> Node {
        if self.findings.types.contains(&expression.id) {
            return self.type_value(expression);
        }
        match &expression.expr {
            Expr::Literal(literal) => Node::Constant(literal_value(literal)),
            Expr::Unspecified => Node::Constant(Value::Null),
            Expr::Ident(name) => Node::Variable(name.clone()),
            Expr::Select(select) => match &select.operand.expr {
                // `authorizer.requestResource` is a separate variable.
                Expr::Ident(name)
                    if name == "authorizer" && select.field == "requestResource" && !select.test =>
                {
                    Node::Variable(format!("{name}.{}", select.field))
                }
                _ => {
                    let operands =
                        Box::new([self.node(&select.operand), Node::Constant(select.field.as_str().into())]);
                    if select.test {
                        Node::Has(operands)
                    } else {
                        Node::Index { operands, is_optional: false }
                    }
                }
            },
            Expr::Call(call) => self.call(expression.id, call),
            Expr::List(list) => {
                let items = list.elements.iter().enumerate().map(|(index, item)| Element {
                    value: self.node(item),
                    is_optional: list.optional_indices.binary_search(&index).is_ok(),
                });
                let items: Vec<Element> = items.collect();
                let is_constant = items.iter().all(|item| item.value.is_constant());
                self.fold(Node::List(items), is_constant)
            }
            Expr::Map(map) => self.map(&map.entries),
            // Struct literals such as `JSONPatch{op: 'add'}` are maps.
            Expr::Struct(literal) => self.map(&literal.entries),
            Expr::Comprehension(comprehension) => self.comprehension(comprehension),
        }
    }

    /// Kubernetes takes every identifier whose type is `type` for the name of one, even if it is a variable.
    fn type_value(&mut self, expression: &IdedExpr) -> Node {
        if let Some(name) = type_named(expression) {
            return Node::Constant(Value::Type(name));
        }
        let name = if let Expr::Ident(name) = &expression.expr { name.as_str() } else { "" };
        self.fail(format!("reference to undefined type: {name}").into())
    }

    fn call(&mut self, id: u64, call: &CallExpr) -> Node {
        let mut name = call.func_name.clone();
        let mut arguments = Vec::new();
        match call.target.as_deref() {
            Some(IdedExpr { expr: Expr::Ident(namespace), id }) if self.findings.namespaces.contains(id) => {
                name = format!("{namespace}.{name}");
            }
            Some(target) => arguments.push(self.node(target)),
            None => {}
        }
        for argument in &call.args {
            arguments.push(self.node(argument));
        }
        arguments.extend(self.findings.zeros.get(&id).cloned().map(Node::Constant));
        self.specialize(name, arguments)
    }

    /// Picks the node for a call. Most functions need the values of all arguments, and have no dedicated node.
    fn specialize(&mut self, name: String, arguments: Vec<Node>) -> Node {
        let operands = match (name.as_str(), &arguments[..]) {
            (operators::ADD | "@mapInsert", [Node::Variable(first), ..]) if first == RESULT => {
                return Node::Accumulate(arguments.into_iter().skip(1).collect());
            }
            (operators::IN, [_, Node::Constant(Value::List(list))]) if list.items.is_empty() => {
                return Node::Constant(false.into());
            }
            (operators::INDEX | operators::OPT_INDEX, [_, Node::Constant(key)]) => {
                if let Err(error) = check_index(key) {
                    return self.fail(error);
                }
                <Box<[Node; 2]>>::try_from(arguments)
            }
            ("find" | "findAll" | "matches", [_, Node::Constant(Value::String(source)), ..]) => {
                return match pattern::check(source) {
                    Ok(()) => Node::Call(name, arguments),
                    Err(error) => self.fail(error.to_string().into()),
                };
            }
            (operators::CONDITIONAL, _) => {
                return arguments
                    .try_into()
                    .map_or_else(|arguments| Node::Call(name, arguments), Node::Conditional);
            }
            (_, [Node::Constant(_)]) if CONVERSIONS.contains(&name.as_str()) => {
                return self.fold(Node::Call(name, arguments), true);
            }
            _ => <Box<[Node; 2]>>::try_from(arguments),
        };
        match (name.as_str(), operands) {
            (operators::INDEX, Ok(operands)) => Node::Index { operands, is_optional: false },
            (operators::OPT_INDEX | operators::OPT_SELECT, Ok(operands)) => {
                Node::Index { operands, is_optional: true }
            }
            (operators::LOGICAL_AND, Ok(operands)) => Node::Logical { operands, decisive: false },
            (operators::LOGICAL_OR, Ok(operands)) => Node::Logical { operands, decisive: true },
            ("or", Ok(operands)) => Node::Fallback { operands, unwraps: false },
            ("orValue", Ok(operands)) => Node::Fallback { operands, unwraps: true },
            (_, Ok(operands)) => Node::Call(name, Vec::from(*operands)),
            (_, Err(arguments)) => Node::Call(name, arguments),
        }
    }

    fn map(&mut self, written: &[IdedEntryExpr]) -> Node {
        let mut entries = Vec::new();
        for entry in written {
            let (key, value, is_optional) = match &entry.expr {
                EntryExpr::MapEntry(entry) => (self.node(&entry.key), &entry.value, entry.optional),
                EntryExpr::StructField(field) => {
                    (Node::Constant(field.field.as_str().into()), &field.value, field.optional)
                }
            };
            entries.push((key, Element { value: self.node(value), is_optional }));
        }
        let is_constant = entries.iter().all(|(key, entry)| key.is_constant() && entry.value.is_constant());
        self.fold(Node::Map(entries), is_constant)
    }

    fn comprehension(&mut self, one: &ComprehensionExpr) -> Node {
        // A loop continues unless its condition is false, so it needs no function that ignores errors.
        let condition = match &one.loop_cond.expr {
            Expr::Call(call) if call.func_name == operators::NOT_STRICTLY_FALSE => call.args.first(),
            _ => None,
        };
        Node::Loop(Box::new(Loop {
            range: self.node(&one.iter_range),
            first_variable: one.iter_var.clone(),
            second_variable: one.iter_var2.clone(),
            accumulator: one.accu_var.clone(),
            initial: self.node(&one.accu_init),
            condition: self.node(condition.unwrap_or(&one.loop_cond)),
            step: self.node(&one.loop_step),
            result: self.node(&one.result),
        }))
    }

    fn fold(&mut self, node: Node, is_constant: bool) -> Node {
        if !is_constant {
            return node;
        }
        match evaluate(&node, &[]).0 {
            Ok(value) => Node::Constant(value),
            Err(error) => self.fail(error),
        }
    }

    fn fail(&mut self, error: EvaluationError) -> Node {
        self.error.get_or_insert_with(|| error.clone());
        Node::Constant(error.into())
    }
}

fn literal_value(literal: &LiteralValue) -> Value {
    match literal {
        LiteralValue::Boolean(flag) => Value::Bool(*flag.inner()),
        LiteralValue::Bytes(bytes) => Value::Bytes(Arc::new(bytes.inner().to_vec())),
        LiteralValue::Double(number) => Value::Double(*number.inner()),
        LiteralValue::Int(number) => Value::Int(*number.inner()),
        LiteralValue::Null => Value::Null,
        LiteralValue::String(text) => text.inner().into(),
        LiteralValue::UInt(number) => Value::Uint(*number.inner()),
    }
}
