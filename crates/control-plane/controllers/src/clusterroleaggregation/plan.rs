//! Aggregated ClusterRoles: the rules of a role with an `aggregationRule` are those of the roles that
//! it selects.

use std::collections::HashSet;
use std::sync::Arc;

use coracle_objects::action::{Plan, Write};
use coracle_objects::object;
use jiff::Timestamp;
use k8s_openapi::api::rbac::v1::ClusterRole;
use serde_json::json;

/// The field manager of `rules`, so that others who apply the role can omit them.
const MANAGER: &str = "clusterrole-aggregation-controller";

/// An aggregated role and the roles that it can select.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// The role.
    pub role: Arc<ClusterRole>,
    /// All ClusterRoles.
    pub roles: Vec<Arc<ClusterRole>>,
}

/// Plans an update of the role's rules if they differ from the aggregated ones.
#[must_use]
pub fn plan(snapshot: &Snapshot, _now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let Snapshot { role, roles } = snapshot;
    let Some(aggregation) = &role.aggregation_rule else { return plan };
    let mut others: Vec<&Arc<ClusterRole>> =
        roles.iter().filter(|other| other.metadata.name != role.metadata.name).collect();
    others.sort_by(|a, b| a.metadata.name.cmp(&b.metadata.name));
    let mut rules = Vec::new();
    let mut seen = HashSet::new();
    for selector in aggregation.cluster_role_selectors.iter().flatten() {
        let selected =
            others.iter().filter(|other| object::selects(selector, other.metadata.labels.as_ref()));
        for rule in selected.flat_map(|other| other.rules.iter().flatten()) {
            if seen.insert(json!(rule).to_string()) {
                rules.push(rule.clone());
            }
        }
    }
    if rules != role.rules.clone().unwrap_or_default() {
        plan.write(Write::apply(&**role, MANAGER, "rules", json!(rules)));
    }
    plan
}

#[cfg(test)]
mod tests {
    use coracle_objects::action::Patch;
    use serde_json::Value;

    use super::*;

    fn role(value: Value) -> Arc<ClusterRole> {
        Arc::new(serde_json::from_value(value).unwrap())
    }

    fn part(name: &str, verb: &str, label: &str) -> Arc<ClusterRole> {
        role(json!({"metadata": {"name": name, "labels": {"part-of": label}}, "rules": [{"verbs": [verb]}]}))
    }

    #[test]
    fn aggregates_unique_rules_in_name_order() {
        let whole = |rules: Value| {
            role(json!({"metadata": {"name": "whole", "labels": {"part-of": "x"}}, "rules": rules,
                "aggregationRule": {"clusterRoleSelectors": [{"matchLabels": {"part-of": "x"}}]}}))
        };
        let parts = vec![
            part("b", "list", "x"),
            part("a", "get", "x"),
            part("c", "get", "x"),
            part("d", "watch", "y"),
        ];
        let snapshot = Snapshot { role: whole(json!([{"verbs": ["delete"]}])), roles: parts.clone() };
        let plan = plan(&snapshot, Timestamp::UNIX_EPOCH);
        let Some(Write::Patch { patch: Patch::Apply { object, .. }, .. }) = plan.writes().next() else {
            panic!("{plan:?}")
        };
        assert_eq!(object["rules"], json!([{"verbs": ["get"]}, {"verbs": ["list"]}]));
        let settled = Snapshot { role: whole(object["rules"].clone()), roles: parts };
        assert_eq!(super::plan(&settled, Timestamp::UNIX_EPOCH), Plan::default());
    }
}
