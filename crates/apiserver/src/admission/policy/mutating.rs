//! MutatingAdmissionPolicy: expressions that change what is written.

use std::fmt::Display;

use async_trait::async_trait;
use coracle_api::meta::{self, name, text};
use coracle_api::status::Status;
use coracle_machinery::cel::CelValue;
use coracle_machinery::decode;
use coracle_machinery::managed::{self, Reset, Writer};
use coracle_machinery::patch;
use serde_json::Value;

use super::scope::{ExpressionError, Scope};
use super::{Policies, PolicyInvocation, list};
use crate::admission::{Attributes, Handles, Operation, Plugin, fitted};

/// The plugin.
pub(in crate::admission) struct Mutating(Policies);

impl Default for Mutating {
    fn default() -> Self {
        Self(Policies::new("mutatingadmissionpolicies", "mutatingadmissionpolicybindings"))
    }
}

#[async_trait]
impl Plugin for Mutating {
    fn handles(&self, attributes: &Attributes<'_>) -> bool {
        Policies::applies_to(attributes) && attributes.operation != Operation::Delete
    }

    async fn admit(
        &self,
        attributes: &Attributes<'_>,
        object: &mut Value,
        handles: &Handles,
    ) -> Result<(), Status> {
        let invocations = self.0.invocations(attributes, object, handles).await?;
        let mut faults = Vec::new();
        for invocation in invocations {
            Box::pin(run(&invocation, attributes, object, handles, &mut faults)).await?;
            if text(&invocation.policy.spec, "reinvocationPolicy") == "IfNeeded" {
                attributes.notes.leave(invocation.id(), object);
            }
        }
        refuse(attributes, faults)
    }

    async fn readmit(
        &self,
        attributes: &Attributes<'_>,
        object: &mut Value,
        handles: &Handles,
    ) -> Result<(), Status> {
        let invocations = self.0.invocations(attributes, object, handles).await?;
        let mut faults = Vec::new();
        for invocation in invocations {
            if attributes.notes.is_overtaken(&invocation.id(), object) {
                Box::pin(run(&invocation, attributes, object, handles, &mut faults)).await?;
            }
        }
        refuse(attributes, faults)
    }
}

