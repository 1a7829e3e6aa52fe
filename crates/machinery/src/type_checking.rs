//! Type checking of validating admission policies: what is wrong with their expressions where the
//! object is of a kind that they are for.
//!
//! It can only warn: a policy may be for kinds that differ, and look before it reads a field.

use coracle_api::{Resource, resource, schema};
use serde_json::Value;

use crate::cel::{Program, Type};
use crate::view::{at, list, text};

/// Kinds that one policy is tried on (kube-controller-manager's figure); the others go unchecked.
const KINDS_MAX: usize = 10;

/// What is wrong with an expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    /// Which one, as `spec.validations[0].expression`.
    pub field: String,
    /// For each kind that it fails on, what begins with the kind.
    pub text: String,
}

/// Tries every validation of a policy on the built-in kinds that it names. Wildcards name none.
#[must_use]
pub fn warnings(policy: &Value) -> Vec<Warning> {
    let spec = at(policy, "spec");
    let kinds = matched_kinds(spec);
    let mut found = Vec::new();
    for (i, validation) in list(spec, "validations").iter().enumerate() {
        for name in ["expression", "messageExpression"] {
            let source = text(validation, name);
            let errors = kinds.iter().filter_map(|kind| type_error(source, kind));
            let errors: Vec<String> = if source.is_empty() { Vec::new() } else { errors.collect() };
            if !errors.is_empty() {
                let field = format!("spec.validations[{i}].{name}");
                found.push(Warning { field, text: errors.join("\n") });
            }
        }
    }
    found
}

fn matched_kinds(spec: &Value) -> Vec<&'static Resource> {
    let rules = list(spec, "matchConstraints.resourceRules");
    let mut found: Vec<&Resource> =
        resource::builtin().iter().filter(|kind| rules.iter().any(|rule| rule_matches(rule, kind))).collect();
    found.sort_by(|a, b| (&a.group, &a.version, &a.kind).cmp(&(&b.group, &b.version, &b.kind)));
    found.truncate(KINDS_MAX);
    found
}

fn rule_matches(rule: &Value, kind: &Resource) -> bool {
    let named = |field: &str| list(rule, field).iter().filter_map(Value::as_str);
    let has = |field: &str, wanted: &str| named(field).any(|name| name == wanted);
    !named("apiGroups").chain(named("apiVersions")).any(|name| name.contains('*'))
        && has("apiGroups", &kind.group)
        && has("apiVersions", &kind.version)
        && has("resources", &kind.plural)
}

/// Why an expression does not compile for objects of a kind, if so. What else it may know was found out
/// when the policy was written.
fn type_error(source: &str, kind: &Resource) -> Option<String> {
    let object = schema::builtin(&kind.schema).map(Type::from_schema).unwrap_or_default();
    let mut variables = vec![("object", object.clone()), ("oldObject", object)];
    let others = ["request", "authorizer", "namespaceObject", "variables", "params"];
    variables.extend(others.map(|name| (name, Type::Dyn)));
    let error = Program::compile(source, &variables).err()?;
    Some(format!("{}: {}", kind.gvk(), error.strip_prefix("compilation failed: ").unwrap_or(&error)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn expressions_are_tried_on_each_kind_that_is_named() {
        let policy = |group: &str, expression: &str| {
            let rules = json!([{"apiGroups": [group], "apiVersions": ["v1"], "resources": ["deployments", "statefulsets", "pods/log"]}]);
            json!({"spec": {"matchConstraints": {"resourceRules": rules}, "variables": [{"name": "v", "expression": "1"}],
                "validations": [{"expression": "true"}, {"expression": expression}]}})
        };
        let told = |group: &str, expression: &str| warnings(&policy(group, expression));
        let sound = "object.spec.replicas < 5 && object.metadata.name != '' && variables.v == 1";
        assert!(told("apps", sound).is_empty());
        let found = told("apps", "object.spec.replica < 5");
        assert_eq!((found.len(), found[0].field.as_str()), (1, "spec.validations[1].expression"));
        let text = &found[0].text;
        assert!(text.starts_with("apps/v1, Kind=Deployment: ERROR: "), "{text}");
        assert_eq!(text.matches("undefined field 'replica'").count(), 2, "{text}");
        assert!(told("*", "object.spec.replica < 5").is_empty(), "nobody knows what is meant");
        let strategy = told("apps", "object.spec.strategy.type == 'Recreate'");
        assert!(strategy[0].text.starts_with("apps/v1, Kind=StatefulSet: "), "Deployments have one");
    }
}
