//! The default roles and bindings.
//!
//! [`roles`], [`controllers`], [`namespaced`] and [`bindings`] are the whole list. The roles for users
//! (`admin`, `edit`, `view`) are aggregations: their rules are those of the roles labeled for them, joined
//! here for a new cluster and by a controller later. Names, rules and subjects follow kube-apiserver's; what
//! Coracle needs besides is called `system:coracle:…`.

mod controllers;
mod namespaced;
mod roles;

use coracle_authorization::rbac::{GROUP, Rule, rules_of, uncovered_rules};
use serde_json::{Value, json};

use self::controllers::CONTROLLERS;
use self::roles::{APP_ROLES, CLUSTER_ROLES, aggregated, parse_rules};
use super::RequiredObject;

/// The label on default roles and bindings.
const BOOTSTRAP_LABEL: (&str, &str) = ("kubernetes.io/bootstrapping", "rbac-defaults");
/// Whether a default role or binding is brought up to date at start: anything but `false`.
const AUTOUPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";
/// The prefix of the labels that aggregated roles select.
const AGGREGATE_TO: &str = "rbac.authorization.k8s.io/aggregate-to-";

/// The name prefix of controller roles.
const CONTROLLER: &str = "system:controller:";
/// The group that may join as a worker.
const AGENTS: &str = "system:bootstrappers:coracle:agents";

/// All default roles and bindings. With `has_apps`, the roles for users include Apps.
pub(super) fn desired_objects(has_apps: bool) -> Vec<RequiredObject> {
    let roles = [CLUSTER_ROLES, if has_apps { APP_ROLES } else { &[] }].concat();
    let mut all = Vec::new();
    for (name, label, text) in &roles {
        let value = cluster_role(name, *label, &parse_rules(text));
        all.push(RequiredObject {
            reconcile: add_rules,
            ..RequiredObject::create_only(GROUP, "clusterroles", value)
        });
    }
    for (name, text) in CONTROLLERS {
        let role = format!("{CONTROLLER}{name}");
        let value = cluster_role(&role, None, &parse_rules(text));
        all.push(RequiredObject {
            reconcile: add_rules,
            ..RequiredObject::create_only(GROUP, "clusterroles", value)
        });
        let value = binding(&role, None, "ClusterRole", &role, &[account(name)]);
        all.push(RequiredObject {
            reconcile: add_subjects,
            ..RequiredObject::create_only(GROUP, "clusterrolebindings", value)
        });
    }
    // kube-apiserver leaves these rules to the aggregation controller. This server may run without it, so
    // they are filled in at creation. Rules removed later are not restored.
    for (name, label, role_rules) in aggregated(&roles) {
        let mut value = cluster_role(name, label, &role_rules);
        let selector = json!({ "matchLabels": { format!("{AGGREGATE_TO}{name}"): "true" } });
        value["aggregationRule"] = json!({ "clusterRoleSelectors": [selector] });
        all.push(RequiredObject::create_only(GROUP, "clusterroles", value));
    }
    for (name, role, subjects) in bindings() {
        let value = binding(name, None, "ClusterRole", role, &subjects);
        all.push(RequiredObject {
            reconcile: add_subjects,
            ..RequiredObject::create_only(GROUP, "clusterrolebindings", value)
        });
    }
    all.extend(namespaced::desired_objects());
    all
}

