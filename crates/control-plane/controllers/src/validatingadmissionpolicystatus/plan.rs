//! ValidatingAdmissionPolicies: writes the type checking results to the status, once per generation.

use coracle_api_semantics::type_checking;
use coracle_json::ToJson as _;
use coracle_objects::action::{Plan, Write};
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicy;
use serde_json::{Value, json};

/// The field manager of the status.
const MANAGER: &str = "validatingadmissionpolicy-status";
/// Maximum CustomResourceDefinitions read to find the kind of a policy's parameters, since schemas can be large.
/// If it is not among them, `params` is not type-checked.
const PARAMS_CANDIDATES_MAX: usize = 20;

/// Whether a policy's generation has not been type-checked yet.
#[must_use]
pub fn needs_check(policy: &ValidatingAdmissionPolicy) -> bool {
    let seen = policy.status.as_ref().and_then(|status| status.observed_generation).unwrap_or_default();
    policy.metadata.generation.unwrap_or_default() > seen && !object::is_deleting(&policy.metadata)
}

/// Selects the CustomResourceDefinitions that type checking needs, from the names of all.
#[must_use]
pub fn needed_definitions<'a>(policy: &Value, names: &[&'a str]) -> Vec<&'a str> {
    let params_version = policy["spec"]["paramKind"]["apiVersion"].as_str().unwrap_or_default();
    let params_group = params_version.split_once('/').map(|(group, _)| group);
    let parsed = || names.iter().filter_map(|name| Some((*name, name.split_once('.')?)));
    let matched =
        parsed().filter(|(_, (plural, group))| type_checking::names_resource(policy, group, plural));
    // A name does not reveal the kind, so any definition in the group may be that of the parameters.
    let params = parsed().filter(|(_, (_, group))| Some(*group) == params_group).take(PARAMS_CANDIDATES_MAX);
    let mut needed: Vec<&str> =
        matched.take(type_checking::KINDS_MAX).chain(params).map(|(name, _)| name).collect();
    needed.sort_unstable();
    needed.dedup();
    needed
}

/// Type-checks a policy whose generation is new and plans the status update. `definitions` are those of
/// [`needed_definitions`].
#[must_use]
pub fn plan(policy: &ValidatingAdmissionPolicy, definitions: &[Value], _now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    if !needs_check(policy) {
        return plan;
    }
    let generation = policy.metadata.generation.unwrap_or_default();
    let encoded = match policy.to_value() {
        Ok(encoded) => encoded,
        Err(error) => {
            plan.write(Write::unencodable(policy, &error));
            return plan;
        }
    };
    let warnings: Vec<Value> = type_checking::warnings(&encoded, definitions)
        .into_iter()
        .map(|warning| json!({ "fieldRef": warning.field, "warning": warning.text }))
        .collect();
    let found = if warnings.is_empty() { json!({}) } else { json!({ "expressionWarnings": warnings }) };
    let status = json!({ "observedGeneration": generation, "typeChecking": found });
    plan.write(Write::apply_status(policy, MANAGER, status));
    plan
}

#[cfg(test)]
mod tests {
    use coracle_objects::action::Patch;

    use super::*;

    #[test]
    fn each_generation_is_checked_once() {
        let policy = |generation: i64, seen: Value, expression: &str| {
            let rules = json!([{"apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments"], "operations": ["CREATE"]}]);
            let policy = json!({"metadata": {"name": "p", "generation": generation}, "status": seen,
                "spec": {"matchConstraints": {"resourceRules": rules}, "validations": [{"expression": expression}]}});
            serde_json::from_value::<ValidatingAdmissionPolicy>(policy).unwrap()
        };
        let stated = |policy: &ValidatingAdmissionPolicy| {
            let plan = plan(policy, &[], Timestamp::UNIX_EPOCH);
            plan.writes().next().map(|write| match write {
                Write::Patch { patch: Patch::Apply { object, .. }, .. } => object["status"].clone(),
                other => panic!("{other:?}"),
            })
        };
        let sound = stated(&policy(1, json!({}), "object.spec.replicas < 5")).unwrap();
        assert_eq!(sound, json!({"observedGeneration": 1, "typeChecking": {}}));
        assert_eq!(stated(&policy(1, sound.clone(), "true")), None);
        let wrong = stated(&policy(2, sound, "object.spec.replica < 5")).unwrap();
        assert_eq!(
            wrong["typeChecking"]["expressionWarnings"][0]["fieldRef"],
            "spec.validations[0].expression"
        );
    }
}
