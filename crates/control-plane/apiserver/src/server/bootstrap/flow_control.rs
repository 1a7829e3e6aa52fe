//! The default PriorityLevelConfigurations and FlowSchemas, as in kube-apiserver.

use coracle_api::meta;
use coracle_api_semantics::kinds;
use serde_json::{Value, json};

use super::RequiredObject;
use crate::server::flow_control::plan::GROUP;

/// Name, shares, percentage that may be lent, queues and hand size.
const LEVELS: [(&str, u32, u32, u32, u32); 6] = [
    ("system", 30, 33, 64, 6),
    ("node-high", 40, 25, 64, 6),
    ("leader-election", 10, 0, 16, 4),
    ("workload-high", 40, 50, 128, 6),
    ("workload-low", 100, 90, 128, 6),
    ("global-default", 20, 50, 128, 6),
];
/// The field manager that kube-apiserver uses for these objects.
const MANAGER: &str = "api-priority-and-fairness-config-producer-v1";
/// The annotation that specifies whether the server or a user controls the spec.
const AUTOUPDATE: &str = "apf.kubernetes.io/autoupdate-spec";
/// Requests that may wait in one queue.
const QUEUE_LENGTH: u32 = 50;

/// Levels and schemas.
pub(super) fn desired_objects() -> Vec<RequiredObject> {
    let limited = LEVELS.into_iter().map(|(name, shares, lendable, queues, hand)| {
        let queuing = json!({ "queues": queues, "handSize": hand, "queueLengthLimit": QUEUE_LENGTH });
        let response = json!({ "type": "Queue", "queuing": queuing });
        let limited =
            json!({ "nominalConcurrencyShares": shares, "lendablePercent": lendable, "limitResponse": response });
        level(name, json!({ "type": "Limited", "limited": limited }))
    });
    limited.chain(mandatory()).chain(schemas()).collect()
}

/// The mandatory `exempt` and `catch-all` objects.
fn mandatory() -> impl Iterator<Item = RequiredObject> {
    let kinds =
        [("prioritylevelconfigurations", "PriorityLevelConfiguration"), ("flowschemas", "FlowSchema")];
    let both =
        kinds.into_iter().flat_map(|(plural, kind)| ["exempt", "catch-all"].map(|name| (plural, kind, name)));
    both.filter_map(|(plural, kind, name)| {
        let object = object(plural, kind, name, kinds::fixed_flow_spec(kind, name)?);
        Some(RequiredObject { reconcile: reconcile_mandatory, ..object })
    })
}

/// Resets a mandatory object's spec, except `spec.exempt`.
fn reconcile_mandatory(stored: &Value, desired: &Value) -> Option<Value> {
    reconcile_spec(stored, desired, true)
}

/// Resets a suggested object's spec unless a user controls it: according to the annotation or, failing that,
/// because it was edited.
fn reconcile_suggested(stored: &Value, desired: &Value) -> Option<Value> {
    let is_untouched = stored.pointer("/metadata/generation").and_then(Value::as_i64) == Some(1);
    reconcile_spec(stored, desired, autoupdate_annotation(stored).unwrap_or(is_untouched))
}

fn reconcile_spec(stored: &Value, desired: &Value, autoupdate: bool) -> Option<Value> {
    let mut updated = stored.clone();
    if autoupdate {
        updated["spec"] = desired["spec"].clone();
        if let Some(exempt) = stored["spec"].get("exempt").filter(|_| desired["spec"].get("exempt").is_some())
        {
            updated["spec"]["exempt"] = exempt.clone();
        }
    }
    if autoupdate_annotation(stored) != Some(autoupdate) {
        updated["metadata"]["annotations"][AUTOUPDATE] = autoupdate.to_string().into();
    }
    (updated != *stored).then_some(updated)
}