/// Why a mutation changes nothing, as kube-apiserver words it.
#[derive(Debug, thiserror::Error)]
enum MutationError {
    #[error(transparent)]
    Expression(#[from] ExpressionError),
    /// What the expression comes to has no form in JSON.
    #[error("{why}")]
    Value { why: String },
    #[error("JSON Patch: {0}")]
    Patch(#[source] Status),
    /// The object is none that a configuration could be applied to.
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

/// Something that went wrong with a policy whose failures refuse the write.
struct Fault {
    message: String,
    reason: &'static str,
}

/// Refuses a write for what has gone wrong with policies, in the words of the first fault.
fn refuse(attributes: &Attributes<'_>, mut faults: Vec<Fault>) -> Result<(), Status> {
    // Bindings that are wrong are found before any policy runs.
    faults.sort_by_key(|fault| fault.reason != CONFIGURATION);
    let Some(first) = faults.first() else { return Ok(()) };
    let mut status = attributes.forbidden("");
    first.reason.clone_into(&mut status.reason);
    status.message.clone_from(&first.message);
    Err(faults.iter().fold(status, |status, fault| status.with_cause("", fault.message.as_str(), "")))
}

/// The reason of refusals for a wrong binding.
const CONFIGURATION: &str = "Forbidden";
/// That for an expression that fails, or makes what cannot be used.
const EXPRESSION: &str = "Invalid";

impl PolicyInvocation {
    /// The policy and its binding.
    fn id(&self) -> String {
        format!("policy {}/{}", self.policy.name, name(&self.binding))
    }
}

/// Changes the object as one policy says. A mutation that fails leaves the others in force.
///
/// # Errors
/// For what is no object of its kind any more, whatever the policy says of failures.
async fn run(
    invocation: &PolicyInvocation,
    attributes: &Attributes<'_>,
    object: &mut Value,
    handles: &Handles,
    faults: &mut Vec<Fault>,
) -> Result<(), Status> {
    let (policy, binding) = (&invocation.policy, name(&invocation.binding));
    let mut fail = |reason, why: &dyn Display| {
        let message = format!("policy '{}' with binding '{binding}' denied request: {why}", policy.name);
        faults.extend(policy.is_strict().then_some(Fault { message, reason }));
    };
    let params = match &invocation.params {
        Ok(params) => params,
        Err(why) => {
            fail(CONFIGURATION, &format_args!("failed to configure binding: {why}"));
            return Ok(());
        }
    };
    match Scope::new(invocation, params, attributes, object, handles).meets_conditions().await {
        Ok(true) => {}
        Ok(false) => return Ok(()),
        Err(why) => {
            fail(EXPRESSION, &why);
            return Ok(());
        }
    }
    for mutation in list(policy, "mutations") {
        // Each mutation sees what those before it have made.
        let mut scope = Scope::new(invocation, params, attributes, object, handles);
        scope.define_variables().await;
        let is_patch = text(mutation, "patchType") == "JSONPatch";
        let way = mutation.get(if is_patch { "jsonPatch" } else { "applyConfiguration" });
        let source = way.map(|way| text(way, "expression")).unwrap_or_default();
        let wanted = scope.run(source).await.map_err(MutationError::from).and_then(|wanted| json_of(&wanted));
        let shown = scope.into_object();
        let made = wanted.and_then(|wanted| {
            if is_patch { patched(shown, &wanted) } else { lay_over(invocation, attributes, shown, wanted) }
        });
        match made {
            Ok(made) => attributes.notes.replace(object, settled(invocation, attributes, made)?),
            Err(why) => fail(EXPRESSION, &why),
        }
    }
    Ok(())
}

/// What a mutation has made of an object as the policy's rules name it, in the form that the server works on.
///
/// # Errors
/// For what is no object of its kind any more.
fn settled(
    invocation: &PolicyInvocation,
    attributes: &Attributes<'_>,
    mut made: Value,
) -> Result<Value, Status> {
    let mut unknown = Vec::new();
    if invocation.seen.is_converted() {
        // On the way from another form it would get lost unnoticed.
        let (schema, _) = invocation.form(attributes)?;
        unknown = decode::patched(&mut made, schema).map_err(Status::internal)?;
    }
    let (made, mut more) = fitted(attributes, invocation.to_internal(attributes, made)?)?;
    unknown.append(&mut more);
    if !unknown.is_empty() && !attributes.row.is_custom() {
        return Err(Status::internal(format!("strict decoding error: {}", unknown.join(", "))));
    }
    Ok(made)
}

/// The object after a JSON patch; the same as before when a test in the patch fails.
fn patched(object: Value, operations: &Value) -> Result<Value, MutationError> {
    let made = patch::json_if(&object, operations.to_string().as_bytes()).map_err(MutationError::Patch)?;
    Ok(made.unwrap_or(object))
}

fn json_of(value: &CelValue) -> Result<Value, MutationError> {
    // The error borrows the value.
    value.json().map_err(|error| MutationError::Value { why: error.to_string() })
}

/// Merges a statement into an object as server-side apply does, but for who owns what, and for what would be
/// replaced whole.
fn lay_over(
    invocation: &PolicyInvocation,
    attributes: &Attributes<'_>,
    mut object: Value,
    mut stated: Value,
) -> Result<Value, MutationError> {
    let (schema, gvk) = invocation.form(attributes)?;
    let fields = managed::atomics(&stated, schema);
    if !fields.is_empty() {
        return Err(MutationError::Atomic { fields });
    }
    meta::set_type(&mut stated, &gvk.api_version(), &gvk.kind);
    let writer = Writer {
        manager: "mutating-admission-policy",
        api_version: &gvk.api_version(),
        subresource: "",
        reset: Reset::Except(&[]),
        now: crate::clock::now(),
    };
    meta::set(&mut object, "managedFields", Value::Null);
    let made = managed::apply(Some(&object), &stated, schema, &gvk, &writer, true);
    let mut made = made.map_err(MutationError::Apply)?;
    meta::set(&mut made, "managedFields", Value::Null);
    Ok(made)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_patch_whose_test_fails_changes_nothing() {
        let object = json!({"a": 1});
        let add = json!({"op": "add", "path": "/b", "value": 2});
        let test = |value: u8| json!({"op": "test", "path": "/a", "value": value});
        let rows = [
            (json!([test(1), add]), Some(json!({"a": 1, "b": 2}))),
            (json!([add, test(2)]), Some(object.clone())),
            (json!([{"op": "remove", "path": "/c/d"}, test(2)]), None),
        ];
        for (operations, want) in rows {
            assert_eq!(patched(object.clone(), &operations).ok(), want, "{operations}");
        }
    }
}