/// The default ClusterRoleBindings: name, role and subjects.
fn bindings() -> Vec<(&'static str, &'static str, Vec<Value>)> {
    vec![
        ("cluster-admin", "cluster-admin", vec![group("system:masters")]),
        ("system:discovery", "system:discovery", vec![group("system:authenticated")]),
        ("system:basic-user", "system:basic-user", vec![group("system:authenticated")]),
        (
            "system:coracle:server-discovery",
            "system:coracle:server-discovery",
            vec![group("system:authenticated")],
        ),
        (
            "system:public-info-viewer",
            "system:public-info-viewer",
            vec![group("system:authenticated"), group("system:unauthenticated")],
        ),
        (
            "system:service-account-issuer-discovery",
            "system:service-account-issuer-discovery",
            vec![group("system:serviceaccounts")],
        ),
        (
            "system:cluster-trust-bundle-discovery",
            "system:cluster-trust-bundle-discovery",
            vec![group("system:serviceaccounts")],
        ),
        ("system:monitoring", "system:monitoring", vec![group("system:monitoring")]),
        // The Node authorizer uses this role; it has no subjects.
        ("system:node", "system:node", Vec::new()),
        ("system:node-proxier", "system:node-proxier", vec![user("system:kube-proxy")]),
        (
            "system:coracle:network-policies",
            "system:coracle:network-policies",
            vec![user("system:kube-proxy")],
        ),
        ("system:coracle:gateway", "system:coracle:gateway", vec![user("system:kube-proxy")]),
        ("system:kube-dns", "system:kube-dns", vec![account("kube-dns")]),
        // A standalone worker uses its node credential for both kubelet and proxy.
        ("system:coracle:node-proxy", "system:coracle:node-proxy", vec![group("system:nodes")]),
        ("system:coracle:agent-joiner", "system:node-bootstrapper", vec![group(AGENTS)]),
        (
            "system:coracle:agent-approval",
            "system:certificates.k8s.io:certificatesigningrequests:nodeclient",
            vec![group(AGENTS)],
        ),
        (
            "system:coracle:node-client-renewal",
            "system:certificates.k8s.io:certificatesigningrequests:selfnodeclient",
            vec![group("system:nodes")],
        ),
        (
            "system:coracle:node-returner",
            "system:coracle:node-returner",
            vec![group("system:unauthenticated"), group("system:nodes")],
        ),
        ("system:coracle:node-server-renewal", "system:coracle:selfnodeserver", vec![group("system:nodes")]),
        (
            "system:coracle:server-joiner",
            "system:coracle:server-joiner",
            vec![group("system:bootstrappers:coracle:servers")],
        ),
        ("system:kube-scheduler", "system:kube-scheduler", vec![user("system:kube-scheduler")]),
        ("system:volume-scheduler", "system:volume-scheduler", vec![user("system:kube-scheduler")]),
        (
            "system:kube-controller-manager",
            "system:kube-controller-manager",
            vec![user("system:kube-controller-manager")],
        ),
        (
            "system:coracle:controllers",
            "system:coracle:controllers",
            vec![user("system:kube-controller-manager")],
        ),
    ]
}

fn metadata(name: &str, aggregate_to: Option<&str>) -> Value {
    let mut metadata = json!({
        "name": name,
        "labels": { BOOTSTRAP_LABEL.0: BOOTSTRAP_LABEL.1 },
        "annotations": { AUTOUPDATE: "true" },
    });
    if let Some(target) = aggregate_to {
        metadata["labels"][format!("{AGGREGATE_TO}{target}")] = "true".into();
    }
    metadata
}

fn cluster_role(name: &str, aggregate_to: Option<&str>, rules: &[Rule]) -> Value {
    json!({
        "apiVersion": format!("{GROUP}/v1"),
        "kind": "ClusterRole",
        "metadata": metadata(name, aggregate_to),
        "rules": rules,
    })
}

fn binding(name: &str, namespace: Option<&str>, role_kind: &str, role: &str, subjects: &[Value]) -> Value {
    let kind = if namespace.is_some() { "RoleBinding" } else { "ClusterRoleBinding" };
    let mut value = json!({
        "apiVersion": format!("{GROUP}/v1"),
        "kind": kind,
        "metadata": metadata(name, None),
        "roleRef": { "apiGroup": GROUP, "kind": role_kind, "name": role },
        "subjects": subjects,
    });
    if let Some(namespace) = namespace {
        value["metadata"]["namespace"] = namespace.into();
    }
    value
}

fn user(name: &str) -> Value {
    json!({ "kind": "User", "apiGroup": GROUP, "name": name })
}

fn account(name: &str) -> Value {
    json!({ "kind": "ServiceAccount", "name": name, "namespace": "kube-system" })
}

fn group(name: &str) -> Value {
    json!({ "kind": "Group", "apiGroup": GROUP, "name": name })
}

