//! ValidatingAdmissionPolicies: writes the type checking results to the status, once per generation.

use coracle_machinery::type_checking;
use jiff::Timestamp;
use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicy;
use serde_json::{Value, json};

use crate::action::{Plan, Write};
use crate::object;

/// The field manager of the status.
const MANAGER: &str = "validatingadmissionpolicy-status";

/// Type-checks a policy whose generation is new and plans the status update.
#[must_use]
pub fn plan(policy: &ValidatingAdmissionPolicy, _now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let generation = policy.metadata.generation.unwrap_or_default();
    let seen = policy.status.as_ref().and_then(|status| status.observed_generation).unwrap_or_default();
    if generation <= seen || object::is_deleting(&policy.metadata) {
        return plan;
    }
    let warnings: Vec<Value> = type_checking::warnings(&json!(policy))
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
    use super::*;
    use crate::action::Patch;

    #[test]
    fn each_generation_is_checked_once() {
        let policy = |generation: i64, seen: Value, expression: &str| {
            let rules = json!([{"apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments"], "operations": ["CREATE"]}]);
            let policy = json!({"metadata": {"name": "p", "generation": generation}, "status": seen,
                "spec": {"matchConstraints": {"resourceRules": rules}, "validations": [{"expression": expression}]}});
            serde_json::from_value::<ValidatingAdmissionPolicy>(policy).unwrap()
        };
        let stated = |policy: &ValidatingAdmissionPolicy| {
            let plan = plan(policy, Timestamp::UNIX_EPOCH);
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