/// Parses the annotation like Go's `strconv.ParseBool`.
fn autoupdate_annotation(stored: &Value) -> Option<bool> {
    match meta::annotation(stored, AUTOUPDATE)? {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

fn level(name: &str, spec: Value) -> RequiredObject {
    object("prioritylevelconfigurations", "PriorityLevelConfiguration", name, spec)
}

fn object(plural: &'static str, kind: &str, name: &str, spec: Value) -> RequiredObject {
    let value = json!({
        "apiVersion": format!("{GROUP}/v1"),
        "kind": kind,
        "metadata": { "name": name, "annotations": { AUTOUPDATE: "true" } },
        "spec": spec,
    });
    RequiredObject {
        manager: MANAGER,
        reconcile: reconcile_suggested,
        ..RequiredObject::create_only(GROUP, plural, value)
    }
}

fn schemas() -> Vec<RequiredObject> {
    let user = |name: &str| json!({ "kind": "User", "user": { "name": name } });
    let group = |name: &str| json!({ "kind": "Group", "group": { "name": name } });
    let account = |name: &str| json!({ "kind": "ServiceAccount", "serviceAccount": { "namespace": "kube-system", "name": name } });
    let everybody = || vec![group("system:unauthenticated"), group("system:authenticated")];
    let manager = "system:kube-controller-manager";
    let scheduler = "system:kube-scheduler";
    let by_user = Some("ByUser");
    let by_namespace = Some("ByNamespace");
    let probes = Some(json!([{ "verbs": ["get"], "nonResourceURLs": ["/healthz", "/readyz", "/livez"] }]));
    let leader = vec![rule(&["get", "create", "update"], "coordination.k8s.io", &["leases"], false)];
    let nodes = vec![
        rule(&["*"], "", &["nodes", "nodes/status"], true),
        rule(&["*"], "coordination.k8s.io", &["leases"], false),
    ];
    vec![
        schema("probes", 2, "exempt", None, everybody(), Vec::new(), probes),
        schema(
            "system-leader-election",
            100,
            "leader-election",
            by_user,
            vec![user(manager), user(scheduler), account("*")],
            leader,
            None,
        ),
        schema("system-node-high", 400, "node-high", by_user, vec![group("system:nodes")], nodes, None),
        match_all("system-nodes", 500, "system", by_user, vec![group("system:nodes")]),
        match_all("kube-controller-manager", 800, "workload-high", by_namespace, vec![user(manager)]),
        match_all("kube-scheduler", 800, "workload-high", by_namespace, vec![user(scheduler)]),
        match_all("kube-system-service-accounts", 900, "workload-high", by_namespace, vec![account("*")]),
        match_all("service-accounts", 9000, "workload-low", by_user, vec![group("system:serviceaccounts")]),
        match_all("global-default", 9900, "global-default", by_user, everybody()),
    ]
}

/// A FlowSchema that matches every request of its subjects.
fn match_all(
    name: &str,
    precedence: u32,
    level: &str,
    distinguisher: Option<&str>,
    subjects: Vec<Value>,
) -> RequiredObject {
    let resources = vec![rule(&["*"], "*", &["*"], true)];
    let paths = Some(json!([{ "verbs": ["*"], "nonResourceURLs": ["*"] }]));
    schema(name, precedence, level, distinguisher, subjects, resources, paths)
}

/// A rule for resources in any namespace, and for cluster-scoped ones if `cluster_wide`.
fn rule(verbs: &[&str], group: &str, resources: &[&str], cluster_wide: bool) -> Value {
    let mut rule =
        json!({ "verbs": verbs, "apiGroups": [group], "resources": resources, "namespaces": ["*"] });
    if cluster_wide {
        rule["clusterScope"] = json!(true);
    }
    rule
}

fn schema(
    name: &str,
    precedence: u32,
    level: &str,
    distinguisher: Option<&str>,
    subjects: Vec<Value>,
    resources: Vec<Value>,
    paths: Option<Value>,
) -> RequiredObject {
    let mut rule = json!({ "subjects": subjects });
    if !resources.is_empty() {
        rule["resourceRules"] = Value::Array(resources);
    }
    if let Some(paths) = paths {
        rule["nonResourceRules"] = paths;
    }
    let mut spec = json!({
        "priorityLevelConfiguration": { "name": level },
        "matchingPrecedence": precedence,
        "rules": [rule],
    });
    if let Some(distinguisher) = distinguisher {
        spec["distinguisherMethod"] = json!({ "type": distinguisher });
    }
    object("flowschemas", "FlowSchema", name, spec)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preserves_user_managed_objects() {
        let suggested = level("workload-low", json!({ "type": "Limited" }));
        let stored = |annotation: Option<&str>, generation: i64| {
            let mut stored = suggested.value.clone();
            stored["spec"] = json!({ "type": "theirs" });
            let annotations =
                annotation.map_or_else(|| json!({}), |reported| json!({ AUTOUPDATE: reported }));
            stored["metadata"] = json!({ "annotations": annotations, "generation": generation });
            stored
        };
        // Annotation and generation, then the expected spec type and annotation.
        let table = [
            (Some("true"), 5, Some(("Limited", "true"))),
            (Some("T"), 5, Some(("Limited", "T"))),
            (Some("false"), 1, None),
            (None, 1, Some(("Limited", "true"))),
            (None, 2, Some(("theirs", "false"))),
            (Some("maybe"), 2, Some(("theirs", "false"))),
        ];
        for (annotation, generation, expected) in table {
            let updated = (suggested.reconcile)(&stored(annotation, generation), &suggested.value);
            let facts = updated.as_ref().map(|updated| {
                let reported = meta::annotation(updated, AUTOUPDATE).unwrap_or_default();
                (updated["spec"]["type"].as_str().unwrap_or_default(), reported)
            });
            assert_eq!(facts, expected, "{annotation:?} {generation}");
        }
    }

    #[test]
    fn resets_mandatory_objects_except_exempt_limits() {
        let exempt = mandatory().find(|desired| desired.plural == "prioritylevelconfigurations").unwrap();
        let mut stored = exempt.value.clone();
        stored["spec"]["exempt"]["nominalConcurrencyShares"] = 7.into();
        assert_eq!((exempt.reconcile)(&stored, &exempt.value), None);
        let mut expected = stored.clone();
        stored["spec"]["type"] = "Limited".into();
        stored["metadata"]["annotations"][AUTOUPDATE] = "false".into();
        expected["metadata"]["annotations"][AUTOUPDATE] = "true".into();
        assert_eq!((exempt.reconcile)(&stored, &exempt.value), Some(expected));
    }
}
