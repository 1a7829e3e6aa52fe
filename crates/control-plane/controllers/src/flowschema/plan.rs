//! FlowSchemas: the `Dangling` condition reports that the referenced priority level does not exist. A
//! dangling schema classifies no requests.

use std::sync::Arc;

use coracle_objects::action::{Plan, Write};
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::flowcontrol::v1::{FlowSchema, FlowSchemaCondition, FlowSchemaStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::json;

/// The condition that is true if the priority level is missing.
const DANGLING: &str = "Dangling";
/// The field manager that kube-apiserver uses for this condition.
const MANAGER: &str = "api-priority-and-fairness-config-consumer-v1";

/// A schema, and whether its priority level exists.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// The schema.
    pub schema: Arc<FlowSchema>,
    /// Whether there is such a PriorityLevelConfiguration.
    pub has_level: bool,
}

/// The name of a schema's priority level.
#[must_use]
pub fn priority_level_name(schema: &FlowSchema) -> &str {
    &schema.spec.priority_level_configuration.name
}

/// Plans the update of a schema's `Dangling` condition.
#[must_use]
pub fn plan(snapshot: &Snapshot, now: Timestamp) -> Plan {
    let Snapshot { schema, has_level } = snapshot;
    let mut plan = Plan::default();
    if object::is_deleting(&schema.metadata) {
        return plan;
    }
    let desired = dangling_condition(schema, *has_level);
    let mut reported = schema.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let is_current = reported
        .any(|existing| FlowSchemaCondition { last_transition_time: None, ..existing.clone() } == desired);
    if !is_current {
        let condition = FlowSchemaCondition { last_transition_time: Some(Time(now)), ..desired };
        let status = FlowSchemaStatus { conditions: Some(vec![condition]) };
        plan.write(Write::apply_status(&**schema, MANAGER, json!(status)));
    }
    plan
}

/// The `Dangling` condition, without a transition time.
fn dangling_condition(schema: &FlowSchema, has_level: bool) -> FlowSchemaCondition {
    let (status, reason, end) = if has_level {
        ("False", "Found", "and it exists")
    } else {
        ("True", "NotFound", "but there is no such object")
    };
    let message = format!(
        "This FlowSchema references the PriorityLevelConfiguration object named {:?} {end}",
        priority_level_name(schema)
    );
    FlowSchemaCondition {
        type_: DANGLING.to_owned(),
        status: Some(status.to_owned()),
        reason: Some(reason.to_owned()),
        message: Some(message),
        last_transition_time: None,
    }
}

#[cfg(test)]
mod tests {
    use coracle_objects::action::Patch;
    use serde_json::Value;

    use super::*;

    fn snapshot(status: Value, has_level: bool) -> Snapshot {
        let schema = json!({"metadata": {"name": "s"}, "status": status,
            "spec": {"priorityLevelConfiguration": {"name": "l"}, "matchingPrecedence": 9}});
        Snapshot { schema: Arc::new(serde_json::from_value(schema).unwrap()), has_level }
    }

    fn stated(snapshot: &Snapshot) -> Option<Value> {
        let plan = plan(snapshot, Timestamp::UNIX_EPOCH);
        plan.writes().next().map(|write| match write {
            Write::Patch { patch: Patch::Apply { object, .. }, .. } => object["status"].clone(),
            other => panic!("{other:?}"),
        })
    }

    #[test]
    fn condition_reports_dangling_priority_level() {
        let found = stated(&snapshot(json!({}), true)).unwrap();
        let condition = &found["conditions"][0];
        assert_eq!((&condition["status"], &condition["reason"]), (&json!("False"), &json!("Found")));
        let message =
            "This FlowSchema references the PriorityLevelConfiguration object named \"l\" and it exists";
        assert_eq!(condition["message"], message);
        assert_eq!(stated(&snapshot(found.clone(), true)), None, "once");
        let missing = stated(&snapshot(found, false)).unwrap();
        assert_eq!(
            (&missing["conditions"][0]["status"], missing["conditions"].as_array().unwrap().len()),
            (&json!("True"), 1)
        );
    }
}
