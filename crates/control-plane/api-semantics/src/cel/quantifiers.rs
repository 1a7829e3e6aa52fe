//! The steps of `all` and `exists`, in which an item that decides the result hides the errors of the others.
//!
//! The evaluator stops a loop at its first error, so the accumulator holds that error as a value until the loop ends.

use std::sync::Arc;

use cel::common::ast::{ComprehensionExpr, Expr, operators};
use cel::extractors::This;
use cel::objects::Opaque;
use cel::{Context, ExecutionError, FunctionContext, ResolveResult, Value};

use super::macros::call;

/// The error of an earlier item.
#[derive(Debug, PartialEq)]
struct Deferred(ExecutionError);

impl Eq for Deferred {}

impl Opaque for Deferred {
    fn runtime_type_name(&self) -> &str {
        "@error"
    }
}

pub(super) fn register(context: &mut Context<'_>) {
    context.add_function("@all", |call: &FunctionContext| step(call, false));
    context.add_function("@exists", |call: &FunctionContext| step(call, true));
    context.add_function("@raise", |This(value): This<Value>| -> ResolveResult {
        if let Value::Opaque(opaque) = &value
            && let Some(Deferred(error)) = opaque.downcast_ref()
        {
            return Err(error.clone());
        }
        Ok(value)
    });
}

/// Rewrites a comprehension if it is the expansion of `all` or `exists`.
pub(super) fn lower(comprehension: &mut ComprehensionExpr) {
    let Expr::Call(step) = &mut comprehension.loop_step.expr else { return };
    step.func_name = match step.func_name.as_str() {
        operators::LOGICAL_AND => "@all".to_owned(),
        operators::LOGICAL_OR => "@exists".to_owned(),
        _ => return,
    };
    comprehension.result = call("@raise", vec![std::mem::take(&mut comprehension.result)]);
}

/// Combines the accumulator with the predicate of one item. The loop ends when the result is `decisive`.
fn step(call: &FunctionContext, decisive: bool) -> ResolveResult {
    let [accumulator, predicate] = call.args else { return Err(ExecutionError::NoSuchOverload) };
    let accumulator = call.ptx.resolve(accumulator)?;
    let error = match call.ptx.resolve(predicate) {
        Ok(Value::Bool(value)) if value == decisive => return Ok(Value::Bool(decisive)),
        Ok(Value::Bool(_)) => return Ok(accumulator),
        Ok(_) => ExecutionError::NoSuchOverload,
        Err(error) => error,
    };
    Ok(match accumulator {
        Value::Opaque(_) => accumulator,
        _ => Value::Opaque(Arc::new(Deferred(error))),
    })
}
