//! The CEL evaluation scope of one policy invocation.

use std::collections::HashMap;
use std::sync::Arc;

use coracle_api::meta::text;
use coracle_api_semantics::cel::{
    Budget, CelValue, CheckAttributes, CompileError, EvaluationError, Program, authorizer, from_json,
};
use serde_json::{Map, Value};

use super::cel_authorizer::CelAuthorizer;
use super::{Policy, PolicyInvocation, spec_items};
use crate::admission::{Attributes, Handles, review};

/// Maximum number of sequential authorization webhook calls per expression. In kube-apiserver a third would
/// exceed the cost limit.
const WEBHOOK_CALLS_MAX: usize = 2;

/// A failed evaluation, worded as in kube-apiserver.
#[derive(Debug, thiserror::Error)]
pub(in crate::admission) enum ExpressionError {
    /// It does not compile.
    #[error(transparent)]
    Compile(CompileError),
    /// The policy has no such expression.
    #[error("the expression was not compiled")]
    Missing,
    #[error("expression '{expression}' resulted in error: {error}")]
    Evaluate { expression: String, error: EvaluationError },
    /// It references a policy variable that failed to evaluate.
    #[error(
        "expression '{expression}' resulted in error: composited variable {variable:?} fails to evaluate: {source}"
    )]
    Variable { expression: String, variable: String, source: Arc<ExpressionError> },
}

/// A policy's variable bindings and remaining cost budget.
pub(in crate::admission) struct Scope<'a> {
    policy: &'a Policy,
    values: Vec<(&'static str, CelValue)>,
    /// The value of `object`, as JSON.
    object: Value,
    /// Errors of variables that failed, reported when an expression references them.
    failed: HashMap<String, Arc<ExpressionError>>,
    cel_authorizer: Arc<CelAuthorizer>,
    budget: Budget,
}

impl<'a> Scope<'a> {
    /// Binds everything except the policy's own `variables`.
    pub(in crate::admission) fn new(
        invocation: &'a PolicyInvocation,
        params: &Value,
        attributes: &Attributes<'_>,
        object: &Value,
        handles: &Handles,
    ) -> Self {
        let cel_authorizer =
            Arc::new(CelAuthorizer::new(handles.authorizer.clone(), attributes.user.clone()));
        let mut scope = Self {
            policy: &invocation.policy,
            values: Vec::new(),
            object: invocation.new_object(attributes, object),
            failed: HashMap::new(),
            cel_authorizer: cel_authorizer.clone(),
            budget: Budget::default(),
        };
        scope.values.push(("object", from_json(&scope.object)));
        scope.set("oldObject", &invocation.old_object(attributes));
        scope.set("request", &review::request(attributes, &invocation.matched));
        scope.set("namespaceObject", &invocation.namespace);
        scope.set("params", params);
        let resource = &attributes.row.resource;
        let requested = CheckAttributes {
            group: resource.group.to_string(),
            resource: resource.plural.to_string(),
            subresource: attributes.subresource.to_owned(),
            namespace: attributes.namespace.to_owned(),
            name: attributes.name.to_owned(),
            ..CheckAttributes::default()
        };
        scope.values.push(("authorizer", authorizer(cel_authorizer.clone(), CheckAttributes::default())));
        scope.values.push(("authorizer.requestResource", authorizer(cel_authorizer, requested)));
        scope
    }

    fn set(&mut self, name: &'static str, value: &Value) {
        self.values.push((name, from_json(value)));
    }

    /// Whether all `matchConditions` are true.
    ///
    /// # Errors
    /// A condition's evaluation error, unless another condition is false.
    pub(in crate::admission) async fn meets_conditions(&mut self) -> Result<bool, ExpressionError> {
        let mut last_error = None;
        for condition in spec_items(self.policy, "matchConditions") {
            match self.evaluate_expression(text(condition, "expression")).await {
                Ok(CelValue::Bool(true)) => {}
                Ok(_) => return Ok(false),
                Err(message) => last_error = Some(message),
            }
        }
        last_error.map_or(Ok(true), Err)
    }

    /// Evaluates the policy's `variables` in order; each can reference the earlier ones.
    pub(super) async fn define_variables(&mut self) {
        let variables = spec_items(self.policy, "variables");
        if variables.is_empty() {
            return;
        }
        self.values.retain(|(name, _)| *name != "variables");
        self.values.push(("variables", from_json(&Map::new().into())));
        for variable in variables {
            let name = text(variable, "name").to_owned();
            match self.evaluate_expression(text(variable, "expression")).await {
                Ok(value) => self.define(&name, value),
                Err(message) => drop(self.failed.insert(name, Arc::new(message))),
            }
        }
    }

    /// Binds one policy variable. The map is copied only if a variable holds a reference to the whole of it.
    fn define(&mut self, name: &str, value: CelValue) {
        let known = self.values.iter_mut().find(|(known, _)| *known == "variables");
        if let Some((_, known)) = known {
            known.insert(name, value);
        }
    }

    /// Returns the value bound to `object`.
    pub(super) fn into_object(self) -> Value {
        self.object
    }

    /// Evaluates one of the policy's expressions, repeating after each authorization webhook call it needs.
    ///
    /// # Errors
    /// The compile or evaluation error.
    pub(super) async fn evaluate_expression(&mut self, source: &str) -> Result<CelValue, ExpressionError> {
        let policy = self.policy;
        let program = match policy.programs.get(source) {
            Some(Ok(program)) => program,
            Some(Err(error)) => return Err(ExpressionError::Compile(error.clone())),
            None => return Err(ExpressionError::Missing),
        };
        let mut webhook_calls = 0;
        loop {
            let budget = self.budget.clone();
            let outcome = self.evaluate(source, program);
            let Some(check) = self.cel_authorizer.take_pending() else { return outcome };
            if webhook_calls == WEBHOOK_CALLS_MAX {
                let error = EvaluationError::CostLimit;
                return Err(ExpressionError::Evaluate { expression: source.to_owned(), error });
            }
            self.cel_authorizer.query_webhook(check).await;
            webhook_calls += 1;
            // Charge only the final evaluation.
            self.budget = budget;
        }
    }

    /// Wraps the evaluator's error, attributing it to a failed variable if that is the cause.
    fn expression_error(&self, expression: String, error: EvaluationError) -> ExpressionError {
        let missing = match &error {
            EvaluationError::NoSuchKey(name) => self.failed.get_key_value(name),
            _ => None,
        };
        match missing {
            Some((variable, source)) => {
                let variable = variable.clone();
                let source = source.clone();
                ExpressionError::Variable { expression, variable, source }
            }
            None => ExpressionError::Evaluate { expression, error },
        }
    }

    /// Runs `program`, which was compiled from `source`, once.
    fn evaluate(&mut self, source: &str, program: &Program) -> Result<CelValue, ExpressionError> {
        let outcome = program.evaluate(&self.values, &mut self.budget);
        outcome.map_err(|error| self.expression_error(source.to_owned(), error))
    }
}
