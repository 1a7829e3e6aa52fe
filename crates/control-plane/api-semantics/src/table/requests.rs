//! Cells of admission policies, FlowSchemas and priority levels.

use coracle_api::meta;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::age::age;
use crate::view::{at, entries, has, int, list, text};

const UNSET: &str = "<unset>";
const NONE: &str = "<none>";

/// Name, Validations, ParamKind, Age.
pub(super) fn validating_policy(object: &Value, now: Timestamp) -> Vec<Value> {
    policy(object, "spec.validations", now)
}

/// Name, Mutations, ParamKind, Age.
pub(super) fn mutating_policy(object: &Value, now: Timestamp) -> Vec<Value> {
    policy(object, "spec.mutations", now)
}

fn policy(object: &Value, rules: &str, now: Timestamp) -> Vec<Value> {
    let kind = at(object, "spec.paramKind");
    let kind = if kind.is_null() {
        UNSET.to_owned()
    } else {
        format!("{}/{}", text(kind, "apiVersion"), text(kind, "kind"))
    };
    vec![json!(meta::name(object)), json!(list(object, rules).len()), json!(kind), json!(age(object, now))]
}

/// Name, PolicyName, ParamRef, Age.
pub(super) fn policy_binding(object: &Value, now: Timestamp) -> Vec<Value> {
    let reference = at(object, "spec.paramRef");
    let parameters = match (text(reference, "namespace"), text(reference, "name")) {
        (_, "") if has(reference, "selector") => go_selector(at(reference, "selector")),
        (_, "") => UNSET.to_owned(),
        // Whether the parameter lives in a namespace at all is not known here.
        ("", name) => format!("*/{name}"),
        (namespace, name) => format!("{namespace}/{name}"),
    };
    vec![
        json!(meta::name(object)),
        json!(text(object, "spec.policyName")),
        json!(parameters),
        json!(age(object, now)),
    ]
}

/// A label selector as Go writes the struct.
fn go_selector(selector: &Value) -> String {
    let labels: String = entries(selector, "matchLabels")
        .map(|(key, value)| format!("{key}: {},", value.as_str().unwrap_or_default()))
        .collect();
    let expressions: String = list(selector, "matchExpressions")
        .iter()
        .map(|one| {
            let values: Vec<&str> = list(one, "values").iter().filter_map(Value::as_str).collect();
            let key = text(one, "key");
            let operator = text(one, "operator");
            format!(
                "LabelSelectorRequirement{{Key:{key},Operator:{operator},Values:[{}],}},",
                values.join(" ")
            )
        })
        .collect();
    format!(
        "&LabelSelector{{MatchLabels:map[string]string{{{labels}}},\
         MatchExpressions:[]LabelSelectorRequirement{{{expressions}}},}}"
    )
}

/// The sort key of a FlowSchema.
pub(super) fn precedence(schema: &Value) -> (i64, &str) {
    (int(schema, "spec.matchingPrecedence").unwrap_or_default(), meta::name(schema))
}

/// Name, PriorityLevel, MatchingPrecedence, DistinguisherMethod, Age, MissingPL.
pub(super) fn flow_schema(object: &Value, now: Timestamp) -> Vec<Value> {
    let method = at(object, "spec.distinguisherMethod");
    let dangling = list(object, "status.conditions").iter().find(|c| text(c, "type") == "Dangling");
    vec![
        json!(meta::name(object)),
        json!(text(object, "spec.priorityLevelConfiguration.name")),
        json!(precedence(object).0),
        json!(if method.is_null() { NONE } else { text(method, "type") }),
        json!(age(object, now)),
        json!(dangling.map_or("?", |condition| text(condition, "status"))),
    ]
}

/// Name, Type, NominalConcurrencyShares, Queues, HandSize, QueueLengthLimit, Age.
pub(super) fn priority_level(object: &Value, now: Timestamp) -> Vec<Value> {
    let limited = at(object, "spec.limited");
    let queuing = at(limited, "limitResponse.queuing");
    let number = |of: &Value, name: &str| match of {
        Value::Null => json!(NONE),
        _ => json!(int(of, name).unwrap_or_default()),
    };
    vec![
        json!(meta::name(object)),
        json!(text(object, "spec.type")),
        number(limited, "nominalConcurrencyShares"),
        number(queuing, "queues"),
        number(queuing, "handSize"),
        number(queuing, "queueLengthLimit"),
        json!(age(object, now)),
    ]
}
