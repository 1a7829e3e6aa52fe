//! Webhooks served over TLS by a separate test server.

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::*;

/// Denies objects labeled `bad` and adds a label to the rest.
fn respond(review: &Value) -> Value {
    let request = &review["request"];
    let mut response = json!({"uid": request["uid"], "allowed": true, "warnings": ["looked at"]});
    if request["object"]["metadata"]["labels"]["v"] == "bad" {
        response["allowed"] = json!(false);
        response["status"] = json!({"message": "no bad ones", "code": 409, "reason": "Conflict"});
    } else if request["operation"] == "CREATE" {
        let patch =
            json!([{"op": "add", "path": "/metadata/labels/seen", "value": request["userInfo"]["username"]}]);
        response["patch"] = STANDARD.encode(patch.to_string()).into();
        response["patchType"] = json!("JSONPatch");
    }
    json!({"kind": "AdmissionReview", "apiVersion": review["apiVersion"], "response": response})
}

/// Starts a webhook server and returns its `clientConfig`.
async fn serve() -> Value {
    let (url, ca_pem) = crate::testing::serve(|_, _, review| respond(review)).await;
    json!({"url": url, "caBundle": STANDARD.encode(ca_pem)})
}

fn configuration(kind: &str, client: &Value, extra: Value) -> Value {
    let mut webhook = json!({"name": "a.example.com", "clientConfig": client, "sideEffects": "None",
        "admissionReviewVersions": ["v2", "v1"], "timeoutSeconds": 5,
        "rules": [{"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}]});
    webhook.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
    json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": "w"}, "webhooks": [webhook]})
}

const MUTATING: &str = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations";
const VALIDATING: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";

#[tokio::test]
async fn webhooks_mutate_and_deny_writes() {
    let (registry, _shutdown) = registry().await;
    let client = serve().await;
    let mutating = configuration("MutatingWebhookConfiguration", &client, json!({}));
    send(&registry, Method::POST, MUTATING, mutating).await.unwrap();
    let created = send(&registry, Method::POST, MAPS, map("a", "good")).await.unwrap();
    assert_eq!(created["metadata"]["labels"], json!({"v": "good", "seen": "tester"}));
    let rejected = send(&registry, Method::POST, MAPS, map("b", "bad")).await.unwrap_err();
    let echoed = "admission webhook \"a.example.com\" denied the request: no bad ones";
    assert_eq!(
        (rejected.code, rejected.reason.as_str(), rejected.message.as_str()),
        (409, "Conflict", echoed)
    );
    send(&registry, Method::DELETE, &format!("{MUTATING}/w"), Value::Null).await.unwrap();

    let excepted = json!({"matchConditions": [{"name": "c", "expression": "object == null || object.metadata.name != 'free'"}]});
    let validating = configuration("ValidatingWebhookConfiguration", &client, excepted);
    send(&registry, Method::POST, VALIDATING, validating).await.unwrap();
    assert_eq!(send(&registry, Method::POST, MAPS, map("b", "bad")).await.unwrap_err().code, 409);
    send(&registry, Method::POST, MAPS, map("free", "bad")).await.unwrap();
    send(&registry, Method::DELETE, &format!("{MAPS}/free"), Value::Null).await.unwrap();
}

#[tokio::test]
async fn unreachable_webhook_follows_failure_policy() {
    let (registry, _shutdown) = registry().await;
    let unreachable = json!({"url": "https://127.0.0.1:1/"});
    for (policy, code) in [("Ignore", None), ("Fail", Some(500))] {
        let extra = json!({ "failurePolicy": policy });
        let validating = configuration("ValidatingWebhookConfiguration", &unreachable, extra);
        send(&registry, Method::POST, VALIDATING, validating).await.unwrap();
        let outcome = send(&registry, Method::POST, MAPS, map(&policy.to_lowercase(), "x")).await;
        assert_eq!(outcome.as_ref().err().map(|status| status.code), code, "{outcome:?}");
        if let Err(status) = outcome {
            let echoed = "Internal error occurred: failed calling webhook \"a.example.com\": failed to call webhook: \
                        Post \"https://127.0.0.1:1/?timeout=5s\": dial tcp 127.0.0.1:1: ";
            assert!(status.message.starts_with(echoed), "{}", status.message);
        }
        send(&registry, Method::DELETE, &format!("{VALIDATING}/w"), Value::Null).await.unwrap();
    }
}

/// Denies everything, echoing parts of the request.
fn echo_request(_: &str, _: &str, review: &Value) -> Value {
    let request = &review["request"];
    let managers = request["object"]["metadata"]["managedFields"].as_array().map(Vec::len);
    let echoed = json!({"name": request["name"], "kind": request["kind"]["kind"], "options": request["options"],
        "managers": managers, "old": request["oldObject"]["metadata"]["resourceVersion"].is_string()});
    let response =
        json!({"uid": request["uid"], "allowed": false, "status": {"message": echoed.to_string()}});
    json!({"kind": "AdmissionReview", "apiVersion": review["apiVersion"], "response": response})
}

#[tokio::test]
async fn webhooks_receive_request_attributes() {
    let (registry, _shutdown) = registry().await;
    send(&registry, Method::POST, MAPS, map("kept", "x")).await.unwrap();
    let (url, ca_pem) = crate::testing::serve(echo_request).await;
    let client = json!({"url": url, "caBundle": STANDARD.encode(ca_pem)});
    let rules =
        json!([{"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*/*"]}]);
    let mutating = configuration("MutatingWebhookConfiguration", &client, json!({ "rules": rules }));
    send(&registry, Method::POST, MUTATING, mutating).await.unwrap();

    let options = |kind: &str, extra: Value| {
        let mut options = json!({"kind": kind, "apiVersion": "meta.k8s.io/v1"});
        options.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        options
    };
    let nameless = json!({"metadata": {"generateName": "g-"}});
    let kept = format!("{MAPS}/kept");
    let echoed = |name: Value, options: Value, managers: Value, old: bool| json!({"name": name, "kind": "ConfigMap", "options": options, "managers": managers, "old": old});
    let rows = [
        (
            Method::POST,
            format!("{MAPS}?fieldManager=me&dryRun=All"),
            map("a", "x"),
            echoed(
                json!("a"),
                options("CreateOptions", json!({"fieldManager": "me", "dryRun": ["All"]})),
                json!(1),
                false,
            ),
        ),
        (
            Method::POST,
            MAPS.to_owned(),
            nameless,
            echoed(Value::Null, options("CreateOptions", json!({})), json!(1), false),
        ),
        (
            Method::PATCH,
            format!("{kept}?fieldValidation=Strict"),
            json!({"data": {"a": "b"}}),
            echoed(
                json!("kept"),
                options("UpdateOptions", json!({"fieldValidation": "Strict"})),
                json!(1),
                true,
            ),
        ),
        (
            Method::DELETE,
            format!("{kept}?propagationPolicy=Foreground"),
            Value::Null,
            echoed(
                json!("kept"),
                options("DeleteOptions", json!({"propagationPolicy": "Foreground"})),
                Value::Null,
                true,
            ),
        ),
        (
            Method::DELETE,
            MAPS.to_owned(),
            Value::Null,
            echoed(Value::Null, options("DeleteOptions", json!({})), Value::Null, true),
        ),
    ];
    let reported = |status: Status| -> Value {
        let (_, reported) = status.message.split_once("denied the request: ").unwrap();
        serde_json::from_str(reported).unwrap()
    };
    for (method, uri, body, want) in rows {
        let rejected = send(&registry, method, &uri, body).await.unwrap_err();
        assert_eq!(reported(rejected), want, "{uri}");
    }
    let mut request = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}});
    let call = call(Method::POST, "/api/v1/namespaces/ns/serviceaccounts/default/token", &request);
    let rejected = reported(admit_posted(&registry, &call, &mut request).await.unwrap_err());
    assert_eq!((&rejected["name"], &rejected["kind"]), (&json!("default"), &json!("TokenRequest")));
}

