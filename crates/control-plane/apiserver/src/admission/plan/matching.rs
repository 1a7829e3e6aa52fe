//! `matchConstraints` and `matchResources`: whether an admission policy applies to a request.

use coracle_api::meta;
use coracle_api::selector::LabelSelector;
use serde_json::Value;

use super::{list, text};

/// The request attributes that rules match against.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// `CREATE`, `UPDATE` or `DELETE`.
    pub operation: &'a str,
    /// The API group.
    pub group: &'a str,
    /// The version.
    pub version: &'a str,
    /// The plural.
    pub plural: &'a str,
    /// The subresource; empty for the object itself.
    pub subresource: &'a str,
    /// The name of the object.
    pub name: &'a str,
    /// The namespace of the object, if it has one.
    pub namespace: Option<&'a Value>,
    /// The object; `None` for deletions.
    pub object: Option<&'a Value>,
    /// The stored object; `None` for creations.
    pub old: Option<&'a Value>,
}

/// Whether `criteria`, a `MatchResources`, matches a request. Absent criteria match everything.
#[must_use]
pub fn matches_request(criteria: Option<&Value>, request: &Request<'_>) -> bool {
    let Some(criteria) = criteria.filter(|criteria| !criteria.is_null()) else { return true };
    let rules = list(criteria, "/resourceRules");
    (rules.is_empty() || rules.iter().any(|rule| rule_matches(rule, request)))
        && !list(criteria, "/excludeResourceRules").iter().any(|rule| rule_matches(rule, request))
        && namespace_matches(criteria, request)
        && object_matches(criteria, request)
}

fn rule_matches(rule: &Value, request: &Request<'_>) -> bool {
    let any = |key: &str, desired: &str| {
        list(rule, key).iter().filter_map(Value::as_str).any(|one| one == "*" || one == desired)
    };
    let resource = match request.subresource {
        "" => request.plural.to_owned(),
        part => format!("{}/{part}", request.plural),
    };
    let matches_resource = |one: &str| match one.split_once('/') {
        None => one == resource || (one == "*" && request.subresource.is_empty()),
        Some((plural, part)) => {
            (plural == "*" || plural == request.plural)
                && ((part == "*" && plural != "*") || part == request.subresource || one == "*/*")
        }
    };
    let names = list(rule, "/resourceNames");
    let is_namespaced = request.namespace.is_some();
    any("/operations", request.operation)
        && any("/apiGroups", request.group)
        && any("/apiVersions", request.version)
        && list(rule, "/resources").iter().filter_map(Value::as_str).any(matches_resource)
        && (names.is_empty() || names.iter().any(|name| name.as_str() == Some(request.name)))
        && match text(rule, "/scope") {
            "Namespaced" => is_namespaced,
            "Cluster" => !is_namespaced,
            _ => true,
        }
}

fn namespace_matches(criteria: &Value, request: &Request<'_>) -> bool {
    let Some(selector) = criteria.get("namespaceSelector").filter(|selector| !selector.is_null()) else {
        return true;
    };
    // A Namespace is matched by its own labels; other cluster-scoped objects always match.
    let subject = match request.namespace {
        None if request.group.is_empty() && request.plural == "namespaces" => request.object.or(request.old),
        namespace => namespace,
    };
    subject.is_none_or(|namespace| selects(selector, namespace))
}

fn object_matches(criteria: &Value, request: &Request<'_>) -> bool {
    let Some(selector) = criteria.get("objectSelector").filter(|selector| !selector.is_null()) else {
        return true;
    };
    [request.object, request.old].into_iter().flatten().any(|object| selects(selector, object))
}

/// Whether a selector matches an object's labels. An invalid selector matches nothing.
fn selects(selector: &Value, object: &Value) -> bool {
    let labels = meta::labels(object).cloned().unwrap_or_default();
    LabelSelector::from_json(selector).is_ok_and(|selector| selector.matches(&labels))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn rules_match_listed_resources() {
        let namespace = json!({"metadata": {"name": "n", "labels": {"a": "b"}}});
        let object = json!({"metadata": {"name": "o", "labels": {"x": "y"}}});
        let request = Request {
            operation: "CREATE",
            group: "apps",
            version: "v1",
            plural: "deployments",
            subresource: "",
            name: "o",
            namespace: Some(&namespace),
            object: Some(&object),
            old: None,
        };
        let rule = |operations: Value, resources: Value| {
            json!({"resourceRules": [{"operations": operations, "apiGroups": ["apps"], "apiVersions": ["*"],
                "resources": resources}]})
        };
        let mut picky = rule(json!(["*"]), json!(["*"]));
        picky["namespaceSelector"] = json!({"matchLabels": {"a": "c"}});
        let mut excluding = rule(json!(["*"]), json!(["*"]));
        excluding["excludeResourceRules"] = excluding["resourceRules"].clone();
        let mut by_label = rule(json!(["CREATE"]), json!(["deployments"]));
        by_label["objectSelector"] = json!({"matchExpressions": [{"key": "x", "operator": "Exists"}]});
        let rows = [
            (rule(json!(["CREATE", "UPDATE"]), json!(["deployments"])), true),
            (rule(json!(["DELETE"]), json!(["deployments"])), false),
            (rule(json!(["*"]), json!(["deployments/status"])), false),
            (rule(json!(["*"]), json!(["*/*"])), true),
            (picky, false),
            (excluding, false),
            (by_label, true),
            (json!({}), true),
        ];
        for (criteria, want) in rows {
            assert_eq!(matches_request(Some(&criteria), &request), want, "{criteria}");
        }
        let scale = Request { subresource: "scale", ..request };
        assert!(matches_request(Some(&rule(json!(["*"]), json!(["deployments/*"]))), &scale));
        assert!(!matches_request(Some(&rule(json!(["*"]), json!(["*"]))), &scale));
    }
}
