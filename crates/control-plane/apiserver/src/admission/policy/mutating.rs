//! MutatingAdmissionPolicy: mutates objects with CEL expressions.

use std::fmt::Display;

use coracle_api::excerpt::{MESSAGE_BYTES_MAX, shorten};
use coracle_api::meta::{self, name, text};
use coracle_api::status::{Cause, Status};
use coracle_api_semantics::cel::CelValue;
use coracle_api_semantics::decode;
use coracle_api_semantics::managed::{self, ResetFields, Writer};
use coracle_api_semantics::patch;
use futures::future::BoxFuture;
use serde_json::Value;

use super::scope::{ExpressionError, Scope};
use super::{Policies, PolicyInvocation, spec_items};
use crate::admission::{Attributes, Handles, Operation, Plugin, normalize_mutated};

/// The plugin.
pub(in crate::admission) struct Mutating(Policies);

impl Default for Mutating {
    fn default() -> Self {
        Self(Policies::new("mutatingadmissionpolicies", "mutatingadmissionpolicybindings"))
    }
}

impl Plugin for Mutating {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        Policies::applies_to(attributes) && attributes.operation != Operation::Delete
    }

    fn admit<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        object: &'a mut Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let invocations = self.0.invocations(attributes, object, handles).await?;
            let mut failures = Vec::new();
            for invocation in invocations {
                Box::pin(apply_policy(&invocation, attributes, object, handles, &mut failures)).await?;
                if text(&invocation.policy.spec, "reinvocationPolicy") == "IfNeeded" {
                    attributes.output.record_invocation(invocation.id(), object);
                }
            }
            reject_failures(attributes, failures)
        })
    }

    fn reinvoke<'a>(
        &'a self,
        attributes: &'a Attributes<'_>,
        object: &'a mut Value,
        handles: &'a Handles,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let invocations = self.0.invocations(attributes, object, handles).await?;
            let mut failures = Vec::new();
            for invocation in invocations {
                if attributes.output.should_reinvoke(&invocation.id(), object) {
                    Box::pin(apply_policy(&invocation, attributes, object, handles, &mut failures)).await?;
                }
            }
            reject_failures(attributes, failures)
        })
    }
}

