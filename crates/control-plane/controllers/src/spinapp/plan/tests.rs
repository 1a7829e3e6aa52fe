//! Tests of the SpinApp controller's decisions.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::*;

fn parse<T: DeserializeOwned>(value: Value) -> Arc<T> {
    Arc::new(serde_json::from_value(value).unwrap())
}

fn snapshot(mut spec: Value) -> Snapshot {
    spec["image"] = json!("shop:v1");
    let metadata = json!({"name": "shop", "namespace": "a", "uid": "1"});
    Snapshot { app: parse(json!({"metadata": metadata, "spec": spec})), ..Snapshot::default() }
}

/// Applies a plan to its snapshot, and returns the kinds that it wrote.
fn reconcile(snapshot: &mut Snapshot) -> Vec<String> {
    let plan = plan(snapshot, Timestamp::UNIX_EPOCH);
    for write in plan.writes() {
        match (&*write.resource().kind, write.clone()) {
            (_, Write::Patch { patch: Patch::Merge(patch), .. }) => {
                Arc::make_mut(&mut snapshot.app).status = patch["status"].clone();
            }
            (kind, Write::Patch { patch: Patch::Apply { object, .. }, .. }) => match kind {
                "Deployment" => snapshot.deployment = Some(parse(object)),
                "Service" => snapshot.service = Some(parse(object)),
                _ => snapshot.secret = Some(parse(object)),
            },
            _ => {}
        }
    }
    plan.writes().map(|write| format!("{} {}", write.verb(), write.resource().kind)).collect()
}

fn condition(snapshot: &Snapshot, kind: &str) -> String {
    let found = snapshot.app.status["conditions"]
        .as_array()
        .unwrap()
        .iter()
        .find(|condition| condition["type"] == kind)
        .unwrap();
    ["status", "reason", "message"].map(|field| found[field].as_str().unwrap()).join(" ")
}

#[test]
fn translates_the_spec_and_comes_to_rest() {
    let mut snapshot = snapshot(json!({
        "replicas": 2,
        "components": ["a", "b"],
        "variables": [{"name": "api_key", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}}],
        "checks": {"liveness": {"httpGet": {"path": "/up", "httpHeaders": null}, "periodSeconds": 3}},
        "podLabels": {"core.spinkube.dev/app-name": "other"},
    }));
    assert_eq!(reconcile(&mut snapshot), ["patch SpinApp", "patch Deployment", "patch Service"]);
    assert_eq!(reconcile(&mut snapshot), ["patch SpinApp"]);
    assert_eq!(reconcile(&mut snapshot), [""; 0]);
    let template = json!(snapshot.deployment.as_deref())["spec"]["template"].take();
    assert_eq!(template["metadata"]["labels"]["core.spinkube.dev/app-name"], "shop");
    assert_eq!(template["metadata"]["labels"]["app.kubernetes.io/name"], "shop");
    let container = &template["spec"]["containers"][0];
    assert_eq!(container["env"][0]["name"], "SPIN_VARIABLE_API_KEY");
    assert_eq!(container["env"][2], json!({"name": "SPIN_COMPONENTS_TO_RETAIN", "value": "a,b"}));
    assert_eq!(
        container["livenessProbe"],
        json!({"httpGet": {"path": "/up", "port": 80}, "periodSeconds": 3})
    );

    for (autoscales, expected) in [(false, true), (true, false)] {
        Arc::make_mut(&mut snapshot.app).spec["enableAutoscaling"] = json!(autoscales);
        reconcile(&mut snapshot);
        Arc::make_mut(snapshot.deployment.as_mut().unwrap()).spec.replicas = Some(5);
        assert_eq!(reconcile(&mut snapshot).contains(&"patch Deployment".to_owned()), expected);
    }
}

#[test]
fn renders_the_runtime_configuration_once_its_sources_exist() {
    let option = json!({"name": "url", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}});
    let store = json!({"name": "default", "type": "redis", "options": [option]});
    let mut snapshot = snapshot(json!({"runtimeConfig": {"keyValueStores": [store]}}));
    assert_eq!(sources(&snapshot.app), [Source::Secret("s".to_owned())]);
    assert_eq!(reconcile(&mut snapshot), ["patch SpinApp"]);
    assert_eq!(condition(&snapshot, "Progressing"), "False MissingSource key k of Secret s not found");

    let values = [("k".to_owned(), "a\"\n[x]".to_owned())].into();
    snapshot.sources.insert(Source::Secret("s".to_owned()), SourceData { version: "1".to_owned(), values });
    reconcile(&mut snapshot);
    let encoded = json!(snapshot.secret.as_deref())["data"]["runtime-config.toml"].take();
    let expected = "[key_value_store.\"default\"]\ntype = \"redis\"\n\"url\" = \"a\\\"\\n[x]\"\n";
    assert_eq!(encoded, STANDARD.encode(expected));

    Arc::make_mut(&mut snapshot.app).spec["runtimeConfig"]["loadFromSecret"] = json!("own");
    assert_eq!(reconcile(&mut snapshot)[1..], ["patch Deployment", "delete Secret"]);
}

#[test]
fn reports_unsupported_fields_and_rejected_writes() {
    let config =
        json!({"llmCompute": {"type": "spin"}, "sqliteDatabases": [{"name": "a", "type": "libsql"}]});
    let mut snapshot =
        snapshot(json!({"executor": "e", "invocationLimits": {"memory": "1Mi"}, "runtimeConfig": config}));
    snapshot.executor =
        Some(parse(json!({"spec": {"deploymentConfig": {"otel": {"a": "b"}, "runtimeClassName": "c"}}})));
    snapshot.failure = Some("denied".to_owned());
    reconcile(&mut snapshot);
    assert_eq!(
        condition(&snapshot, "Supported"),
        "False UnsupportedFields Coracle does not support spec.invocationLimits, spec.runtimeConfig.llmCompute, \
         spec.runtimeConfig.sqliteDatabases[0] of type libsql, the executor's deploymentConfig.otel"
    );
    assert_eq!(condition(&snapshot, "Progressing"), "False ApplyFailed denied");
}

// Threat model: SpinApps
#[test]
fn leaves_the_objects_of_others_alone() {
    let mut unrelated =
        Snapshot { service: Some(parse(json!({"metadata": {"name": "shop"}}))), ..snapshot(json!({})) };
    assert_eq!(reconcile(&mut unrelated), ["patch SpinApp"]);
    assert!(condition(&unrelated, "Progressing").starts_with("False NameConflict Service shop"));

    let mut operated = snapshot(json!({}));
    let owners = [object::controller_reference(&*operated.app)];
    operated.deployment = Some(parse(json!({"metadata": {"name": "shop", "ownerReferences": owners}})));
    assert_eq!(reconcile(&mut operated), [""; 0]);

    let mut delegated = snapshot(json!({}));
    reconcile(&mut delegated);
    delegated.executor = Some(parse(json!({"spec": {"createDeployment": false}})));
    assert_eq!(reconcile(&mut delegated), ["delete Deployment"]);
}
