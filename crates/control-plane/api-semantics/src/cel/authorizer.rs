//! The CEL variable `authorizer`: authorization checks for the requesting user (KEP-3488).

use std::fmt;
use std::sync::Arc;

use super::error::EvaluationError;
use super::value::{Opaque, Outcome, Value};

/// Makes the authorization decisions for CEL expressions.
pub trait CheckAuthorizer: Send + Sync {
    /// Authorizes one check.
    fn decide(&self, attributes: &CheckAttributes) -> Decision;
}

/// The attributes of an authorization check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct CheckAttributes {
    /// Namespace and name of the ServiceAccount to check instead of the requesting user.
    pub service_account: Option<(String, String)>,
    /// The path of a non-resource check.
    pub path: Option<String>,
    /// API group of the resource.
    pub group: String,
    /// The plural resource name.
    pub resource: String,
    /// Its subresource; empty for the object itself.
    pub subresource: String,
    /// The namespace; empty at the cluster scope.
    pub namespace: String,
    /// The name; empty for all.
    pub name: String,
    /// The field selector, in query syntax; empty for none.
    pub field_selector: String,
    /// The label selector, in query syntax; empty for none.
    pub label_selector: String,
    /// The verb.
    pub verb: String,
}

/// An authorization check that an expression is still building.
#[derive(Clone)]
pub struct Check {
    authorizer: Arc<dyn CheckAuthorizer>,
    attributes: CheckAttributes,
}

impl fmt::Debug for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.attributes.fmt(f)
    }
}

/// The result of an authorization check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    /// Whether it is allowed.
    pub is_allowed: bool,
    /// The reason for the decision; may be empty.
    pub reason: String,
    /// The error of an authorizer that could not be consulted; empty if none failed.
    pub error: String,
}

/// Returns the value of `authorizer`, or of `authorizer.requestResource` if a resource is set.
#[must_use]
pub fn authorizer(authorizer: Arc<dyn CheckAuthorizer>, attributes: CheckAttributes) -> Value {
    Opaque::Check(Check { authorizer, attributes }).into()
}

/// Calls a function of the authorizer library.
pub(super) fn call(name: &str, arguments: &[Value]) -> Outcome {
    let Some((receiver, arguments)) = arguments.split_first() else {
        return Err(EvaluationError::NoSuchOverload);
    };
    match (name, receiver.as_opaque()) {
        (_, Some(Opaque::Check(check))) => build(name, check.clone(), arguments),
        ("allowed", Some(Opaque::Decision(decision))) => Ok(decision.is_allowed.into()),
        ("reason", Some(Opaque::Decision(decision))) => Ok(decision.reason.as_str().into()),
        ("errored", Some(Opaque::Decision(decision))) => Ok((!decision.error.is_empty()).into()),
        ("error", Some(Opaque::Decision(decision))) => Ok(decision.error.as_str().into()),
        _ => Err(EvaluationError::NoSuchOverload),
    }
}

/// Sets a further attribute of a check. The verb is the last one, and yields the decision.
fn build(name: &str, mut check: Check, arguments: &[Value]) -> Outcome {
    let [Value::String(text), rest @ ..] = arguments else { return Err(EvaluationError::NoSuchOverload) };
    let text = text.to_string();
    let attributes = &mut check.attributes;
    match (name, rest) {
        ("path", []) => attributes.path = Some(text),
        ("group", []) => attributes.group = text,
        ("resource", []) => attributes.resource = text,
        ("subresource", []) => attributes.subresource = text,
        ("namespace", []) => attributes.namespace = text,
        ("name", []) => attributes.name = text,
        ("fieldSelector", []) => attributes.field_selector = text,
        ("labelSelector", []) => attributes.label_selector = text,
        ("serviceAccount", [Value::String(account)]) => {
            attributes.service_account = Some((text, account.to_string()))
        }
        ("check", []) => {
            attributes.verb = text;
            return Ok(Opaque::Decision(check.authorizer.decide(attributes)).into());
        }
        _ => return Err(EvaluationError::NoSuchOverload),
    }
    Ok(Opaque::Check(check).into())
}

#[cfg(test)]
mod tests {
    use super::super::{Budget, Program, Type};
    use super::*;

    struct Views;

    impl CheckAuthorizer for Views {
        fn decide(&self, attributes: &CheckAttributes) -> Decision {
            let is_allowed = attributes.verb == "get" && attributes.resource == "pods";
            let error = if attributes.verb == "fail" { "nobody there" } else { "" };
            Decision { is_allowed, reason: format!("{attributes:?}"), error: error.to_owned() }
        }
    }

    #[test]
    fn expressions_query_authorizer() {
        let request = CheckAttributes { resource: "pods".into(), ..CheckAttributes::default() };
        let variables = [
            ("authorizer", authorizer(Arc::new(Views), CheckAttributes::default())),
            ("authorizer.requestResource", authorizer(Arc::new(Views), request)),
        ];
        let run = |source: &str| {
            let program =
                Program::compile(source, &[("authorizer", Type::Dyn)]).map_err(|error| error.to_string())?;
            program.evaluate(&variables, &mut Budget::default()).map_err(|error| error.to_string())
        };
        let rows = [
            ("authorizer.group('').resource('pods').namespace('a').check('get').allowed()", true),
            ("authorizer.group('').resource('pods').check('delete').allowed()", false),
            ("authorizer.path('/healthz').check('get').allowed()", false),
            ("authorizer.requestResource.check('get').allowed()", true),
            (
                "authorizer.requestResource.labelSelector('a=b').fieldSelector('c=d').check('get').reason().contains('c=d')",
                true,
            ),
            ("authorizer.requestResource.check('get').errored()", false),
            ("authorizer.requestResource.check('fail').error() == 'nobody there'", true),
            (
                "authorizer.serviceAccount('a', 'b').group('').resource('pods').check('get').reason().contains('\"b\"')",
                true,
            ),
        ];
        for (source, want) in rows {
            assert_eq!(run(source), Ok(Value::Bool(want)), "{source}");
        }
        assert!(run("authorizer.check(1).allowed()").is_err());
    }
}