/// Denies everything, echoing the object's metadata.
fn echo_metadata(_: &str, _: &str, review: &Value) -> Value {
    let request = &review["request"];
    let echoed = request["object"]["metadata"].to_string();
    let response = json!({"uid": request["uid"], "allowed": false, "status": {"message": echoed}});
    json!({"kind": "AdmissionReview", "apiVersion": review["apiVersion"], "response": response})
}

#[tokio::test]
async fn mutating_admission_sees_update_as_submitted() {
    let (registry, _shutdown) = registry().await;
    send(&registry, Method::POST, MAPS, map("a", "1")).await.unwrap();
    let (url, ca_pem) = crate::testing::serve(echo_metadata).await;
    let client = json!({"url": url, "caBundle": STANDARD.encode(ca_pem)});
    for (uri, kind, is_whole) in [
        (MUTATING, "MutatingWebhookConfiguration", false),
        (VALIDATING, "ValidatingWebhookConfiguration", true),
    ] {
        send(&registry, Method::POST, uri, configuration(kind, &client, json!({}))).await.unwrap();
        let rejected = send(&registry, Method::PUT, &format!("{MAPS}/a"), map("a", "2")).await.unwrap_err();
        let (_, echoed) = rejected.message.split_once("denied the request: ").unwrap();
        let metadata: Value = serde_json::from_str(echoed).unwrap();
        assert_eq!(metadata["labels"], json!({"v": "2"}));
        for name in ["uid", "creationTimestamp"] {
            assert_eq!(metadata[name].is_string(), is_whole, "{kind}: {metadata}");
        }
        send(&registry, Method::DELETE, &format!("{uri}/w"), Value::Null).await.unwrap();
    }
}

