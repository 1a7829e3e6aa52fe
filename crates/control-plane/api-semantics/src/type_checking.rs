//! Type checking of validating admission policies: compiles their expressions against the schemas of the
//! kinds that they match.
//!
//! It only warns: a policy may match different kinds, and test for a field before reading it.

use coracle_api::resource::{self, Gvk};
use coracle_api::schema::{self, Schema};
use serde_json::Value;

use crate::cel::{Program, Type};
use crate::view::{at, list, text};

/// Maximum number of kinds checked per policy (kube-controller-manager's figure). Further ones are skipped.
pub const KINDS_MAX: usize = 10;

/// A type checking warning about one expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    /// The expression's path, such as `spec.validations[0].expression`.
    pub field: String,
    /// The error for each failing kind, prefixed with that kind.
    pub text: String,
}

/// One version of a kind.
struct Kind<S> {
    gvk: Gvk,
    plural: String,
    schema: S,
}

/// Type-checks every validation of a policy against the kinds that it names: built-in ones, and those of the
/// CustomResourceDefinitions in `definitions`. Wildcards are skipped.
#[must_use]
pub fn warnings(policy: &Value, definitions: &[Value]) -> Vec<Warning> {
    let spec = at(policy, "spec");
    let custom: Vec<Kind<Schema>> = definitions.iter().flat_map(custom_kinds).collect();
    let mut kinds = known_kinds(&custom);
    let params = Gvk::parse(text(spec, "paramKind.apiVersion"), text(spec, "paramKind.kind"));
    let params = kinds.iter().find(|kind| Some(&kind.gvk) == params.as_ref());
    let params = params.map(|kind| Type::from_schema(kind.schema)).unwrap_or_default();
    kinds.retain(|kind| {
        rules_for(policy, &kind.gvk.group, &kind.plural)
            .any(|rule| names(rule, "apiVersions", &kind.gvk.version))
    });
    kinds.truncate(KINDS_MAX);
    let mut found = Vec::new();
    for (i, validation) in list(spec, "validations").iter().enumerate() {
        for name in ["expression", "messageExpression"] {
            let source = text(validation, name);
            let errors = kinds.iter().filter_map(|kind| type_error(source, kind, &params));
            let errors: Vec<String> = if source.is_empty() { Vec::new() } else { errors.collect() };
            if !errors.is_empty() {
                let field = format!("spec.validations[{i}].{name}");
                found.push(Warning { field, text: errors.join("\n") });
            }
        }
    }
    found
}

/// Whether a policy names a resource in a rule without wildcards.
#[must_use]
pub fn names_resource(policy: &Value, group: &str, plural: &str) -> bool {
    rules_for(policy, group, plural).next().is_some()
}

fn rules_for<'a>(policy: &'a Value, group: &'a str, plural: &'a str) -> impl Iterator<Item = &'a Value> {
    list(policy, "spec.matchConstraints.resourceRules").iter().filter(move |rule| {
        names(rule, "apiGroups", group)
            && names(rule, "resources", plural)
            && !names(rule, "apiGroups", "*")
            && !names(rule, "apiVersions", "*")
    })
}

fn names(rule: &Value, field: &str, name: &str) -> bool {
    list(rule, field).iter().any(|one| one == name)
}

/// The served versions of a CustomResourceDefinition.
fn custom_kinds(definition: &Value) -> impl Iterator<Item = Kind<Schema>> {
    let spec = at(definition, "spec");
    list(spec, "versions").iter().filter(|version| at(version, "served") == true).filter_map(|version| {
        let mut schema = schema::from_crd(at(version, "schema.openAPIV3Schema")).ok()?;
        // Unlike a CRD's own rules, policies can read all of `metadata`.
        schema.embedded = false;
        let [group, version, kind, plural] = [
            text(spec, "group"),
            text(version, "name"),
            text(spec, "names.kind"),
            text(spec, "names.plural"),
        ];
        let gvk = Gvk::new(group.to_owned(), version.to_owned(), kind.to_owned());
        Some(Kind { gvk, plural: plural.to_owned(), schema })
    })
}

/// The built-in and custom kinds, sorted by group, version and name.
fn known_kinds(custom: &[Kind<Schema>]) -> Vec<Kind<&Schema>> {
    let builtin = resource::builtin().iter().filter_map(|row| {
        Some(Kind { gvk: row.gvk(), plural: row.plural.to_string(), schema: schema::builtin(&row.schema)? })
    });
    let custom = custom.iter().map(|kind| Kind {
        gvk: kind.gvk.clone(),
        plural: kind.plural.clone(),
        schema: &kind.schema,
    });
    let mut kinds: Vec<_> = builtin.chain(custom).collect();
    kinds.sort_by_cached_key(|Kind { gvk, .. }| (gvk.group.clone(), gvk.version.clone(), gvk.kind.clone()));
    kinds
}

/// Returns the error of compiling an expression with `object` typed as `kind`. The other variables were
/// checked when the policy was written.
fn type_error<'s>(source: &str, kind: &Kind<&'s Schema>, params: &Type<'s>) -> Option<String> {
    let object = Type::from_schema(kind.schema);
    let mut variables = vec![("object", object.clone()), ("oldObject", object), ("params", params.clone())];
    let others = ["request", "authorizer", "namespaceObject", "variables"];
    variables.extend(others.map(|name| (name, Type::Dyn)));
    let error = Program::compile(source, &variables).err()?;
    Some(format!("{}: {}", kind.gvk, error.report))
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
        let reported = |group: &str, expression: &str| warnings(&policy(group, expression), &[]);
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
