//! The CEL variable `authorizer`: authorization checks for the requesting user (KEP-3488).

use std::fmt;
use std::sync::Arc;

use cel::extractors::{Arguments, This};
use cel::objects::{Opaque, Value};
use cel::{Context, ExecutionError, ResolveResult};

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
struct Check {
    authorizer: Arc<dyn CheckAuthorizer>,
    attributes: CheckAttributes,
}

impl fmt::Debug for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.attributes.fmt(f)
    }
}

impl PartialEq for Check {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.authorizer, &other.authorizer) && self.attributes == other.attributes
    }
}

impl Eq for Check {}

impl Opaque for Check {
    fn runtime_type_name(&self) -> &str {
        "kubernetes.authorization.Authorizer"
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

impl Opaque for Decision {
    fn runtime_type_name(&self) -> &str {
        "kubernetes.authorization.Decision"
    }
}

/// Returns the value of `authorizer`, or of `authorizer.requestResource` if a resource is set.
#[must_use]
pub fn authorizer(authorizer: Arc<dyn CheckAuthorizer>, attributes: CheckAttributes) -> Value {
    Value::Opaque(Arc::new(Check { authorizer, attributes }))
}

/// Registers the functions of the authorizer library.
pub(super) fn register(context: &mut Context<'_>) {
    context.add_function("path", |this: This<Value>, args: Arguments| {
        with_attributes(this, args, "path", |attributes, [path]: [String; 1]| attributes.path = Some(path))
    });
    context.add_function("group", |this: This<Value>, args: Arguments| {
        with_attributes(this, args, "group", |attributes, [group]: [String; 1]| attributes.group = group)
    });
    context.add_function("resource", |this: This<Value>, args: Arguments| {
        with_attributes(this, args, "resource", |attributes, [resource]: [String; 1]| {
            attributes.resource = resource
        })
    });
    context.add_function("subresource", |this: This<Value>, args: Arguments| {
        with_attributes(this, args, "subresource", |attributes, [part]: [String; 1]| {
            attributes.subresource = part
        })
    });
    context.add_function("namespace", |this: This<Value>, args: Arguments| {
        with_attributes(this, args, "namespace", |attributes, [namespace]: [String; 1]| {
            attributes.namespace = namespace
        })
    });
    context.add_function("name", |this: This<Value>, args: Arguments| {
        with_attributes(this, args, "name", |attributes, [name]: [String; 1]| attributes.name = name)
    });
    context.add_function("fieldSelector", |this: This<Value>, args: Arguments| {
        with_attributes(this, args, "fieldSelector", |attributes, [selector]: [String; 1]| {
            attributes.field_selector = selector;
        })
    });
    context.add_function("labelSelector", |this: This<Value>, args: Arguments| {
        with_attributes(this, args, "labelSelector", |attributes, [selector]: [String; 1]| {
            attributes.label_selector = selector;
        })
    });
    context.add_function("serviceAccount", |this: This<Value>, args: Arguments| {
        with_attributes(this, args, "serviceAccount", |attributes, [namespace, name]: [String; 2]| {
            attributes.service_account = Some((namespace, name));
        })
    });
    context.add_function("check", check);
    context.add_function("allowed", |this: This<Value>| {
        read_decision(&this, |decision| decision.is_allowed.into())
    });
    context.add_function("reason", |this: This<Value>| {
        read_decision(&this, |decision| decision.reason.as_str().into())
    });
    context.add_function("errored", |this: This<Value>| {
        read_decision(&this, |decision| (!decision.error.is_empty()).into())
    });
    context.add_function("error", |this: This<Value>| {
        read_decision(&this, |decision| decision.error.as_str().into())
    });
}

/// Returns a copy of the check with further attributes set from the call's arguments.
fn with_attributes<const N: usize>(
    This(this): This<Value>,
    Arguments(args): Arguments,
    function: &str,
    set: impl FnOnce(&mut CheckAttributes, [String; N]),
) -> ResolveResult {
    let mut builder = as_check(&this)?.clone();
    set(&mut builder.attributes, string_args(&args, function)?);
    Ok(Value::Opaque(Arc::new(builder)))
}

fn check(This(this): This<Value>, Arguments(args): Arguments) -> ResolveResult {
    let Check { authorizer, mut attributes } = as_check(&this)?.clone();
    [attributes.verb] = string_args(&args, "check")?;
    Ok(Value::Opaque(Arc::new(authorizer.decide(&attributes))))
}

fn as_check(value: &Value) -> Result<&Check, ExecutionError> {
    match value {
        Value::Opaque(opaque) => opaque.downcast_ref::<Check>().ok_or(ExecutionError::NoSuchOverload),
        _ => Err(ExecutionError::NoSuchOverload),
    }
}

fn read_decision(This(value): &This<Value>, read: impl FnOnce(&Decision) -> Value) -> ResolveResult {
    match value {
        Value::Opaque(opaque) => opaque.downcast_ref().map(read).ok_or(ExecutionError::NoSuchOverload),
        _ => Err(ExecutionError::NoSuchOverload),
    }
}

fn string_args<const N: usize>(args: &[Value], function: &str) -> Result<[String; N], ExecutionError> {
    let texts = args.iter().map(|value| match value {
        Value::String(text) => Ok(text.to_string()),
        _ => Err(ExecutionError::NoSuchOverload),
    });
    let texts: Vec<String> = texts.collect::<Result<_, _>>()?;
    texts.try_into().map_err(|_| ExecutionError::function_error(function, "wrong number of arguments"))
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
            program.evaluate(&variables, &[], &mut Budget::default()).map_err(|error| error.to_string())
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