/// Denies everything, echoing the versions of the new and old objects.
fn echo_versions(_: &str, _: &str, review: &Value) -> Value {
    let request = &review["request"];
    let echoed = json!([request["object"]["apiVersion"], request["oldObject"]["apiVersion"]]).to_string();
    let response = json!({"uid": request["uid"], "allowed": false, "status": {"message": echoed}});
    json!({"kind": "AdmissionReview", "apiVersion": review["apiVersion"], "response": response})
}

#[tokio::test]
async fn webhooks_see_custom_objects_in_the_version_of_their_rules() {
    let (registry, _shutdown) = registry().await;
    let version = |name: &str| {
        let schema = json!({"openAPIV3Schema": {"type": "object"}});
        json!({"name": name, "served": true, "storage": name == "v1", "schema": schema})
    };
    let definition = json!({"metadata": {"name": "lamps.gold.test"}, "spec": {"group": "gold.test",
        "scope": "Namespaced", "names": {"plural": "lamps", "kind": "Lamp"},
        "versions": [version("v1"), version("v2")]}});
    let uri = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    send(&registry, Method::POST, uri, definition).await.unwrap();
    let lamps = "/apis/gold.test/v1/namespaces/ns/lamps";
    let lamp = |name: &str| json!({"apiVersion": "gold.test/v1", "kind": "Lamp", "metadata": {"name": name}});
    send(&registry, Method::POST, lamps, lamp("desk")).await.unwrap();

    let (url, ca_pem) = crate::testing::serve(echo_versions).await;
    let client = json!({"url": url, "caBundle": STANDARD.encode(ca_pem)});
    let rules = json!([{"operations": ["*"], "apiGroups": ["gold.test"], "apiVersions": ["v2"],
        "resources": ["lamps"]}]);
    let webhooks = configuration("ValidatingWebhookConfiguration", &client, json!({ "rules": rules }));
    send(&registry, Method::POST, VALIDATING, webhooks).await.unwrap();
    let desk = "/apis/gold.test/v1/namespaces/ns/lamps/desk";
    for (method, uri, body, want) in [
        (Method::POST, lamps, lamp("hall"), r#"["gold.test/v2",null]"#),
        (
            Method::PATCH,
            desk,
            json!({"metadata": {"labels": {"a": "b"}}}),
            r#"["gold.test/v2","gold.test/v2"]"#,
        ),
        (Method::DELETE, desk, Value::Null, r#"[null,"gold.test/v2"]"#),
    ] {
        let rejected = send(&registry, method, uri, body).await.unwrap_err();
        assert!(rejected.message.ends_with(want), "{}", rejected.message);
    }
}

/// Allows ann to `escalate`.
fn allow_escalate(_: &str, _: &str, review: &Value) -> Value {
    let spec = &review["spec"];
    let is_granted = spec["user"] == "ann" && spec["resourceAttributes"]["verb"] == "escalate";
    json!({"status": {"allowed": is_granted}})
}

/// A registry with an authorization webhook.
async fn registry_with_reviewer(respond: fn(&str, &str, &Value) -> Value) -> (Registry, CancellationToken) {
    let (url, ca_pem) = crate::testing::serve(respond).await;
    let cluster = json!({"server": url, "certificate-authority-data": STANDARD.encode(ca_pem)});
    let kubeconfig = json!({"clusters": [{"name": "c", "cluster": cluster}]});
    let webhook = ReviewWebhook::from_kubeconfig(&kubeconfig.to_string(), Path::new("/")).unwrap();
    let config = Config { authorization_webhook: Some(webhook), ..Config::default() };
    let registry = Registry::new(Embedded::open(EmbeddedConfig::default()).await.unwrap(), config);
    let shutdown = CancellationToken::new();
    registry.start(shutdown.clone()).await.unwrap();
    (registry, shutdown)
}

#[tokio::test]
async fn secondary_checks_use_authorization_webhook() {
    let (registry, shutdown) = registry_with_reviewer(allow_escalate).await;
    let role = json!({"metadata": {"name": "r"}, "rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}]});
    for (user, code) in [("eve", Some(403)), ("ann", None)] {
        let mut call = call(Method::POST, "/apis/rbac.authorization.k8s.io/v1/clusterroles", &role);
        call.user = UserInfo::new(user, ["weavers"]);
        let rejected = registry.handle(&call).await.err();
        assert_eq!(rejected.map(|status| status.code), code, "{user}");
    }
    shutdown.cancel();
}

/// Allows everyone the verb `sail`.
fn allow_sail(_: &str, _: &str, review: &Value) -> Value {
    let is_granted = review["spec"]["resourceAttributes"]["verb"] == "sail";
    json!({"status": {"allowed": is_granted, "reason": "allowed by the test webhook"}})
}

#[tokio::test]
async fn cel_authorizer_uses_authorization_webhook() {
    let (registry, shutdown) = registry_with_reviewer(allow_sail).await;
    send(&registry, Method::POST, "/api/v1/namespaces", json!({"metadata": {"name": "ns"}})).await.unwrap();
    let group = "/apis/admissionregistration.k8s.io/v1";
    let bindings = format!("{group}/validatingadmissionpolicybindings");
    let check = |verb: &str| format!("authorizer.group('').resource('boats').check({verb})");
    let rows = [
        (format!("{}.allowed()", check("'sail'")), None),
        (format!("{}.reason() == 'allowed by the test webhook'", check("'sink'")), None),
        (
            format!("{}.allowed() && {}.allowed()", check("'sail'"), check("'sink'")),
            Some("failed expression"),
        ),
        (format!("['a', 'b', 'c'].exists(verb, {}.allowed())", check("verb")), Some("cost limit exceeded")),
    ];
    for (at, (expression, rejection)) in rows.into_iter().enumerate() {
        let name = format!("p{at}");
        let policy = json!({"metadata": {"name": name}, "spec": {"validations": [{"expression": expression}],
            "matchConstraints": {"resourceRules": [{"apiGroups": [""], "apiVersions": ["v1"],
                "operations": ["CREATE"], "resources": ["configmaps"]}]}}});
        send(&registry, Method::POST, &format!("{group}/validatingadmissionpolicies"), policy).await.unwrap();
        let spec = json!({"policyName": name, "validationActions": ["Deny"]});
        let binding = json!({"metadata": {"name": "b"}, "spec": spec});
        send(&registry, Method::POST, &bindings, binding).await.unwrap();
        let mut call = call(Method::POST, MAPS, &map(&name, "x"));
        call.user = UserInfo::new("ann", ["weavers"]);
        let echoed = registry.handle(&call).await.err().map(|status| status.message);
        let is_reported = match (&echoed, rejection) {
            (Some(echoed), Some(rejection)) => echoed.contains(rejection),
            (echoed, rejection) => echoed.is_none() && rejection.is_none(),
        };
        assert!(is_reported, "{expression}: {echoed:?}");
        send(&registry, Method::DELETE, &format!("{bindings}/b"), Value::Null).await.unwrap();
    }
    shutdown.cancel();
}

#[tokio::test]
async fn denials_identify_unnamed_objects() {
    let (registry, _shutdown) = registry().await;
    for (metadata, want) in [(json!({"generateName": "web-"}), "web-"), (json!({}), "Unknown")] {
        let spec = json!({"serviceAccountName": "nobody", "containers": [{"name": "c", "image": "i"}]});
        let pod = json!({"metadata": metadata, "spec": spec});
        let rejected = send(&registry, Method::POST, "/api/v1/namespaces/ns/pods", pod).await.unwrap_err();
        let echoed = format!("pods {want:?} is forbidden: error looking up service account ns/nobody: ");
        assert!(rejected.message.starts_with(&echoed), "{}", rejected.message);
    }
}

/// The largest number of objects converted in one call.
static CONVERTED_TOGETHER: AtomicUsize = AtomicUsize::new(0);

/// Converts lamps: `spec.watts` of v1 is `spec.power` of v2.
fn converted(_: &str, _: &str, review: &Value) -> Value {
    let request = &review["request"];
    let convert = |object: &Value| {
        let mut object = object.clone();
        let (from, to) = if request["desiredAPIVersion"] == "gold.test/v2" {
            ("watts", "power")
        } else {
            ("power", "watts")
        };
        let value = object["spec"].as_object_mut().unwrap().remove(from).unwrap_or_default();
        object["spec"][to] = value;
        object["apiVersion"] = request["desiredAPIVersion"].clone();
        object
    };
    let objects: Vec<Value> = request["objects"].as_array().unwrap().iter().map(convert).collect();
    CONVERTED_TOGETHER.fetch_max(objects.len(), Ordering::Relaxed);
    json!({"kind": "ConversionReview", "apiVersion": review["apiVersion"], "response":
        {"uid": request["uid"], "convertedObjects": objects, "result": {"status": "Success"}}})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_webhook_converts_between_versions() {
    let (registry, _shutdown) = registry().await;
    let (url, ca_pem) = crate::testing::serve(converted).await;
    let version = |name: &str, field: &str, storage: bool| {
        json!({"name": name, "served": true, "storage": storage, "schema": {"openAPIV3Schema": {"type": "object",
            "properties": {"spec": {"type": "object", "properties": {field: {"type": "integer"}}}}}}})
    };
    let client = json!({"url": url, "caBundle": STANDARD.encode(ca_pem)});
    let definition = json!({"metadata": {"name": "lamps.gold.test"}, "spec": {"group": "gold.test", "scope": "Namespaced",
        "names": {"plural": "lamps", "kind": "Lamp"}, "versions": [version("v1", "watts", true), version("v2", "power", false)],
        "conversion": {"strategy": "Webhook", "webhook": {"conversionReviewVersions": ["v1"], "clientConfig": client}}}});
    let uri = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    send(&registry, Method::POST, uri, definition).await.unwrap();
    let v1 = "/apis/gold.test/v1/namespaces/ns/lamps";
    let v2 = "/apis/gold.test/v2/namespaces/ns/lamps";
    let lamp = json!({"apiVersion": "gold.test/v2", "kind": "Lamp", "metadata": {"name": "desk"}, "spec": {"power": 5}});
    assert_eq!(send(&registry, Method::POST, v2, lamp).await.unwrap()["spec"], json!({"power": 5}));
    assert_eq!(get(&registry, &format!("{v1}/desk")).await.unwrap()["spec"], json!({"watts": 5}));
    send(&registry, Method::PATCH, &format!("{v1}/desk"), json!({"spec": {"watts": 6}})).await.unwrap();
    for (name, watts) in [("hall", 7), ("yard", 8)] {
        let lamp = json!({"apiVersion": "gold.test/v1", "kind": "Lamp", "metadata": {"name": name}, "spec": {"watts": watts}});
        send(&registry, Method::POST, v1, lamp).await.unwrap();
    }
    let listed = get(&registry, v2).await.unwrap();
    let powers: Vec<&Value> =
        listed["items"].as_array().unwrap().iter().map(|lamp| &lamp["spec"]["power"]).collect();
    assert_eq!(powers, [6, 7, 8]);
    assert_eq!(CONVERTED_TOGETHER.load(Ordering::Relaxed), 3);

    let versions = json!([version("v1", "watts", false), version("v2", "power", true)]);
    let changed = json!({"spec": {"versions": versions}});
    send(&registry, Method::PATCH, &format!("{uri}/lamps.gold.test"), changed).await.unwrap();
    let old = get(&registry, &format!("{v2}/desk")).await.unwrap();
    assert_eq!((&old["apiVersion"], &old["spec"]), (&json!("gold.test/v2"), &json!({"power": 6})));
    // The first no-op update rewrites it in the new storage version.
    let moved = send(&registry, Method::PUT, &format!("{v2}/desk"), old.clone()).await.unwrap();
    assert_ne!(moved["metadata"]["resourceVersion"], old["metadata"]["resourceVersion"]);
    assert_eq!(send(&registry, Method::PUT, &format!("{v2}/desk"), moved.clone()).await.unwrap(), moved);
}

#[tokio::test]
async fn policies_validate_subresource_requests() {
    let (registry, _shutdown) = registry().await;
    let group = "/apis/admissionregistration.k8s.io/v1";
    let policy = json!({"metadata": {"name": "p"}, "spec": {
        "matchConstraints": {"resourceRules": [{"apiGroups": ["apps", ""], "apiVersions": ["v1"],
            "operations": ["CREATE", "UPDATE"], "resources": ["deployments/scale", "pods/binding"]}]},
        "validations": [{"message": "no more than three",
            "expression": "request.kind.kind != 'Scale' || object.spec.replicas <= 3 && oldObject.kind == 'Scale'"},
            {"message": "not there", "expression": "request.kind.kind != 'Binding' || object.target.name != 'there'"}]}});
    send(&registry, Method::POST, &format!("{group}/validatingadmissionpolicies"), policy).await.unwrap();
    let binding =
        json!({"metadata": {"name": "b"}, "spec": {"policyName": "p", "validationActions": ["Deny"]}});
    send(&registry, Method::POST, &format!("{group}/validatingadmissionpolicybindings"), binding)
        .await
        .unwrap();
    let containers = json!([{"name": "c", "image": "i"}]);
    let deployment = json!({"metadata": {"name": "d"}, "spec": {"replicas": 1, "selector": {"matchLabels": {"a": "b"}},
        "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": containers}}}});
    let deployments = "/apis/apps/v1/namespaces/ns/deployments";
    send(&registry, Method::POST, deployments, deployment).await.unwrap();
    let scale = |replicas: u32| json!({"metadata": {"name": "d"}, "spec": {"replicas": replicas}});
    let uri = format!("{deployments}/d/scale");
    assert_eq!(send(&registry, Method::PUT, &uri, scale(3)).await.unwrap()["spec"]["replicas"], 3);
    let rejected = send(&registry, Method::PUT, &uri, scale(4)).await.unwrap_err();
    assert!(rejected.message.ends_with("no more than three"), "{}", rejected.message);

    let pods = "/api/v1/namespaces/ns/pods";
    let account = json!({"metadata": {"name": "default"}});
    send(&registry, Method::POST, "/api/v1/namespaces/ns/serviceaccounts", account).await.unwrap();
    let pod = json!({"metadata": {"name": "x"}, "spec": {"containers": containers}});
    send(&registry, Method::POST, pods, pod).await.unwrap();
    let to = |node: &str| json!({"metadata": {"name": "x"}, "target": {"kind": "Node", "name": node}});
    let rejected =
        send(&registry, Method::POST, &format!("{pods}/x/binding"), to("there")).await.unwrap_err();
    assert!(rejected.message.ends_with("not there"), "{}", rejected.message);
    send(&registry, Method::POST, &format!("{pods}/x/binding"), to("here")).await.unwrap();
}

#[tokio::test]
async fn policies_mutate_subresource_requests() {
    let (registry, _shutdown) = registry().await;
    let group = "/apis/admissionregistration.k8s.io/v1";
    let policy = json!({"metadata": {"name": "p"}, "spec": {"reinvocationPolicy": "Never",
        "matchConstraints": {"resourceRules": [{"apiGroups": ["apps", ""], "apiVersions": ["v1"],
            "operations": ["CREATE", "UPDATE"], "resources": ["deployments/scale", "pods/binding"]}]},
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression":
            "request.kind.kind == 'Scale' ? [JSONPatch{op: 'replace', path: '/spec/replicas', value: 2}]
             : [JSONPatch{op: 'replace', path: '/metadata/annotations/by', value: 'policy'}]"}}]}});
    send(&registry, Method::POST, &format!("{group}/mutatingadmissionpolicies"), policy).await.unwrap();
    let binding = json!({"metadata": {"name": "b"}, "spec": {"policyName": "p"}});
    let bindings = format!("{group}/mutatingadmissionpolicybindings");
    send(&registry, Method::POST, &bindings, binding).await.unwrap();
    let containers = json!([{"name": "c", "image": "i"}]);
    let deployment = json!({"metadata": {"name": "d"}, "spec": {"replicas": 1, "selector": {"matchLabels": {"a": "b"}},
        "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": containers}}}});
    let deployments = "/apis/apps/v1/namespaces/ns/deployments";
    send(&registry, Method::POST, deployments, deployment).await.unwrap();
    let scale = json!({"metadata": {"name": "d"}, "spec": {"replicas": 9}});
    let scaled = send(&registry, Method::PUT, &format!("{deployments}/d/scale"), scale).await.unwrap();
    assert_eq!(scaled["spec"]["replicas"], 2);

    let pods = "/api/v1/namespaces/ns/pods";
    let account = json!({"metadata": {"name": "default"}});
    send(&registry, Method::POST, "/api/v1/namespaces/ns/serviceaccounts", account).await.unwrap();
    let pod = json!({"metadata": {"name": "x"}, "spec": {"containers": containers}});
    send(&registry, Method::POST, pods, pod).await.unwrap();
    let binding = json!({"metadata": {"name": "x", "annotations": {"by": "me"}}, "target": {"kind": "Node", "name": "n"}});
    send(&registry, Method::POST, &format!("{pods}/x/binding"), binding).await.unwrap();
    assert_eq!(
        get(&registry, &format!("{pods}/x")).await.unwrap()["metadata"]["annotations"]["by"],
        "policy"
    );
}

#[tokio::test]
async fn update_stops_at_first_failing_step() {
    let (registry, _shutdown) = registry().await;
    let client = serve().await;
    let created = send(&registry, Method::POST, MAPS, map("a", "good")).await.unwrap();
    let update = async |faults: &[&str]| {
        let mut desired = created.clone();
        for fault in faults {
            match *fault {
                "stale" => desired["metadata"]["resourceVersion"] = json!("1"),
                "denied" => desired["metadata"]["labels"]["v"] = json!("bad"),
                _ => desired["data"]["no key"] = json!("x"),
            }
        }
        let rejected = send(&registry, Method::PUT, &format!("{MAPS}/a"), desired).await.unwrap_err();
        if rejected.message.contains("no bad ones") { "denied".to_owned() } else { rejected.reason }
    };
    let mutating = "MutatingWebhookConfiguration";
    let validating = "ValidatingWebhookConfiguration";
    for (uri, kind, faults, first) in [
        (MUTATING, mutating, &["stale", "denied", "invalid"][..], "denied"),
        (MUTATING, mutating, &["stale", "invalid"], "Conflict"),
        (VALIDATING, validating, &["stale", "denied", "invalid"], "Conflict"),
        (VALIDATING, validating, &["denied", "invalid"], "Invalid"),
        (VALIDATING, validating, &["denied"], "denied"),
    ] {
        send(&registry, Method::POST, uri, configuration(kind, &client, json!({}))).await.unwrap();
        assert_eq!(update(faults).await, first, "{kind} {faults:?}");
        send(&registry, Method::DELETE, &format!("{uri}/w"), Value::Null).await.unwrap();
    }
}

#[tokio::test]
async fn an_update_allocates_before_validation_and_charges_quota_last() {
    let (registry, _shutdown) = registry().await;
    let services = "/api/v1/namespaces/ns/services";
    let service = |name: &str, label: &str, node_port: u16| {
        json!({"metadata": {"name": name, "labels": {"v": label}},
            "spec": {"type": "NodePort", "ports": [{"port": 80, "nodePort": node_port}]}})
    };
    let taken = 30_001;
    let free = 30_002;
    send(&registry, Method::POST, services, service("holder", "good", taken)).await.unwrap();
    let internal = json!({"metadata": {"name": "a"}, "spec": {"ports": [{"port": 80}]}});
    send(&registry, Method::POST, services, internal).await.unwrap();
    let quotas = "/api/v1/namespaces/ns/resourcequotas";
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"services.nodeports": "1"}}});
    send(&registry, Method::POST, quotas, quota).await.unwrap();
    let rules = json!({"rules": [{"operations": ["UPDATE"], "apiGroups": [""], "apiVersions": ["v1"],
        "resources": ["services"]}]});
    let validating = configuration("ValidatingWebhookConfiguration", &serve().await, rules);
    send(&registry, Method::POST, VALIDATING, validating).await.unwrap();

    let uri = format!("{services}/a");
    for (label, node_port, message) in [
        ("not a label", taken, "already allocated"),
        ("not a label", free, "metadata.labels"),
        ("bad", free, "no bad ones"),
        ("good", free, "exceeded quota"),
    ] {
        let rejected = send(&registry, Method::PUT, &uri, service("a", label, node_port)).await.unwrap_err();
        assert!(rejected.message.contains(message), "{label}, {node_port}: {}", rejected.message);
    }
    // None of the rejected updates leaked the port.
    send(&registry, Method::DELETE, &format!("{quotas}/q"), Value::Null).await.unwrap();
    send(&registry, Method::POST, services, service("b", "good", free)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_conversion_response_that_is_not_an_object_is_an_error() {
    let (registry, _shutdown) = registry().await;
    let (url, ca_pem) = crate::testing::serve(|_, _, _| json!([])).await;
    let version = |name: &str| {
        json!({"name": name, "served": true, "storage": name == "v1",
            "schema": {"openAPIV3Schema": {"type": "object"}}})
    };
    let client = json!({"url": url, "caBundle": STANDARD.encode(ca_pem)});
    let webhook = json!({"conversionReviewVersions": ["v1"], "clientConfig": client});
    let definition = json!({"metadata": {"name": "lamps.gold.test"}, "spec": {"group": "gold.test",
        "scope": "Namespaced", "names": {"plural": "lamps", "kind": "Lamp"},
        "versions": [version("v1"), version("v2")], "conversion": {"strategy": "Webhook", "webhook": webhook}}});
    let uri = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    send(&registry, Method::POST, uri, definition).await.unwrap();
    let lamp = json!({"apiVersion": "gold.test/v2", "kind": "Lamp", "metadata": {"name": "desk"}});
    let result = send(&registry, Method::POST, "/apis/gold.test/v2/namespaces/ns/lamps", lamp).await;
    assert!(result.unwrap_err().message.contains("cannot unmarshal"));
}