/// A failed mutation, worded as in kube-apiserver.
#[derive(Debug, thiserror::Error)]
enum MutationError {
    #[error(transparent)]
    Expression(#[from] ExpressionError),
    /// The expression's result cannot be represented as JSON.
    #[error("{message}")]
    Value { message: String },
    #[error("JSON Patch: {0}")]
    Patch(#[source] Status),
    /// The object does not support apply configurations.
    #[error(transparent)]
    Object(#[from] Status),
    #[error(
        "error applying patch: invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: {}",
        fields.join(", ")
    )]
    Atomic { fields: Vec<String> },
    #[error("error applying patch: {0}")]
    Apply(#[source] Status),
}

/// An error from a policy that fails closed.
struct PolicyFailure {
    message: String,
    reason: &'static str,
}

/// Rejects the request if any policy failed, with the first failure's message.
fn reject_failures(attributes: &Attributes<'_>, mut failures: Vec<PolicyFailure>) -> Result<(), Status> {
    // Binding configuration errors come before evaluation errors.
    failures.sort_by_key(|failure| failure.reason != CONFIGURATION_REASON);
    let Some(first) = failures.first() else { return Ok(()) };
    let mut status = attributes.forbidden("");
    first.reason.clone_into(&mut status.reason);
    status.message = shorten(first.message.as_str(), MESSAGE_BYTES_MAX).into_owned();
    Err(status.with_causes(failures.iter().map(|failure| Cause::new("", failure.message.as_str(), ""))))
}

/// The status reason for a misconfigured binding.
const CONFIGURATION_REASON: &str = "Forbidden";
/// The status reason for an expression that fails or returns an unusable value.
const EXPRESSION_REASON: &str = "Invalid";

impl PolicyInvocation {
    /// Identifies the policy and binding for reinvocation.
    fn id(&self) -> String {
        format!("policy {}/{}", self.policy.name, name(&self.binding))
    }
}

/// Applies one policy's mutations. A failed mutation does not undo the others.
///
/// # Errors
/// If the result no longer decodes as its kind, regardless of `failurePolicy`.
async fn apply_policy(
    invocation: &PolicyInvocation,
    attributes: &Attributes<'_>,
    object: &mut Value,
    handles: &Handles,
    failures: &mut Vec<PolicyFailure>,
) -> Result<(), Status> {
    let policy = &invocation.policy;
    let binding = name(&invocation.binding);
    let mut fail = |reason, error: &dyn Display| {
        let message = format!("policy '{}' with binding '{binding}' denied request: {error}", policy.name);
        failures.extend(policy.fails_closed().then_some(PolicyFailure { message, reason }));
    };
    let params = match &invocation.params {
        Ok(params) => params,
        Err(error) => {
            fail(CONFIGURATION_REASON, &format_args!("failed to configure binding: {error}"));
            return Ok(());
        }
    };
    match Scope::new(invocation, params, attributes, object, handles).meets_conditions().await {
        Ok(true) => {}
        Ok(false) => return Ok(()),
        Err(error) => {
            fail(EXPRESSION_REASON, &error);
            return Ok(());
        }
    }
    for mutation in spec_items(policy, "mutations") {
        // Each mutation sees the result of the previous ones.
        let mut scope = Scope::new(invocation, params, attributes, object, handles);
        scope.define_variables().await;
        let is_patch = text(mutation, "patchType") == "JSONPatch";
        let patch_spec = mutation.get(if is_patch { "jsonPatch" } else { "applyConfiguration" });
        let source = patch_spec.map(|patch_spec| text(patch_spec, "expression")).unwrap_or_default();
        let result = scope
            .evaluate_expression(source)
            .await
            .map_err(MutationError::from)
            .and_then(|result| json_of(&result));
        let current = scope.into_object();
        let mutated = result.and_then(|result| {
            if is_patch {
                apply_json_patch(current, &result)
            } else {
                apply_configuration(invocation, attributes, current, result)
            }
        });
        match mutated {
            Ok(mutated) => {
                attributes.apply_mutation(object, decode_mutated(invocation, attributes, mutated)?)
            }
            Err(error) => fail(EXPRESSION_REASON, &error),
        }
    }
    Ok(())
}

/// Decodes a mutated object and converts it from the matched version to the internal form.
///
/// # Errors
/// If it no longer decodes as its kind.
fn decode_mutated(
    invocation: &PolicyInvocation,
    attributes: &Attributes<'_>,
    mut mutated: Value,
) -> Result<Value, Status> {
    let mut unknown = Vec::new();
    if invocation.matched.is_converted() {
        // Conversion would drop unknown fields silently.
        let (schema, _) = invocation.object_type(attributes)?;
        unknown = decode::check_patched(&mut mutated, schema).map_err(Status::internal)?;
    }
    let (mutated, mut more) = normalize_mutated(attributes, invocation.to_internal(attributes, mutated)?)?;
    unknown.append(&mut more);
    if !unknown.is_empty() && !attributes.row.is_custom() {
        return Err(Status::internal(format!("strict decoding error: {}", unknown.join(", "))));
    }
    Ok(mutated)
}

/// Applies a JSON patch. Returns the object unchanged if a `test` operation fails.
fn apply_json_patch(object: Value, operations: &Value) -> Result<Value, MutationError> {
    let mutated = patch::json_if_tests_pass(&object, operations.to_string().as_bytes())
        .map_err(MutationError::Patch)?;
    Ok(mutated.unwrap_or(object))
}

fn json_of(value: &CelValue) -> Result<Value, MutationError> {
    value.json().map_err(|error| MutationError::Value { message: error.to_string() })
}

/// Merges an apply configuration like server-side apply, but ignores ownership and rejects atomic fields.
fn apply_configuration(
    invocation: &PolicyInvocation,
    attributes: &Attributes<'_>,
    mut object: Value,
    mut configuration: Value,
) -> Result<Value, MutationError> {
    let (schema, gvk) = invocation.object_type(attributes)?;
    let fields = managed::atomic_paths(&configuration, schema);
    if !fields.is_empty() {
        return Err(MutationError::Atomic { fields });
    }
    meta::set_type(&mut configuration, &gvk.api_version(), &gvk.kind);
    let writer = Writer {
        manager: "mutating-admission-policy",
        api_version: &gvk.api_version(),
        subresource: "",
        reset: ResetFields::Except(&[]),
        now: crate::clock::now(),
        release: coracle_api::Version::CURRENT,
    };
    let managed_fields = object["metadata"]["managedFields"].clone();
    meta::set(&mut object, "managedFields", Value::Null);
    let mutated = managed::apply(Some(&object), &configuration, schema, &gvk, &writer, true);
    let mut mutated = mutated.map_err(MutationError::Apply)?;
    meta::set(&mut mutated, "managedFields", managed_fields);
    Ok(mutated)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn failed_json_patch_test_changes_nothing() {
        let object = json!({"a": 1});
        let add = json!({"op": "add", "path": "/b", "value": 2});
        let test = |value: u8| json!({"op": "test", "path": "/a", "value": value});
        let rows = [
            (json!([test(1), add]), Some(json!({"a": 1, "b": 2}))),
            (json!([add, test(2)]), Some(object.clone())),
            (json!([{"op": "remove", "path": "/c/d"}, test(2)]), None),
        ];
        for (operations, want) in rows {
            assert_eq!(apply_json_patch(object.clone(), &operations).ok(), want, "{operations}");
        }
    }
}