/// Adds missing default rules to a stored role and keeps extra ones. Setting the autoupdate annotation to
/// `false` opts out.
fn add_rules(stored: &Value, desired: &Value) -> Option<Value> {
    if stored["metadata"]["annotations"][AUTOUPDATE] == "false" {
        return None;
    }
    let owned = rules_of(stored);
    let missing: Vec<Rule> = {
        let owned: Vec<&Rule> = owned.iter().collect();
        rules_of(desired)
            .into_iter()
            .filter(|rule| !uncovered_rules(&owned, std::slice::from_ref(rule)).is_empty())
            .collect()
    };
    if missing.is_empty() {
        return None;
    }
    let mut updated = stored.clone();
    updated["rules"] = json!(owned.into_iter().chain(missing).collect::<Vec<_>>());
    Some(updated)
}

/// Adds missing default subjects to a stored binding, with the same opt-out.
fn add_subjects(stored: &Value, desired: &Value) -> Option<Value> {
    if stored["metadata"]["annotations"][AUTOUPDATE] == "false" {
        return None;
    }
    let subjects = |binding: &Value| binding["subjects"].as_array().cloned().unwrap_or_default();
    let mut updated = subjects(stored);
    let missing: Vec<Value> =
        subjects(desired).into_iter().filter(|subject| !updated.contains(subject)).collect();
    if missing.is_empty() {
        return None;
    }
    updated.extend(missing);
    let mut value = stored.clone();
    value["subjects"] = updated.into();
    Some(value)
}

#[cfg(test)]
mod tests {
    use coracle_authorization::rbac::{Attributes, Index, Target, binding_of};

    use super::*;

    fn index() -> Index {
        let mut index = Index::new();
        for desired in desired_objects(true) {
            let name = coracle_api::meta::name(&desired.value).to_owned();
            let namespace = Some(coracle_api::meta::namespace(&desired.value))
                .filter(|n| !n.is_empty())
                .map(str::to_owned);
            if desired.plural.ends_with("bindings") {
                let (subjects, role) = binding_of(&desired.value);
                index.set_binding(namespace.as_deref(), &name, &subjects, &role);
            } else {
                index.set_role(namespace.as_deref(), &name, rules_of(&desired.value));
            }
        }
        index
    }

    fn may(index: &Index, user: &str, groups: &[&str], verb: &str, at: &str) -> bool {
        let groups: Vec<String> = groups.iter().map(|g| (*g).to_owned()).collect();
        let target = match at.strip_prefix('/') {
            Some(_) => Target::Path(at),
            None => {
                let (group, resource) = at.split_once(' ').unwrap_or(("", at));
                let (plural, sub) = resource.split_once('/').map_or((resource, None), |(p, s)| (p, Some(s)));
                Target::Resource {
                    group,
                    plural,
                    subresource: sub,
                    namespace: Some("kube-system"),
                    name: Some("x"),
                }
            }
        };
        index.allows(&Attributes { user, groups: &groups, verb, target }).is_some()
    }

    #[test]
    fn a_default_binding_gets_new_subjects_and_keeps_others() {
        let desired = binding("b", None, "ClusterRole", "r", &[user("a"), group("g")]);
        let mut stored = binding("b", None, "ClusterRole", "r", &[user("theirs"), user("a")]);
        let updated = add_subjects(&stored, &desired).unwrap();
        assert_eq!(updated["subjects"], json!([user("theirs"), user("a"), group("g")]));
        assert_eq!(add_subjects(&updated, &desired), None);
        stored["metadata"]["annotations"][AUTOUPDATE] = "false".into();
        assert_eq!(add_subjects(&stored, &desired), None);
    }

