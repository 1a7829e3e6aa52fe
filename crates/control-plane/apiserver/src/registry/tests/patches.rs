//! Updates and patches: allowed changes and preconditions.

use super::*;

#[tokio::test]
async fn patch_cannot_change_object_kind() {
    let (registry, _shutdown) = registry().await;
    let created = send(&registry, Method::POST, MAPS, map("a", "1")).await.unwrap();
    let uri = format!("{MAPS}/a");
    let another_name = json!({"metadata": {"name": "x"}, "data": []});
    for patch in [json!({"data": {"k": 1}}), json!({"kind": "Secret"}), another_name] {
        let rejected = send(&registry, Method::PATCH, &uri, patch).await.unwrap_err();
        let details = rejected.details.unwrap();
        assert_eq!((rejected.code, details.causes[0].field.as_str()), (422, "patch"));
        assert_eq!((details.kind.as_str(), details.name.as_str()), ("", ""), "the error refers to the patch");
    }
    let mut strategic = call(Method::PATCH, &uri, &json!({"kind": "Secret"}));
    strategic.content_type = Some("application/strategic-merge-patch+json".to_owned());
    let Rendered::Object { body, .. } = rendered(&registry, &strategic).await.unwrap() else {
        panic!("unexpected watch response")
    };
    assert_eq!(serde_json::from_slice::<Value>(&body.into_bytes()).unwrap(), created);
}

#[tokio::test]
async fn write_honors_uid_and_resource_version() {
    let (registry, _shutdown) = registry().await;
    send(&registry, Method::POST, MAPS, map("a", "1")).await.unwrap();
    let uri = format!("{MAPS}/a");
    let rows = [
        (json!({"uid": "another"}), 422, 2),
        (json!({"uid": "another", "resourceVersion": "1"}), 409, 0),
        (json!({"resourceVersion": "abc"}), 500, 0),
        (json!({"deletionTimestamp": "2001-01-01T00:00:00Z"}), 422, 2),
    ];
    for (metadata, code, causes) in rows {
        let patch = json!({ "metadata": metadata });
        let rejected = send(&registry, Method::PATCH, &uri, patch).await.unwrap_err();
        let reported = rejected.details.map_or(0, |details| details.causes.len());
        assert_eq!((rejected.code, reported), (code, causes), "{metadata}");
    }
    let mut missing = map("b", "1");
    missing["metadata"]["uid"] = json!("gone");
    let rejected = send(&registry, Method::PUT, &format!("{MAPS}/b"), missing).await.unwrap_err();
    assert_eq!((rejected.code, rejected.reason.as_str()), (409, "Conflict"));
}

#[tokio::test]
async fn concurrent_patches_all_succeed() {
    let (registry, _shutdown) = registry().await;
    send(&registry, Method::POST, MAPS, map("a", "1")).await.unwrap();
    let uri = format!("{MAPS}/a");
    let write = |n: u32| send(&registry, Method::PATCH, &uri, json!({"data": {(format!("k{n}")): "x"}}));
    for outcome in futures::future::join_all((0..24).map(write)).await {
        outcome.unwrap();
    }
    assert!(get(&registry, &uri).await.unwrap()["data"].as_object().unwrap().len() >= 24);
}

#[tokio::test]
async fn apply_rejects_duplicate_keys() {
    let (registry, _shutdown) = registry().await;
    let apply = async |validation: FieldValidation, more: &str| {
        let mut call = call(Method::PATCH, &format!("{MAPS}/a?force=true"), &Value::Null);
        call.content_type = Some("application/apply-patch+yaml".to_owned());
        call.field_validation = validation;
        let body = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\ndata:\n  k: old\n  k: new\n";
        call.body = format!("{body}{more}").into();
        registry.handle(&call).await
    };
    let twice = "line 6: key \"k\" already set in map";
    let rejected = apply(FieldValidation::Strict, "").await.err().unwrap();
    let why = "error strict decoding YAML: error converting YAML to JSON: yaml: unmarshal errors:\n  ";
    assert_eq!((rejected.code, rejected.message), (400, format!("{why}{twice}")));
    let rejected = apply(FieldValidation::Strict, "unknownField: 1\n").await.err().unwrap();
    assert!(rejected.message.contains(".unknownField: field not declared in schema"), "{}", rejected.message);
    for (validation, want) in [(FieldValidation::Warn, &[twice][..]), (FieldValidation::Ignore, &[])] {
        let Reply { warnings, .. } = apply(validation, "").await.unwrap();
        assert_eq!(warnings, want);
    }
}
