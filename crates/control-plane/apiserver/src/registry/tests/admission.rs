//! Rejections by admission plugins.

use super::*;

#[tokio::test]
async fn reports_all_invalid_pod_security_labels() {
    let (registry, _shutdown) = registry().await;
    let labels =
        json!({"pod-security.kubernetes.io/warn": "x", "pod-security.kubernetes.io/enforce-version": "1.2"});
    let wrong = json!({"metadata": {"name": "n", "labels": labels}});
    let rejected = send(&registry, Method::POST, "/api/v1/namespaces", wrong).await.unwrap_err();
    let causes = rejected.details.unwrap().causes;
    let fields: Vec<&str> = causes.iter().filter_map(|cause| cause.field.split('/').next_back()).collect();
    assert_eq!(fields, ["enforce-version]", "warn]"]);
}

#[tokio::test]
async fn node_cannot_create_lease_for_another_node() {
    let (registry, _shutdown) = registry().await;
    let make = async |name: &str| {
        let lease = json!({"metadata": {"name": name}, "spec": {}});
        let mut call = call(Method::POST, "/apis/coordination.k8s.io/v1/namespaces/ns/leases", &lease);
        call.user = UserInfo::new("system:node:a", ["system:nodes"]);
        registry.handle(&call).await
    };
    assert!(make("a").await.is_ok());
    assert_eq!(make("b").await.err().unwrap().code, 403);
}