    #[test]
    fn default_policy_authorizes_components_but_not_users() {
        let index = index();
        let table: &[(&str, &[&str], &str, &str, bool)] = &[
            ("system:kube-scheduler", &[], "create", "pods/binding", true),
            ("system:kube-scheduler", &[], "create", "coordination.k8s.io leases", true),
            ("system:kube-scheduler", &[], "update", "coordination.k8s.io leases", true),
            ("system:kube-scheduler", &[], "delete", "coordination.k8s.io leases", false),
            ("system:serviceaccount:kube-system:token-cleaner", &[], "delete", "secrets", true),
            ("system:serviceaccount:kube-system:bootstrap-signer", &[], "update", "configmaps", false),
            ("system:kube-scheduler", &[], "patch", "persistentvolumes", true),
            ("system:kube-scheduler", &[], "get", "secrets", false),
            ("system:kube-controller-manager", &[], "list", "stable.example.com crontabs", true),
            ("system:kube-controller-manager", &[], "create", "apps replicasets", true),
            ("system:kube-controller-manager", &[], "create", "pods", true),
            ("system:kube-controller-manager", &[], "patch", "nodes", true),
            ("system:kube-controller-manager", &[], "create", "secrets", true),
            ("system:serviceaccount:kube-system:job-controller", &[], "create", "pods", true),
            ("system:serviceaccount:kube-system:job-controller", &[], "create", "secrets", false),
            ("system:kube-proxy", &[], "watch", "discovery.k8s.io endpointslices", true),
            ("system:kube-proxy", &[], "watch", "networking.k8s.io networkpolicies", true),
            ("system:kube-proxy", &[], "watch", "pods", true),
            ("system:kube-proxy", &[], "create", "pods", false),
            ("system:node:a", &["system:nodes"], "watch", "nodes", false),
            ("system:node:a", &["system:nodes"], "watch", "discovery.k8s.io endpointslices", false),
            ("system:node:a", &["system:nodes"], "impersonate", "users", false),
            ("system:node:a", &["system:nodes"], "get", "secrets", false),
            ("ann", &["system:authenticated"], "get", "pods", false),
            ("ann", &["system:authenticated"], "get", "/apis", true),
            ("ann", &["system:authenticated"], "get", "/metrics", false),
            ("system:anonymous", &["system:unauthenticated"], "get", "/version", true),
            ("system:anonymous", &["system:unauthenticated"], "get", "/api", false),
            ("system:anonymous", &["system:unauthenticated"], "create", "pods", false),
        ];
        for (user, groups, verb, at, want) in table {
            assert_eq!(may(&index, user, groups, verb, at), *want, "{user} {verb} {at}");
        }
    }

    #[test]
    fn aggregated_roles_include_labeled_rules() {
        let index = index();
        let has = |role: &str, verb: &str, plural: &str| {
            let target =
                Target::Resource { group: "", plural, subresource: None, namespace: Some("n"), name: None };
            index.role(None, role).unwrap().iter().any(|rule| rule.allows(verb, &target))
        };
        assert!(
            has("view", "list", "pods") && !has("view", "list", "secrets") && !has("view", "create", "pods")
        );
        assert!(
            has("edit", "list", "pods") && has("edit", "create", "pods") && has("edit", "get", "secrets")
        );
        assert!(has("admin", "create", "pods") && has("admin", "get", "resourcequotas"));
    }

    // Threat model: Runs
    #[test]
    fn viewers_cannot_read_runs() {
        let index = index();
        let group = coracle_apps_types::GROUP;
        let target =
            Target::Resource { group, plural: "runs", subresource: None, namespace: Some("n"), name: None };
        let has = |role: &str, verb: &str| {
            index.role(None, role).unwrap().iter().any(|rule| rule.allows(verb, &target))
        };
        for verb in ["get", "list", "watch", "delete", "deletecollection"] {
            assert!(has("admin", verb) && has("edit", verb) && !has("view", verb), "{verb}");
        }
        for verb in ["create", "update", "patch"] {
            assert!(!has("admin", verb), "{verb}");
            assert!(
                may(&index, "system:kube-controller-manager", &[], verb, "apps.coracle.dev runs"),
                "{verb}"
            );
        }
    }

    #[test]
    fn only_missing_rules_are_added() {
        let desired = cluster_role("r", None, &parse_rules("get list | core | pods"));
        assert_eq!(add_rules(&desired, &desired), None);
        let mut more = desired.clone();
        more["rules"] = json!(parse_rules("get list watch | core | pods nodes"));
        assert_eq!(add_rules(&more, &desired), None, "administrator-added rules are preserved");
        let mut less = cluster_role("r", None, &parse_rules("get | core | pods"));
        assert_eq!(rules_of(&add_rules(&less, &desired).unwrap()).len(), 2);
        less["metadata"]["annotations"][AUTOUPDATE] = "false".into();
        assert_eq!(add_rules(&less, &desired), None);
    }
}
