//! Type checking of validating admission policies: compiles their expressions against the schemas of the
//! kinds that they match.
//!
//! It only warns: a policy may match different kinds, and test for a field before reading it.

use coracle_api::{Resource, resource, schema};
use serde_json::Value;

use crate::cel::{Program, Type};
use crate::view::{at, list, text};

/// Maximum number of kinds checked per policy (kube-controller-manager's figure).
const KINDS_MAX: usize = 10;

/// A type checking warning about one expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    /// The expression's path, such as `spec.validations[0].expression`.
    pub field: String,
    /// The error for each failing kind, prefixed with that kind.
    pub text: String,
}

/// Type-checks every validation of a policy against the built-in kinds that it names. Wildcards are skipped.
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
    let has = |field: &str, desired: &str| named(field).any(|name| name == desired);
    !named("apiGroups").chain(named("apiVersions")).any(|name| name.contains('*'))
        && has("apiGroups", &kind.group)
        && has("apiVersions", &kind.version)
        && has("resources", &kind.plural)
}

/// Returns the error of compiling an expression with `object` typed as `kind`. The other variables were
/// checked when the policy was written.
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
    fn type_checks_each_matched_kind() {
        let policy = |group: &str, expression: &str| {
            let rules = json!([{"apiGroups": [group], "apiVersions": ["v1"], "resources": ["deployments", "statefulsets", "pods/log"]}]);
            json!({"spec": {"matchConstraints": {"resourceRules": rules}, "variables": [{"name": "v", "expression": "1"}],
                "validations": [{"expression": "true"}, {"expression": expression}]}})
        };
        let reported = |group: &str, expression: &str| warnings(&policy(group, expression));
        let sound = "object.spec.replicas < 5 && object.metadata.name != '' && variables.v == 1";
        assert!(reported("apps", sound).is_empty());
        let found = reported("apps", "object.spec.replica < 5");
        assert_eq!((found.len(), found[0].field.as_str()), (1, "spec.validations[1].expression"));
        let text = &found[0].text;
        assert!(text.starts_with("apps/v1, Kind=Deployment: ERROR: "), "{text}");
        assert_eq!(text.matches("undefined field 'replica'").count(), 2, "{text}");
        assert!(reported("*", "object.spec.replica < 5").is_empty(), "unresolved kinds are not type checked");
        let strategy = reported("apps", "object.spec.strategy.type == 'Recreate'");
        assert!(strategy[0].text.starts_with("apps/v1, Kind=StatefulSet: "), "Deployments have one");
    }
}