#[tokio::test]
async fn escalation_check_precedes_other_errors() {
    let (registry, _shutdown) = registry().await;
    let write = async |method: Method, path: &str, rules: Value| {
        let uri = format!("/apis/rbac.authorization.k8s.io/v1/namespaces/ns/roles{path}");
        let mut call = call(method, &uri, &json!({"metadata": {"name": "r"}, "rules": rules}));
        call.user = UserInfo::new("ann", ["staff"]);
        registry.handle(&call).await
    };
    let code = |rejected: Result<Reply, Status>| rejected.err().map(|status| status.code);
    let pods = json!({"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]});
    assert_eq!(code(write(Method::POST, "", json!([])).await), None);
    assert_eq!(code(write(Method::POST, "", json!([])).await), Some(409));
    assert_eq!(code(write(Method::POST, "", json!([pods])).await), Some(403));
    assert_eq!(code(write(Method::PUT, "/r", json!([{}])).await), Some(422));
    assert_eq!(code(write(Method::PUT, "/r", json!([{}, pods])).await), Some(403));
}

#[tokio::test]
async fn system_priority_classes_cannot_be_deleted() {
    let (registry, _shutdown) = registry().await;
    let delete = async |name: &str| {
        let uri = format!("/apis/scheduling.k8s.io/v1/priorityclasses/{name}");
        registry.handle(&call(Method::DELETE, &uri, &Value::Null)).await
    };
    assert_eq!(delete("system-node-critical").await.err().unwrap().code, 403);
    assert_eq!(delete("mine").await.err().unwrap().code, 404);
}

#[tokio::test]
async fn failed_mutation_is_reported_without_affecting_others() {
    let (registry, _shutdown) = registry().await;
    let group = "/apis/admissionregistration.k8s.io/v1";
    let patch = |expression: &str| json!({"patchType": "JSONPatch", "jsonPatch": {"expression": expression}});
    let policy = |name: &str, failures: &str| {
        json!({"metadata": {"name": name}, "spec": {"reinvocationPolicy": "Never", "failurePolicy": failures,
            "matchConstraints": {"resourceRules": [{"apiGroups": [""], "apiVersions": ["v1"],
                "operations": ["CREATE"], "resources": ["configmaps"]}]},
            "mutations": [patch("[JSONPatch{op: 'add', path: object.data.none, value: 'x'}]"),
                patch("[JSONPatch{op: 'add', path: '/metadata/labels/seen', value: 'yes'}]")]}})
    };
    for (name, failures) in [("lax", "Ignore"), ("strict", "Fail")] {
        let policies = format!("{group}/mutatingadmissionpolicies");
        send(&registry, Method::POST, &policies, policy(name, failures)).await.unwrap();
        let binding = json!({"metadata": {"name": "b"}, "spec": {"policyName": name}});
        let bindings = format!("{group}/mutatingadmissionpolicybindings");
        send(&registry, Method::POST, &bindings, binding).await.unwrap();
        let created = send(&registry, Method::POST, MAPS, map(name, "x")).await;
        send(&registry, Method::DELETE, &format!("{bindings}/b"), Value::Null).await.unwrap();
        let rejected = match created {
            Ok(created) => {
                assert_eq!((name, &created["metadata"]["labels"]["seen"]), ("lax", &json!("yes")));
                continue;
            }
            Err(rejected) => rejected,
        };
        assert_eq!((name, rejected.code, rejected.reason.as_str()), ("strict", 403, "Invalid"));
        let reported = "policy 'strict' with binding 'b' denied request: expression ";
        assert!(rejected.message.starts_with(reported), "{}", rejected.message);
        assert_eq!(rejected.details.unwrap().causes.len(), 1);
    }
}

#[tokio::test]
async fn containers_that_a_policy_adds_get_the_token_of_their_pod() {
    let (registry, _shutdown) = registry().await;
    let group = "/apis/admissionregistration.k8s.io/v1";
    let add = "[JSONPatch{op: 'add', path: '/spec/containers/-', value: {'name': 'side', 'image': 'i'}}]";
    let policy = json!({"metadata": {"name": "p"}, "spec": {"reinvocationPolicy": "Never",
        "matchConstraints": {"resourceRules": [{"apiGroups": [""], "apiVersions": ["v1"],
            "operations": ["CREATE"], "resources": ["pods"]}]},
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": add}}]}});
    send(&registry, Method::POST, &format!("{group}/mutatingadmissionpolicies"), policy).await.unwrap();
    let binding = json!({"metadata": {"name": "b"}, "spec": {"policyName": "p"}});
    let bindings = format!("{group}/mutatingadmissionpolicybindings");
    send(&registry, Method::POST, &bindings, binding).await.unwrap();
    let account = json!({"metadata": {"name": "default"}});
    send(&registry, Method::POST, "/api/v1/namespaces/ns/serviceaccounts", account).await.unwrap();
    let pod = json!({"metadata": {"name": "x"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let created = send(&registry, Method::POST, "/api/v1/namespaces/ns/pods", pod).await.unwrap();
    let containers = &created["spec"]["containers"];
    assert_eq!(containers[1]["name"], "side");
    assert!(containers[0]["volumeMounts"].is_array());
    assert_eq!(containers[0]["volumeMounts"], containers[1]["volumeMounts"]);
    assert_eq!(created["spec"]["volumes"].as_array().map(Vec::len), Some(1));
}

#[tokio::test]
async fn a_policy_changes_objects_in_the_version_of_its_rules() {
    let (registry, _shutdown) = registry().await;
    let group = "/apis/admissionregistration.k8s.io/v1";
    let policy = json!({"metadata": {"name": "p"}, "spec": {"reinvocationPolicy": "Never",
        "matchConstraints": {"resourceRules": [{"apiGroups": ["autoscaling"], "apiVersions": ["v1"],
            "operations": ["CREATE"], "resources": ["horizontalpodautoscalers"]}]},
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression":
                "[JSONPatch{op: 'replace', path: '/spec/targetCPUUtilizationPercentage', value: 70}]"}},
            {"patchType": "ApplyConfiguration", "applyConfiguration": {"expression":
                "Object{spec: Object.spec{minReplicas: 2}}"}}]}});
    send(&registry, Method::POST, &format!("{group}/mutatingadmissionpolicies"), policy).await.unwrap();
    let binding = json!({"metadata": {"name": "b"}, "spec": {"policyName": "p"}});
    let bindings = format!("{group}/mutatingadmissionpolicybindings");
    send(&registry, Method::POST, &bindings, binding).await.unwrap();

    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"});
    let metric = json!({"type": "Resource", "resource": {"name": "cpu",
        "target": {"type": "Utilization", "averageUtilization": 50}}});
    let new = json!({"maxReplicas": 5, "scaleTargetRef": target, "metrics": [metric]});
    let old = json!({"maxReplicas": 5, "scaleTargetRef": target, "targetCPUUtilizationPercentage": 50});
    for (version, spec) in [("v2", new), ("v1", old)] {
        let uri = format!("/apis/autoscaling/{version}/namespaces/ns/horizontalpodautoscalers");
        let created = json!({"metadata": {"name": version}, "spec": spec});
        let created = send(&registry, Method::POST, &uri, created).await.unwrap();
        assert_eq!(created["apiVersion"], format!("autoscaling/{version}"));
        let uri = format!("/apis/autoscaling/v2/namespaces/ns/horizontalpodautoscalers/{version}");
        let spec = get(&registry, &uri).await.unwrap()["spec"].take();
        let desired = &spec["metrics"][0]["resource"]["target"]["averageUtilization"];
        assert_eq!((desired, &spec["minReplicas"]), (&json!(70), &json!(2)), "{version}");
    }
}

#[tokio::test]
async fn terminating_crd_rejects_new_objects() {
    let (registry, _shutdown) = registry().await;
    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    let definition = json!({"metadata": {"name": "lamps.gold.test"}, "spec": {"group": "gold.test", "scope": "Cluster",
        "names": {"plural": "lamps", "kind": "Lamp"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]}});
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    send(&registry, Method::POST, definitions, definition).await.unwrap();
    let lamp = |name: &str| {
        json!({"apiVersion": "gold.test/v1", "kind": "Lamp",
            "metadata": {"name": name, "finalizers": ["gold.test/held"]}})
    };
    let lamps = "/apis/gold.test/v1/lamps";
    send(&registry, Method::POST, lamps, lamp("desk")).await.unwrap();
    let uri = format!("{definitions}/lamps.gold.test");
    let ending = send(&registry, Method::DELETE, &uri, Value::Null).await.unwrap();
    assert_eq!(ending["status"]["conditions"][2]["type"], "Terminating");
    let rejected = send(&registry, Method::POST, lamps, lamp("hall")).await.unwrap_err();
    let reported = "lamps.gold.test \"hall\" is forbidden: create not allowed while custom resource definition is terminating";
    assert_eq!((rejected.code, rejected.message.as_str()), (403, reported));
}
