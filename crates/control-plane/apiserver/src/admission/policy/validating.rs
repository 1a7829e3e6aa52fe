//! ValidatingAdmissionPolicy: validates objects with CEL expressions.

use std::time::Instant;

use coracle_api::meta::{name, text};
use coracle_api::status::Status;
use coracle_api_semantics::cel::CelValue;
use futures::future::BoxFuture;
use serde_json::{Value, json};

use super::scope::{ExpressionError, Scope};
use super::{Policies, PolicyInvocation, spec_items};
use crate::admission::metrics::NO_ERROR;
use crate::admission::{Attributes, Handles, Plugin, items};
use crate::audit;

/// The plugin.
pub(in crate::admission) struct Validating(Policies);

impl Default for Validating {
    fn default() -> Self {
        Self(Policies::new("validatingadmissionpolicies", "validatingadmissionpolicybindings"))
    }
}

/// A failed validation or an evaluation error.
struct Denial {
    message: String,
    reason: String,
    /// The index in `spec.validations`.
    index: usize,
    /// The kind of evaluation error, as a metric label.
    error_type: &'static str,
}

impl Denial {
    /// A denial that is not tied to a validation.
    fn from_message(message: String) -> Self {
        Self { message, reason: String::new(), index: 0, error_type: "invalid_error" }
    }

    /// An evaluation error, which denies only if the policy fails closed.
    fn from_error(error: &ExpressionError) -> Self {
        let denial = Self::from_message(error.to_string());
        match error {
            ExpressionError::Compile(_) => Self { error_type: "compile_error", ..denial },
            _ => denial,
        }
    }
}

impl Plugin for Validating {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        Policies::applies_to(attributes)
    }

    fn validate<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        object: &'a Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let invocations = self.0.invocations(attributes, object, handles).await?;
            if invocations.is_empty() {
                return Ok(());
            }
            Box::pin(enforce(invocations, attributes, object, handles)).await
        })
    }
}

/// Evaluates the policies and applies each binding's `validationActions` to the denials.
async fn enforce(
    invocations: Vec<PolicyInvocation>,
    attributes: &Attributes<'_>,
    object: &Value,
    handles: &Handles,
) -> Result<(), Status> {
    let mut rejection = None;
    let mut recorded = Vec::new();
    for invocation in invocations {
        let spec = invocation.binding.get("spec").unwrap_or(&Value::Null);
        let actions: Vec<&str> = items(spec, "validationActions").iter().filter_map(Value::as_str).collect();
        let denied_by = format!(
            "ValidatingAdmissionPolicy '{}' with binding '{}'",
            invocation.policy.name,
            name(&invocation.binding)
        );
        let params = match &invocation.params {
            Ok(params) => params,
            // A configuration error denies regardless of `validationActions`.
            Err(error) => {
                let denial = Denial::from_message(format!("failed to configure binding: {error}"));
                if invocation.policy.fails_closed() {
                    rejection.get_or_insert_with(|| denial_status(attributes, &denied_by, &denial));
                }
                continue;
            }
        };
        let started_at = Instant::now();
        let denials = evaluate(&invocation, params, attributes, object, handles).await;
        let names = (&*invocation.policy.name, name(&invocation.binding));
        let elapsed = started_at.elapsed();
        for denial in denials {
            let observe =
                |action| handles.metrics.observe_validation(names, action, denial.error_type, elapsed);
            if denial.error_type != NO_ERROR && !invocation.policy.fails_closed() {
                observe("allow");
                continue;
            }
            if actions.contains(&"Warn") {
                observe("warn");
                let warning = format!("Validation failed for {denied_by}: {}", denial.message);
                attributes.output.warn(warning);
            }
            if actions.contains(&"Audit") {
                observe("audit");
                recorded.push(json!({
                    "message": denial.message,
                    "policy": invocation.policy.name,
                    "binding": name(&invocation.binding),
                    "expressionIndex": denial.index.to_string(),
                    "validationActions": actions,
                }));
            }
            if actions.contains(&"Deny") {
                observe("deny");
                rejection.get_or_insert_with(|| denial_status(attributes, &denied_by, &denial));
            }
        }
    }
    if !recorded.is_empty() {
        audit::annotate(FAILURE_ANNOTATION, || json!(recorded).to_string());
    }
    rejection.map_or(Ok(()), Err)
}

/// The audit annotation that lists the failures of bindings with the `Audit` action.
const FAILURE_ANNOTATION: &str = "validation.policy.admission.k8s.io/validation_failure";

/// Evaluates one policy and returns its failed validations and evaluation errors.
async fn evaluate(
    invocation: &PolicyInvocation,
    params: &Value,
    attributes: &Attributes<'_>,
    object: &Value,
    handles: &Handles,
) -> Vec<Denial> {
    let mut scope = Scope::new(invocation, params, attributes, object, handles);
    match scope.meets_conditions().await {
        Ok(true) => {}
        Ok(false) => return Vec::new(),
        Err(error) => return vec![Denial::from_error(&error)],
    }
    scope.define_variables().await;
    let mut denials = Vec::new();
    for (index, validation) in spec_items(&invocation.policy, "validations").iter().enumerate() {
        match scope.evaluate_expression(text(validation, "expression")).await {
            Ok(CelValue::Bool(true)) => {}
            Ok(_) => denials.push(Denial {
                message: failure_message(&mut scope, validation).await,
                reason: text(validation, "reason").to_owned(),
                index,
                error_type: NO_ERROR,
            }),
            Err(error) => denials.push(Denial::from_error(&error)),
        }
    }
    for annotation in spec_items(&invocation.policy, "auditAnnotations") {
        match scope.evaluate_expression(text(annotation, "valueExpression")).await {
            Ok(CelValue::String(value)) if !value.is_empty() => {
                let key = format!("{}/{}", invocation.policy.name, text(annotation, "key"));
                audit::annotate(key, || value.to_string());
            }
            Ok(_) => {}
            Err(error) => denials.push(Denial::from_error(&error)),
        }
    }
    denials
}

/// A failed validation's message: from `messageExpression`, else `message`, else the expression's source.
async fn failure_message(scope: &mut Scope<'_>, validation: &Value) -> String {
    let source = text(validation, "messageExpression");
    if !source.is_empty()
        && let Ok(CelValue::String(message)) = scope.evaluate_expression(source).await
        && !message.trim().is_empty()
        && !message.contains('\n')
    {
        return message.trim().to_owned();
    }
    match text(validation, "message") {
        "" => format!("failed expression: {}", text(validation, "expression").trim()),
        message => message.to_owned(),
    }
}

fn denial_status(attributes: &Attributes<'_>, denied_by: &str, denial: &Denial) -> Status {
    let message = format!("{denied_by} denied request: {}", denial.message);
    let mut status = attributes.forbidden(&message).with_cause("", message, "");
    (status.code, status.reason) = match denial.reason.as_str() {
        "" => (422, "Invalid".to_owned()),
        reason @ "Unauthorized" => (401, reason.to_owned()),
        reason @ "RequestEntityTooLarge" => (413, reason.to_owned()),
        reason @ "Forbidden" => (403, reason.to_owned()),
        reason => (422, reason.to_owned()),
    };
    status
}
